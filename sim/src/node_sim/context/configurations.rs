//! Tracks cluster membership from the members' logs: the latest configuration in each log, and the
//! latest committed one. The nemesis uses it to ensure that a majority of every configuration that
//! may be in force keeps its disks.
//!
//! Also checks that no member votes after losing its log. An in-memory member must restart as a new
//! incarnation, and every new or returning member must be a learner before it becomes a voter (Raft
//! thesis, §4.2.1, and chapter 11 for members that lose their state).

use super::RunState;
use super::findings::{report, trace_event};
use crate::checkers::describe;
use crate::trace::TraceEvent;
use holm_raft_core as raft;
use holm_raft_core::MemberRole::{Demoted, Incoming, Joining, Learner, Outgoing, Voter};
use holm_raft_core::{Index, MemberRole};
use std::collections::{BTreeMap, BTreeSet};

/// A member in a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfiguredMember {
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    pub(crate) role: MemberRole,
}

/// A cluster configuration and the index of its log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Configuration {
    pub(crate) index: u64,
    pub(crate) members: Vec<ConfiguredMember>,
}

#[derive(Default)]
struct Memberships {
    by_member: BTreeMap<u64, Configuration>,
    committed: Configuration,
    /// For each node id, the highest index of a configuration that contained it, in any log.
    last_index_as_member: BTreeMap<u64, u64>,
}

impl RunState for Memberships {}

/// Records and checks the latest configuration in the log of `node`, if it has changed.
pub(crate) fn record_latest(node: u64, Index(index): Index, latest: &raft::Configuration) {
    let convert = |(raft::Member { id, .. }, role): &(raft::Member, MemberRole)| ConfiguredMember {
        node: id.node.0,
        incarnation: id.incarnation.0,
        role: *role,
    };

    let is_equal = |known: &Configuration| {
        known.index == index && known.members.iter().cloned().eq(latest.members().map(convert))
    };
    if Memberships::with(|memberships| memberships.by_member.get(&node).is_some_and(is_equal)) {
        return;
    }

    let members: Vec<_> = latest.members().map(convert).collect();
    check_configuration(&members);
    Memberships::with(|memberships| {
        for member in &members {
            let latest = memberships.last_index_as_member.entry(member.node).or_default();
            *latest = index.max(*latest);
        }
        memberships.by_member.insert(node, Configuration { index, members });
    });
}

/// Records a member's commit index. If that commits a newer configuration, updates the committed
/// configuration and adds it to the trace.
pub(crate) fn record_commit(node: u64, commit: u64) {
    let newer = Memberships::with(|memberships| {
        let latest = memberships.by_member.get(&node)?;
        let is_newer = latest.index <= commit && latest.index > memberships.committed.index;
        if !is_newer {
            return None;
        }

        memberships.committed = latest.clone();
        Some(memberships.committed.clone())
    });

    if let Some(newer) = newer {
        trace_event(|| TraceEvent::Configured {
            index: newer.index,
            voters: newer.nodes_with_role(&[Voter, Incoming]),
            outgoing: newer.old_half(),
            learners: newer.nodes_with_role(&[Learner, Joining]),
        });
    }
}

/// Forgets the latest configuration in the log of a member that has lost its disk.
pub(crate) fn forget(node: u64) {
    Memberships::with(|memberships| memberships.by_member.remove(&node));
}

/// Returns whether the latest configuration in the log of `node` contains `other`.
pub(crate) fn is_in_log(node: u64, other: u64) -> bool {
    Memberships::with(|memberships| {
        memberships.by_member.get(&node).is_some_and(|latest| latest.member(other).is_some())
    })
}

/// Returns the latest configuration in the log of `node`, which is empty if it has none.
pub(crate) fn in_log(node: u64) -> Configuration {
    Memberships::with(|memberships| memberships.by_member.get(&node).cloned().unwrap_or_default())
}

/// Returns the highest index of a configuration that contained this node id, in any log, or 0 if
/// there is none.
pub(crate) fn last_index_as_member(node: u64) -> u64 {
    Memberships::with(|memberships| {
        memberships.last_index_as_member.get(&node).copied().unwrap_or(0)
    })
}

/// Returns the latest committed configuration.
pub(crate) fn latest_committed() -> Configuration {
    Memberships::with(|memberships| memberships.committed.clone())
}

/// Returns all configurations that may be in force: the latest committed one, and any later one in
/// a member's log.
pub(crate) fn in_force() -> Vec<Configuration> {
    Memberships::with(|memberships| {
        let later = memberships
            .by_member
            .values()
            .filter(|configuration| configuration.index > memberships.committed.index);
        later
            .chain([&memberships.committed])
            .filter(|configuration| !configuration.members.is_empty())
            .cloned()
            .collect()
    })
}

/// Returns whether a member votes in every configuration that may be in force. A checker may expect
/// only such a member to become the leader.
pub(crate) fn is_voter_in_force(node: u64) -> bool {
    in_force().iter().all(|configuration| configuration.voters().contains(&node))
}

/// Lists the voters of each configuration that may be in force. Returns `None` if no configuration
/// is known.
pub(crate) fn describe_voters() -> Option<String> {
    let committed_index = latest_committed().index;
    let mut configurations = in_force();
    configurations.sort_by_key(|configuration| configuration.index);
    configurations.dedup_by_key(|configuration| configuration.describe_voters());

    let describe = |configuration: &Configuration| match configuration.index {
        index if index == committed_index => configuration.describe_voters(),
        index => format!("{} by the uncommitted entry {index}", configuration.describe_voters()),
    };
    let all: Vec<String> = configurations.iter().map(describe).collect();
    (!all.is_empty()).then(|| all.join(", or "))
}

impl Configuration {
    fn describe_voters(&self) -> String {
        let old = self.nodes_with_role(&[Voter, Outgoing, Demoted]);
        describe::halves(&old, &self.nodes_with_role(&[Voter, Incoming]))
    }

    /// Lists the members with their roles.
    pub(crate) fn describe_members(&self) -> String {
        let members = self.members.iter();
        describe::members(
            members.map(|member| format!("{} ({:?})", member.node, member.role).to_lowercase()),
        )
    }

    /// Returns the old voters of a joint configuration, and otherwise none.
    fn old_half(&self) -> Vec<u64> {
        let is_joint = !self.nodes_with_role(&[Incoming, Outgoing, Demoted]).is_empty();
        if is_joint { self.nodes_with_role(&[Voter, Outgoing, Demoted]) } else { Vec::new() }
    }

    pub(crate) fn nodes_with_role(&self, roles: &[MemberRole]) -> Vec<u64> {
        let matching = self.members.iter().filter(|member| roles.contains(&member.role));
        matching.map(|member| member.node).collect()
    }

    pub(crate) fn member(&self, node: u64) -> Option<&ConfiguredMember> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Returns the voters, including both halves of a joint configuration.
    pub(crate) fn voters(&self) -> Vec<u64> {
        self.nodes_with_role(&[Voter, Incoming, Outgoing, Demoted])
    }

    /// Returns whether no member is joining, and the configuration is not joint.
    pub(crate) fn is_settled(&self) -> bool {
        self.nodes_with_role(&[Incoming, Outgoing, Demoted, Joining]).is_empty()
    }

    /// Returns whether the healthy members form a majority of both the new and the old voters.
    ///
    /// A member with the role `Joining` may be promoted to a voter at any time. The count assumes
    /// the worst case: every unhealthy joining member has become a voter, and no healthy one has.
    pub(crate) fn has_quorum(&self, is_healthy: impl Fn(&ConfiguredMember) -> bool) -> bool {
        // In a joint configuration, `Incoming` members vote only in the new half, and `Outgoing`
        // and `Demoted` members only in the old half.
        let halves: [&[MemberRole]; 2] = [&[Voter, Incoming], &[Voter, Outgoing, Demoted]];
        let is_promoted = |member: &ConfiguredMember| member.role == Joining && !is_healthy(member);

        halves.into_iter().all(|half| {
            let is_voter =
                |member: &&ConfiguredMember| half.contains(&member.role) || is_promoted(member);
            let voters: Vec<&ConfiguredMember> = self.members.iter().filter(is_voter).collect();
            let healthy_count = voters.iter().filter(|member| is_healthy(member)).count();
            voters.is_empty() || healthy_count > voters.len() / 2
        })
    }

    /// Like [`has_quorum`](Self::has_quorum), but assumes no promotion of a joining member.
    pub(crate) fn has_quorum_now(&self, is_healthy: impl Fn(u64) -> bool) -> bool {
        self.has_quorum(|member| member.role == Joining || is_healthy(member.node))
    }
}

const NAME: &str = "new incarnations start as learners";

#[derive(Default)]
struct Incarnations {
    /// The node id and incarnation of every start of an in-memory member.
    started: BTreeSet<(u64, u64)>,
    /// The node ids and incarnations that have appeared in a configuration.
    configured: BTreeSet<(u64, u64)>,
}

impl RunState for Incarnations {}

/// Records the start of an in-memory member, and reports a violation if it reuses an incarnation.
pub(crate) fn record_start(node: u64, incarnation: u64) {
    if !Incarnations::with(|incarnations| incarnations.started.insert((node, incarnation))) {
        report!(NAME, "member {node} has lost its log, but restarts as the same incarnation");
    }
}

/// Reports a violation if an incarnation is a voter in the first configuration that contains it.
/// The cluster's first configuration is exempt. Records all `members` as seen, for later calls.
fn check_configuration(members: &[ConfiguredMember]) {
    let new_voter = Incarnations::with(|incarnations| {
        let is_founding = incarnations.configured.is_empty();
        // `Incoming` is a voter in the new half of a joint configuration.
        let is_voter = |member: &&ConfiguredMember| matches!(member.role, Voter | Incoming);
        let is_new = |member: &&ConfiguredMember| {
            !incarnations.configured.contains(&(member.node, member.incarnation))
        };
        let new_voter =
            members.iter().filter(is_voter).find(is_new).filter(|_| !is_founding).cloned();

        incarnations
            .configured
            .extend(members.iter().map(|member| (member.node, member.incarnation)));
        new_voter
    });

    if let Some(ConfiguredMember { node, incarnation, .. }) = new_voter {
        report!(NAME, "new incarnation {incarnation:016x} of member {node} is a voter");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_sim::checkers::failed_checker;

    /// Forms a cluster of member 1, and then gives member 2 each of `roles` in turn.
    fn check_join(roles: &'static [MemberRole]) -> Option<&'static str> {
        failed_checker(move || {
            let founder = ConfiguredMember { node: 1, incarnation: 1, role: Voter };
            check_configuration(std::slice::from_ref(&founder));

            for &role in roles {
                let joiner = ConfiguredMember { node: 2, incarnation: 1, role };
                check_configuration(&[founder.clone(), joiner]);
            }
        })
    }

    #[test]
    fn new_incarnation_as_voter_fails() {
        assert_eq!(check_join(&[Joining, Incoming, Voter]), None);
        assert_eq!(check_join(&[Incoming]), Some(NAME));
        assert_eq!(check_join(&[Voter]), Some(NAME));
    }
}
