//! Tests the checkers themselves: each accepts a correct history, and reports a wrong one.

mod cores;
mod durability;
mod leases;
mod machines;
mod probes;
mod replication;
mod schedules;

use bytes::Bytes;
use holm_raft_core::{
    Body, Configuration, Entry, EntryId, EntryKind, HardState, Incarnation, Index, LogTime, Member,
    MemberId, Message, NodeId, StatusSummary, Term,
};
use holm_sim::checkers::Check;
use holm_sim::checkers::log_model::LogModel;

const A: MemberId = MemberId::new(NodeId(1), Incarnation(1));
const B: MemberId = MemberId::new(NodeId(2), Incarnation(2));
const C: MemberId = MemberId::new(NodeId(3), Incarnation(3));

/// Asserts a violation of `checker`. `phrase` distinguishes the checks that share that name.
#[track_caller]
fn assert_violation(check: Check, checker: &str, phrase: &str) {
    let violation = check.expect_err(phrase);
    assert_eq!(violation.checker, checker, "{violation}");
    assert!(violation.says.contains(phrase), "{violation}");
}

const fn entry_id(term: u64, index: u64) -> EntryId {
    EntryId::new(Term(term), Index(index))
}

const fn entry(term: u64, index: u64) -> Entry {
    let id = entry_id(term, index);
    Entry { id, time: LogTime(0), kind: EntryKind::Noop, data: Bytes::new() }
}

/// Returns a durable log with one entry for each of the `terms`, and no vote in the last of them.
fn durable_log(terms: &[u64]) -> LogModel {
    let mut log = LogModel::default();
    for (index, term) in (1..).zip(terms) {
        log.push(entry(*term, index));
    }

    log.hard_state = HardState { term: log.last().term, vote: None };
    log.finish_restore();
    log
}

const fn message(from: MemberId, to: MemberId, term: u64, body: Body) -> Message {
    Message { from, to, term: Term(term), body }
}

fn voters(ids: &[MemberId]) -> Configuration {
    Configuration::new(ids.iter().map(|id| Member { id: *id, info: Bytes::new() }))
}

/// The status of the leader of term 2, which has committed and applied two of three entries.
const LEADER: StatusSummary = StatusSummary {
    role: "leader",
    term: Term(2),
    leader: Some(A),
    start: EntryId::ZERO,
    last: entry_id(2, 3),
    durable: Index(3),
    committed: Index(2),
    handed: Index(2),
};
