//! Parses the node schedules of version 1.
//!
//! ```text
//! holm-node-schedule 1
//! set members 3
//! member number=1 island=1 listens=1 relays=1 rate=1000000 ahead=0
//! closed from=2 to=1
//! link from=1 to=2 latency=100 jitter=100 slow=0 lost=0 bandwidth=10000000 window=16384
//! at 1200000 power-cut member=2 lasting=300000
//! ```

use crate::common::schedule::TextError;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::step::Naming;
use crate::common::schedule::text::File;
use crate::node_sim::schedule::call::{Call, CallKind, KINDS};
use crate::node_sim::schedule::{Action, BatchApi, Directed, Place, Plan, Quality, Step};
use holm_sim_core::legacy_numeric::{self as numeric, NumericAction, decode_site, parse_values};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The size of a socket buffer that marks a wide-area plan.
const WIDE_AREA_WINDOW_BYTES: u64 = 256 << 10;

// The bounds of the values in a schedule.
const RATE_MIN: u64 = 1_000;
const RATE_MAX: u64 = 1_000_000_000;
const AHEAD_MS_MAX: u64 = 1_000_000_000_000;
const DELAY_MICROS_MAX: u64 = 1_000_000_000;
const MILLIONTHS_MAX: u64 = 1_000_000;
const WINDOW_BYTES_MAX: u64 = 1 << 30;

/// Parses and validates a file whose values are all numbers.
pub(super) fn parse(file: &File<'_>) -> Result<Plan, TextError> {
    let mut plan = Plan::default();
    file.parse_lines(|words| parse_line(&mut plan, words))?;

    plan.settings.wide_area =
        plan.qualities.iter().any(|link| link.quality.window == WIDE_AREA_WINDOW_BYTES);
    group_outages(&mut plan.steps);
    numeric::assign_lines(file, &mut plan.steps);

    numeric::check_members(file, plan.settings.members)?;
    plan.validate().map_err(|problem| file.locate(problem))?;
    Ok(plan)
}

/// Parses the words of one line, and adds its item to the plan.
fn parse_line(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    match words {
        ["set", rest @ ..] => parse_setting(plan, rest),
        ["member", rest @ ..] => parse_member(plan, rest),
        ["closed", rest @ ..] => parse_closed(plan, rest),
        ["link", rest @ ..] => parse_link(plan, rest),
        ["at", time, keyword, rest @ ..] => parse_step(plan, time, keyword, rest),
        _ => Err(format!(
            "`{}` can't begin a line; write `set`, `member`, `closed`, `link` or `at`",
            words[0]
        )),
    }
}

/// Parses the words of a `set` line, and changes the setting.
fn parse_setting(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    let (key, number) = numeric::parse_setting(SETTINGS, words)?;
    numeric::apply_setting(&mut plan.settings, key, number);
    Ok(())
}

/// Parses the `KEY=NUMBER` words of a `closed` line, and closes that direction.
fn parse_closed(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    let [from, to] = parse_values(words, ["from", "to"])?;
    plan.closed.push((decode_site(from), decode_site(to)));
    Ok(())
}

/// Parses the time and the action of an `at` line, and adds the step.
fn parse_step(plan: &mut Plan, time: &str, keyword: &str, words: &[&str]) -> Result<(), String> {
    let time = numeric::parse_time(time, &plan.steps)?;
    let action = numeric::decode_persistence(parse_action(keyword, words)?);
    plan.steps.push((time, action));
    Ok(())
}

/// Parses the `KEY=NUMBER` words of a `member` line, and adds the member.
fn parse_member(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    let keys = ["number", "island", "listens", "relays", "rate", "ahead"];
    let [number, island, listens, relays, rate, ahead] = parse_values(words, keys)?;

    let next = plan.places.len() as u64 + 1;
    if number != next {
        return Err(format!("`number` is {number}; members must be listed in order, write {next}"));
    }

    check_at_most("listens", listens, 1)?;
    check_at_most("relays", relays, 1)?;
    check_at_most("ahead", ahead, AHEAD_MS_MAX)?;
    if !(RATE_MIN..=RATE_MAX).contains(&rate) {
        return Err(format!(
            "`rate` is {rate}; write the microseconds that the clock shows in a \
             second, from {RATE_MIN} to {RATE_MAX}"
        ));
    }

    let island = decode_site(island);
    plan.places.push(Place { island, listens: listens == 1, relays: relays == 1, rate, ahead });
    Ok(())
}

/// Parses the `KEY=NUMBER` words of a `link` line, and adds the link's quality.
fn parse_link(plan: &mut Plan, words: &[&str]) -> Result<(), String> {
    let keys = ["from", "to", "latency", "jitter", "slow", "lost", "bandwidth", "window"];
    let [from, to, latency, jitter, slow, lost, bandwidth, window] = parse_values(words, keys)?;

    check_at_most("latency", latency, DELAY_MICROS_MAX)?;
    check_at_most("jitter", jitter, DELAY_MICROS_MAX)?;
    check_at_most("slow", slow, MILLIONTHS_MAX)?;
    check_at_most("lost", lost, MILLIONTHS_MAX)?;
    check_at_most("window", window, WINDOW_BYTES_MAX)?;
    for (key, value) in [("bandwidth", bandwidth), ("window", window)] {
        if value == 0 {
            return Err(format!("`{key}` is 0; write a number of bytes, at least 1"));
        }
    }

    // The bit flip rate `garbled` is not part of the line; only an action sets it.
    let quality = Quality { latency, jitter, slow, lost, bandwidth, window, garbled: 0 };
    plan.qualities.push(Directed { from, to, quality });
    Ok(())
}

fn parse_action(keyword: &str, words: &[&str]) -> Result<Action, String> {
    if let Some(&(kind, _)) = KINDS.iter().find(|(_, known)| *known == keyword) {
        let [client, key, value, at] = parse_values(words, ["client", "key", "value", "at"])?;
        check_at_most("key", key, Call::KEY_MAX)?;
        return Ok(Call { client, at, ..decode_call(kind, key, value) }.action());
    }

    let action: Action = NumericAction::parse(ACTIONS, keyword, words)?.decode();
    check_at_most("key", action.field("key").unwrap_or(0), Call::KEY_MAX)?;
    Ok(action)
}

/// Returns a call with the arguments for which `key` and `value` stand. Its kind ignores the rest.
fn decode_call(kind: CallKind, key: u64, value: u64) -> Call {
    let api = match key {
        2 => BatchApi::Session,
        3 => BatchApi::Leadership,
        4 => BatchApi::LeadershipIdempotent,
        _ if key % 3 == 1 => BatchApi::NodeIdempotent,
        _ => BatchApi::Node,
    };
    let timeout = (key > 0 || kind != CallKind::ProposeMany).then_some(key);
    Call { key, offset: key, timeout, api, value, seed: value, count: value, ..Call::new(kind) }
}

/// Makes the persistent faults with the same time one outage.
fn group_outages(steps: &mut [(u64, Step)]) {
    // If one fault of an outage names roles, all do.
    let mut outages = BTreeMap::new();
    for (time, step) in steps.iter().filter(|(_, step)| step.is_persistent) {
        let naming = outages.entry(*time).or_insert(Naming::ById);
        *naming = step.naming.max(*naming);
    }

    // A failed connection has no duration, and belongs to the outage at its time.
    for (time, step) in steps {
        let joins_outage = step.action.kind().can_persist() && step.action.duration().is_none();
        if let Some(naming) = outages.get(time)
            && (step.is_persistent || joins_outage)
        {
            *step = Step::persistent(step.action.clone(), *naming);
            step.normalize();
        }
    }
}

fn check_at_most(key: &str, value: u64, max: u64) -> Result<(), String> {
    if value <= max {
        return Ok(());
    }
    Err(format!("`{key}` is {value}; write at most {max}"))
}

const SETTINGS: &[(&str, RangeInclusive<u64>)] = &[
    ("seed", 0..=u64::MAX),
    ("members", 1..=64),
    ("voters", 0..=64),
    ("in_memory", 0..=64),
    ("sealed", 0..=1),
    ("shape", 0..=7),
    ("relays_lose", 0..=1_000_000),
    ("relays_repeat", 0..=1_000_000),
    ("relays_hold", 0..=1_000_000),
    ("relays_alter", 0..=1_000_000),
    ("tick", 1_000..=1_000_000),
    ("election_ticks", 2..=1_000),
    ("heartbeat_ticks", 1..=100),
    ("snapshot_entries", 1..=1_000_000),
    ("snapshot_chunk_bytes", 1..=1_048_576),
    ("segment_bytes", 4_096..=1_073_741_824),
    ("request_timeout", 1_000..=60_000_000),
    ("beyond", 0..=2),
    ("keys", 1..=1_000),
    ("padding", 0..=400),
    ("disk_low", 0..=1_000_000),
    ("disk_high", 0..=10_000_000),
    ("faults_end", 0..=3_600_000_000),
    ("patience", 0..=3_600_000_000),
];

const ACTIONS: &[(&str, &[&str])] = &[
    ("cut", &["from", "to", "lasting"]),
    ("part", &["a", "b", "lasting"]),
    ("flap", &["a", "b", "times", "lasting"]),
    ("isolate", &["member", "lasting"]),
    ("isolate-leader", &["lasting"]),
    ("island-off", &["island", "lasting"]),
    ("hang", &["a", "b"]),
    ("half-open", &["a", "b"]),
    ("reset", &["a", "b"]),
    ("slow", &["from", "to", "micros", "lasting"]),
    ("narrow", &["from", "to", "bytes", "lasting"]),
    ("lossy", &["from", "to", "millionths", "lasting"]),
    ("garble", &["from", "to", "millionths", "lasting"]),
    ("stay-cut", &["a", "b"]),
    ("kill", &["member", "lasting"]),
    ("power-cut", &["member", "lasting"]),
    ("cut-amid-stall", &["member", "lasting"]),
    ("cut-at-term", &["member", "lasting"]),
    ("pause", &["member", "lasting"]),
    ("hang-applier", &["member"]),
    ("hang-save", &["member"]),
    ("fail-save", &["member"]),
    ("lose-database", &["member"]),
    ("restart-loop", &["member", "times", "period"]),
    ("slow-start", &["member", "lasting"]),
    ("wipe", &["member", "lasting"]),
    ("fail-sync", &["member", "lasting"]),
    ("fail-sync-and-cut", &["member", "lasting"]),
    ("fill", &["member", "lasting"]),
    ("stall", &["member", "lasting"]),
    ("fail-read", &["member", "lasting"]),
    ("rot", &["member", "lasting"]),
    ("misdirect", &["member", "lasting"]),
    ("lie", &["member", "lasting"]),
    ("rate", &["member", "permille", "lasting"]),
    ("jump", &["member", "millis"]),
    ("add", &["member"]),
    ("learn", &["member"]),
    ("join", &["member"]),
    ("promote", &["member"]),
    ("demote", &["member"]),
    ("remove", &["member"]),
    ("remove-leader", &[]),
    ("transfer", &["member"]),
    ("put", &["client", "key", "value", "at"]),
    ("add-to", &["client", "key", "value", "at"]),
    ("put-in-session", &["client", "key", "value", "at"]),
    ("read", &["client", "key", "at"]),
    ("lease-read", &["client", "key", "at"]),
    ("read-on", &["client", "at"]),
    ("issue", &["client", "ticket", "millis", "at"]),
    ("present", &["client", "ticket", "at"]),
    ("claim", &["client", "key", "millis", "at", "lasting"]),
    ("browse", &["client", "at"]),
    ("log-out", &["client", "at"]),
    ("rotate-keys", &["client", "at"]),
    ("back-up", &["client", "at"]),
];
