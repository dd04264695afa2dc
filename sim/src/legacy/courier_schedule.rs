//! Parses the courier schedules of version 1, in which cluster 1 is harbour, and cluster 2 plant.
//!
//! ```text
//! holm-courier-schedule 1
//! set plant_members 1
//! at 20000 write cluster=1 seed=7
//! at 40000 export cluster=1 bundle=1 full=0 seed=3
//! at 50000 kill cluster=2 member=1 lasting=300000
//! at 60000 import bundle=1 reset=0 force=0 cut_at=0
//! ```

use crate::common::schedule::TextError;
use crate::common::schedule::text::File;
use crate::node_sim::courier_schedule::{Action, Plan};
use holm_sim_core::legacy_numeric::{self as numeric, NumericAction};
use std::ops::RangeInclusive;

impl Plan {
    /// Parses and validates a file whose values are all numbers.
    pub(crate) fn parse_numeric(file: &File<'_>) -> Result<Self, TextError> {
        let mut plan = Self::default();
        file.parse_lines(|words| parse_line(&mut plan, words))?;
        numeric::assign_lines(file, &mut plan.actions);

        plan.validate().map_err(|problem| file.locate(problem))?;
        Ok(plan)
    }
}

/// Parses the words of one line, and adds its item to the plan.
fn parse_line(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    match words {
        ["set", rest @ ..] if plan.actions.is_empty() => {
            let (key, number) = numeric::parse_setting(SETTINGS, rest)?;
            numeric::apply_setting(&mut plan.settings, key, number);
            Ok(())
        }
        ["set", ..] => Err("`set` follows an action; write the settings first".to_owned()),
        ["at", time, keyword, rest @ ..] => {
            let time = numeric::parse_time(time, &plan.actions)?;
            plan.actions.push((time, parse_action(keyword, rest)?.into()));
            Ok(())
        }
        _ => Err(format!(
            "`{}` is not a setting or an action; write `set NAME VALUE` or `at TIME ACTION …`",
            words.join(" ")
        )),
    }
}

/// Parses an action, and checks the numbers that stand for words.
fn parse_action(keyword: &str, words: &[&str]) -> Result<Action, String> {
    let action = NumericAction::parse(ACTIONS, keyword, words)?;
    for &(key, value) in &action.fields {
        let (low, high) = match key {
            "cluster" => (1, 2),
            "full" | "reset" | "force" => (0, 1),
            _ => continue,
        };
        if !(low..=high).contains(&value) {
            return Err(format!("`{key}` is {value}; write a number from {low} to {high}"));
        }
    }

    Ok(action.decode())
}

const SETTINGS: &[(&str, RangeInclusive<u64>)] = &[
    ("seed", 0..=u64::MAX),
    ("harbour_members", 1..=7),
    ("plant_members", 1..=7),
    ("snapshot_entries", 1..=1_000_000),
    ("one_way", 0..=1),
    ("legacy", 0..=2),
    ("wrong_clocks", 0..=1),
];

const ACTIONS: &[(&str, &[&str])] = &[
    ("part", &["cluster", "a", "b", "lasting"]),
    ("isolate", &["cluster", "member", "lasting"]),
    ("pause", &["cluster", "member", "lasting"]),
    ("kill", &["cluster", "member", "lasting"]),
    ("power-cut", &["cluster", "member", "lasting"]),
    ("jump", &["cluster", "member", "millis"]),
    ("write", &["cluster", "seed"]),
    ("transact", &["cluster", "seed"]),
    ("renew", &["cluster", "seed"]),
    ("request", &["cluster", "seed"]),
    ("export", &["cluster", "bundle", "full", "seed"]),
    ("import", &["bundle", "reset", "force", "cut_at"]),
    ("corrupt", &["bundle", "seed"]),
    ("lose", &["bundle"]),
    ("replace-key", &["cluster"]),
    ("re-add", &["cluster"]),
    ("back-up", &["cluster"]),
    ("restore", &["cluster"]),
    ("recover", &["cluster", "member"]),
    ("copy-disks", &["cluster"]),
    ("roll-back", &["cluster"]),
    ("roll-back-request", &["cluster", "seed"]),
];
