//! Parses the core simulator's schedules of versions 2 and 3.
//!
//! ```text
//! holm-schedule 3
//! set members 3
//! island member=1 is=1
//! link from=1 to=2 low=100 high=3000
//! at 1200000 power-cut member=2 lasting=300000
//! ```

use super::numeric::{self, NumericAction, parse_values};
use crate::common::schedule::TextError;
use crate::common::schedule::text::File;
use crate::core_sim::schedule::text::NEEDS_APPLICATION;
use crate::core_sim::schedule::{Action, Fidelity, Link, Plan, SEED_MAX};
use std::ops::RangeInclusive;

/// The version that replays with the simplified driver.
const SIMPLIFIED_VERSION: u64 = 2;
/// The value of the setting `disk_low` that marks an adversarial run.
const ADVERSARIAL_DISK_LOW: u64 = 1;
/// The value of the setting `pre_vote` that turns off both pre-vote and check-quorum.
const PLAIN_RAFT: u64 = 2;
/// The length of the clock jump that stands for the action `campaign`.
const CAMPAIGN_MILLIS: u64 = u64::MAX;
/// The highest latency of a link.
const LATENCY_MICROS_MAX: u64 = 1_000_000_000;

impl Plan {
    /// Parses and validates a file whose values are all numbers.
    pub(crate) fn parse_numeric(file: &File<'_>) -> Result<Self, TextError> {
        let mut plan = Self::default();
        file.parse_lines(|words| parse_line(&mut plan, words))?;
        numeric::assign_lines(file, &mut plan.steps);
        if file.version == SIMPLIFIED_VERSION {
            plan.settings.fidelity = Fidelity::Simplified;
        }

        numeric::check_members(file, plan.settings.members)?;
        plan.validate().map_err(|problem| file.locate(problem))?;
        Ok(plan)
    }
}

/// Parses the words of one line, and adds its item to the plan.
fn parse_line(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    match words {
        ["set", rest @ ..] => parse_setting(plan, rest),
        ["island", rest @ ..] => parse_island(plan, rest),
        ["link", rest @ ..] => parse_link(plan, rest),
        ["at", _, "ask", ..] => Err(NEEDS_APPLICATION.to_owned()),
        ["at", time, keyword, rest @ ..] => parse_step(plan, time, keyword, rest),
        _ => {
            Err(format!("`{}` can't begin a line; write `set`, `island`, `link` or `at`", words[0]))
        }
    }
}

fn parse_setting(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    let settings = &mut plan.settings;
    match numeric::parse_setting(SETTINGS, words)? {
        ("seed", seed) => settings.seed = seed & SEED_MAX,
        ("pre_vote", number) => {
            settings.pre_vote = number == 1;
            settings.check_quorum = number != PLAIN_RAFT;
        }
        ("disk_low", micros) => {
            settings.disk_low = micros;
            settings.adversarial = micros == ADVERSARIAL_DISK_LOW;
        }
        (key, number) => numeric::apply_setting(settings, key, number),
    }
    Ok(())
}

/// Parses `member=M is=N`, which puts member M on island N.
fn parse_island(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    let [member, island] = parse_values(words, ["member", "is"])?;
    let next = plan.islands.len() as u64 + 1;
    if member != next {
        return Err(format!(
            "`member` is {member}; list the islands in member order, write {next}"
        ));
    }

    plan.islands.push(numeric::decode_site(island));
    Ok(())
}

fn parse_link(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    let [from, to, low, high] = parse_values(words, ["from", "to", "low", "high"])?;
    if low > high || high > LATENCY_MICROS_MAX {
        return Err(format!(
            "`low` is {low} and `high` is {high}; write microseconds, `low` not above `high`"
        ));
    }

    plan.links.push(Link { from, to, low, high });
    Ok(())
}

fn parse_step(plan: &mut Plan, time: &str, keyword: &str, words: &[&str]) -> Result<(), String> {
    let time = numeric::parse_time(time, &plan.steps)?;
    let action = match NumericAction::parse(ACTIONS, keyword, words)?.decode() {
        Action::ClockJump { member, millis: CAMPAIGN_MILLIS } => Action::Campaign { member },
        action => action,
    };

    let mut step = numeric::decode_persistence(action);
    step.normalize();
    plan.steps.push((time, step));
    Ok(())
}

const SETTINGS: &[(&str, RangeInclusive<u64>)] = &[
    ("seed", 0..=u64::MAX),
    ("members", 1..=64),
    ("voters", 1..=64),
    ("relaying", 0..=1),
    ("tick", 1_000..=1_000_000),
    ("election_ticks", 2..=1_000),
    ("heartbeat_ticks", 1..=100),
    ("pre_vote", 0..=2),
    ("append_entries_max", 1..=1_024),
    ("inflight_appends_max", 1..=64),
    ("install_log_bytes_max", 1..=1_073_741_824),
    ("snapshot_entries", 1..=1_000_000),
    ("snapshot_chunk_bytes", 1..=1_048_576),
    ("turn", 0..=1_000_000),
    ("recent_entries", 0..=1_000_000),
    ("frozen_apart", 0..=4),
    ("segment_bytes", 2_048..=1_073_741_824),
    ("drift", 0..=900),
    ("beyond", 0..=1),
    ("padding", 1..=65_536),
    ("keys", 1..=1_000),
    ("latency", 0..=2),
    ("loss", 0..=1_000_000),
    ("repeats", 0..=1_000_000),
    ("repeat_late", 0..=10_000_000),
    ("reorders", 0..=1_000_000),
    ("disk_low", 0..=1_000_000),
    ("disk_high", 0..=10_000_000),
    ("faults_end", 0..=1_000_000_000_000),
    ("patience", 0..=1_000_000_000_000),
    ("keep_down", 0..=1),
];

const ACTIONS: &[(&str, &[&str])] = &[
    ("cut", &["from", "to", "lasting"]),
    ("part", &["a", "b", "lasting"]),
    ("half-open", &["a", "b", "lasting"]),
    ("flap", &["a", "b", "period", "lasting"]),
    ("slow", &["from", "to", "factor", "lasting"]),
    ("lossy", &["from", "to", "millionths", "lasting"]),
    ("repeat", &["from", "to", "millionths", "lasting"]),
    ("reorder", &["from", "to", "millionths", "lasting"]),
    ("narrow", &["from", "to", "bytes", "lasting"]),
    ("isolate", &["member", "lasting"]),
    ("isolate-leader", &["lasting"]),
    ("island-off", &["island", "lasting"]),
    ("no-relay", &["lasting"]),
    ("kill", &["member", "lasting"]),
    ("power-cut", &["member", "lasting"]),
    ("lights-out", &["member", "operations", "cuts"]),
    ("cut-at-files", &["member", "soon", "cuts"]),
    ("cut-at-term", &["member", "cuts"]),
    ("pause", &["member", "lasting"]),
    ("restart-loop", &["member", "times", "period"]),
    ("slow-start", &["member", "lasting"]),
    ("wipe", &["member", "lasting"]),
    ("fail-sync", &["member"]),
    ("fail-read", &["member"]),
    ("fill", &["member", "lasting"]),
    ("stall", &["member", "lasting"]),
    ("rot", &["member", "lasting"]),
    ("misdirect", &["member", "lasting"]),
    ("rate", &["member", "permille", "lasting"]),
    ("jump", &["member", "millis"]),
    ("add", &["member"]),
    ("learn", &["member"]),
    ("join", &["member"]),
    ("remove", &["member"]),
    ("remove-leader", &[]),
    ("swap", &["member", "leaves"]),
    ("transfer", &["member"]),
    ("snapshot", &["member"]),
    ("put", &["client", "key", "value", "at"]),
    ("add-to", &["client", "key", "value", "at"]),
    ("read", &["client", "key", "at"]),
    ("lease-read", &["client", "key", "at"]),
];
