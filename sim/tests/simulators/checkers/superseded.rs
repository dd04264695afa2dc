//! Tests the released checkers that no simulator calls any more.

use super::{A, B, C, LEADER, assert_violation, durable_log, entry, entry_id, message, voters};
use bytes::Bytes;
use holm_raft_core::{
    Ballot, Body, Cause, Entry, EntryKind, Index, Persist, SnapshotMeta, StatusSummary, Term,
};
use holm_sim::checkers::durable::{check_apply, check_outgoing};
use holm_sim::checkers::election::{OneVote, UpToDate, check_new_leader, check_transfer};
use holm_sim::checkers::membership::{check_append, check_install};
use holm_sim::checkers::reads::{Leases, Rounds};
use holm_sim::checkers::replication::{Commit, Committed, LogMatching, check_commit};

const GRANTED: Body = Body::Voted(Ballot::Granted);
const VOTE_REQUEST: Body = Body::Vote { last: entry_id(1, 2), cause: Cause::Timeout };

/// Returns a history in which term 1 has committed two entries.
fn two_commits() -> Committed {
    let mut committed = Committed::default();
    committed.record_commit((Index(1), Index(2)), Term(1), &durable_log(&[1, 1])).unwrap();
    committed
}

#[test]
fn applying_an_entry_that_is_not_durable_is_reported() {
    let mut log = durable_log(&[1]);
    log.push(entry(1, 2));

    assert_eq!(check_apply(A, Index(1), &log), Ok(()));
    assert_violation(check_apply(A, Index(2), &log), "applied entries are durable", "entry 2");
}

#[test]
fn response_about_state_that_is_not_durable_is_reported() {
    let mut log = durable_log(&[1]);
    log.hard_state.vote = Some(B);
    log.finish_restore();
    log.push(entry(1, 2));

    let appended = |index| Body::Appended { matched: Index(index) };
    assert_eq!(check_outgoing(&message(A, B, 1, appended(1)), &log), Ok(()));
    assert_eq!(check_outgoing(&message(A, B, 1, GRANTED), &log), Ok(()));

    for (message, phrase) in [
        (message(A, B, 1, appended(2)), "acknowledges index 2 in term 1"),
        (message(A, B, 2, appended(1)), "acknowledges index 1 in term 2"),
        (message(A, C, 1, GRANTED), "votes for member 3 in term 1"),
        (message(A, B, 2, GRANTED), "votes for member 2 in term 2"),
        (message(A, B, 1, VOTE_REQUEST), "votes for member 1 in term 1"),
    ] {
        assert_violation(check_outgoing(&message, &log), "responses wait for durability", phrase);
    }
}

#[test]
fn second_vote_in_a_term_is_reported() {
    let mut checker = OneVote::default();
    for (candidate, term) in [(B, 1), (B, 1), (C, 2)] {
        assert_eq!(checker.check_sent(&message(A, candidate, term, GRANTED)), Ok(()));
    }

    for (body, phrase) in [(GRANTED, "members 2 and 3"), (VOTE_REQUEST, "members 2 and 1")] {
        assert_violation(checker.check_sent(&message(A, C, 1, body)), "one vote per term", phrase);
    }
}

#[test]
fn leader_without_a_quorum_of_votes_is_reported() {
    let mut checker = OneVote::default();
    checker.check_sent(&message(B, A, 1, GRANTED)).unwrap();
    let elect = |leader| checker.check_elected((leader, Term(1)), &voters(&[A, B, C]));

    assert_eq!(elect(A), Ok(()));
    assert_violation(elect(C), "a majority elects the leader", "member 3 leads in term 1");
}

#[test]
fn vote_for_an_outdated_log_is_reported() {
    let mut checker = UpToDate::default();
    checker.record_request(&message(A, B, 3, VOTE_REQUEST));
    let vote_with = |terms| checker.check_vote(&message(B, A, 3, GRANTED), &durable_log(terms));

    assert_eq!(vote_with(&[1, 1]), Ok(()));
    assert_violation(vote_with(&[1, 1, 1]), "election restriction", "log ends with 3@1");
    assert_violation(vote_with(&[2]), "election restriction", "log ends with 1@2");
}

#[test]
fn leader_without_a_committed_entry_is_reported() {
    let elect_with = |terms| check_new_leader(Term(3), A, &durable_log(terms), &two_commits());

    assert_eq!(elect_with(&[1, 1]), Ok(()));
    assert_violation(elect_with(&[1]), "leader completeness", "entries up to 2");
    assert_violation(elect_with(&[1, 2]), "leader completeness", "entries up to 2");
}

#[test]
fn transfer_to_a_shorter_log_is_reported() {
    let transfer_to = |terms| check_transfer(A, &durable_log(&[1, 1]), (B, &durable_log(terms)));

    assert_eq!(transfer_to(&[1, 1]), Ok(()));
    assert_violation(transfer_to(&[1]), "transfer target is up to date", "log ends with 1@1");
}

#[test]
fn unsafe_membership_change_is_reported() {
    let log = durable_log(&[1, 2, 2]);
    let append = |committed, previous_index, data| {
        let status = StatusSummary { committed: Index(committed), ..LEADER };
        let entry = Entry { kind: EntryKind::Configuration, data, ..entry(2, 4) };
        check_append(&status, &log, (Index(previous_index), &voters(&[A])), &entry)
    };

    let one_more = || voters(&[A, B]).encode();
    assert_eq!(append(2, 1, one_more()), Ok(()));

    for (check, phrase) in [
        (append(2, 1, Bytes::new()), "is not a configuration"),
        (append(2, 3, one_more()), "before the configuration at 3 is committed"),
        (append(1, 1, one_more()), "before an entry of its own term is committed"),
        (append(2, 1, voters(&[A, B, C]).encode()), "majorities may not overlap"),
    ] {
        assert_violation(check, "configuration safety", phrase);
    }
}

#[test]
fn snapshot_installed_without_its_configuration_is_reported() {
    let meta = SnapshotMeta {
        last: entry_id(1, 3),
        configuration: voters(&[A, B]),
        configuration_index: Index(2),
        ..SnapshotMeta::default()
    };
    let install = |index, ids| check_install(A, &meta, (Index(index), &voters(ids)));

    assert_eq!(install(2, &[A, B]), Ok(()));
    assert_violation(install(1, &[A, B]), "configuration safety", "without its configuration");
    assert_violation(install(2, &[A]), "configuration safety", "without its configuration");
}

#[test]
fn read_without_a_recent_round_is_reported() {
    const ROUND_EVENT: u64 = 5;
    const ROUND_MILLIS: u64 = 1_000;
    const LEASE_MILLIS: u64 = 100;

    let mut checker = Rounds::default();
    let heartbeat = message(A, B, 1, Body::Heartbeat { round: 1, commit: Index(0) });
    checker.record_sent_at(&heartbeat, (ROUND_EVENT, ROUND_MILLIS));
    checker.record_received(&message(B, A, 1, Body::HeartbeatAck { round: 1 }));

    let leader = (A, Term(1));
    let configuration = voters(&[A, B, C]);
    let read_at = |event| checker.check_read_index(leader, event, &configuration);
    assert_eq!(read_at(ROUND_EVENT), Ok(()));
    assert_violation(read_at(ROUND_EVENT + 1), "reads wait for a round", "confirmed only by");

    let read_after = |millis| {
        checker.check_lease_read(leader, (ROUND_MILLIS + millis, LEASE_MILLIS), &configuration)
    };
    assert_eq!(read_after(LEASE_MILLIS - 1), Ok(()));
    assert_violation(read_after(LEASE_MILLIS), "lease is confirmed by a quorum", "renewed only by");
}

#[test]
fn lease_read_after_a_transfer_is_reported() {
    let mut checker = Leases::default();
    assert_eq!(checker.check_lease_read(A, &LEADER), Ok(()));

    checker.check_sent(&message(A, B, LEADER.term.0, Body::TimeoutNow), 0, 0).unwrap();
    let read = checker.check_lease_read(A, &LEADER);
    assert_violation(read, "no lease after a leadership transfer", "in term 2");
}

#[test]
fn commit_without_a_quorum_in_the_own_term_is_reported() {
    const CHECKER: &str = "committed on a quorum's disks";

    let log = durable_log(&[1, 2, 2]);
    let follower_log = durable_log(&[1, 2]);
    let configuration = &voters(&[A, B, C]);
    let commit = |index| {
        let commit = Commit { me: A, term: Term(2), index: Index(index), log: &log, configuration };
        check_commit(&commit, [(A, &log), (B, &follower_log)].into_iter())
    };

    assert_eq!(commit(2), Ok(()));
    assert_violation(commit(1), CHECKER, "the entry is from term 1");
    assert_violation(commit(3), CHECKER, "durable only on");
}

#[test]
fn truncation_by_a_leader_or_of_a_committed_entry_is_reported() {
    let truncation = |index| Persist { truncate: Some(Index(index)), ..Persist::default() };

    let write_as_leader = |persist| LogMatching::default().check_leader_write(&persist);
    assert_eq!(write_as_leader(Persist::default()), Ok(()));
    assert_violation(write_as_leader(truncation(3)), "leader append-only", "at index 3");

    let log = durable_log(&[1, 1, 1]);
    let truncate = |index| two_commits().check_truncation(&truncation(index), &log);
    assert_eq!(truncate(3), Ok(()));
    assert_violation(truncate(2), "committed entries never change", "committed entry 2");
}
