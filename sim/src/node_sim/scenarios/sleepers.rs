//! The sleeper scenario, which ends some runs. A few voters (*sleepers*) are switched off while
//! operators replace other members by machines with new keys. Then the sleepers return, and members
//! fail until only a connected majority is left. That majority includes the first sleeper and as
//! few members of that sleeper's outdated configuration as possible, and must still elect a leader.

use crate::common::excuse::Excuse;

use crate::common::schedule::Mode;
use crate::node_sim::checkers::log_time;
use crate::node_sim::checkers::reachability::Reachability;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::configurations::Configuration;
use crate::node_sim::context::findings::{count_event, has_violation, report, trace_note};
use crate::node_sim::context::{cluster, configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::world::member::Member;
use holm_runtime::members::Change;
use holm_runtime::topology::Topology;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The numbers of machines with which the scenario runs.
const MACHINES: RangeInclusive<u64> = 4..=8;
const REPLACEMENTS_MAX: u64 = 4;
const VOTERS_MIN: usize = 3;

type Nodes = BTreeSet<u64>;

/// A voter that is switched off, and the last configuration that it may have seen.
struct Sleeper {
    node: u64,
    last_configuration: Configuration,
}

impl Sleeper {
    /// Returns whether the last configuration that this switched-off voter may have seen contains
    /// the current incarnation of `node`.
    fn knows(&self, node: u64) -> bool {
        let incarnation =
            |members: &Configuration| members.member(node).map(|member| member.incarnation);
        incarnation(&self.last_configuration) == incarnation(&configurations::latest_committed())
    }

    /// Returns whether the other member `node` can vouch to this voter for newer members.
    fn trusts(&self, node: u64) -> bool {
        node != self.node && !is_witness(node) && self.knows(node)
    }
}

impl Nemesis {
    /// Switches off some voters (the sleepers), replaces other members in their absence, and checks
    /// that a majority that needs a returning sleeper still works. Does nothing unless the cluster
    /// has four to eight machines, all with disks, and the topology allows the changes.
    pub(crate) async fn run_sleeper_scenario(&self) {
        let settings = &self.plan.settings;
        if settings.mode != Mode::Within
            || !MACHINES.contains(&settings.members)
            || has_violation()
            || Excuse::LogInMemory.applies_if(settings.in_memory > 0)
        {
            return;
        }

        let mut sleepers = Vec::new();
        let mut added = Vec::new();
        for _ in 0..self.between(2, 6).min(REPLACEMENTS_MAX) {
            let adds_sleeper = sleepers.is_empty() || self.one_in(2);
            if adds_sleeper && let Some(sleeper) = self.put_to_sleep(&sleepers) {
                sleepers.push(sleeper);
            }
            if Excuse::NoMajority.applies_if(sleepers.is_empty()) {
                return;
            }

            // A replacement needs a machine that is not a member.
            if members().len() == self.members.len() {
                self.remove_member(&sleepers, &added).await;
            }
            if let Some(node) = self.add_machine(&sleepers).await {
                added.push(node);
            }
            self.remove_member(&sleepers, &added).await;
        }

        if !added.is_empty() && is_stable() && !has_violation() {
            self.fail_all_but_a_majority(&sleepers, added.len()).await;
        }
    }

    /// Switches off a random voter that the running members do not need for a quorum, and saves the
    /// current topology file on its machine. `sleepers` are the voters that are already off.
    /// Returns `None` if no voter can be spared, a membership change is in progress, or the
    /// topology is invalid.
    fn put_to_sleep(&self, sleepers: &[Sleeper]) -> Option<Sleeper> {
        let last_configuration = configurations::latest_committed();
        let voters = last_configuration.voters();
        let awake = awake(sleepers);
        let is_spare = |node: &&u64| self.is_quorum(&without(&awake, **node), &voters);
        let node =
            self.pick(voters.iter().filter(|voter| awake.contains(voter)).filter(is_spare))?;
        let topology = self.current_topology().filter(|_| is_stable())?;

        trace_note(|| format!("member {node} sleeps through the next changes"));
        self.machine(*node).power_cut();
        self.machine(*node).write_topology(topology);
        Some(Sleeper { node: *node, last_configuration })
    }

    /// Lets a machine with a new key pair join with a one-time ticket, while the `sleepers` are
    /// absent. Returns its id if it is admitted, in which case it must become a voter.
    async fn add_machine(&self, sleepers: &[Sleeper]) -> Option<u64> {
        let awake = awake(sleepers);
        let addresses = |machine: &Member| machine.addresses(|other| awake.contains(&other));

        // The machine must be a non-member that can dial a running member, and the running members
        // must still form a connected quorum once the machine votes.
        let is_eligible = |machine: &&Member| {
            let mut voters = configurations::latest_committed().voters();
            voters.push(machine.node);
            let awake = awake.iter().copied().chain([machine.node]).collect();
            let is_outside = !members().contains(&machine.node);
            is_outside && !addresses(machine).is_empty() && self.is_quorum(&awake, &voters)
        };
        let machine = self.pick(self.members.iter().filter(is_eligible)).filter(|_| is_stable())?;

        let invitation = self.invite(machine.node, addresses(machine)).await?;
        machine.replace_key();
        self.join_by_ticket(machine, invitation).await;

        let node = *members().get(&machine.node)?;
        let is_voter =
            || is_stable() && configurations::latest_committed().voters().contains(&node);
        if !wait_until(self.recovery_timeout(), POLL_INTERVAL, is_voter).await {
            report!("liveness", "member {node} has joined, but does not become a voter");
        }
        Some(node)
    }

    /// Removes a running member that the quorum does not need, and switches it off. Prefers those
    /// that were `added` earliest or not at all, so that the switched-off `sleepers` know few of
    /// the remaining members.
    async fn remove_member(&self, sleepers: &[Sleeper], added: &[u64]) {
        let awake = awake(sleepers);

        // At least three voters must remain, with a connected quorum both without and with the
        // sleepers.
        let is_spare = |node: &u64| {
            let mut voters = configurations::latest_committed().voters();
            voters.retain(|voter| voter != node);
            let is_quorum = |nodes: &Nodes| self.is_quorum(&without(nodes, *node), &voters);
            voters.len() >= VOTERS_MIN && is_quorum(&awake) && is_quorum(&members())
        };

        let spare = || awake.iter().copied().filter(is_spare);
        let added_at = |node| added.iter().rposition(|other| *other == node);
        let oldest = spare().filter(|node| spare().all(|other| added_at(*node) <= added_at(other)));
        let node = self.pick(oldest).filter(|_| is_stable());
        let contact = self.any_node();
        let Some(node) = node else { return };
        let Some(contact) = contact else { return };

        self.machine(node).begin_leaving();
        let result = contact.change_members(Change::Remove { node }, None).await;
        trace_note(|| format!("removing member {node}: {result:?}"));
        if wait_until(self.recovery_timeout(), POLL_INTERVAL, || !members().contains(&node)).await {
            self.machine(node).power_cut();
        }
    }

    /// Ends the sleeper scenario, in which the `sleepers` were switched off while `replaced` new
    /// voters joined. Picks a majority that includes the first sleeper and as few members known to
    /// that sleeper as possible. Runs only that majority, and checks that it serves reads.
    ///
    /// The sleepers get an updated topology file only if the majority could not connect otherwise,
    /// or if the endorsements, with which known members vouch for newer ones, are deleted.
    async fn fail_all_but_a_majority(&self, sleepers: &[Sleeper], replaced: usize) {
        let Some(survivors) = self.least_known_majority(sleepers) else { return };
        let Some(topology) = self.current_topology() else { return };
        self.wait_for_candidate(&survivors).await;

        let open = self.cut_links(sleepers[0].node, &survivors);

        // Sometimes delete the endorsements, which not every cluster has.
        let loses_endorsements = self.one_in(3);
        let updates_files =
            loses_endorsements || needs_updated_topology(sleepers, &survivors, &topology, &open);
        trace_note(|| {
            format!("only {survivors:?} are left; updated topology files: {updates_files}")
        });

        for machine in self.members.iter() {
            let is_sleeper = sleepers.iter().any(|sleeper| sleeper.node == machine.node);
            let survives = survivors.contains(&machine.node);

            // A quarter of the surviving members that are running keep running. The other
            // survivors restart, and all remaining machines are switched off.
            if survives && !is_sleeper && !loses_endorsements && self.one_in(4) {
                continue;
            }

            machine.power_cut();
            if loses_endorsements {
                let _ = machine.disk().attach().remove("endorsements");
            }
            // A running member with a slow disk may have missed the changes too.
            if is_sleeper && updates_files || survives && loses_endorsements {
                machine.write_topology(topology.clone());
            }
            if survives {
                machine.host.restart();
            }
        }

        self.check_reads(&survivors).await;

        // Count coverage if the first sleeper knows no survivor that could vouch.
        if survivors.iter().all(|node| !sleepers[0].trusts(*node)) {
            count_event("sleepers among new members");
            let relayed = |node: &u64| !open.contains(&ordered(sleepers[0].node, *node));
            let is_relayed = without(&survivors, sleepers[0].node).iter().any(relayed);
            for (event, occurred) in [
                ("sleepers behind relays", is_relayed),
                (
                    "sleepers behind the witness",
                    is_relayed && survivors.iter().any(|node| is_witness(*node)),
                ),
                ("sleepers through several replacements", replaced > 1),
                ("sleepers with an updated topology file", updates_files),
            ] {
                if occurred {
                    count_event(event);
                }
            }
        }
    }

    /// Waits until the witness, if it survives, is not ahead of all surviving data voters.
    async fn wait_for_candidate(&self, survivors: &Nodes) {
        let mut voters = configurations::latest_committed().voters();
        voters.retain(|node| survivors.contains(node));
        // With equal logs, a data voter ranks above the witness, which can't lead.
        let rank = |node: &&u64| (cluster::last_entry(**node), !is_witness(**node));

        // The power cut that follows would cost a running member its unsynced entries.
        let has_witness = voters.iter().any(|node| is_witness(*node));
        let commit = log_time::last_index();
        let keeps_log = |node: u64| {
            !has_witness
                || cluster::last_entry(node).is_none()
                || cluster::was_durable(node, commit)
        };

        let is_candidate = |node: &u64| !is_witness(*node) && keeps_log(*node);
        let has_candidate = || voters.iter().max_by_key(rank).is_some_and(is_candidate);
        wait_until(self.recovery_timeout(), POLL_INTERVAL, has_candidate).await;
    }

    /// In half of the runs, cuts as many links of `sleeper` as possible without disconnecting the
    /// `survivors`, so that the sleeper depends on relays. Returns the links that stay open.
    fn cut_links(&self, sleeper: u64, survivors: &Nodes) -> Vec<(u64, u64)> {
        let topology = self.plan.layout();
        let voters = configurations::latest_committed().voters();
        let mut open = self.plan.linked_pairs();
        let should_cut = self.one_in(2);
        if !should_cut {
            return open;
        }

        for other in without(survivors, sleeper) {
            let remaining_links =
                || open.iter().copied().filter(|link| *link != ordered(sleeper, other));
            let reachability =
                Reachability::new(&topology, remaining_links(), |node| survivors.contains(&node));
            if open.contains(&ordered(sleeper, other))
                && reachability.quorum(&voters).as_ref() == Some(survivors)
            {
                open = remaining_links().collect();
                self.net.cut_link(sleeper, other);
            }
        }
        open
    }

    /// Returns a connected majority that includes the first of the switched-off `sleepers`, and as
    /// few data members from that voter's outdated configuration as possible. The witness can't
    /// lead, so the majority also includes a data voter that kept running.
    fn least_known_majority(&self, sleepers: &[Sleeper]) -> Option<Nodes> {
        let sleeper = &sleepers[0];
        let awake = awake(sleepers);
        let members = members();
        let voters = configurations::latest_committed().voters();

        // Enumerate all subsets as bit masks, in which bit `n - 1` stands for member `n`.
        let subset = |bits: u64| -> Nodes {
            members.iter().copied().filter(|node| bits >> (node - 1) & 1 == 1).collect()
        };
        let subsets = (0..1_u64 << self.members.len()).map(subset);
        let majorities =
            subsets.filter(|nodes| nodes.contains(&sleeper.node) && self.is_quorum(nodes, &voters));
        let can_lead =
            |node: &u64| awake.contains(node) && voters.contains(node) && !is_witness(*node);
        let majorities = majorities.filter(|nodes| nodes.iter().any(can_lead));

        let known_count =
            |nodes: &Nodes| nodes.iter().filter(|node| sleeper.trusts(**node)).count();
        let majorities: Vec<Nodes> = majorities.collect();
        let fewest = majorities.iter().map(known_count).min()?;
        self.pick(majorities.into_iter().filter(|nodes| known_count(nodes) == fewest))
    }

    /// Returns whether `nodes` are connected among themselves and contain a majority of `voters`.
    fn is_quorum(&self, nodes: &Nodes, voters: &[u64]) -> bool {
        let topology = self.plan.layout();
        let links = self.plan.linked_pairs().into_iter();
        let reachability = Reachability::new(&topology, links, |node| nodes.contains(&node));
        reachability.quorum(voters).as_ref() == Some(nodes)
    }

    /// Builds a topology for the current members and their public keys, without the islands that no
    /// longer have a member. Returns `None` if that topology is invalid.
    fn current_topology(&self) -> Option<Topology> {
        let mut topology = self.plan.topology(|node| self.machine(node).key());
        let members = members();
        topology.members.retain(|member| members.contains(&member.id));

        let used_islands: BTreeSet<_> =
            topology.members.iter().map(|member| member.island.clone()).collect();
        topology.islands.retain(|island| used_islands.contains(&island.name));
        topology
            .links
            .retain(|link| used_islands.contains(&link.from) && used_islands.contains(&link.to));

        topology.check().is_ok().then_some(topology)
    }

    fn machine(&self, node: u64) -> &Member {
        self.member(node).expect("the member is in the plan")
    }
}

/// Returns whether the `survivors` can form a quorum over the `open` links only if the `sleepers`,
/// which have missed membership changes, get an updated topology file.
fn needs_updated_topology(
    sleepers: &[Sleeper],
    survivors: &Nodes,
    topology: &Topology,
    open: &[(u64, u64)],
) -> bool {
    // Without an updated topology file, a sleeper can dial only the addresses that it knows.
    let can_dial = |from: u64, to: u64| {
        let lacks_address = |sleeper: &Sleeper| {
            sleeper.node == from && sleeper.last_configuration.member(to).is_none()
        };
        topology.may_dial(from, to) && !sleepers.iter().any(lacks_address)
    };
    let links = open.iter().copied();
    let links = links.filter(|(one, other)| can_dial(*one, *other) || can_dial(*other, *one));
    let links: Vec<_> = links.collect();

    // Nor does a link count that leads to a witness that the sleeper does not know.
    let is_new_witness = |node: u64, peer: u64| {
        is_witness(node)
            && sleepers.iter().any(|sleeper| sleeper.node == peer && !sleeper.knows(node))
    };
    let mut known_links = links.clone();
    known_links.retain(|&(one, other)| !is_new_witness(one, other) && !is_new_witness(other, one));

    let voters = configurations::latest_committed().voters();
    let is_split = |links: Vec<_>| {
        let reachability =
            Reachability::new(topology, links.into_iter(), |node| survivors.contains(&node));
        reachability.quorum(&voters).as_ref() != Some(survivors)
    };
    Excuse::UnknownAddresses.applies_if(is_split(links))
        || Excuse::UnknownWitness.applies_if(is_split(known_links))
}

/// Returns the members of the latest committed configuration.
fn members() -> Nodes {
    configurations::latest_committed().members.iter().map(|member| member.node).collect()
}

/// Returns the members of the latest committed configuration, except the switched-off `sleepers`.
fn awake(sleepers: &[Sleeper]) -> Nodes {
    sleepers.iter().fold(members(), |awake, sleeper| without(&awake, sleeper.node))
}

fn without(nodes: &Nodes, node: u64) -> Nodes {
    nodes.iter().copied().filter(|other| *other != node).collect()
}

fn ordered(one: u64, other: u64) -> (u64, u64) {
    (one.min(other), one.max(other))
}

/// Returns whether no membership change is in progress.
fn is_stable() -> bool {
    configurations::latest_committed().is_settled() && configurations::in_force().len() == 1
}
