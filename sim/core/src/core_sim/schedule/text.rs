//! The schedule file of the core simulator: a plan as text, to be stored, edited and replayed.
//!
//! ```text
//! holm-schedule 5
//! set loss 2%
//! member id=1 island=1
//! link from=1 to=2 latency=100us jitter=3ms
//! at 1.5s stall member=leader for=12s
//! ```

use super::links::LinkLines;
use super::{Link, Plan, Settings, Step};
use crate::common::schedule::cluster::{self, FROM, ID, ISLAND, JITTER, LATENCY, MemberLines, TO};
use crate::common::schedule::expectation::Expectation;
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::text::{File, Format, Pairs, Problem, step_line};
use crate::common::schedule::{Site, TextError};
use crate::common::units::SECOND;

pub const FORMAT: Format =
    Format { name: "holm-schedule", oldest_version: 2, worded_version: 4, version: 5 };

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
        let mut text = FORMAT.header() + &self.settings.text(&self.default_settings());

        for (id, island) in (1_u64..).zip(&self.islands) {
            text += &format!("member{}{}\n", ID.pair(id), ISLAND.pair(*island));
        }
        if self.links.is_empty() {
            text += "link none\n";
        }
        for &Link { from, to, low, high } in &self.links {
            let jitter = high.saturating_sub(low);
            let pairs = [FROM.pair(from), TO.pair(to), LATENCY.pair(low), JITTER.pair(jitter)];
            text += &format!("link{}\n", pairs.concat());
        }

        let mut lines: Vec<_> =
            self.steps.iter().map(|(time, step)| step_line(*time, &format_step(step))).collect();
        for expectation in self.expectations.iter().rev() {
            let line = step_line(expectation.time, &expectation.to_string());
            lines.insert(expectation.steps_before, line);
        }
        text + &lines.concat()
    }

    /// Returns the settings that this plan's file need not state.
    fn default_settings(&self) -> Settings {
        let usual = Settings::default();
        let deadline = self.expectations.iter().map(Expectation::deadline).max();
        let end_of_expectations = deadline.map(|deadline| deadline.saturating_add(SECOND));
        let end = cluster::end_of_steps(&self.steps).max(end_of_expectations);

        Settings {
            exact: true,
            voters: self.settings.members,
            check_quorum: self.settings.pre_vote,
            recovery_timeout: usual.recovery_timeout.max(self.time_for_elections()),
            faults_end: end.unwrap_or(usual.faults_end),
            ..usual
        }
    }

    /// Returns the time for a few elections with the longest timeout, in microseconds.
    fn time_for_elections(&self) -> u64 {
        const ELECTIONS: u64 = 5;

        let Settings { tick, election_ticks, election_ticks_max, .. } = self.settings;
        ELECTIONS * tick * election_ticks_max.unwrap_or(2 * election_ticks)
    }

    /// Parses and validates a schedule file of any version.
    pub fn parse(text: &str) -> Result<Self, TextError> {
        Self::parse_with(text, |plan| {
            plan.validate_for_holm().and(plan.validate_for_own_simulator())
        })
    }

    /// Like [`parse`](Self::parse), for Holm's core as a black box.
    pub fn parse_for_black_box(text: &str) -> Result<Self, TextError> {
        Self::parse_with(text, Self::validate_for_holm)
    }

    fn parse_with(
        text: &str,
        validate: fn(&Self) -> Result<(), Problem>,
    ) -> Result<Self, TextError> {
        let plan = Self::parse_for_any_protocol(text)?;
        if let Err(problem) = validate(&plan) {
            return Err(FORMAT.read(text)?.locate(problem));
        }
        Ok(plan)
    }

    /// Like [`parse`](Self::parse), but also accepts the settings that Holm's core refuses.
    pub fn parse_for_any_protocol(text: &str) -> Result<Self, TextError> {
        let mut file = FORMAT.read(text)?;
        if file.version < FORMAT.worded_version {
            return Self::parse_numeric(&file);
        }
        file.remove_interface()?;

        let mut plan = Self::default();
        file.parse_settings(&mut plan.settings)?;
        plan.parse_topology(&file)?;
        plan.steps = file.without_expectations().parse_steps()?;
        plan.expectations = file.parse_expectations(&plan.steps)?;

        if file.version == FORMAT.version {
            let defaults = plan.default_settings();
            let keys = ["exact", "voters", "check_quorum", "faults_end", "recovery_timeout"];
            file.apply_defaults(&mut plan.settings, &defaults, &keys);
        }

        plan.validate_for_any_protocol().map_err(|problem| file.locate(problem))?;
        Ok(plan)
    }

    /// Reads the members and the links. Only the latest version has defaults for them.
    fn parse_topology(&mut self, file: &File<'_>) -> Result<(), TextError> {
        let members = self.settings.members;
        let mut islands = MemberLines::new(members);
        let mut links = LinkLines::default();
        file.parse_lines(|words| match words {
            ["member", rest @ ..] => {
                let pairs = Pairs::parse("member", rest, &[ID.key, ISLAND.key])?;
                islands.insert(&pairs, cluster::parse_island(&pairs)?)
            }
            ["link", rest @ ..] => links.parse(rest, members),
            ["at", _, "ask", ..] => Err(NEEDS_APPLICATION.to_owned()),
            ["set" | "at", ..] => Ok(()),
            _ => Err(format!(
                "`{}` can't begin a line; write `set`, `member`, `link` or `at`",
                words[0]
            )),
        })?;

        let has_defaults = file.version == FORMAT.version;
        if has_defaults {
            links.default_to_mesh();
        }
        self.islands = islands.complete(has_defaults.then_some(Site::Data(1)));
        self.links = links.complete(members);
        Ok(())
    }
}
