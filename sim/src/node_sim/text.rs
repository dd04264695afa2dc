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

use crate::common::schedule::{TextError, check_members, parse_lines, parse_values, push_action};
use crate::node_sim::plan::step::Step;
use crate::node_sim::plan::{Directed, Place, Plan, Quality, Settings};

/// The first word of a schedule file for the node simulator.
pub const NAME: &str = "holm-node-schedule";
/// The version of the schedule format. It changes whenever the simulator would run an old schedule
/// differently.
pub const VERSION: u64 = 1;

// The bounds of the values in a schedule.
const RATE_MIN: u64 = 1_000;
const RATE_MAX: u64 = 1_000_000_000;
const AHEAD_MS_MAX: u64 = 1_000_000_000_000;
const DELAY_MICROS_MAX: u64 = 1_000_000_000;
const MILLIONTHS_MAX: u64 = 1_000_000;
const WINDOW_BYTES_MAX: u64 = 1 << 30;
const CLIENT_MAX: u64 = 60_000;
/// The unit of a segment's size.
const SECTOR_BYTES: u64 = 512;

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

        for (time, step) in self.steps() {
            out += &format!("at {time} {}\n", step.text());
        }
        out
    }

    /// Parses and validates a schedule file.
    ///
    /// # Errors
    /// The error names the first invalid line, the key and the fix.
    pub fn parse(text: &str) -> Result<Self, TextError> {
        let mut plan = Self {
            settings: Settings::default(),
            places: Vec::new(),
            closed: Vec::new(),
            qualities: Vec::new(),
            happenings: Vec::new(),
        };
        parse_lines(text, NAME, &[VERSION], |words| plan.parse_line(words))?;

        // Errors that span several lines are reported at the last line.
        let line = text.lines().count();
        plan.validate().map_err(|problem| TextError { line, what: problem })?;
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
                push_action(&mut self.happenings, time, || Ok(Step::parse(keyword, rest)?.encode()))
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

    /// Checks the constraints that span several lines: consistent settings, a valid topology, and
    /// valid actions.
    pub(crate) fn validate(&self) -> Result<(), String> {
        self.validate_settings()?;
        self.validate_topology()?;
        self.validate_actions()
    }

    /// Checks the settings that depend on each other or on the members.
    fn validate_settings(&self) -> Result<(), String> {
        let Settings { election_ticks, heartbeat_ticks, .. } = self.settings;
        if heartbeat_ticks >= election_ticks {
            return Err(format!(
                "`heartbeat_ticks` is {heartbeat_ticks}; write less than `election_ticks`, \
                 {election_ticks}"
            ));
        }

        if !self.settings.segment_bytes.is_multiple_of(SECTOR_BYTES) {
            let actual = self.settings.segment_bytes;
            return Err(format!("`segment_bytes` is {actual}; write a multiple of {SECTOR_BYTES}"));
        }

        let founders = self.founders();
        let in_memory = self.settings.in_memory;
        if in_memory * 2 >= founders {
            return Err(format!(
                "`in_memory` is {in_memory}; write less than half the number of founding members, \
                 {founders}"
            ));
        }

        if self.witness().is_some() && self.settings.sealed == 0 {
            return Err("`sealed` is 0, but a witness needs encrypted links; write 1".to_owned());
        }

        if self.settings.disk_low > self.settings.disk_high {
            return Err("`disk_low` is above `disk_high`; write no more than that".to_owned());
        }
        Ok(())
    }

    /// Checks the members and their links, both of the whole cluster and of the founders.
    fn validate_topology(&self) -> Result<(), String> {
        let members = self.settings.members;
        if self.places.len() as u64 != members {
            let actual = self.places.len();
            return Err(format!(
                "there are {actual} `member` lines; write one per member, {members}"
            ));
        }

        for Directed { from, to, .. } in &self.qualities {
            let exists = |member: &u64| (1..=members).contains(member);
            if !exists(from) || !exists(to) || from == to {
                return Err(format!("a link from {from} to {to}; members are 1 to {members}"));
            }
        }

        self.layout().check().map_err(|error| {
            format!("the members and islands do not form a valid topology: {error}; change `member`, `closed`")
        })?;

        // The founders (the first `voters` members) bootstrap the cluster on their own.
        let mut founding = self.layout();
        founding.members.retain(|member| member.id <= self.founders());
        founding.check().map_err(|error| {
            format!(
                "the first `voters` members do not form a valid topology: {error}; change `voters`"
            )
        })?;
        Ok(())
    }

    /// Checks that the actions refer to existing members and keys.
    fn validate_actions(&self) -> Result<(), String> {
        let Settings { members, keys, .. } = self.settings;
        for (time, step) in self.steps() {
            let action = step.encode();
            let keyword = step.keyword();
            check_members(time, keyword, &action.fields(), members)?;
            if let Some(key) = step.register().filter(|key| *key >= keys) {
                let last = keys - 1;
                return Err(format!("at {time}, key={key}; write a key from 0 to {last}"));
            }

            // A link fault names its two ends either `a` and `b`, or `from` and `to`.
            let a = action.field("a");
            let b = action.field("b");
            let from = action.field("from");
            let to = action.field("to");
            if (a.is_some() && a == b) || (from.is_some() && from == to) {
                return Err(format!(
                    "at {time}, `{keyword}` names the same member twice; use two different members"
                ));
            }

            if step.client() > Some(CLIENT_MAX) {
                return Err(format!("at {time}, `client` is too high; write at most {CLIENT_MAX}"));
            }
            if action.field("permille") == Some(0) {
                return Err(format!("at {time}, `permille` is 0; write at least 1"));
            }
        }

        self.validate_calls()
    }
}

fn check_at_most(key: &str, value: u64, max: u64) -> Result<(), String> {
    if value <= max {
        return Ok(());
    }
    Err(format!("`{key}` is {value}; write at most {max}"))
}
