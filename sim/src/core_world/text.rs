//! The text form of a plan: versioned, with a line for each item, so that schedules can be stored,
//! edited by hand and replayed. Errors name the line, the key and the fix.
//!
//! ```text
//! holm-schedule 3
//! set members 3
//! island member=1 is=1
//! link from=1 to=2 low=100 high=3000
//! at 1200000 power-cut member=2 lasting=300000
//! ```

use super::happening::Happening;
use super::plan::{Link, Plan, Settings};
pub use crate::schedule::TextError;
use crate::schedule::{check_members, happens_at, lines, values};
use std::fmt::Write;

/// The version of schedules. It changes whenever the simulator would run an old schedule
/// differently. Schedules of version 2 run as they did then.
pub const VERSION: u64 = 3;

impl Plan {
    /// Its text.
    #[must_use]
    pub fn text(&self) -> String {
        self.text_with(Happening::text)
    }

    /// The schedule as text, in which `words` describes each happening.
    pub(crate) fn text_with(&self, words: impl Fn(&Happening) -> String) -> String {
        let (seed, is_old) = (self.settings.plain_seed(), self.settings.is_version_2());
        let mut out = format!("holm-schedule {}\n", if is_old { 2 } else { VERSION });
        out.push_str(&Settings { seed, ..self.settings.clone() }.text());
        for (member, island) in (1..).zip(&self.islands) {
            writeln!(out, "island member={member} is={island}").expect("a string");
        }
        for Link { from, to, low, high } in &self.links {
            writeln!(out, "link from={from} to={to} low={low} high={high}").expect("a string");
        }
        for (time, happening) in &self.happenings {
            writeln!(out, "at {time} {}", words(happening)).expect("a string takes everything");
        }
        out
    }

    /// Parses a plan.
    ///
    /// # Errors
    /// Names the first invalid line, the key, and what to write instead.
    pub fn parse(text: &str) -> Result<Self, TextError> {
        let mut plan = Self {
            settings: Settings::default(),
            islands: Vec::new(),
            links: Vec::new(),
            happenings: Vec::new(),
        };
        let version = lines(text, ("holm-schedule", &[2, VERSION]), |words| plan.take(words))?;
        if version == 2 {
            plan.settings.seed |= Settings::AS_VERSION_2;
        }
        let last = text.lines().count();
        plan.check().map_err(|what| TextError { line: last, what })?;
        Ok(plan)
    }

    fn take(&mut self, words: &[&str]) -> Result<(), String> {
        match *words {
            ["set", ref rest @ ..] => self.settings.set(rest),
            ["island", ref rest @ ..] => {
                let [member, is] = values(rest, ["member", "is"])?;
                let next = self.islands.len() as u64 + 1;
                if member != next {
                    return Err(format!(
                        "`member` is {member}; islands go by members, write {next}"
                    ));
                }
                self.islands.push(is);
                Ok(())
            }
            ["link", ref rest @ ..] => {
                let [from, to, low, high] = values(rest, ["from", "to", "low", "high"])?;
                if low > high || high > 1_000_000_000 {
                    return Err(format!(
                        "`low` is {low} and `high` is {high}; write microseconds, `low` not above \
                         `high`"
                    ));
                }
                self.links.push(Link { from, to, low, high });
                Ok(())
            }
            ["at", _, "ask", ..] => {
                Err("`ask` has a command of somebody's own state machine; run this \
                                         schedule with `holm_sim::replay`, in its tests"
                    .to_owned())
            }
            ["at", time, word, ref rest @ ..] => {
                happens_at(&mut self.happenings, time, || Happening::parse(word, rest))
            }
            _ => Err(format!(
                "`{}` can't begin a line; write `set`, `island`, `link` or `at`",
                words.first().unwrap_or(&"")
            )),
        }
    }

    /// Checks that involve several lines.
    fn check(&self) -> Result<(), String> {
        let Settings { members, voters, election_ticks, heartbeat_ticks, .. } = self.settings;
        if voters > members {
            return Err(format!("`voters` is {voters}; write at most `members`, {members}"));
        }
        if heartbeat_ticks >= election_ticks {
            return Err(format!(
                "`heartbeat_ticks` is {heartbeat_ticks}; write less than `election_ticks`, \
                 {election_ticks}"
            ));
        }
        if self.islands.len() as u64 != members {
            let found = self.islands.len();
            return Err(format!("there are {found} `island` lines; write one a member, {members}"));
        }
        let known = |member: &u64| (1..=members).contains(member);
        for Link { from, to, .. } in &self.links {
            if !known(from) || !known(to) || from == to {
                return Err(format!("a link from {from} to {to}; members are 1 to {members}"));
            }
        }
        for (time, happening) in &self.happenings {
            let fields = happening.fields();
            check_members(*time, (happening.word(), &fields), members)?;
            let key = fields.iter().find(|(key, _)| *key == "key").map_or(0, |(_, key)| *key);
            if key >= self.settings.keys {
                let last = self.settings.keys - 1;
                return Err(format!("at {time}, key={key}; write a key from 0 to {last}"));
            }
            let client = fields.iter().find(|(key, _)| *key == "client");
            if client.is_some_and(|(_, client)| *client > 60_000) {
                return Err(format!("at {time}, `client` is too high; write at most 60000"));
            }
        }
        Ok(())
    }
}
