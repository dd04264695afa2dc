//! Tests the checks of the guarantees on which leader leases rely.

use super::{A, B, C, assert_violation, entry_id, message};
use holm_raft_core::{Ballot, Body, Cause, Term};
use holm_sim::checkers::reads::Leases;

#[test]
fn vote_soon_after_contact_with_a_leader_is_reported() {
    const ELECTION_TICKS: u64 = 10;
    const CONTACT_TICK: u64 = 100;

    let mut checker = Leases::default();
    checker.record_leader_contact(B, (A, Term(1)), CONTACT_TICK);
    let mut send_after =
        |message, ticks| checker.check_sent(message, CONTACT_TICK + ticks, ELECTION_TICKS);

    let vote = message(B, C, 2, Body::Voted(Ballot::Granted));
    assert_eq!(send_after(&vote, ELECTION_TICKS), Ok(()));
    assert_violation(send_after(&vote, ELECTION_TICKS - 1), "leader stickiness", "only 9 ticks");

    // The target of a leadership transfer is exempt.
    let request = message(C, B, 2, Body::Vote { last: entry_id(1, 1), cause: Cause::Transfer });
    assert_eq!(send_after(&request, 0), Ok(()));
    assert_eq!(send_after(&vote, 0), Ok(()));
}
