//! The liveness property: from each explored state, a fault-free continuation elects a leader and
//! brings every member up to date. The continuation uses the cores' own timers and pre-votes.
//!
//! The messages in flight are lost first, because their delivery leads to another explored state.
//! The result therefore depends only on the members, and many states share it.

use super::cluster::{Cluster, position_of, receiver_position};
use super::member::{ELECTION_TICKS, Member, Syncs};
use super::safety::has_false_alarm;
use holm_raft_core::Input;
use std::collections::{HashSet, VecDeque};
use std::sync::Mutex;

/// The maximum length of a continuation.
const CONTINUATION_TICKS_MAX: u32 = 20 * ELECTION_TICKS;
/// The maximum number of deliveries that one input may cause.
pub(crate) const DELIVERIES_MAX: u32 = 1_000;

/// The fingerprints of the members from which a continuation has converged.
#[derive(Debug, Default)]
pub(crate) struct ContinuationCache(Mutex<HashSet<Vec<u64>>>);

impl ContinuationCache {
    pub(crate) fn converges(&self, cluster: &Cluster) -> bool {
        let key: Vec<u64> = cluster.members.iter().map(|member| member.fingerprint()).collect();
        if self.0.lock().expect("no panic before").contains(&key) {
            return true;
        }
        let mut members: Vec<_> = cluster.members.iter().map(|it| Member::clone(it)).collect();
        cluster.disconnected.iter().for_each(|(from, to)| members[*from].connect(*to));
        let has_converged =
            converge(&mut members) && !members.iter().any(|it| has_false_alarm(cluster, it));
        self.0.lock().expect("no panic before").extend(has_converged.then_some(key));
        has_converged
    }
}

/// Runs the members without faults. Returns whether all running members apply a leader's whole log.
pub(crate) fn converge(members: &mut [Member]) -> bool {
    (0..CONTINUATION_TICKS_MAX).any(|_| {
        (0..members.len()).for_each(|position| tick(members, position));
        let mut statuses = members.iter().map(|member| member.node.raft.status_summary());
        statuses.find(|status| status.role == "leader").is_some_and(|leader| {
            members.iter().filter(|member| !member.has_stopped()).all(|Member { node, .. }| {
                node.raft.leader() == leader.leader
                    && node.durable.id(node.applied) == Some(leader.last)
            })
        })
    })
}

/// Ticks one member, and delivers reports and messages in order until none is in flight.
pub(crate) fn tick(members: &mut [Member], position: usize) {
    let (mut member, mut in_flight) = (&mut members[position], VecDeque::new());
    let mut reports = VecDeque::new();
    member.node.raft.step(Input::Tick { now: 0 });
    for _ in 0..DELIVERIES_MAX {
        in_flight.extend(member.process_output(Syncs::AtOnce));
        while !member.node.pending_chunks.is_empty() {
            in_flight.extend(member.store_chunk(Syncs::AtOnce));
        }
        reports.extend(member.take_control());
        if let Some(control) = reports.pop_front() {
            member = &mut members[position_of(control.to.node)];
            member.node.raft.step(control.into_input());
            continue;
        }
        let Some(message) = in_flight.pop_front() else { return };
        member = &mut members[receiver_position(&message)];
        member.node.raft.step(Input::Message(message));
    }
    panic!("messages are still in flight after {DELIVERIES_MAX} deliveries");
}
