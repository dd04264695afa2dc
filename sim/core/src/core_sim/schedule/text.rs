//! The schedule file of the core simulator: a plan as text, to be stored, edited and replayed.
//!
//! ```text
//! holm-schedule 4
//! set loss 2%
//! member id=1 island=1
//! link from=1 to=2 latency=100us jitter=3ms
//! at 1.5s stall member=leader for=12s
//! ```

use super::{Link, Plan, Settings, Step};
use crate::common::schedule::cluster::{
    self, DELAY_MICROS_MAX, FROM, ID, ISLAND, JITTER, LATENCY, TO,
};
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::text::{Format, Item, Pairs, Problem, push_step, step_line};
use crate::common::schedule::{Mode, TextError};

pub const FORMAT: Format = Format { name: "holm-schedule", oldest_version: 2, version: 4 };

/// The error for a step that only `holm_sim::replay` can run.
pub(crate) const NEEDS_APPLICATION: &str = "`ask` holds a command of an application's state \
    machine; run this schedule with `holm_sim::replay`, in that application's tests";

impl Plan {
    /// Returns the plan as the text of a schedule file.
    pub fn text(&self) -> String {
        self.text_with(Step::text)
    }

    /// Like [`text`](Self::text), with `format_step` producing the text of each step.
    pub fn text_with(&self, format_step: impl Fn(&Step) -> String) -> String {
        let mut text = FORMAT.header() + &self.settings.text();

        for (id, island) in (1_u64..).zip(&self.islands) {
            text += &format!("member{}{}\n", ID.pair(id), ISLAND.pair(*island));
        }
        for &Link { from, to, low, high } in &self.links {
            let jitter = high.saturating_sub(low);
            let pairs = [FROM.pair(from), TO.pair(to), LATENCY.pair(low), JITTER.pair(jitter)];
            text += &format!("link{}\n", pairs.concat());
        }

        for (time, step) in &self.steps {
            text += &step_line(*time, &format_step(step));
        }
        text
    }

    /// Parses and validates a schedule file of any version.
    pub fn parse(text: &str) -> Result<Self, TextError> {
        let file = FORMAT.read(text)?;
        if file.version < FORMAT.version {
            return Self::from_old_file(&file, text);
        }

        let mut plan = Self::default();
        file.parse_lines(|words| plan.parse_line(words))?;
        plan.validate().map_err(|problem| file.locate(problem))?;
        Ok(plan)
    }

    fn parse_line(&mut self, words: &[&str]) -> Result<(), String> {
        match words {
            ["set", rest @ ..] => self.settings.parse_line(rest),
            ["member", rest @ ..] => {
                let pairs = Pairs::parse("member", rest, &[ID.key, ISLAND.key])?;
                self.islands.push(cluster::parse_island(&pairs, self.islands.len())?);
                Ok(())
            }
            ["link", rest @ ..] => {
                let pairs =
                    Pairs::parse("link", rest, &[FROM.key, TO.key, LATENCY.key, JITTER.key])?;
                let low: u64 = pairs.get(&LATENCY)?;
                let high = low + pairs.get::<u64>(&JITTER.within(0..=DELAY_MICROS_MAX - low))?;
                self.links.push(Link { from: pairs.get(&FROM)?, to: pairs.get(&TO)?, low, high });
                Ok(())
            }
            ["at", _, "ask", ..] => Err(NEEDS_APPLICATION.to_owned()),
            ["at", rest @ ..] => push_step(&mut self.steps, rest),
            _ => Err(format!(
                "`{}` can't begin a line; write `set`, `member`, `link` or `at`",
                words[0]
            )),
        }
    }

    /// Checks the constraints that span several lines of a schedule file.
    pub fn validate(&self) -> Result<(), Problem> {
        let Settings { members, voters, keys, mode, .. } = self.settings;
        if voters > members {
            let what = format!("`voters` is {voters}; write at most `members`, {members}");
            return Err(Item::Setting("voters").problem(what));
        }
        if mode == Mode::BeyondDisks {
            let what = "`beyond-disks` needs the node simulator; write `within` or `beyond-drift`";
            return Err(Item::Setting("mode").problem(what));
        }

        cluster::check_timers(self.settings.heartbeat_ticks, self.settings.election_ticks)?;
        cluster::check_member_count(self.islands.len(), members)?;
        cluster::check_links(self.links.iter().map(|link| (link.from, link.to)), members)?;

        for (index, (_, step)) in self.steps.iter().enumerate() {
            let at_step = |what| Item::Step(index).problem(what);
            step.check_members(members).map_err(at_step)?;
            cluster::check_request(step.action.field("client"), step.action.field("key"), keys)
                .map_err(at_step)?;
        }
        Ok(())
    }
}
