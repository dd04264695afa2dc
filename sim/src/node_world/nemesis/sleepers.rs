//! The last phase of some runs: one or two voters (*sleepers*) are switched off while operators
//! replace the other members by machines with new keys. Then the sleepers return, and members fail
//! until only a connected majority is left, of which the first sleeper knows as few as possible.
//! That majority must elect a leader.

use super::Nemesis;
use crate::node_world::configurations::{self, Configuration};
use crate::node_world::findings::{any_broken, broken, happened, note};
use crate::node_world::member::Member;
use crate::node_world::reach::Reach;
use crate::node_world::settle::serves_read;
use holm::members::Change;
use holm::topology::Topology;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long operators wait for a change before they abandon the phase.
const CHANGE_WITHIN: Duration = Duration::from_secs(5);
/// The interval between checks.
const INTERVAL: Duration = Duration::from_millis(5);

type Nodes = BTreeSet<u64>;

/// A member that is switched off, and the last configuration that it may have seen.
struct Sleeper {
    node: u64,
    knows: Configuration,
}

impl Sleeper {
    /// Whether it has seen the current incarnation of this member.
    fn knows(&self, node: u64) -> bool {
        let incarnation = |members: &Configuration| members.member(node).map(|it| it.incarnation);
        incarnation(&self.knows) == incarnation(&configurations::newest())
    }
}

impl Nemesis {
    /// Runs the phase, if the members and the topology allow it.
    pub(in crate::node_world) async fn sleep_through_replacements(&self) {
        let settings = &self.plan.settings;
        let fits = settings.beyond == 0 && settings.in_memory == 0;
        if !fits || !(4..=8).contains(&settings.members) || any_broken() {
            return;
        }
        let mut sleepers = Vec::new();
        let mut replaced = 0;
        for _ in 0..self.between(1, 3) {
            if sleepers.is_empty() || self.between(0, 1) == 0 {
                sleepers.extend(self.put_to_sleep(&sleepers));
            }
            if sleepers.is_empty() {
                return;
            }
            // A replacement needs a machine that is not a member.
            if members().len() == self.members.len() {
                self.remove_member(&sleepers).await;
            }
            replaced += u64::from(self.add_machine(&sleepers).await);
            self.remove_member(&sleepers).await;
        }
        if replaced > 0 && is_stable() && !any_broken() {
            self.fail_all_but_a_majority(&sleepers, replaced).await;
        }
    }

    fn put_to_sleep(&self, sleepers: &[Sleeper]) -> Option<Sleeper> {
        let knows = configurations::newest();
        let (voters, awake) = (knows.voters(), awake(sleepers));
        let is_spare = |node: &&u64| self.is_quorum(&without(&awake, **node), &voters);
        let node = self.pick(voters.iter().filter(|it| awake.contains(it)).filter(is_spare))?;
        let file = self.current_topology().filter(|_| is_stable())?;
        note(|| format!("member {node} sleeps through the next changes"));
        self.machine(*node).power_cut();
        self.machine(*node).write_topology(file);
        Some(Sleeper { node: *node, knows })
    }

    /// Lets a machine with a new key join by ticket. Returns whether it has become a voter.
    async fn add_machine(&self, sleepers: &[Sleeper]) -> bool {
        let awake = awake(sleepers);
        let addresses = |machine: &Member| machine.addresses(|other| awake.contains(&other));
        let fits = |machine: &&Member| {
            let mut voters = configurations::newest().voters();
            voters.push(machine.node);
            let awake = awake.iter().copied().chain([machine.node]).collect();
            let is_outside = !members().contains(&machine.node);
            is_outside && !addresses(machine).is_empty() && self.is_quorum(&awake, &voters)
        };
        let machine = self.pick(self.members.iter().filter(fits)).filter(|_| is_stable());
        let Some(machine) = machine else { return false };
        let Some(invitation) = self.invite(machine.node, addresses(machine)).await else {
            return false;
        };
        machine.replace_key();
        self.join_by_ticket(machine, invitation).await;
        wait_until(|| is_stable() && configurations::newest().voters().contains(&machine.node))
            .await
    }

    /// Removes a member, if possible one that the first sleeper knows, and switches it off.
    async fn remove_member(&self, sleepers: &[Sleeper]) {
        let awake = awake(sleepers);
        let is_spare = |node: &u64| {
            let mut voters = configurations::newest().voters();
            voters.retain(|voter| voter != node);
            let is_quorum = |nodes: &Nodes| self.is_quorum(&without(nodes, *node), &voters);
            voters.len() >= 3 && is_quorum(&awake) && is_quorum(&members())
        };
        let spare = || awake.iter().copied().filter(is_spare);
        let known = self.pick(spare().filter(|node| sleepers[0].knows(*node)));
        let node = known.or_else(|| self.pick(spare())).filter(|_| is_stable());
        let (Some(node), Some(asked)) = (node, self.any_node()) else { return };
        self.machine(node).begin_leaving();
        let result = asked.change_members(Change::Remove { node }, None).await;
        note(|| format!("removing member {node}: {result:?}"));
        if wait_until(|| !members().contains(&node)).await {
            self.machine(node).power_cut();
        }
    }

    async fn fail_all_but_a_majority(&self, sleepers: &[Sleeper], replaced: u64) {
        let Some(left) = self.least_known_majority(&sleepers[0]) else { return };
        let Some(topology) = self.current_topology() else { return };
        let voters = configurations::newest().voters();
        // Without its topology file, a sleeper can only dial the addresses that it knows.
        let can_dial = |from: u64, to: u64| {
            let is_blind = |it: &Sleeper| it.node == from && it.knows.member(to).is_none();
            topology.may_dial(from, to) && !sleepers.iter().any(is_blind)
        };
        let open = self.cut_links(sleepers[0].node, &left);
        let links = open.iter().copied();
        let links = links.filter(|(one, other)| can_dial(*one, *other) || can_dial(*other, *one));
        let reach = Reach::new(&topology, links, |node| left.contains(&node));
        // As if the members had been replaced by a version without endorsements.
        let loses_endorsements = self.between(0, 4) == 0;
        let updates_files = loses_endorsements || reach.quorum(&voters).as_ref() != Some(&left);
        note(|| format!("only {left:?} are left; updated topology files: {updates_files}"));
        for machine in self.members.iter() {
            let sleeps = sleepers.iter().any(|sleeper| sleeper.node == machine.node);
            let stays = left.contains(&machine.node);
            if stays && !sleeps && !loses_endorsements && self.between(0, 1) == 0 {
                continue;
            }
            machine.power_cut();
            if loses_endorsements {
                let _ = machine.disk().attach().remove("endorsements");
            }
            if sleeps && updates_files {
                machine.write_topology(topology.clone());
            }
            if stays {
                machine.start_again();
            }
        }
        self.check_majority(&left).await;
        if left.iter().filter(|node| sleepers[0].knows(**node)).count() == 1 {
            happened("sleepers among new members");
            let relayed = |node: &u64| !open.contains(&ordered(sleepers[0].node, *node));
            let is_relayed = without(&left, sleepers[0].node).iter().any(relayed);
            for (event, occurred) in [
                ("sleepers behind relays", is_relayed),
                ("sleepers through several replacements", replaced > 1),
                ("sleepers with an updated topology file", updates_files),
            ] {
                occurred.then(|| happened(event));
            }
        }
    }

    /// In half of the runs, cuts as many of the sleeper's links as the majority `left` can do
    /// without, so that it needs relays. Returns the links that stay open.
    fn cut_links(&self, sleeper: u64, left: &Nodes) -> Vec<(u64, u64)> {
        let (topology, voters) = (self.plan.topology(|_| None), configurations::newest().voters());
        let mut open = self.plan.joined();
        let cuts = self.between(0, 1) == 0;
        for other in without(left, sleeper).into_iter().filter(|_| cuts) {
            let rest = || open.iter().copied().filter(|link| *link != ordered(sleeper, other));
            let reach = Reach::new(&topology, rest(), |node| left.contains(&node));
            if open.contains(&ordered(sleeper, other))
                && reach.quorum(&voters).as_ref() == Some(left)
            {
                open = rest().collect();
                self.net.cut(sleeper, other);
                self.net.cut(other, sleeper);
            }
        }
        open
    }

    /// A connected majority with the sleeper in which the sleeper knows the fewest members.
    fn least_known_majority(&self, sleeper: &Sleeper) -> Option<Nodes> {
        let (members, voters) = (members(), configurations::newest().voters());
        let subset = |bits: u64| -> Nodes {
            members.iter().copied().filter(|node| bits >> (node - 1) & 1 == 1).collect()
        };
        let subsets = (0..1_u64 << self.members.len()).map(subset);
        let majorities =
            subsets.filter(|nodes| nodes.contains(&sleeper.node) && self.is_quorum(nodes, &voters));
        let known = |nodes: &Nodes| nodes.iter().filter(|node| sleeper.knows(**node)).count();
        let majorities: Vec<Nodes> = majorities.collect();
        let fewest = majorities.iter().map(known).min()?;
        self.pick(majorities.into_iter().filter(|nodes| known(nodes) == fewest))
    }

    /// The liveness invariant: each of these members serves a linearizable read.
    async fn check_majority(&self, left: &Nodes) {
        let within = Duration::from_micros(self.plan.settings.patience);
        let until = Instant::now() + within;
        for node in left {
            while !any_broken() && !serves_read(self.machine(*node)).await {
                if Instant::now() > until {
                    let says = format!(
                        "member {node} serves no read {within:?} after sleepers returned; \
                         {left:?} are a connected majority"
                    );
                    return broken("liveness", says);
                }
                sleep(10 * INTERVAL).await;
            }
        }
    }

    /// Whether these members are connected among themselves, and a majority of these voters.
    fn is_quorum(&self, nodes: &Nodes, voters: &[u64]) -> bool {
        let (topology, links) = (self.plan.topology(|_| None), self.plan.joined().into_iter());
        let reach = Reach::new(&topology, links, |node| nodes.contains(&node));
        reach.quorum(voters).as_ref() == Some(nodes)
    }

    /// An up-to-date topology file; `None` if it would be refused.
    fn current_topology(&self) -> Option<Topology> {
        let mut topology = self.plan.topology(|node| self.machine(node).key());
        let members = members();
        topology.members.retain(|member| members.contains(&member.id));
        let used: BTreeSet<_> = topology.members.iter().map(|it| it.island.clone()).collect();
        topology.islands.retain(|island| used.contains(&island.name));
        topology.links.retain(|link| used.contains(&link.from) && used.contains(&link.to));
        topology.check().is_ok().then_some(topology)
    }

    fn machine(&self, node: u64) -> &Member {
        self.members.iter().find(|member| member.node == node).expect("it is in the plan")
    }

    fn pick<T>(&self, from: impl Iterator<Item = T>) -> Option<T> {
        let mut all: Vec<T> = from.collect();
        let at = self.between(0, u64::try_from(all.len()).expect("a few").checked_sub(1)?);
        Some(all.swap_remove(usize::try_from(at).expect("a few")))
    }
}

/// The members of the newest committed configuration.
fn members() -> Nodes {
    configurations::newest().members.iter().map(|member| member.node).collect()
}

fn awake(sleepers: &[Sleeper]) -> Nodes {
    sleepers.iter().fold(members(), |awake, sleeper| without(&awake, sleeper.node))
}

fn without(nodes: &Nodes, node: u64) -> Nodes {
    nodes.iter().copied().filter(|other| *other != node).collect()
}

fn ordered(one: u64, other: u64) -> (u64, u64) {
    (one.min(other), one.max(other))
}

/// Whether no change of the members is in progress.
fn is_stable() -> bool {
    configurations::newest().is_settled() && configurations::in_force().len() == 1
}

async fn wait_until(is_done: impl Fn() -> bool) -> bool {
    let until = Instant::now() + CHANGE_WITHIN;
    while !is_done() && !any_broken() && Instant::now() < until {
        sleep(INTERVAL).await;
    }
    is_done()
}
