//! `expect` checks a member's state, and has no other effect.

use crate::scratch;
use holm_sim::{AnySchedule, Outcome, Tracing};
use holm_sim_core::common::schedule::file::ScheduleFile;
use std::process::{Command, Output};

/// Member 1 leads term 2 from about 120 ms on. Further lines begin at line 6.
const PLAIN_RAFT: &str = "holm-schedule 5
    set pre_vote off
    set election_timeout 10s
    set faults_end 5s
    at 100ms campaign member=1";

fn text(lines: &str) -> String {
    format!("{PLAIN_RAFT}\n{}", lines.replace("; ", "\n"))
}

fn run(lines: &str) -> Outcome {
    AnySchedule::parse(&text(lines)).unwrap().run(Tracing::Kept).unwrap()
}

/// Returns the message of the expectation that fails, if one does.
fn failure(lines: &str) -> Option<String> {
    let violation = run(lines).violation?;
    assert_eq!(violation.checker, "expectation", "{violation}");
    Some(violation.says)
}

fn run_command(subcommand: &str, lines: &str) -> Output {
    let path = scratch::directory().join(format!("expectation-{subcommand}-{}", lines.len()));
    std::fs::write(&path, text(lines)).unwrap();
    Command::new(env!("CARGO_BIN_EXE_holm-sim")).arg(subcommand).arg(path).output().unwrap()
}

#[test]
fn each_key_passes_only_with_the_actual_value() {
    // Member 2 has a learner, a joint configuration that is not committed, and a stalled disk.
    let situation = "set members 5; set voters 3; at 200ms add-learner member=4
        at 300ms add-learner member=5; at 400ms snapshot member=2; at 450ms put value=1
        at 500ms stall member=2,3 for=1s; at 500ms replace member=4 leaves=3";

    for (actual, others) in [
        ("role=follower", "role=leader role=down"),
        ("term=2", "term=3 term=3.. term=..1"),
        ("leader=1", "leader=2 leader=none"),
        ("vote=1", "vote=2"),
        ("start=4", "start=0"),
        ("last=6", "last=5"),
        ("log=2,2", "log=2 log=2,3 log=none"),
        ("durable=5", "durable=6"),
        ("commit=5", "commit=6..7"),
        ("applied=5", "applied=4"),
        ("voters=1,2,4", "voters=1,2,3 voters=1,2"),
        ("outgoing=1,2,3", "outgoing=none"),
        ("learners=5", "learners=4,5"),
    ] {
        let expect = |pair| failure(&format!("{situation}; at 1s expect member=2 {pair}"));
        assert_eq!(expect(actual), None);
        for other in others.split(' ') {
            let message = expect(other).expect(other);
            assert!(message.contains(&format!("{other}` fails at 1s: member 2 has {actual} (")));
        }
    }
}

#[test]
fn expectation_holds_at_its_place_or_by_its_deadline() {
    for (lines, expected) in [
        ("at 1s expect member=1,2,3 leader=any term=2..2 voters=3,2,1", None),
        ("at 50ms expect member=1 leader=any", Some("member 1 has leader=none")),
        ("at 1s expect member=1,2 role=leader", Some("at 1s: member 2 has role=follower")),
        // Deadlines.
        ("at 0s expect member=1 role=candidate within=1s", None),
        ("at 0s expect member=1 role=leader within=105ms", Some("fails at 105ms")),
        ("at 0s expect member=1,2 role=candidate within=1s", Some("fails at 1s")),
        // Lines with the same time.
        ("at 1s expect member=1 role=leader; at 1s kill member=1 for=1s", None),
        ("at 1s kill member=1 for=1s; at 1s expect member=1 term=2", Some("member 1 is down")),
        ("at 1s kill member=1 for=1s; at 2s expect member=1 role=follower", None),
        ("at 1s kill member=1 for=1s; at 2s expect member=1 term=2; at 2s read via=2", None),
        // Roles.
        ("at 1s transfer member=3; at 2s expect member=leader vote=3 role=leader", None),
        ("at 1s kill member=leader for=1s; at 1s expect member=leader role=down", None),
        ("at 50ms expect member=follower-1 term=1", Some("there is no leader")),
        (
            "at 1s kill member=1 for=2s; at 1s expect member=leader term=3 within=1s
             at 1.5s campaign member=2",
            None,
        ),
        ("at 1s kill member=1 for=1s; at 1s expect member=2 leader=any", Some("has leader=1")),
        ("at 1s try expect member=1 term=9", None),
        ("set exact off; at 1s expect member=1 term=9", Some("line 7: `expect member=1 term=9`")),
    ] {
        match (failure(lines), expected) {
            (Some(message), Some(expected)) => assert!(message.contains(expected), "{message}"),
            (message, _) => assert_eq!(message.as_deref(), expected, "{lines}"),
        }
    }
}

#[test]
fn expectations_do_not_change_the_run() {
    let steps = "at 1s kill member=2 for=1s; at 1.5s put value=1; at 3s pause member=3 for=1s";
    let expectations = "at 2s expect member=2 term=2; at 4s expect member=3 last=3 within=1ms";

    let expected = run(steps).trace.text();
    let actual = run(&format!("{steps}; {expectations}")).trace.text();
    let (notes, others): (Vec<_>, Vec<_>) = actual.lines().partition(|line| line.contains("met: "));
    assert_eq!(notes.len(), 2);
    assert!(others.into_iter().eq(expected.lines()));
}

#[test]
fn text_keeps_expectations_and_recipients_in_place() {
    let lines = "at 1s expect member=leader,follower-2 role=down leader=any log=1,2 within=1s
        at 1s replace member=2,3 leaves=1 via=2
        at 1s expect member=1 term=2.. vote=none last=..4 commit=1..2 voters=1,3
        at 1s try expect member=2 term=3
        at 2s remove member=3";
    let schedule = AnySchedule::parse(&text(lines)).unwrap();

    assert!(schedule.text().ends_with(&format!("{}\n", lines.replace("        ", ""))));
    assert_eq!(AnySchedule::parse(&schedule.text()), Ok(schedule));
}

#[test]
fn invalid_expectation_is_refused_with_its_line() {
    for (line, expected) in [
        ("at 1s expect member=1", "checks nothing"),
        ("at 1s expect term=2", "`member` is missing"),
        ("at 1s expect member=4 term=2", "members are 1 to 3"),
        ("at 1s expect member=1 voters=1,4", "members are 1 to 3"),
        ("at 1s expect member=1 role=king", "`role` is `king`; write `follower`"),
        ("at 1s expect member=1 term=3..2", "`term` is `3..2`"),
        ("at 1s expect member=1 term=..", "`term` is `..`"),
        ("at 1s expect member=1 index=2", "has no key `index`"),
        ("at 4s expect member=1 term=2 within=1s", "`faults_end` comes first"),
        ("at 9999h expect member=1 term=2", "ends too late"),
    ] {
        let error = AnySchedule::parse(&text(line)).expect_err(line);
        assert!(error.line == 6 && error.what.contains(expected), "{line}: {error}");
    }

    // The node simulator could not check it.
    let line = "at 1s expect member=1 term=2";
    let error = AnySchedule::parse(&format!("holm-node-schedule 3\n{line}")).unwrap_err();
    assert!(error.what.contains("only the core simulator"), "{error}");
}

#[test]
fn failed_expectation_is_no_violation() {
    let line = "at 1s expect member=1 term=9";
    let replay = run_command("replay", line);
    let trace = String::from_utf8_lossy(&replay.stdout);
    assert!(!replay.status.success());
    assert!(trace.contains("; UNEXPECTED: ") && !trace.contains("BROKEN"), "{trace}");

    let shrink = run_command("shrink", line);
    assert!(String::from_utf8_lossy(&shrink.stderr).starts_with("only a violation can be shrunk"));
}

#[test]
fn shrinking_keeps_the_violation_and_no_expectation() {
    // Without time to recover, every schedule fails, so none of these lines is needed.
    let lines = "set recovery_timeout 0s; at 1s put value=1; at 2s expect member=3 commit=3";
    let shrink = run_command("shrink", lines);

    let shrunk = String::from_utf8_lossy(&shrink.stdout);
    assert!(!shrunk.contains("\nat "), "{shrunk}");
    let outcome = AnySchedule::parse(&shrunk).unwrap().run(Tracing::Off).unwrap();
    assert_eq!(outcome.violation.unwrap().checker, "liveness");
}
