//! The properties checked in each explored state: Election Safety, Log Matching, Leader
//! Completeness and State Machine Safety (figure 3 of the paper). Reachability properties ensure
//! that an exploration is not vacuous.

use super::cluster::{Bounds, Cluster, Exploration};
use super::member::{Member, id_at};
use crate::testing::node::Disk;
use holm_raft_core::{Entry, EntryId, Index, NodeId, Term, WitnessStatus};
use stateright::Property;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The leaders and commits of an execution so far, which the current state alone does not show.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    pub(crate) leaders: BTreeMap<Term, NodeId>,
    /// The committed entries, each with the term *in which* the entry was committed.
    committed: BTreeMap<Index, (EntryId, Term)>,
    has_two_leaders: bool,
    has_conflicting_commit: bool,
}

impl History {
    pub(crate) fn observe(&mut self, member: &Member) {
        let status = &member.status;
        if status.role == "leader" {
            let leader = *self.leaders.entry(status.term).or_insert(status.me.node);
            self.has_two_leaders |= leader != status.me.node;
        }
        for entry in member.node.written.entries.iter().filter(|entry| entry.id.index > Index(1)) {
            if entry.id.index <= status.committed {
                let first = (entry.id, status.term);
                let (id, _) = *self.committed.entry(entry.id.index).or_insert(first);
                self.has_conflicting_commit |= id != entry.id;
            }
        }
    }
}

/// Returns the safety and reachability properties for a cluster of `members`.
pub(crate) fn properties(members: usize, bounds: &Bounds) -> Vec<Property<Exploration>> {
    let mut properties = vec![
        Property::always("election safety", |_, cluster: &Cluster| {
            !cluster.history.has_two_leaders
        }),
        Property::always("log matching", |_, cluster: &Cluster| logs_match(cluster)),
        Property::always("leader completeness", |_, cluster: &Cluster| {
            leaders_are_complete(cluster)
        }),
        Property::always("state-machine safety", |_, cluster: &Cluster| {
            !cluster.history.has_conflicting_commit
        }),
        Property::always("no false alarm", |_, cluster: &Cluster| {
            cluster.members.iter().all(|member| !has_false_alarm(cluster, member))
        }),
        Property::sometimes("a reverted member stops", |exploration: &Exploration, cluster| {
            exploration.bounds.reverted.is_none_or(|it| cluster.members[it].has_stopped())
        }),
        Property::sometimes("a leader is elected", |_, cluster: &Cluster| {
            !cluster.history.leaders.is_empty()
        }),
        Property::sometimes("an entry commits everywhere", |_, cluster: &Cluster| {
            cluster.members.iter().all(|member| member.status.committed > Index(1))
        }),
        Property::sometimes(
            "every crash happens",
            |exploration: &Exploration, cluster: &Cluster| {
                cluster.crashes == exploration.bounds.crashes
            },
        ),
        Property::sometimes(
            "every command is proposed",
            |exploration: &Exploration, cluster: &Cluster| {
                cluster.proposals == exploration.bounds.proposals
            },
        ),
    ];
    if bounds.term > 2 {
        properties
            .push(Property::sometimes("a second leader is elected", |_, cluster: &Cluster| {
                cluster.history.leaders.len() > 1
            }));
    }
    // In a cluster of two, both members must vote, so no log is ever truncated. Nor is a
    // deposed leader's log, if the next leader cannot reach it.
    if bounds.term > 2 && members > 2 && bounds.cut.is_none() {
        properties.push(Property::sometimes("a log is truncated", |_, cluster: &Cluster| {
            cluster.members.iter().any(|member| member.truncations > 0)
        }));
    }
    properties
}

/// Whether `member` reports a rollback or a divergence of an intact member.
pub(crate) fn has_false_alarm(cluster: &Cluster, Member { node, .. }: &Member) -> bool {
    let is_intact = |member| cluster.reverted.map(id_at) != Some(member);
    node.raft.rollbacks().any(|(member, _)| is_intact(member))
        || (node.raft.has_diverged() && is_intact(node.me))
}

/// Returns the further properties for two data voters and a witness.
pub(crate) fn witness_properties() -> Vec<Property<Exploration>> {
    vec![
        Property::always("a data voter is as up to date as the witness", |_, cluster: &Cluster| {
            cluster.members[..2].iter().any(|member| can_win_witness_vote(cluster, member))
        }),
        Property::always("either data voter can lead while redundant", |_, cluster: &Cluster| {
            let can_lead = |member: &Arc<Member>| {
                let holds =
                    |(id, _): &(EntryId, Term)| member.node.durable.id(id.index) == Some(*id);
                can_win_witness_vote(cluster, member)
                    && cluster.history.committed.values().all(holds)
            };
            !witness_status(cluster).is_some_and(|status| status.is_redundant)
                || cluster.members[..2].iter().all(can_lead)
        }),
        Property::sometimes("the cluster is redundant", |_, cluster: &Cluster| {
            witness_status(cluster).is_some_and(|status| status.is_redundant)
        }),
        Property::sometimes("a commit needs the witness", |_, cluster: &Cluster| {
            cluster.members[0].status.committed > cluster.members[1].status.last.index
        }),
    ]
}

/// Returns the state of the witness according to the latest leader, if that member still leads.
fn witness_status(cluster: &Cluster) -> Option<WitnessStatus> {
    let (term, _) = cluster.history.leaders.last_key_value()?;
    let mut members = cluster.members.iter().filter(|member| member.status.term == *term);
    members.find_map(|member| member.node.raft.witness_status())
}

/// Whether a data voter's durable log is at least as up to date as the witness's log.
fn can_win_witness_vote(cluster: &Cluster, member: &Member) -> bool {
    member.node.durable.last() >= cluster.members[2].node.written.last()
}

/// Log Matching: two logs that contain the same entry id are identical up to that entry. A
/// witness, which is the last member, has the entries without their commands.
fn logs_match(cluster: &Cluster) -> bool {
    let logs = cluster.members.iter().flat_map(|member| {
        [(&member.node.written, member.is_witness()), (&member.node.durable, member.is_witness())]
    });
    let logs: Vec<(&Disk, bool)> = logs.collect();
    let matching = |(a, _): &(&Disk, bool), (b, is_witness): &(&Disk, bool)| {
        let is_same = |(one, other): (&Entry, &Entry)| {
            if *is_witness { one.clone().without_command() == *other } else { one == other }
        };
        let both = a.entries.iter().rev().filter_map(|one| Some((one, b.entry(one.id.index)?)));
        both.skip_while(|(one, other)| one.id != other.id).all(is_same)
    };
    logs.iter().enumerate().all(|(position, a)| logs[position + 1..].iter().all(|b| matching(a, b)))
}

/// A term's leader has every entry that was committed in earlier terms.
fn leaders_are_complete(cluster: &Cluster) -> bool {
    let leaders = cluster.members.iter().filter(|member| member.status.role == "leader");
    leaders.into_iter().all(|leader| {
        cluster.history.committed.values().all(|(id, committed_in)| {
            let log = &leader.node.written;
            *committed_in >= leader.status.term
                || id.index < log.start.id.index
                || log.id(id.index) == Some(*id)
        })
    })
}
