//! Invariant: a transfer by priority begins no earlier than a hold time after the leader's
//! election, and after its previous attempt. `scenarios::priorities` requires that it does begin.

use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::{count_event, ensure, now};
use holm_raft_core::Raft;
use std::collections::BTreeMap;
use std::time::Duration;

/// The documented 10 s, less one of the longest ticks.
const HOLD_TIME_MIN: Duration = Duration::from_secs(9);

#[derive(Default)]
struct Leaders(BTreeMap<u64, Leader>);

impl RunState for Leaders {}

struct Leader {
    elected_at_micros: u64,
    /// The time of the latest attempt, by target.
    attempts: BTreeMap<u64, u64>,
    target: Option<u64>,
}

/// Checks a member's core after it has returned its work.
pub(crate) fn check(member: u64, raft: &Raft) {
    Leaders::with(|Leaders(leaders)| {
        if raft.leader().is_none_or(|leader| leader.node.0 != member) {
            leaders.remove(&member);
            return;
        }

        let target = raft.priority_transfer().map(|node| node.0);
        let elected = || Leader { elected_at_micros: now(), attempts: BTreeMap::new(), target };
        let leader = leaders.entry(member).or_insert_with(elected);
        let previous_target = std::mem::replace(&mut leader.target, target);
        let Some(target) = target.filter(|_| target != previous_target) else { return };

        count_event("transfers by priority");
        let since = leader.attempts.insert(target, now()).unwrap_or(leader.elected_at_micros);
        let held = Duration::from_micros(now() - since);
        ensure(held >= HOLD_TIME_MIN, "a hold time precedes a preference", || {
            format!("member {member} transfers to the preferred member {target} after {held:?}")
        });
    });
}
