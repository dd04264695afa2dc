//! Tests the protocol's checkers with the probes that a faulty core or driver would cause.

use super::cores::{Cores, NOW_MILLIS};
use super::{A, B, assert_violation, entry, entry_id, message, voters};
use bytes::Bytes;
use holm_raft_core::probe::Probe;
use holm_raft_core::{
    Body, Boot, Cause, Chunk, Entry, Index, Input, LogStart, LogTime, Outbound, Output, Persist,
    RequestNumber, SnapshotMeta, Term,
};
use holm_sim::checkers::{Check, SPECIFICATION};

const REQUEST: RequestNumber = RequestNumber(1);

/// Returns cores whose leader has written and sent entry 3, which the follower has not received.
fn with_append_in_transit() -> Cores {
    let mut cores = Cores::elect();
    cores.step(A, Input::Propose { number: REQUEST, data: Bytes::from("command") });
    cores.poll(A);
    cores
}

fn check_probe(probe: Probe<'_>) -> Check {
    let mut cores = with_append_in_transit();
    cores.protocol.observe(probe);
    cores.check()
}

#[test]
fn message_that_misstates_the_sender_is_reported() {
    let send = |body| check_probe(Probe::Sent(&message(A, B, 2, body)));

    let vote = |index, cause| Body::Vote { last: entry_id(1, index), cause };
    assert_eq!(send(vote(1, Cause::Timeout)), Ok(()));
    for body in [vote(2, Cause::Timeout), vote(1, Cause::Transfer)] {
        assert_violation(send(body), SPECIFICATION, "a vote request describes its campaign");
    }

    let append = |prev_term, last, commit| Body::Append {
        prev: entry_id(prev_term, 2),
        entries: vec![last],
        commit: Index(commit),
    };
    assert_eq!(send(append(2, entry(2, 3), 2)), Ok(()));
    for body in [append(1, entry(2, 3), 2), append(2, entry(1, 3), 2), append(2, entry(2, 3), 3)] {
        assert_violation(send(body), SPECIFICATION, "a leader sends its own log and commit index");
    }
}

#[test]
fn snapshot_of_an_uncommitted_entry_is_reported() {
    const RULE: &str = "a snapshot holds only committed entries";

    let send = |index| {
        let meta = SnapshotMeta {
            last: entry_id(2, index),
            time: LogTime(0),
            configuration: voters(&[A, B]),
            configuration_index: Index(1),
        };
        let chunk = Chunk { meta, length: 0, checksum: 0, offset: 0, data: Bytes::new() };
        check_probe(Probe::Sent(&message(A, B, 2, Body::Snapshot(chunk.into()))))
    };
    assert_eq!(send(2), Ok(()));
    assert_violation(send(3), SPECIFICATION, RULE);

    let compact = |index| {
        let start = LogStart { id: entry_id(2, index), time: LogTime(0) };
        check_probe(Probe::Written(A, &Persist { compact: Some(start), ..Persist::default() }))
    };
    assert_eq!(compact(2), Ok(()));
    assert_violation(compact(3), SPECIFICATION, RULE);
}

#[test]
fn entry_written_twice_is_reported() {
    let persist = Persist { entries: vec![entry(2, 3)], ..Persist::default() };
    let check = check_probe(Probe::Written(A, &persist));
    assert_violation(check, SPECIFICATION, "writes 3@2 after 3@2");
}

#[test]
fn entry_with_other_content_is_reported() {
    let mut cores = with_append_in_transit();
    cores.settle();
    assert_eq!(cores.check(), Ok(()));

    let mut cores = with_append_in_transit();
    let entries = vec![Entry { time: LogTime(NOW_MILLIS), ..entry(2, 3) }];
    let append = Body::Append { prev: entry_id(2, 2), entries, commit: Index(2) };
    cores.step(B, Input::Message(message(A, B, 2, append)));
    cores.poll(B);
    assert_violation(cores.check(), "log matching", "other content than its leader");
}

#[test]
fn match_index_without_an_acknowledgement_is_reported() {
    let receive = |index| {
        let mut cores = with_append_in_transit();
        cores.step(A, Input::Message(message(B, A, 2, Body::Appended { matched: Index(index) })));
        cores.check()
    };

    assert_eq!(receive(2), Ok(()));
    assert_violation(receive(3), SPECIFICATION, "a match index is acknowledged");
}

#[test]
fn alarm_without_a_rollback_is_reported() {
    let append_after = |term| {
        let mut cores = Cores::elect();
        let append = Body::Append { prev: entry_id(term, 2), entries: vec![], commit: Index(2) };
        cores.step(B, Input::Message(message(A, B, 2, append)));
        cores.check()
    };

    assert_eq!(append_after(2), Ok(()));
    assert_violation(append_after(1), SPECIFICATION, "only a rollback raises an alarm");
}

#[test]
fn lease_read_with_a_stale_clock_reading_is_reported() {
    const DELAY_MILLIS: u64 = 5;

    let read_at = |now| {
        let mut cores = Cores::elect();
        cores.set_time(NOW_MILLIS + DELAY_MILLIS);
        cores.step(A, Input::ReadByLease { number: REQUEST, now });
        cores.check()
    };

    assert_eq!(read_at(NOW_MILLIS + DELAY_MILLIS), Ok(()));
    assert_violation(read_at(NOW_MILLIS), SPECIFICATION, "a lease read uses a fresh clock reading");
}

#[test]
fn probe_without_a_sign_of_loss_is_reported() {
    let mut cores = with_append_in_transit();
    assert_eq!(cores.check(), Ok(()));

    let last = entry_id(2, 3);
    let mut output = Output::default();
    output.send.push(Outbound::Entries {
        to: B,
        term: Term(2),
        prev: last,
        last,
        commit: Index(2),
    });
    cores.protocol.observe(Probe::Output(&cores.rafts[&A], &output));
    assert_violation(cores.check(), "a leader respects the window", "nothing indicates a loss");
}

#[test]
fn read_that_is_not_refused_is_reported() {
    let with_forwarded_read = || {
        let mut cores = Cores::elect();
        cores.step(B, Input::Read { number: REQUEST });
        cores.poll(B);
        cores
    };
    let misdirected = message(A, B, 2, Body::Read { boot: Boot(1), number: REQUEST });

    for (input, phrase) in [
        (Input::Unsent { number: REQUEST }, "a read that it could not forward"),
        (Input::Message(misdirected), "ignores a read of member 1"),
    ] {
        // A core that ignores the input is the same before and after the step.
        let mut cores = with_forwarded_read();
        cores.protocol.observe(Probe::Handling(&cores.rafts[&B], &input));
        cores.protocol.observe(Probe::Stepped(&cores.rafts[&B]));
        assert_violation(cores.check(), "refusals are prompt and accurate", phrase);

        let mut cores = with_forwarded_read();
        cores.step(B, input);
        assert_eq!(cores.check(), Ok(()));
    }
}
