//! Runs the written schedules: published scenarios, the lessons, and the manual's example.

use holm_sim::{AnySchedule, Tracing};
use holm_sim_core::common::schedule::file::ScheduleFile;
use std::path::Path;

const SEEDS: u64 = 10;

/// Returns the name and the text of each schedule in a directory of the crate.
fn read_schedules(directory: &str) -> Vec<(String, String)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);

    let mut schedules = Vec::new();
    for file in std::fs::read_dir(directory).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "schedule") {
            schedules.push((path.display().to_string(), std::fs::read_to_string(path).unwrap()));
        }
    }
    assert!(!schedules.is_empty());
    schedules
}

fn assert_reaches_its_situation(name: &str, text: &str) {
    assert!(text.contains(" expect "), "{name} expects nothing");

    let schedule = AnySchedule::parse(text).unwrap_or_else(|error| panic!("{name}: {error}"));
    for seed in 0..SEEDS {
        let outcome = schedule.with_seed(seed).run(Tracing::Kept).unwrap();
        assert_eq!(outcome.violation, None, "{name}, seed {seed}");

        // The lessons' numbers have `try`, because other protocols count differently.
        let unmet = outcome.trace.warnings().iter().find(|line| line.contains("`try expect"));
        assert_eq!(unmet, None, "{name}, seed {seed}");
    }
}

#[test]
fn published_scenarios_reach_their_situations() {
    for (name, text) in read_schedules("scenarios") {
        assert!(text.contains("\n# Source: "), "{name} names no source");
        assert_reaches_its_situation(&name, &text);
    }
}

#[test]
fn lessons_reach_their_situations() {
    for (name, text) in read_schedules("lessons") {
        assert_reaches_its_situation(&name, &text);
    }
}

#[test]
fn gallery_example_reaches_its_situation() {
    let mut blocks = include_str!("../../docs/guide/gallery.md").split("```");
    let example = blocks.find_map(|block| block.strip_prefix("text")).unwrap();
    assert_reaches_its_situation("the gallery", example);
}
