//! Tests the core simulator: several hundred seeds keep all invariants and reach every kind of
//! fault, equal seeds produce equal traces, saved regressions stay fixed, and schedule errors are
//! reported precisely.

use crate::scratch;
use holm_sim::AnySchedule;
use holm_sim::core_sim::{self, Coverage, Mode, Plan, Tracing};
use holm_sim_core::common::schedule::file::ScheduleFile;
use std::path::Path;
use std::process::Command;

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn sweep_keeps_invariants_under_all_faults() {
    let mut coverage = Coverage::default();
    let (mut commits, mut elections, mut answered, mut installed) = (0, 0, 0, 0);
    for seed in 0..300 {
        let outcome = AnySchedule::core(seed, Mode::Within).run(Tracing::Off).unwrap();
        assert_eq!(outcome.violation, None, "seed {seed}");
        coverage += &outcome.coverage;
        commits += outcome.commits;
        elections += outcome.elections;
        answered += outcome.answered;
        installed += outcome.installed;
    }
    // A run without events proves nothing.
    assert!(coverage.missing().is_empty(), "never happened: {:?}", coverage.missing());
    assert_eq!(coverage.missing_rollbacks(), [].into());
    let arms = coverage.missing_role_coverage();
    assert!(arms.is_empty(), "never reached: {arms:?}");
    let none = Coverage::default().missing_role_coverage();
    for arm in ["a leader receives appended", "a candidate becomes leader"] {
        assert!(none.contains(arm), "{none:?}");
    }
    assert!(coverage.faults() > 10_000, "{}", coverage.faults());
    assert!(commits > 30_000 && elections > 800 && answered > 40_000);
    assert!(installed > 100, "{installed}");
    for event in ["outages with progress", "restart: snapshot beyond the log"] {
        assert!(coverage.others.get(event) > Some(&10), "{event}: {:?}", coverage.others);
    }
}

#[test]
fn witness_sweep_keeps_invariants() {
    let mut coverage = Coverage::default();
    for seed in 0..60 {
        let outcome =
            core_sim::run_plan(Plan::generate_with_witness(seed, Mode::Within), Tracing::Off);
        assert_eq!(outcome.violation, None, "seed {seed}");
        coverage += &outcome.coverage;
    }
    for event in ["witness added", "witness activated", "witness on standby"] {
        assert!(coverage.others.get(event) > Some(&5), "{event}: {:?}", coverage.others);
    }
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn excess_drift_breaks_only_lease_reads() {
    let mut stale = 0;
    for seed in 0..120 {
        let outcome = core_sim::run(seed, Mode::BeyondDrift, Tracing::Off);
        assert_eq!(outcome.violation, None, "seed {seed}");
        stale += outcome.stale_leases;
    }
    assert!(stale > 0, "no lease read was stale");
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn lossy_satellite_link_keeps_its_leader() {
    let mut text = "holm-schedule 3\nset frozen_apart 4\nset loss 10000\n".to_owned();
    text += "set faults_end 3600000000\n";
    for (member, next) in [(1, 2), (2, 3), (3, 1)] {
        text += &format!("island member={member} is={member}\n");
        text += &format!("link from={member} to={next} low=290000 high=300000\n");
    }
    let outcome = core_sim::run_plan(Plan::parse(&text).expect("a schedule"), Tracing::Off);
    assert_eq!(outcome.violation, None);
    // The second election is the transfer to the preferred leader.
    assert!(outcome.elections <= 2, "{} elections in an hour", outcome.elections);
}

fn trace(seed: u64) -> String {
    AnySchedule::core(seed, Mode::Within).run(Tracing::Kept).expect("a core schedule").trace.json()
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn traces_are_equal_across_processes() {
    for seed in 0..12 {
        let in_another_process = Command::new(env!("CARGO_BIN_EXE_holm-sim"))
            .args(["trace", "--world", "core", "--json", "--seed", &seed.to_string()])
            .output()
            .expect("the binary runs");
        let local_trace = trace(seed);
        assert_eq!(local_trace, trace(seed), "seed {seed}");

        // Only the binary has its commit in the header.
        let other_trace = String::from_utf8_lossy(&in_another_process.stdout);
        assert!(local_trace.lines().skip(1).eq(other_trace.lines().skip(1)), "seed {seed}");
        assert_ne!(local_trace, trace(seed + 1));
    }
}

#[test]
fn tracing_does_not_affect_outcome() {
    for seed in 0..20 {
        let kept = core_sim::run(seed, Mode::Within, Tracing::Kept).json();
        assert_eq!(kept, core_sim::run(seed, Mode::Within, Tracing::Off).json());
    }
}

#[test]
fn regression_schedules_pass() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions");
    let mut count = 0;
    for file in std::fs::read_dir(directory).expect("the folder is kept") {
        let path = file.expect("listed").path();
        if path.extension().is_none_or(|extension| extension != "schedule") {
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("a text");
        let plan =
            AnySchedule::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let outcome = plan.run(Tracing::Off).expect("a schedule of the core simulator");
        assert_eq!(outcome.violation, None, "{}", path.display());
        count += 1;
    }
    assert!(count > 0, "no schedule is kept");
}

#[test]
fn seed_plan_and_text_give_the_same_run() {
    for seed in 0..12 {
        let expected = core_sim::run(seed, Mode::Within, Tracing::Off).json();
        let plan = Plan::generate(seed, Mode::Within).degraded();
        let schedule = AnySchedule::parse(&plan.text()).unwrap();

        assert_eq!(schedule.run(Tracing::Off).unwrap().json(), expected, "seed {seed}");
        assert_eq!(core_sim::run_plan(plan, Tracing::Off).json(), expected, "seed {seed}");
    }
}

#[test]
fn schedule_text_round_trips() {
    for seed in 0..50 {
        let plan = Plan::generate(seed, Mode::Within);
        assert_eq!(Plan::parse(&plan.text()), Ok(plan), "seed {seed}");
    }
}

#[test]
fn schedule_errors_name_line_key_and_hint() {
    let complete = "holm-schedule 3\nset members 3\nisland member=1 is=1\nisland member=2 is=1\n\
                 island member=3 is=2\nlink from=1 to=2 low=1 high=2\n";
    assert!(Plan::parse(complete).is_ok());
    for (extra_lines, expected) in [
        ("set members\n", "line 7: `set` takes a key and a value"),
        ("set nodes 3\n", "line 7: `nodes` is not a setting; expected one of seed, members"),
        ("set members x\n", "line 7: `members` is `x`; write a whole number"),
        ("set voters 65\n", "line 7: `voters` is 65; write a number from 1 to 64"),
        ("\nset voters 4\n", "line 8: `voters` is 4; write at most `members`, 3"),
        ("set heartbeat_ticks 15\n", "`heartbeat_ticks` is 15; write less than `election_ticks`"),
        (
            "island member=5 is=1\n",
            "line 7: `member` is 5; list the islands in member order, write 4",
        ),
        ("island member=4\n", "line 7: `is` is missing; write `is=NUMBER`"),
        ("link from=1 to=2 low=9 high=2\n", "line 7: `low` is 9 and `high` is 2"),
        ("link from=1 to=4 low=1 high=2\n", "a link from 1 to 4; members are 1 to 3"),
        ("at 5 explode member=1\n", "line 7: unknown action `explode`; expected one of cut, part"),
        ("at 5 kill member=1\n", "line 7: `lasting` is missing; write `lasting=NUMBER`"),
        ("at 5 kill member=1 lasting=2 at=3\n", "line 7: `kill` has no key `at`; remove it"),
        ("at 5 kill member=4 lasting=2\n", "line 7: `kill` has member=4; members are 1 to 3"),
        ("at 5 kill member=1 member=1\n", "line 7: `member` appears twice"),
        ("at 5 kill 1\n", "line 7: `1` is not a key with a value; write KEY=NUMBER"),
        ("at 5 read client=1 key=9 at=1\n", "line 7: there is no key=9; write a key from 0 to 3"),
        (
            "at 5 wipe member=1 lasting=1\nat 4 wipe member=1 lasting=1\n",
            "line 8: `at` is 4, before the line above; write the lines in order",
        ),
        ("wait 5\n", "line 7: `wait` can't begin a line; write `set`, `island`, `link` or `at`"),
    ] {
        let error =
            Plan::parse(&format!("{complete}{extra_lines}")).expect_err(extra_lines).to_string();
        assert!(error.contains(expected), "{extra_lines}: {error}");
    }
    for (text, expected) in [
        ("", "line 1: a schedule begins with `holm-schedule 5`; write that"),
        (
            "holm-schedule 1\n",
            "line 1: this schedule has version 1, but this build supports 2 to 5",
        ),
    ] {
        assert!(Plan::parse(text).expect_err(text).to_string().starts_with(expected));
    }
}

#[test]
fn failing_schedule_shrinks_to_minimum() {
    let run = |plan| core_sim::run_plan(plan, Tracing::Off);
    let mut plan = Plan::generate(7, Mode::Within);
    assert!(plan.shrink(&run, 10, &mut |_| ()).is_none(), "it does not fail");
    // With no time to recover, the liveness check always fails.
    plan.settings.recovery_timeout = 0;
    let shrunk = plan.shrink(&run, 500, &mut |_| ()).expect("it fails");
    assert_eq!(shrunk.checker, "liveness");
    assert!(shrunk.plan.steps.is_empty(), "{}", shrunk.plan.summary());
    assert_eq!(shrunk.plan.settings.members, 1);
    let again = Plan::parse(&shrunk.plan.text()).expect("its own text");
    let outcome = core_sim::run_plan(again, Tracing::Off);
    assert_eq!(outcome.violation.expect("it still fails").says, shrunk.says);
}

#[test]
fn shrink_command_reports_progress_and_voters() {
    let mut plan = Plan::generate(7, Mode::Within);
    plan.settings.recovery_timeout = 0;
    let path = scratch::directory().join("no-patience.schedule");
    std::fs::write(&path, plan.text()).expect("the directory is writable");
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm-sim"));
    let output = command.args(["shrink", "--tries", "90"]).arg(path).output().expect("built");
    let (stderr, actions) = (String::from_utf8_lossy(&output.stderr), plan.steps.len());
    let progress = format!("shrinking: 0 of at most 90 runs tried, actions left: {actions}\n");
    assert!(stderr.starts_with(&progress), "{stderr}");
    assert!(stderr.contains("; the voters in force are 1; the cluster has member 1 ("), "{stderr}");
    assert!(output.stdout.starts_with(b"holm-schedule 5\n"));
}

#[test]
fn schedule_of_the_removed_interface_gets_a_note() {
    let numeric = "holm-schedule 3\nset members 1\nset voters 1\nisland member=1 is=1\n";
    for (text, has_note) in [
        ("holm-schedule 5\nset interface released".to_owned(), true),
        ("holm-schedule 5\nset interface current".to_owned(), false),
        (numeric.to_owned(), true),
        (format!("{numeric}# interface current"), false),
    ] {
        let path = scratch::directory().join("interface.schedule");
        std::fs::write(&path, &text).expect("the directory is writable");
        let mut command = Command::new(env!("CARGO_BIN_EXE_holm-sim"));
        let output = command.arg("replay").arg(path).output().expect("the binary runs");

        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{text}: {stderr}");
        assert_eq!(stderr.contains("it now runs differently"), has_note, "{text}: {stderr}");
    }
}

#[test]
fn argument_errors_include_hint() {
    for (arguments, expected) in [
        (&["run", "--seed", "x"][..], "`x` is not a seed; write a whole number, as in 7"),
        (&["sweep", "--seeds", "5..5"], "`5..5` is not a range of seeds; write FIRST..END"),
        (
            &["sweep", "--seeds", "0..9", "--jobs", "0"],
            "`0` is not a number of jobs; write a whole",
        ),
        (&["sweep", "--seeds", "0..9", "--shard", "4/4"], "`4/4` is not a shard; write I/N, as in"),
        (&["trace", "--seed", "7", "--text", "--json"], "cannot be used with '--json'"),
        (&["replay", "nowhere.schedule"], "reading nowhere.schedule failed"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holm-sim"));
        let output = command.args(arguments).output().expect("the binary runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(expected), "{arguments:?}: {stderr}");
        assert!(output.stdout.is_empty(), "nothing is run");
    }
}
