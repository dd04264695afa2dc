//! An action of a written schedule has its effect, or the run fails and names its line.

use holm_sim::{AnySchedule, Tracing};
use holm_sim_core::common::schedule::actions::AnyAction;
use holm_sim_core::common::schedule::file::ScheduleFile;
use holm_sim_core::{core_sim, node_schedule};

const EFFECTS: &str = include_str!("../schedules/effects.txt");
const DIFFERENCES: &str = include_str!("../schedules/differences.txt");

/// Returns the trace, the counters and the summary of a run.
fn run(lines: &[&str]) -> String {
    let plan = AnySchedule::parse(&lines.join("\n")).expect("it is valid");
    let outcome = plan.run(Tracing::Kept).expect("it is built");
    format!("{}{}\n{outcome}", outcome.trace.text(), outcome.json())
}

fn head(simulator: &str) -> Vec<&'static str> {
    let header = match simulator {
        "core" => "holm-schedule 5",
        "node" => "holm-node-schedule 3",
        _ => return vec!["holm-courier-schedule 3"],
    };
    vec![header, "set voters 3", "at 1s transfer member=1"]
}

#[test]
fn actions_take_effect_or_name_their_line() {
    let cases = EFFECTS.lines();
    let mut failures = Vec::new();
    for case in cases.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [simulators, steps, expected] = case.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{case}")
        };

        for simulator in simulators.split(' ') {
            let lines = [head(simulator), steps.split("; ").collect()].concat();
            let output = run(&lines);
            let summary = output.lines().last().expect("there is a summary");

            let is_met = if let Some(reason) = expected.strip_prefix("! ") {
                summary.contains(&format!("schedule: line {}:", lines.len()))
                    && summary.contains(reason)
            } else {
                let control = run(&lines[..lines.len() - 1]);
                output.contains(expected)
                    && !control.contains(expected)
                    && !summary.contains("schedule:")
                    && (steps.contains("wipe") || !summary.contains("BROKEN"))
            };
            if !is_met {
                failures.push(format!("{simulator}: {case}\n  {summary}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Returns the messages of a run that must pass.
fn messages(lines: &[&str]) -> Vec<String> {
    let output = run(lines);
    assert_eq!(output.lines().find(|line| line.contains("BROKEN")), None, "{lines:?}");
    output.lines().filter(|line| line.contains(" sends ")).map(str::to_owned).collect()
}

#[test]
fn settings_and_other_actions_change_the_messages() {
    let put = |client| format!("at 2.1{client:02}s put client={client} value={client} via=1\n");
    let burst: String = (3..60).map(put).collect();
    let load = vec!["set faults_end 4s", "at 2s isolate member=3 for=500ms", &burst];

    let cases = DIFFERENCES.lines();
    for case in cases.filter(|line| !line.starts_with('#')) {
        let (simulators, steps) = case.split_once(" | ").expect(case);
        for simulator in simulators.split(' ') {
            let lines = [head(simulator), load.clone(), steps.split("; ").collect()].concat();
            let has_effect = messages(&lines) != messages(&lines[..lines.len() - 1]);
            assert!(has_effect, "{simulator}: {case}");
        }
    }
}

/// Returns the keywords of a simulator's actions that are not the subject of any case.
fn actions_without_case<A: AnyAction>(simulator: &str) -> Vec<&'static str> {
    let mut tested = Vec::new();
    for case in EFFECTS.lines().chain(DIFFERENCES.lines()) {
        let mut parts = case.split(" | ");
        let is_for_simulator = parts.next().is_some_and(|names| names.contains(simulator));
        let last_line = parts.next().and_then(|lines| lines.rsplit("; ").next());

        // The keyword follows `at` and the time.
        if is_for_simulator && !case.contains(" | ! ") {
            tested.extend(last_line.and_then(|line| line.split(' ').nth(2)));
        }
    }

    A::KINDS.iter().map(|kind| kind.keyword).filter(|keyword| !tested.contains(keyword)).collect()
}

#[test]
fn each_action_has_a_case() {
    let core = actions_without_case::<core_sim::schedule::Action>("core");
    let node = actions_without_case::<node_schedule::action::Action>("node");

    // Only a black box redelivers, which `protocols.rs` tests.
    assert!(core == ["redeliver"] && node.is_empty(), "core: {core:?}; node: {node:?}");
}

#[test]
fn older_file_passes_and_names_what_it_skips() {
    let wipes = "at 2s wipe member=1 for=1s\nat 2s wipe member=2 for=1s";
    let text = format!("{}{wipes}", include_str!("../schedules/core.schedule"));
    let outcome = AnySchedule::parse(&text).unwrap().run(Tracing::Kept).unwrap();

    assert_eq!((outcome.violation, outcome.operations), (None, 0));
    assert!(matches!(outcome.trace.warnings(), [warning] if warning.starts_with("line 9: `wipe")));
}

#[test]
fn line_that_can_have_no_effect_is_refused() {
    let core = "holm-schedule 5\nset pre_vote off";
    for (head, line, expected) in [
        (core, "at 1s lease-read", "line 3: a leader has no lease"),
        (core, "set segment_bytes 5000B", "line 3: `segment_bytes` is 5000"),
        ("holm-node-schedule 3", "set wide_area on", "line 2: `wide_area` needs"),
    ] {
        let text = format!("{head}\n{line}");
        let Err(error) = AnySchedule::parse(&text) else { panic!("`{line}` is accepted") };
        assert!(error.to_string().contains(expected), "{error}");
    }
}
