//! Answers which losses a cluster survives.
//!
//! A `Layout` holds what the configuration and the topology say about the members. A `Situation`
//! adds their links and progress, as observed or as planned, and `Situation::after` evaluates
//! one loss. The status, the metrics and all checks of a membership use this module.

#[cfg(test)]
mod tests;

use super::status::Status;
use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::StorageKind;
use crate::cluster::topology::{Member, Topology};
use holm_raft_core::{Configuration, MemberRole, bug};
use holm_topology::reach::{LinkGraph, reachable};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// What a cluster would survive at this moment. Returned by
/// [`Node::fault_tolerance`](crate::Node::fault_tolerance).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FaultTolerance {
    /// The loss of each site, followed by the loss of each member. A site is an island. A cluster
    /// at a single site lists only its members.
    pub losses: Vec<Loss>,
    /// The losses that a cluster across sites should survive but would not, each as
    /// `problem; hint`.
    pub warnings: Vec<String>,
}

/// The consequences of losing a site or a member, in addition to the members that are already down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Loss {
    /// The name of the site, or `None` for the loss of one member.
    pub site: Option<String>,
    /// The ids of the members that would be lost.
    pub members: Vec<u64>,
    /// Whether a connected quorum remains that can elect a leader.
    pub keeps_quorum: bool,
    /// Whether every acknowledged write remains on the disk of a running voter.
    pub keeps_writes: bool,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.site {
            Some(name) => write!(f, "site `{name}`"),
            None => {
                for id in &self.members {
                    write!(f, "member {id}")?;
                }
                Ok(())
            }
        }
    }
}

/// The warning while the loss of a site would lose acknowledged writes.
pub const ONE_SITE_ONLY: &str = "recent writes exist at one site only; keep that site running: if \
    it fails, the cluster stops until it returns";
const NO_DISK: &str = "the witness and the voters in memory are a quorum, so a write may be \
    acknowledged without reaching a disk; give those voters a data directory";

/// Returns the warnings for a cluster in which all members of `topology` vote and have a disk.
#[must_use]
pub fn topology_warnings(topology: &Topology) -> Vec<String> {
    Layout::of_topology(topology, |_| StorageKind::Disk).planned().warnings()
}

/// The members of a cluster. Each is identified by its position in `topology.members`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    topology: Topology,
    roles: Vec<MemberRole>,
    storage: Vec<StorageKind>,
    witness: Option<usize>,
    /// The members at each site. Empty if the cluster is meant for a single site.
    sites: BTreeMap<String, Vec<usize>>,
}

/// A member's condition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    /// Whether the member could vote and store entries.
    pub(crate) is_up: bool,
    /// Whether the member is connected, and holds every acknowledged write.
    pub(crate) has_writes: bool,
    /// Whether the witness would vote for this member or another one of the same quorum.
    pub(crate) is_electable: bool,
}

/// A layout, with the condition and the direct links of each member.
#[derive(Clone, Debug)]
pub(crate) struct Situation {
    pub(crate) layout: Arc<Layout>,
    pub(crate) health: Vec<Health>,
    pub(crate) neighbors: Vec<Vec<usize>>,
}

impl Layout {
    /// Describes the members of `configuration`. The dialing rules come from the topology `file`.
    pub(crate) fn new(file: &Topology, configuration: &Configuration) -> Self {
        let members = configuration.members().map(|(member, role)| {
            let info = MemberInfo::decode(&member.info).unwrap_or_default();
            (info.storage, info.into_topology_member(member.id.node.0), *role)
        });
        let (storage, members, roles) = members.collect();
        Self::from_members(file, storage, members, roles)
    }

    /// Describes a new cluster, in which all members vote.
    pub(crate) fn of_topology(file: &Topology, storage: impl Fn(u64) -> StorageKind) -> Self {
        let members = file
            .members
            .iter()
            .map(|member| (storage(member.id), member.clone(), MemberRole::Voter));
        let (storage, members, roles) = members.collect();
        Self::from_members(file, storage, members, roles)
    }

    /// Groups the members by site. `storage` and `roles` have one entry for each of `members`.
    fn from_members(
        file: &Topology,
        storage: Vec<StorageKind>,
        members: Vec<Member>,
        roles: Vec<MemberRole>,
    ) -> Self {
        let witness = members.iter().position(Member::is_witness);
        let mut sites = BTreeMap::<_, Vec<_>>::new();
        for (position, member) in members.iter().enumerate() {
            sites.entry(member.island.clone()).or_default().push(position);
        }

        // A cluster with its data at one site is not meant to survive the loss of a site. With a
        // witness, the topology file counts too: it still names a site whose members were removed.
        let named = members.iter().chain(file.members.iter().filter(|_| witness.is_some()));
        let data_sites: BTreeSet<_> =
            named.filter(|member| !member.is_witness()).map(|member| &member.island).collect();
        if data_sites.len() < 2 {
            sites.clear();
        }

        let topology = Topology { members, links: file.links.clone(), islands: Vec::new() };
        Self { topology, roles, storage, witness, sites }
    }

    /// Returns the situation in which all members are up to date, and all allowed links are up.
    pub(crate) fn planned(self) -> Situation {
        let healthy = Health { is_up: true, has_writes: true, is_electable: true };
        let health = vec![healthy; self.roles.len()];
        let neighbors = LinkGraph::new(&self.topology).neighbors;
        Situation { layout: Arc::new(self), health, neighbors }
    }

    /// Returns the layout once the change in progress is complete, and joining members vote.
    pub(crate) fn settled(mut self) -> Self {
        for role in &mut self.roles {
            let will_vote = role.is_new_voter() || *role == MemberRole::Joining;
            *role = if will_vote { MemberRole::Voter } else { MemberRole::Learner };
        }
        self
    }

    /// Returns the number of voters that store no write on a disk, and the number of all voters.
    pub(crate) fn diskless_voters(&self) -> (usize, usize) {
        (self.voters().filter(|voter| !self.has_disk(*voter)).count(), self.voters().count())
    }

    /// Whether a write may commit without reaching any disk.
    pub(crate) fn has_diskless_quorum(&self) -> bool {
        self.is_quorum(|member| !self.has_disk(member))
    }

    /// Whether the member at this position stores writes on a disk. The witness receives no writes.
    fn has_disk(&self, member: usize) -> bool {
        self.storage[member] == StorageKind::Disk && self.witness != Some(member)
    }

    fn is_voter(&self, member: usize) -> bool {
        self.roles[member].is_new_voter() || self.roles[member].is_old_voter()
    }

    fn voters(&self) -> impl Iterator<Item = usize> {
        (0..self.roles.len()).filter(|member| self.is_voter(*member))
    }

    fn data_voters(&self) -> impl Iterator<Item = usize> {
        self.voters().filter(|member| self.witness != Some(*member))
    }

    /// Whether the members that count are a majority in both halves of a joint configuration.
    fn is_quorum(&self, counts: impl Fn(usize) -> bool) -> bool {
        [MemberRole::is_new_voter, MemberRole::is_old_voter].into_iter().all(|votes| {
            let half = || self.voters().filter(|member| votes(self.roles[*member]));
            half().filter(|member| counts(*member)).count() > half().count() / 2
        })
    }

    /// Returns the losses that the cluster is meant to survive: that of each site with a data
    /// voter. Beside a witness, data voters that name no different sites count as one site each.
    /// Each loss is the site's name, if any, and the positions of its members.
    fn expected_losses(&self) -> Vec<(Option<&String>, Vec<usize>)> {
        let has_data_voter = |site: &[usize]| self.data_voters().any(|voter| site.contains(&voter));
        let sites = self.sites.iter().filter(|(_, site)| has_data_voter(site));
        let sites: Vec<_> = sites.map(|(name, site)| (Some(name), site.clone())).collect();

        match (self.witness, sites.len()) {
            (Some(_), 0) => self.data_voters().map(|member| (None, vec![member])).collect(),
            // With all voters at one site, the cluster is not meant to survive its loss.
            (None, 1) => Vec::new(),
            _ => sites,
        }
    }

    fn id(&self, member: usize) -> u64 {
        self.topology.members[member].id
    }
}

impl Situation {
    /// Sets the links that both of their ends report in `status`.
    pub(crate) fn with_links(mut self, status: &Status) -> Self {
        // The links of a failed member time out one by one. It must not count as a relay meanwhile.
        let connected = status.members.iter().filter(|member| member.route().is_connected());
        let connected: BTreeSet<u64> = connected.map(|member| member.node).collect();
        let rows = status.links.iter().filter(|row| connected.contains(&row.node));

        let links = rows.flat_map(|row| row.links.iter().map(|to| (row.node, *to)));
        let links: BTreeSet<_> = links.collect();
        let layout = &self.layout;
        let reports = |from, to| links.contains(&(layout.id(from), layout.id(to)));

        let members = || 0..layout.roles.len();
        let neighbors =
            |one| members().filter(|other| reports(one, *other) && reports(*other, one)).collect();
        self.neighbors = members().map(neighbors).collect();
        self
    }

    /// Evaluates the loss of each site and of each member.
    pub(crate) fn fault_tolerance(&self) -> FaultTolerance {
        let sites = self.layout.sites.iter().map(|(name, site)| self.after(Some(name), site));
        let members = (0..self.health.len()).map(|member| self.after(None, &[member]));
        FaultTolerance { losses: sites.chain(members).collect(), warnings: self.warnings() }
    }

    /// Evaluates the loss of the members at the positions `lost`. `site` names them, if it is set.
    fn after(&self, site: Option<&String>, lost: &[usize]) -> Loss {
        Loss {
            site: site.cloned(),
            members: lost.iter().map(|member| self.layout.id(*member)).collect(),
            keeps_quorum: self.check_quorum(lost).is_ok(),
            keeps_writes: self.copies(lost).any(|member| self.layout.has_disk(member)),
        }
    }

    /// Checks that the voters, without those at the positions `lost`, include a quorum whose
    /// members all reach each other. The error has the ids of the voters outside the largest such
    /// group.
    pub(crate) fn check_quorum(&self, lost: &[usize]) -> Result<(), Vec<u64>> {
        let layout = &self.layout;
        let relays = |member: usize| {
            bug!(LostWitnessStillRelays => return true);
            layout.topology.members[member].relay && !lost.contains(&member)
        };
        let survivors =
            layout.voters().filter(|voter| self.health[*voter].is_up && !lost.contains(voter));
        let reach_by_voter: Vec<_> =
            survivors.map(|voter| (voter, reachable(&self.neighbors, voter, relays))).collect();

        let mut largest = BTreeSet::new();
        for (first, _) in &reach_by_voter {
            // Grow a group greedily, with each voter that reaches the whole group so far.
            let mut group = BTreeSet::from([*first]);
            for (voter, reached) in &reach_by_voter {
                if group.is_subset(reached) {
                    group.insert(*voter);
                }
            }

            // The witness counts only if the group has a candidate for which it would vote.
            let is_candidate =
                |voter: usize| group.contains(&voter) && self.health[voter].is_electable;
            if !layout.data_voters().any(is_candidate) {
                group.retain(|member| layout.witness != Some(*member));
            }

            if layout.is_quorum(|member| group.contains(&member)) {
                return Ok(());
            }
            largest = std::cmp::max_by_key(group, largest, BTreeSet::len);
        }

        let outside = layout.voters().filter(|voter| !largest.contains(voter));
        Err(outside.map(|voter| layout.id(voter)).collect())
    }

    /// Returns the remaining data voters that hold every acknowledged write.
    fn copies(&self, lost: &[usize]) -> impl Iterator<Item = usize> {
        self.layout
            .data_voters()
            .filter(|voter| self.health[*voter].has_writes && !lost.contains(voter))
    }

    /// Whether no write depends on one site, and both the witness and a voter with all writes could
    /// store entries after the loss of either site. Needs no links.
    pub(crate) fn is_redundant(&self) -> bool {
        let layout = &self.layout;
        let is_up = |member: usize| {
            bug!(RedundantWithFailedWitness => return true);
            bug!(WitnessRedundancyDenied => return false);
            self.health[member].is_up
        };

        layout.witness.is_some_and(|witness| layout.is_voter(witness) && is_up(witness))
            && self.has_two_copies()
            && layout.expected_losses().iter().all(|(_, lost)| self.copies(lost).any(is_up))
    }

    /// Whether every data voter is electable, and all acknowledged writes survive each loss that
    /// the cluster is meant to survive.
    fn has_two_copies(&self) -> bool {
        let layout = &self.layout;
        // A cluster without any disk was asked to run in memory.
        let is_durable = |member| layout.has_disk(member) || !self.has_disks();
        layout.data_voters().all(|member| self.health[member].is_electable)
            && layout.expected_losses().iter().all(|(_, lost)| self.copies(lost).any(is_durable))
    }

    fn has_disks(&self) -> bool {
        self.layout.voters().any(|member| self.layout.has_disk(member))
    }

    /// Describes the expected losses that the cluster would not survive.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let layout = &self.layout;
        let mut warnings = Vec::new();
        if layout.witness.is_some() && layout.has_diskless_quorum() && self.has_disks() {
            warnings.push(NO_DISK.to_owned());
        } else if layout.witness.is_some() && !self.has_two_copies() {
            warnings.push(ONE_SITE_ONLY.to_owned());
        }

        let losses = layout.expected_losses().into_iter();
        let fatal = losses.filter(|(_, lost)| self.check_quorum(lost).is_err());
        warnings.extend(fatal.map(|(site, lost)| self.explain(site, &lost)));
        warnings
    }

    /// Explains why the loss of the members at the positions `lost` would leave no quorum. `site`
    /// names those members, if it is set.
    fn explain(&self, site: Option<&String>, lost: &[usize]) -> String {
        let loss = self.after(site, lost);

        // A comparison with the healthy cluster tells a current fault from a flaw of the layout.
        let healthy = Layout::clone(&self.layout).settled().planned();
        let layout = &healthy.layout;
        let too_few_remain = !layout.is_quorum(|member| !lost.contains(&member));

        let hint = match layout.witness {
            _ if healthy.check_quorum(lost).is_ok() => {
                "start the voters that are down, check their links and disks, and let them catch up"
            }
            _ if !too_few_remain => {
                "let the other sites dial each other, or give them another relay"
            }
            Some(witness) if !layout.is_voter(witness) => {
                "the witness does not vote: promote it once two sites have voters, or remove it"
            }
            Some(_) => "give two sites the same number of voters",
            None => "balance the voters over three sites, or over two sites and a witness",
        };

        let count = layout.voters().filter(|member| lost.contains(member)).count();
        match site.filter(|_| too_few_remain) {
            Some(name) => format!(
                "`{name}` has {count} of the {} voters, so the cluster does not survive the loss \
                 of that site; {hint}",
                layout.voters().count()
            ),
            None => format!("the loss of {loss} would leave no quorum; {hint}"),
        }
    }
}
