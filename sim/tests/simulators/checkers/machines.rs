//! Tests the checks of applied commands and of the members' states.

use super::{A, B, assert_violation, entry_id};
use bytes::Bytes;
use holm_raft_core::Index;
use holm_sim::checkers::exactly_once::ExactlyOnce;
use holm_sim::checkers::machine::StateMachineSafety;
use holm_sim_core::common::machine::Machine;

#[test]
fn attempt_in_two_entries_is_reported() {
    let mut checker = ExactlyOnce::default();
    assert_eq!(checker.record_entry(1, entry_id(1, 2)), Ok(()));
    assert_eq!(checker.record_entry(1, entry_id(1, 2)), Ok(()));

    let duplicate = checker.record_entry(1, entry_id(1, 3));
    assert_violation(duplicate, "proposal outcome is accurate", "appended twice");
}

#[test]
fn different_states_at_one_index_are_reported() {
    let mut checker = StateMachineSafety::default();
    let mut state = Machine::default();
    assert_eq!(checker.check_state(A, Index(1), &state), Ok(()));
    assert_eq!(checker.check_state(B, Index(1), &state), Ok(()));

    state.effects += 1;
    assert_eq!(checker.check_state(B, Index(2), &state), Ok(()));
    assert_violation(checker.check_state(B, Index(1), &state), "state machine safety", "differs");
}

#[test]
fn different_reply_or_state_of_an_application_is_reported() {
    let mut checker = StateMachineSafety::default();
    let mut apply = |member, reply: &'static str, state: &str| {
        checker.check_user_apply(member, Index(1), &Bytes::from(reply), state.as_bytes())
    };

    assert_eq!(apply(A, "reply", "state"), Ok(()));
    assert_eq!(apply(B, "reply", "state"), Ok(()));
    assert_violation(apply(B, "other", "state"), "deterministic", "member 2 replies");
    assert_violation(apply(B, "reply", "other"), "deterministic", "despite equal replies");

    let restore = |state: &str| checker.check_user_restore(B, Index(1), state.as_bytes());
    assert_eq!(restore("state"), Ok(()));
    assert_violation(restore("other"), "deterministic", "restored from a snapshot");
}
