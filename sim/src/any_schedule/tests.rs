//! Tests the schedule files of all simulators.

use super::AnySchedule;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::file::ScheduleFile;
use crate::node_sim::courier_schedule;
use crate::{
    Mode, Outcome, Schedule, Tracing, Violation, core_sim, node_sim, shrink_with_progress,
};
use std::collections::BTreeSet;

/// Valid files, of which the first two have seven lines.
const CORE: &str = include_str!("../../tests/schedules/core.schedule");
const NODE: &str = include_str!("../../tests/schedules/node.schedule");
const EXACT: &str = "holm-schedule 5\n";
const COURIERS: &str = "holm-courier-schedule 2\n";

fn parse(text: &str) -> AnySchedule {
    AnySchedule::parse(text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

fn generated(seed: u64) -> [AnySchedule; 6] {
    [
        AnySchedule::core(seed, Mode::Within),
        AnySchedule::core(seed, Mode::BeyondDrift),
        AnySchedule::node(seed, Mode::Within),
        AnySchedule::node(seed, Mode::BeyondDrift),
        AnySchedule::node(seed, Mode::BeyondDisks),
        AnySchedule::couriers(seed),
    ]
}

#[test]
fn plans_and_texts_round_trip() {
    for plan in (0..100).chain([u64::MAX]).flat_map(generated) {
        assert_eq!(parse(&plan.text()), plan);
    }
    for text in [CORE, NODE, COURIERS] {
        let (_, lines) = text.split_once('\n').expect("it has a header");
        assert!(parse(text).text().ends_with(&format!("set exact off\n{lines}")));
    }
}

#[test]
fn other_spellings_give_the_same_plan() {
    for plan in generated(3) {
        let text = plan.text();
        for variant in [
            text.replace('\n', "\r\n"),
            text.replace('\n', "\r"),
            text.replace('\n', " # a comment\n\n").replace(' ', " \t"),
            text.to_uppercase(),
            format!("# A title\n\n{text}"),
        ] {
            assert_eq!(parse(&variant), plan);
        }
    }
}

#[test]
fn short_file_means_its_long_form() {
    let short = "at 2min put value=7\nat 1s partition a=1,2 b=3 for=1s\nmember id=2 island=2\n\
                 set election_timeout 20ms..30ms\nset pre_vote off\nset tick 1ms";
    let long = "set exact on\nset tick 1ms\nset election_ticks 20\nset election_ticks_max 30\n\
                set pre_vote off\nset check_quorum off\nset faults_end 121s\nmember id=1\n\
                member id=2 island=2\nmember id=3\nlink from=1 to=2,3\nlink from=2 to=3\n\
                at 1s partition a=1 b=3 for=1s\nat 1s partition a=2 b=3 for=1s\n\
                at 120s put client=1 key=0 value=7 via=leader";
    assert_eq!(parse(&format!("{EXACT}{short}")), parse(&format!("holm-schedule 4\n{long}")));

    for lines in [short, "link none", "set members 5\nat 1s try remove member=5"] {
        let plan = parse(&format!("{EXACT}{lines}"));
        assert_eq!(parse(&plan.text()), plan);
    }
}

#[test]
fn node_plan_with_fewer_members_is_valid() {
    for seed in 0..100 {
        let plan = node_sim::schedule::Plan::generate(seed, Mode::Within);
        for members in 1..plan.settings.members {
            let Some(fewer) = plan.without_members_above(members) else { continue };
            assert_eq!(fewer.settings.members, members);
            assert_eq!(node_sim::schedule::Plan::parse(&fewer.text()), Ok(fewer), "seed {seed}");
        }
    }
}

#[test]
fn one_node_seed_in_13_loses_a_file() {
    let plans = (0..650).map(|seed| AnySchedule::node(seed, Mode::Within));
    let count = plans.filter(|plan| plan.text().contains(" lose-file ")).count();
    assert!((30..=65).contains(&count), "{count}");
}

#[test]
fn courier_plans_have_each_action_and_allow_one_member() {
    let mut keywords = BTreeSet::new();
    for plan in (0..30).map(courier_schedule::Plan::generate) {
        keywords.extend(plan.actions.iter().map(|(_, step)| step.action.keyword()));

        let smaller = plan.without_members_above(1).expect("one member is enough");
        assert_eq!(courier_schedule::Plan::parse(&smaller.text()), Ok(smaller));
    }
    assert_eq!(keywords.len(), courier_schedule::Action::KINDS.len(), "{keywords:?}");
}

#[test]
fn failing_courier_plan_shrinks_to_its_cause() {
    // A stand-in for the simulation, which needs madsim.
    let passed = core_sim::run(1, Mode::Within, Tracing::Off);
    let run = |plan: courier_schedule::Plan| {
        let has = |keyword| plan.actions.iter().any(|(_, step)| step.action.keyword() == keyword);
        let violation = Violation { checker: "test", says: String::new() };
        let violation = (has("export") && has("import")).then_some(violation);
        Outcome { violation, ..passed.clone() }
    };

    let plan = courier_schedule::Plan::generate(1);
    let shrunk = shrink_with_progress(&run, &plan, 500, &mut |_| ()).expect("it fails").plan;
    assert_eq!((shrunk.actions.len(), shrunk.members()), (2, 1), "{}", shrunk.text());
}

#[test]
fn errors_name_line_cause_and_fix() {
    for (file, line, expected) in [
        (CORE, "set tick 10", "`10`; write a multiple of 1us, with its unit (us, ms, s)"),
        (CORE, "set loss 101%", "`loss` is 101%; write a number from 0% to 100%"),
        (CORE, "set pre_vote 1", "`pre_vote` is `1`; write `off` or `on`"),
        (CORE, "set turn 2ms", "`turn` is not a setting; expected one of seed,"),
        (CORE, "set mode beyond-disks", "needs the node simulator; write `within`"),
        (CORE, "member id=4 island=100", "write `witness` or another number"),
        (CORE, "at 1s rot member=1", "unknown action `rot`; expected one of cut,"),
        (CORE, "at 1s kill member=1", "`for` is missing; write `for=`"),
        (CORE, "at 1s kill member=1 lasting=2", "only its keys: member, for, until"),
        (CORE, "at 1s kill member=1 for=1s until=progress", "remove one"),
        (CORE, "at 1s kill member=1 until=2s", "write `until=progress`"),
        (CORE, "at 1s wipe member=1 until=progress", "`wipe` has no key `until`"),
        (CORE, "at 1s kill member=follower-3 for=1s", "has member=follower-3; members are"),
        (CORE, "at 1s cut from=leader to=2 for=1s", "write two ids, or two roles"),
        (EXACT, "at 1s add member=1,2", "write one line for each"),
        (EXACT, "at 1s kill member=1,1 for=1s", "repeats a member"),
        (EXACT, "at 1s kill member=1 for=300h", "ends too late"),
        (EXACT, "member id=4", "raise `set members`"),
        (EXACT, "link from=1,2 to=2,3", "at both ends"),
        (EXACT, "set check_quorum off", "also write `set pre_vote off`"),
        (EXACT, "set election_timeout 150ms..155ms", "which `set tick` changes"),
        (EXACT, "set election_timeout 200ms..100ms", "below the shortest"),
        (EXACT, "set minority leader", "needs `--black-box` or a program"),
        (EXACT, "set slow_leader 1s", "needs `benchmark_clients`"),
        ("holm-node-schedule 3\n", "set voters 4", "needs as many `members`"),
        (NODE, "link from=1 to=4", "members are 1 to 3"),
        (NODE, "link from=2 to=1 bandwidth=8Mb/s", "with its unit (B/s, kB/s, MB/s)"),
        (NODE, "at 1s restore file=backup mistake=none", "write it once, at 0s"),
        (NODE, "at 1s watch client=1 count=1001 via=1", "write at most 1000"),
        (COURIERS, "at 1s restore cluster=1", "write `harbour` or `plant`"),
        (COURIERS, "at 1s kill cluster=plant member=leader for=1s", "write ids and `for`"),
    ] {
        let error = AnySchedule::parse(&format!("{file}{line}\nset seed 1")).expect_err(line);
        assert_eq!(error.line, file.lines().count() + 1, "{error}");
        assert!(error.what.contains(expected), "{error}");
    }
}
