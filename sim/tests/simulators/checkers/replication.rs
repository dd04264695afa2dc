//! Tests the checks of logs, of commits and of a member's status.

use super::{A, LEADER, assert_violation, durable_log, entry, entry_id};
use holm_raft_core::{Index, Persist, StatusSummary, Term};
use holm_sim::checkers::replication::{Committed, LogMatching, check_transition};

#[test]
fn equal_entries_after_different_ones_are_reported() {
    let mut checker = LogMatching::default();
    let persist = Persist { entries: vec![entry(3, 2)], ..Persist::default() };
    let mut write_to = |terms| checker.record_write(&persist, &durable_log(terms));

    assert_eq!(write_to(&[1, 3]), Ok(()));
    assert_eq!(write_to(&[1, 3]), Ok(()));
    assert_violation(write_to(&[2, 3]), "log matching", "two logs contain entry 2@3");
}

#[test]
fn commit_beyond_the_log_is_reported() {
    let log = durable_log(&[1, 1]);
    let commit = |last| Committed::default().record_commit((Index(1), Index(last)), Term(1), &log);

    assert_eq!(commit(2), Ok(()));
    assert_violation(commit(3), "committed entries never change", "a log that ends with 2@1");
}

#[test]
fn regressing_or_inconsistent_status_is_reported() {
    let before = StatusSummary { start: entry_id(1, 1), handed: Index(1), ..LEADER };
    let after = StatusSummary { handed: Index(2), ..before };
    assert_eq!(check_transition(A, &before, &after), Ok(()));

    for (after, phrase) in [
        (StatusSummary { term: Term(1), ..before }, "regressed"),
        (StatusSummary { committed: Index(1), ..before }, "regressed"),
        (StatusSummary { handed: Index(0), ..before }, "regressed"),
        (StatusSummary { start: entry_id(0, 0), ..before }, "regressed"),
        (StatusSummary { handed: Index(3), ..before }, "ahead of its own log"),
        (StatusSummary { committed: Index(4), ..before }, "ahead of its own log"),
        (StatusSummary { last: entry_id(3, 3), ..before }, "an entry from a later term"),
    ] {
        let check = check_transition(A, &before, &after);
        assert_violation(check, "term and commit index are monotonic", phrase);
    }
}
