//! Tests the parsers of older schedules, including that of the core simulator.

use crate::AnySchedule;
use crate::common::schedule::file::ScheduleFile;
use std::path::Path;

const NODE: &str = include_str!("../../tests/schedules/node.schedule");

fn parse(text: &str) -> AnySchedule {
    AnySchedule::parse(text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Each `.converted` file is the same schedule in the latest version.
#[test]
fn file_of_each_version_keeps_its_meaning() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/schedules/older");
    for name in ["core-2", "core-3", "core-4", "node-1", "node-2", "couriers-1", "couriers-2"] {
        let read = |extension| {
            std::fs::read_to_string(directory.join(name).with_extension(extension)).expect(name)
        };
        assert_eq!(parse(&read("schedule")), parse(&read("converted")), "{name}");
    }
}

#[test]
fn special_values_of_old_files_become_words() {
    let core = "holm-schedule 2\nset frozen_apart 4\nset disk_low 1\nisland member=1 is=1\n\
                island member=2 is=2\nisland member=3 is=100\nat 1 stall member=2 lasting=1\n\
                at 2 part a=1 b=3 lasting=2\nat 3 rot member=1 lasting=0\n\
                at 4 wipe member=1 lasting=2";
    let node = "holm-node-schedule 1\nset members 2\n\
                member number=1 island=1 listens=1 relays=1 rate=1000000 ahead=0\n\
                member number=2 island=1 listens=1 relays=1 rate=1000000 ahead=0\n\
                link from=1 to=2 latency=1 jitter=1 slow=0 lost=0 bandwidth=1 window=262144\n\
                at 1 hang a=1 b=2\nat 1 island-off island=100 lasting=2\n\
                at 2 cut-amid-stall member=1 lasting=0\n\
                at 3 propose-batch client=1 key=4 value=9 at=2";
    let couriers = "holm-courier-schedule 1\nset legacy 2\nat 1 restore cluster=1";

    let converted = [core, node, couriers].map(|text| parse(text).text()).concat();
    for expected in [
        "set fidelity simplified",
        "set adversarial on",
        "set variation wide-area",
        "member id=3 island=witness",
        "at 1us stall member=2 until=progress",
        "at 2us partition a=leader b=follower-2 until=progress",
        "at 3us corrupt-log member=1",
        "at 4us wipe member=1 for=2us",
        "set wide_area on",
        "at 1us hang a=leader b=follower-1 until=progress",
        "at 1us isolate-island island=witness until=progress",
        "at 2us crash-point member=1",
        "at 3us propose-batch client=1 api=leadership-idempotent count=9 via=2",
        "set without_checkpoints plant",
        "at 1us restore cluster=harbour",
    ] {
        assert!(converted.lines().any(|line| line == expected), "{expected}:\n{converted}");
    }
}

#[test]
fn removed_scenarios_become_steps() {
    for (setting, keyword) in [
        ("events", " publish "),
        ("rolling_upgrade", " upgrade "),
        ("separate_clusters", " split "),
        ("STAGED_RESTORE", " restore "),
    ] {
        let converted = parse(&format!("{NODE}set {setting} on"));
        assert!(converted.text().contains(keyword), "{setting}");
        assert_eq!(parse(&converted.text()), converted);
        assert_eq!(parse(&format!("{NODE}set {setting} off")), parse(NODE));
    }
    assert_eq!(parse(&format!("{NODE}set scenario long-faults")), parse(NODE));
}

#[test]
fn interface_is_accepted_and_has_no_effect() {
    for header in ["holm-schedule 4\n", "holm-schedule 5\n"] {
        let file = format!("{header}set members 1\nset voters 1\nmember id=1 island=1\n");
        for line in ["set interface released", "SET Interface CURRENT"] {
            assert_eq!(parse(&format!("{file}{line}")), parse(&file));
        }

        let error = AnySchedule::parse(&format!("{file}set interface on")).unwrap_err();
        assert_eq!(
            error.to_string(),
            "line 5: `interface` is no longer a setting; remove the line"
        );
    }
}

#[test]
fn invalid_courier_line_error_names_the_fix() {
    let export = "at 1 export cluster=1 bundle=4 full=0 seed=0\n";
    for (lines, expected) in [
        ("at 1 write cluster=3 seed=0", "line 3: `cluster` is 3; write a number from 1 to 2"),
        ("at 1 kill cluster=2 member=2 lasting=5", "has member=2; members are 1 to 1"),
        ("at 1 part cluster=1 a=2 b=2 lasting=5", "names the same member twice"),
        ("at 600000001 lose bundle=1", "`at` is 600.000001s; write a number from 0"),
        ("at 1 lose bundle=1\nset seed 1", "line 4: `set` follows an action"),
        ("at 1", "line 3: `at 1` is not a setting or an action"),
        (&export.repeat(2), "line 4: `bundle` 4 is exported twice"),
        (&"at 1 re-add cluster=1\n".repeat(251), "line 253: there are more than 250"),
    ] {
        let error =
            AnySchedule::parse(&format!("holm-courier-schedule 1\nset plant_members 1\n{lines}"));
        let error = error.expect_err(lines).to_string();
        assert!(error.contains(expected), "{error}");
    }
}
