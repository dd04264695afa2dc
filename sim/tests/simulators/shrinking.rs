//! Tests the simplifications that the shrinker makes to a schedule of the core simulator.

use holm_sim_core::common::schedule::shrink::shrink;
use holm_sim_core::core_sim::run_plan;
use holm_sim_core::core_sim::schedule::Plan;
use holm_sim_core::{Outcome, Tracing, Violation};

#[test]
fn only_what_the_failure_needs_remains() {
    let text = "holm-schedule 4
        set members 4
        set voters 4
        set keys 9
        set padding 7B
        member id=1 island=1
        member id=2 island=2
        member id=3 island=3
        member id=4 island=4
        link from=1 to=2 latency=7ms jitter=1ms
        link from=2 to=3 latency=7ms jitter=1ms
        link from=2 to=4 latency=7ms jitter=1ms
        link from=3 to=4 latency=7ms jitter=1ms
        at 0s snapshot member=4";
    let plan = Plan::parse(text).unwrap();
    let passed = run_plan(plan.clone(), Tracing::Off);
    let run = |plan: Plan| {
        let fails = plan.settings.members >= 3 && plan.settings.keys == 9 && plan.steps.len() == 1;
        let violation = fails.then(|| Violation { checker: "test", says: String::new() });
        Outcome { violation, ..passed.clone() }
    };

    let expected = "holm-schedule 4
        set keys 9
        set faults_end 1us
        member id=1 island=1
        member id=2 island=1
        member id=3 island=1
        link from=1 to=3 latency=1ms jitter=0us
        link from=2 to=3 latency=1ms jitter=0us
        at 0s snapshot member=3";
    assert_eq!(shrink(&run, &plan, 500).unwrap().plan, Plan::parse(expected).unwrap());
}

/// As in a program with timers of its own, only the actions after the last `kill` can go singly.
#[test]
fn end_and_whole_kinds_go_within_few_tries() {
    let line =
        |i: usize| format!("at {i}s {} member=1 for=1ms\n", ["kill", "pause", "stall"][i % 3]);
    let plan = Plan::parse(&format!("holm-schedule 5\n{}", (0..90).map(line).collect::<String>()));
    let plan = plan.unwrap();

    let passed = run_plan(Plan::parse("holm-schedule 5").unwrap(), Tracing::Off);
    let run = |plan: Plan| {
        let count =
            |keyword| plan.steps.iter().filter(|it| it.1.action.keyword() == keyword).count();
        let needed = plan.steps.iter().filter(|(time, _)| *time <= 57_000_000).count();
        let fails = count("kill") >= 20 && [20, 39, 58].contains(&needed);
        let violation = fails.then(|| Violation { checker: "test", says: String::new() });
        Outcome { violation, micros: u64::MAX, ..passed.clone() }
    };

    assert_eq!(shrink(&run, &plan, 15).unwrap().plan.steps.len(), 20);
}
