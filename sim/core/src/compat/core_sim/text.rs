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
use crate::common::schedule::text::File;
use crate::compat::numeric::{check_members, parse_values, push_action};
use crate::core_sim::schedule::text::NEEDS_APPLICATION;

/// The version that [`Plan::text`] writes. [`Plan::parse`] also reads the next one, which has words
/// and units.
pub const VERSION: u64 = 3;

/// A comment that tells the text of a plan from a file that an earlier release has recorded.
pub(in crate::compat) const CURRENT_INTERFACE: &str = "# interface current";

/// The highest latency of a link.
const LATENCY_MICROS_MAX: u64 = 1_000_000_000;

impl Plan {
    /// Returns the plan as the text of a schedule file.
    #[must_use]
    pub fn text(&self) -> String {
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
            out += &format!("at {time} {}\n", action.text());
        }

        if self.settings.version() == VERSION {
            out += &format!("{CURRENT_INTERFACE}\n");
        }
        out
    }

    /// Parses and validates a file whose values are all numbers.
    pub(in crate::compat) fn parse_old(file: &File<'_>) -> Result<Self, TextError> {
        let mut plan = Self {
            settings: Settings::default(),
            islands: Vec::new(),
            links: Vec::new(),
            happenings: Vec::new(),
        };

        file.parse_lines(|words| plan.parse_line(words))?;
        plan.settings.record_version(file.version);

        check_members(file, plan.settings.members)?;
        plan.to_current().validate().map_err(|problem| file.locate(problem))?;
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
            ["at", _, "ask", ..] => Err(NEEDS_APPLICATION.to_owned()),
            ["at", time, word, ref rest @ ..] => {
                push_action(&mut self.happenings, time, || Action::parse(word, rest))
            }
            _ => Err(format!(
                "`{}` can't begin a line; write `set`, `island`, `link` or `at`",
                words.first().unwrap_or(&"")
            )),
        }
    }
}
