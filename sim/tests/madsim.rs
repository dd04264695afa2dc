//! Runs some seeds of the node simulator, and tests the subcommands for a failing seed. Run these
//! tests with `cargo sim-test`.
#![cfg(madsim)]

#[path = "simulators/browser.rs"]
mod browser;

#[path = "simulators/exactness.rs"]
mod exactness;

#[path = "simulators/scratch.rs"]
mod scratch;

#[path = "simulators/services.rs"]
mod services;

use holm_sim::{AnySchedule, Enumeration, Tracing};
use holm_sim_core::common::schedule::file::ScheduleFile;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};

fn run(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_holm-sim")).args(arguments).output().expect("it starts")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs the simulator, asserts that it succeeds, and returns its standard output.
fn stdout(arguments: &[&str]) -> String {
    let output = run(arguments);
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    out
}

#[test]
fn node_sweep_passes_and_is_deterministic() {
    let sweep = ["sweep", "--seeds", "0..60", "--twice", "--jobs", "2", "--json"];
    let out = stdout(&sweep);
    let lines: Vec<Value> =
        out.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(lines.len(), 60, "{out}");
    for (seed, line) in lines.iter().enumerate() {
        assert_eq!(line["seed"].as_u64(), u64::try_from(seed).ok());
        assert_eq!(line["coverage"]["world"], "node");
        assert_eq!(line["violation"], Value::Null);
        assert!(line["answered"].as_u64() > Some(0), "{line}");
    }
    for seed in ["0", "7"] {
        // Another process must get the same result.
        let trace = ["trace", "--form", "json", "--seed", seed];
        let (one, other) = (stdout(&trace), stdout(&trace));
        assert!(one.lines().count() > 1_000);
        assert!(one == other, "seed {seed}");
    }
}

#[test]
fn short_sweep_passes_and_is_deterministic() {
    let out = stdout(&["sweep", "--world", "short", "--seeds", "0..30", "--twice"]);
    assert!(out.ends_with("; 0 failing\n"), "{out}");
}

/// What shows that each procedure has run: a call on one of its files, or a counted event.
const PROCEDURES: [(&str, &str); 11] = [
    ("formation", "create(segment.new)"),
    ("restore", "by the operator: rename(staged.new)"),
    ("join", "by member 4: create(segment.new)"),
    ("snapshot and compaction", ": rename(segment-"),
    ("install", "rename(receiving-"),
    ("truncation", "create(history.new)"),
    ("recovery", "disaster recoveries compared"),
    ("repair of a log", "restart: corrupt"),
    ("repair of a database", "remove(database-loading)"),
    ("readmission", "members let in again"),
    ("upgrade", "starts of older builds"),
];

#[test]
fn enumeration_reaches_each_procedure_and_a_sample_passes() {
    const FAULTS_PER_PROCEDURE: usize = 6;

    assert_eq!(PROCEDURES.len() as u64, Enumeration::PROCEDURES);
    let mut faults = BTreeSet::new();
    for (seed, (expected_name, evidence)) in (0..).zip(PROCEDURES) {
        let (name, plan) = Enumeration::procedure(seed);
        let outcome = plan.run(Tracing::Kept).expect("it is built");
        assert_eq!((name, &outcome.violation), (expected_name, &None));
        assert!((outcome.trace.text() + &outcome.json()).contains(evidence), "{name}");

        for plan in Enumeration::new(&plan, &outcome).take(FAULTS_PER_PROCEDURE) {
            let text = plan.text();
            let saved = AnySchedule::parse(&text).expect("it is valid");
            let outcome = saved.run(Tracing::Off).expect("it is built");
            assert_eq!(outcome.violation, None, "{text}");
            assert_eq!(
                outcome.coverage.others.get("faults at a numbered call"),
                Some(&1),
                "{text}"
            );
            faults.extend(
                text.lines()
                    .filter_map(|line| line.strip_prefix("set call_fault "))
                    .map(str::to_owned),
            );
        }
    }
    assert_eq!(faults.len(), 4, "{faults:?}");
}

#[test]
fn fault_at_a_call_that_never_occurs_fails_the_run() {
    let text =
        "holm-node-schedule 3\nset faults_end 0s\nset call_fault kill\nset faulty_call 999999";
    let outcome = AnySchedule::parse(text).expect("it is valid").run(Tracing::Off);
    let violation = outcome.expect("it is built").violation.expect("the run has fewer calls");
    assert!(violation.says.starts_with("`faulty_call` is 999999, but"), "{violation}");
}

#[test]
fn enumerate_saves_a_failing_schedule_and_refuses_another_simulator() {
    let directory = scratch::directory();
    let out = directory.join("failures").display().to_string();
    let output = run(&["enumerate", &write_failing_schedule(&directory), "--out", &out]);
    assert_eq!(output.status.code(), Some(1));

    let replay = run(&["replay", &format!("{out}/enumeration-6-0.schedule")]);
    assert!(text(&replay.stdout).contains("BROKEN: liveness: "), "{}", text(&replay.stderr));

    let core = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/schedules/core.schedule");
    let error = text(&run(&["enumerate", core]).stderr);
    assert!(error.contains("has no calls to enumerate"), "{error}");
}

#[test]
fn courier_sweep_prints_counters_only_on_request() {
    let sweep = ["sweep", "--world", "couriers", "--seeds", "0..2"];
    assert_eq!(stdout(&sweep), "2 seeds; 0 failing\n");

    let with_counters = stdout(&[&sweep[..], &["--counters"]].concat());
    assert!(with_counters.contains("bundles lost"), "{with_counters}");
}

#[test]
fn courier_sweep_passes_and_is_deterministic() {
    let out = stdout(&["couriers", "--seeds", "0..20"]);
    assert!(out.ends_with("20 seeds; 0 failing\n"), "{out}");
    let path = scratch::directory().join("7.schedule").display().to_string();
    let schedule = stdout(&["schedule", "--world", "couriers", "--seed", "7"]);
    std::fs::write(&path, schedule).expect("written");
    let trace = stdout(&["trace", &path]);
    assert!(trace.contains("the import of revision "), "{trace}");
    assert!(stdout(&["couriers", "--seeds", "7..8"]).starts_with(&trace));
}

#[test]
fn excess_drift_breaks_only_lease_reads() {
    let out = stdout(&["sweep", "--seeds", "0..20", "--beyond-drift", "--jobs", "2"]);
    let last = out.lines().last().expect("a line");
    assert!(last.ends_with("; 0 failing"), "{last}");
    let stale = last.split([',', ';']).find_map(|part| part.strip_suffix(" stale leases"));
    let stale: Option<u64> = stale.and_then(|count| count.trim().parse().ok());
    assert!(stale > Some(0), "{last}");
}

#[test]
fn majority_disk_loss_fails_as_expected() {
    let out = stdout(&["sweep", "--seeds", "0..20", "--beyond-disks", "--jobs", "2"]);
    let last = out.lines().last().expect("a line");
    assert!(last.ends_with("; 0 failing"), "{last}");
    for checker in ["specification", "liveness"] {
        let expected = format!("outside the fault model, {checker} was violated in ");
        assert!(out.contains(&expected), "{out}");
    }
}

#[test]
fn node_regression_schedules_pass() {
    let regressions = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions/node");
    let mut replayed = 0;
    for file in std::fs::read_dir(regressions).expect("the directory is accessible") {
        let path = file.expect("listed").path();
        if path.extension().is_some_and(|extension| extension == "schedule") {
            stdout(&["replay", &path.display().to_string()]);
            replayed += 1;
        }
    }
    assert!(replayed > 0, "no schedule was found");
}

/// Writes a schedule that leaves no time for recovery and therefore violates liveness. Returns its
/// path.
fn write_failing_schedule(directory: &Path) -> String {
    let complete = stdout(&["schedule", "--seed", "6"]);
    let text = complete + "set recovery_timeout 0s\n";
    let path = directory.join("hurried.schedule");
    std::fs::write(&path, text).expect("written");
    path.display().to_string()
}

#[test]
fn failing_schedule_shrinks_and_replays() {
    let directory = scratch::directory();
    let schedule_path = write_failing_schedule(&directory);
    let replay = run(&["replay", &schedule_path]);
    assert!(!replay.status.success());
    let output = text(&replay.stdout);
    let (_, violation) = output.split_once("BROKEN: liveness: ").expect(&output);
    assert!(violation.contains("; the voters in force are "), "{violation}");
    assert_eq!(holm_sim::checkers::describe::find_debug_output(violation), None);
    let regressions = directory.join("kept").display().to_string();
    let message = stdout(&["regress", &schedule_path, "--tries", "60", "--folder", &regressions]);
    let (path, summary) = message.trim_end().split_once(": ").expect("a path, and what is left");
    assert!(path.ends_with("kept/node/liveness-6.schedule"), "{message}");
    assert!(summary.contains("0 operations of 0 clients"), "{summary}");
    let again = run(&["replay", path]);
    assert!(text(&again.stdout).contains("BROKEN: liveness: "), "{}", text(&again.stdout));
    let page = directory.join("page.html");
    stdout(&["view", path, "--out", &page.display().to_string()]);
    assert!(std::fs::read_to_string(page).expect("written").contains("id=\"trace\""));
}

#[test]
#[ignore = "needs Chromium; run `cargo sim-test --ignored`"]
fn node_view_opens_at_violation() {
    let directory = scratch::directory();
    let page = directory.join("page.html");
    stdout(&["view", &write_failing_schedule(&directory), "--out", &page.display().to_string()]);
    let document = browser::render(&page, "");
    let (shown, _) = document.split_once("id=\"trace\"").expect("the trace's place");
    assert!(shown.contains("data-ready=") && !shown.contains("data-error"), "it was shown");
    assert!(shown.contains("BROKEN: liveness: "), "it opens at the violation");
}

#[test]
fn timed_fault_of_the_leader_hits_the_leader() {
    let files = [include_str!("schedules/core.schedule"), include_str!("schedules/node.schedule")];
    for file in files {
        let steps = "at 1s transfer member=2\nat 2s stall member=leader for=100ms";
        let schedule = AnySchedule::parse(&format!("{file}{steps}")).expect("it is valid");
        let outcome = schedule.run(Tracing::Kept).expect("it is built");
        assert_eq!(outcome.violation, None);
        assert!(outcome.trace.text().contains("stall member=2 for=100ms (2)"), "{file}");
    }
}

#[test]
fn removed_scenarios_run_together_as_steps() {
    let settings =
        "set events on\nset rolling_upgrade on\nset separate_clusters on\nset staged_restore on";
    let text = format!("{}{settings}", include_str!("schedules/node.schedule"));
    let schedule = AnySchedule::parse(&text).expect("it is valid");
    let outcome = schedule.run(Tracing::Off).expect("it is built");

    assert_eq!(outcome.violation, None);
    for keyword in ["publish", "upgrade", "split", "restore"] {
        assert!(outcome.coverage.happened.contains_key(keyword), "{keyword}");
    }
}
