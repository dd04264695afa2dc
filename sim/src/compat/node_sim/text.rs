//! The schedule file format of the node simulator. Like that of the core simulator, it is versioned
//! and has one item per line. Parse errors name the line, the key and the fix.
//!
//! ```text
//! holm-node-schedule 1
//! set members 3
//! member number=1 island=1 listens=1 relays=1 rate=1000000 ahead=0
//! closed from=2 to=1
//! link from=1 to=2 latency=100 jitter=100 slow=0 lost=0 bandwidth=10000000 window=16384
//! at 1200000 power-cut member=2 lasting=300000
//! ```

use super::action::Action;
use super::plan::{Directed, Place, Plan, Quality, Settings};
use crate::common::schedule::TextError;
use crate::common::schedule::text::File;
use crate::compat::encodings::node_sim::encode_state_fault;
use crate::compat::numeric::{check_members, parse_values, push_action};
use crate::node_sim::schedule::StateFault;
use crate::node_sim::schedule::call::{Call, KINDS};
use crate::node_sim::schedule::text::FORMAT;

/// The first word of a schedule file for the node simulator.
pub const NAME: &str = FORMAT.name;
/// The version that [`Plan::text`] writes. [`Plan::parse`] also reads the next one, which has words
/// and units.
pub const VERSION: u64 = 1;

// The bounds of the values in a schedule.
const RATE_MIN: u64 = 1_000;
const RATE_MAX: u64 = 1_000_000_000;
const AHEAD_MS_MAX: u64 = 1_000_000_000_000;
const DELAY_MICROS_MAX: u64 = 1_000_000_000;
const MILLIONTHS_MAX: u64 = 1_000_000;
const WINDOW_BYTES_MAX: u64 = 1 << 30;

impl Plan {
    /// Formats the plan as a schedule file: the settings, then one line for each member, each pair
    /// of islands that cannot dial, each link quality, and each scheduled action.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = format!("{NAME} {VERSION}\n{}", self.settings.text());

        for (number, place) in (1..).zip(&self.places) {
            let Place { island, listens, relays, rate, ahead } = place;
            out += &format!(
                "member number={number} island={island} listens={listens} relays={relays} \
                 rate={rate} ahead={ahead}\n"
            );
        }

        for (from, to) in &self.closed {
            out += &format!("closed from={from} to={to}\n");
        }
        for Directed { from, to, quality } in &self.qualities {
            let Quality { latency, jitter, slow, lost, bandwidth, window, .. } = quality;
            out += &format!(
                "link from={from} to={to} latency={latency} jitter={jitter} slow={slow} \
                 lost={lost} bandwidth={bandwidth} window={window}\n"
            );
        }

        for (time, action) in &self.happenings {
            out += &format!("at {time} {}\n", format_step(action));
        }
        out
    }

    /// Parses and validates a file whose values are all numbers.
    pub(in crate::compat) fn parse_old(file: &File<'_>) -> Result<Self, TextError> {
        let mut plan = Self {
            settings: Settings::default(),
            places: Vec::new(),
            closed: Vec::new(),
            qualities: Vec::new(),
            happenings: Vec::new(),
        };
        file.parse_lines(|words| plan.parse_line(words))?;
        check_members(file, plan.settings.members)?;
        plan.decode().validate().map_err(|problem| file.locate(problem))?;
        Ok(plan)
    }

    /// Parses one `set`, `member`, `closed`, `link` or `at` line, given as words, and adds it to
    /// the plan.
    fn parse_line(&mut self, words: &[&str]) -> Result<(), String> {
        match *words {
            ["set", ref rest @ ..] => self.settings.set(rest),
            ["member", ref rest @ ..] => self.parse_member(rest),
            ["closed", ref rest @ ..] => {
                // Members of the island `from` cannot dial those of `to`.
                let [from, to] = parse_values(rest, ["from", "to"])?;
                self.closed.push((from, to));
                Ok(())
            }
            ["link", ref rest @ ..] => self.parse_link(rest),
            ["at", time, keyword, ref rest @ ..] => {
                push_action(&mut self.happenings, time, || parse_step(keyword, rest))
            }
            _ => Err(format!(
                "`{}` can't begin a line; write `set`, `member`, `closed`, `link` or `at`",
                words.first().unwrap_or(&"")
            )),
        }
    }

    /// Parses the `KEY=NUMBER` words of a `member` line, and adds the member.
    fn parse_member(&mut self, words: &[&str]) -> Result<(), String> {
        let keys = ["number", "island", "listens", "relays", "rate", "ahead"];
        let [number, island, listens, relays, rate, ahead] = parse_values(words, keys)?;

        let next = self.places.len() as u64 + 1;
        if number != next {
            return Err(format!(
                "`number` is {number}; members must be listed in order, write {next}"
            ));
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

        self.places.push(Place { island, listens, relays, rate, ahead });
        Ok(())
    }

    /// Parses the `KEY=NUMBER` words of a `link` line, and adds the link's quality.
    fn parse_link(&mut self, words: &[&str]) -> Result<(), String> {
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
        self.qualities.push(Directed { from, to, quality });
        Ok(())
    }
}

fn check_at_most(key: &str, value: u64, max: u64) -> Result<(), String> {
    if value <= max {
        return Ok(());
    }
    Err(format!("`{key}` is {value}; write at most {max}"))
}

/// Formats an action, or the call or the fault of a state machine that it encodes.
fn format_step(action: &Action) -> String {
    match *action {
        Action::Put { client, key, value, at } if let Some(kind) = action.call_kind() => {
            let key = key & Call::KEY_MAX;
            format!("{} client={client} key={key} value={value} at={at}", kind.keyword())
        }
        Action::RestartLoop { member, .. } if let Some(fault) = action.state_fault() => {
            format!("{} member={member}", fault.keyword())
        }
        _ => action.text(),
    }
}

/// The inverse of [`format_step`].
fn parse_step(keyword: &str, words: &[&str]) -> Result<Action, String> {
    if let Some(&(kind, _)) = KINDS.iter().find(|(_, known)| *known == keyword) {
        let [client, key, value, at] = parse_values(words, ["client", "key", "value", "at"])?;
        check_at_most("key", key, Call::KEY_MAX)?;
        return Ok(Action::Put { client, key: kind.encode_in(key), value, at });
    }

    if let Some(fault) = StateFault::ALL.into_iter().find(|fault| fault.keyword() == keyword) {
        return parse_values(words, ["member"]).map(|[member]| encode_state_fault(fault, member));
    }

    // The error for an unknown keyword lists the actions. Append the other steps to that list.
    let is_known = Action::KEYWORDS.iter().any(|(known, ..)| *known == keyword);
    let action = Action::parse(keyword, words).map_err(|error| {
        if is_known {
            return error;
        }
        let others = KINDS
            .iter()
            .map(|(_, keyword)| *keyword)
            .chain(StateFault::ALL.map(StateFault::keyword));
        others.fold(error, |error, keyword| format!("{error}, {keyword}"))
    })?;
    check_at_most("key", action.field("key").unwrap_or(0), Call::KEY_MAX)?;
    Ok(action)
}
