//! The text form of a plan: the schedule file. The format is versioned and has one item per line,
//! so that schedules can be stored, edited by hand and replayed. A parse error names the line and
//! the key, and suggests a fix.
//!
//! The member on island 100 is the witness.
//!
//! ```text
//! holm-schedule 3
//! set members 3
//! island member=1 is=1
//! link from=1 to=2 low=100 high=3000
//! at 1200000 power-cut member=2 lasting=300000
//! ```

use super::action::Action;
use super::plan::{Link, Plan, Settings};
pub use crate::common::schedule::TextError;
use crate::common::schedule::{check_members, parse_lines, parse_values, push_action};

/// The current version of the schedule format. It changes whenever the simulator would run an
/// existing schedule differently.
pub const VERSION: u64 = 3;

/// The highest latency of a link.
const LATENCY_MICROS_MAX: u64 = 1_000_000_000;
/// The highest id of a client. Higher ids are reserved for the simulator's own probe clients.
const CLIENT_MAX: u64 = 60_000;

impl Plan {
    /// Returns the plan as the text of a schedule file.
    #[must_use]
    pub fn text(&self) -> String {
        self.text_with(Action::text)
    }

    /// Returns the plan as the text of a schedule file, with `format_action` producing the text of
    /// each action.
    pub(crate) fn text_with(&self, format_action: impl Fn(&Action) -> String) -> String {
        let seed = self.settings.run_seed();
        let mut out = format!("holm-schedule {}\n", self.settings.version());
        out.push_str(&Settings { seed, ..self.settings.clone() }.text());

        for (member, island) in (1..).zip(&self.islands) {
            out += &format!("island member={member} is={island}\n");
        }
        for Link { from, to, low, high } in &self.links {
            out += &format!("link from={from} to={to} low={low} high={high}\n");
        }

        for (time, action) in &self.happenings {
            out += &format!("at {time} {}\n", format_action(action));
        }
        out
    }

    /// Parses the text of a schedule file.
    ///
    /// # Errors
    /// If the text is invalid. The error names the first invalid line and its key, and suggests a
    /// fix.
    pub fn parse(text: &str) -> Result<Self, TextError> {
        let mut plan = Self {
            settings: Settings::default(),
            islands: Vec::new(),
            links: Vec::new(),
            happenings: Vec::new(),
        };

        let version =
            parse_lines(text, "holm-schedule", Settings::VERSIONS, |words| plan.parse_line(words))?;
        plan.settings.record_version(version);

        // An error that spans several lines is reported at the last line.
        let last = text.lines().count();
        plan.validate().map_err(|message| TextError { line: last, what: message })?;
        Ok(plan)
    }

    /// Parses one line of a schedule file, already split into `words`, and adds its item to the
    /// plan.
    fn parse_line(&mut self, words: &[&str]) -> Result<(), String> {
        match *words {
            ["set", ref rest @ ..] => self.settings.set(rest),
            // `island member=M is=N` puts member M on island N.
            ["island", ref rest @ ..] => {
                let [member, island] = parse_values(rest, ["member", "is"])?;
                let next = self.islands.len() as u64 + 1;
                if member != next {
                    return Err(format!(
                        "`member` is {member}; list the islands in member order, write {next}"
                    ));
                }

                self.islands.push(island);
                Ok(())
            }
            ["link", ref rest @ ..] => {
                let [from, to, low, high] = parse_values(rest, ["from", "to", "low", "high"])?;
                if low > high || high > LATENCY_MICROS_MAX {
                    return Err(format!(
                        "`low` is {low} and `high` is {high}; write microseconds, `low` not above \
                         `high`"
                    ));
                }

                self.links.push(Link { from, to, low, high });
                Ok(())
            }
            ["at", _, "ask", ..] => {
                Err("`ask` holds a command of an application's state machine; run this schedule \
                 with `holm_sim::replay`, in that application's tests"
                    .to_owned())
            }
            ["at", time, word, ref rest @ ..] => {
                push_action(&mut self.happenings, time, || Action::parse(word, rest))
            }
            _ => Err(format!(
                "`{}` can't begin a line; write `set`, `island`, `link` or `at`",
                words.first().unwrap_or(&"")
            )),
        }
    }

    /// Validates the constraints that span several lines of a schedule file.
    fn validate(&self) -> Result<(), String> {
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
            return Err(format!(
                "there are {found} `island` lines; write one per member, {members}"
            ));
        }

        let is_member = |member: &u64| (1..=members).contains(member);
        for Link { from, to, .. } in &self.links {
            if !is_member(from) || !is_member(to) || from == to {
                return Err(format!("a link from {from} to {to}; members are 1 to {members}"));
            }
        }

        for (time, action) in &self.happenings {
            let fields = action.fields();
            check_members(*time, action.keyword(), &fields, members)?;

            let key = fields.iter().find(|(key, _)| *key == "key").map_or(0, |(_, key)| *key);
            if key >= self.settings.keys {
                let last = self.settings.keys - 1;
                return Err(format!("at {time}, key={key}; write a key from 0 to {last}"));
            }

            let client = fields.iter().find(|(key, _)| *key == "client");
            if client.is_some_and(|(_, client)| *client > CLIENT_MAX) {
                return Err(format!("at {time}, `client` is too high; write at most {CLIENT_MAX}"));
            }
        }
        Ok(())
    }
}
