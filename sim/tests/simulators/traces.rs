//! The core simulator's trace says what becomes of each message and each snapshot.

use holm_sim::trace::TraceEvent;
use holm_sim::{AnySchedule, Mode, Tracing};
use holm_sim_core::common::schedule::file::ScheduleFile;
use std::collections::{BTreeMap, BTreeSet};

const PLAIN_RAFT: &str = "holm-schedule 5
    set pre_vote off
    set relaying off
    set election_timeout 10s
    at 100ms campaign member=1";

/// Returns the trace of a run that passes, with member 1 as the first leader.
fn trace(lines: &str) -> String {
    let schedule = AnySchedule::parse(&format!("{PLAIN_RAFT}\n{lines}")).unwrap();
    let outcome = schedule.run(Tracing::Kept).unwrap();
    assert_eq!(outcome.violation, None, "{lines}");
    outcome.trace.text()
}

#[test]
fn append_in_flight_outlives_its_sender_and_its_link() {
    for fault in [
        "kill member=1 for=1s",
        "kill member=1 for=1ms",
        "power-cut member=1 for=1s",
        "wipe member=1 for=1s",
        "isolate member=1 for=1s",
    ] {
        // The append takes several ticks, at each of which the receiver looks at its connections.
        trace(&format!(
            "at 990ms slow from=1 to=2 factor=8 for=100ms
             at 1s put value=1 via=1
             at 1.001s {fault}
             at 1.039s expect member=2 last=2
             at 1.04s expect member=2 last=3"
        ));
    }
}

#[test]
fn vote_request_in_flight_outlives_its_link() {
    trace(
        "set disk_high 50us
         at 1s campaign member=2
         at 1.001s isolate member=2 for=1s
         at 1.1s expect member=1,3 term=3 vote=2",
    );
}

#[test]
fn discarded_message_is_lost_with_its_reason() {
    // Member 2's report can't reach the new leader, which therefore sends none of its own.
    let text = trace(
        "at 500ms kill member=2 for=100ms
         at 500ms cut from=2 to=1 for=1s
         at 700ms put value=1 via=1
         at 1.4s expect member=2 last=2",
    );
    assert!(text.contains("append 1 > 2: its receiver has yet to compare their histories"));
}

#[test]
fn held_message_is_lost_with_its_receiver() {
    // Member 3 can't check the candidate, because its reports don't arrive.
    let text = trace(
        "at 500ms kill member=3 for=100ms
         at 500ms cut from=3 to=2 for=1s
         at 700ms campaign member=2
         at 800ms expect member=3 term=2
         at 800ms kill member=3 for=100ms",
    );
    assert!(text.contains("3 holds back #"));
    assert!(text.contains("vote 2 > 3: its receiver stopped while it was held back"));
}

#[test]
fn each_message_has_one_outcome() {
    let mut reasons = BTreeSet::new();
    for seed in 0..20 {
        let outcome = AnySchedule::core(seed, Mode::Within).run(Tracing::Kept).unwrap();

        let mut in_flight = BTreeMap::new();
        let mut ended = BTreeSet::new();
        for line in outcome.trace.lines() {
            match line.what {
                TraceEvent::Sent { id, due, .. } => assert_eq!(in_flight.insert(id, due), None),
                TraceEvent::Delivered { id } | TraceEvent::Lost { id, .. } => {
                    assert!(ended.insert(id), "seed {seed}: #{id} ends twice");
                    in_flight.remove(&id);
                }
                _ => {}
            }
            if let TraceEvent::Lost { why, .. } = line.what {
                reasons.insert(why);
            }
        }

        in_flight.retain(|_, due| *due < outcome.micros);
        assert_eq!(in_flight, BTreeMap::new(), "seed {seed}");
    }

    // The seeds must include the rarer outcomes.
    assert!(reasons.contains("a later message replaced it while it was held back"));
    assert!(reasons.contains("its connection closed while it was held back"));
}

#[test]
fn snapshots_and_compactions_are_shown() {
    let text = trace(
        "set snapshot_entries 3
         at 500ms isolate member=3 for=1s
         at 600ms put value=1 via=1
         at 700ms put value=2 via=1
         at 800ms expect member=1 start=0
         at 800ms snapshot member=1
         at 1.6s expect member=1,3 start=4",
    );
    for note in [
        "1 saves a snapshot up to entry 3, and keeps the entries since the previous one\n",
        "1 saves a snapshot up to entry 4\n",
        "1 compacts its log up to entry 4\n",
        "3 installs the leader's snapshot up to entry 4\n",
    ] {
        assert!(text.contains(note), "{note}");
    }
}
