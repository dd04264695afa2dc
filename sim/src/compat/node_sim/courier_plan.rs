//! The [`Plan`] of a courier run, and its schedule file. A run has two clusters: number 1 is called
//! harbour, and number 2 plant.
//!
//! ```text
//! holm-courier-schedule 1
//! set plant_members 1
//! at 20000 write cluster=1 seed=7
//! at 40000 export cluster=1 bundle=1 full=0 seed=3
//! at 50000 kill cluster=2 member=1 lasting=300000
//! at 60000 import bundle=1 reset=0 force=0 cut_at=0
//! ```
//!
//! Faults of machines start at their times. One operator performs all other actions in order, each
//! at its time or after the previous one has finished. An action whose precondition does not hold
//! is skipped, so a schedule stays valid when lines are removed.

use crate::common::schedule::TextError;
use crate::common::schedule::shrink::Schedule;
use crate::common::schedule::text::File;
use crate::compat::numeric::{actions, push_action, schedule_methods, settings};
use crate::node_sim::courier_schedule as schedule;
use crate::node_sim::courier_schedule::text::FORMAT;
use holm_sim_core::compat::encodings::check_settings;

/// The first word of a schedule file for the courier simulation.
pub const NAME: &str = FORMAT.name;
/// The version that [`Plan::text`] writes. [`Plan::parse`] also reads the next one, which has words
/// and units.
pub const VERSION: u64 = 1;

actions! {
    #![non_exhaustive]
    /// Cuts the link between two members of a cluster.
    Link "part" Part { cluster, a, b, lasting }
    /// Cuts all links of a member.
    Link "isolate" Isolate { cluster, member, lasting }
    /// Suspends a member's process.
    Process "pause" Pause { cluster, member, lasting }
    /// Kills a member's process.
    Process "kill" Kill { cluster, member, lasting }
    /// Cuts the power of a member's machine.
    Process "power-cut" PowerCut { cluster, member, lasting }
    /// Moves a member's clock ahead.
    Clock "jump" Jump { cluster, member, millis }

    /// Writes or deletes up to three keys. Here and below, `seed` determines the details.
    Client "write" Write { cluster, seed }
    /// Deletes a prefix, and writes keys that keep their TTL, in one transaction.
    Client "transact" Transact { cluster, seed }
    /// Renews the TTL of a key.
    Client "renew" Renew { cluster, seed }
    /// Queues a request for the other cluster.
    Client "request" Request { cluster, seed }

    /// Exports an incremental or a full bundle under a number that no other export uses.
    Operator "export" Export { cluster, bundle, full, seed }
    /// Imports a bundle into the other cluster, with the flags `--reset` and `--force` as far as
    /// they are safe. The cluster loses power before chunk `cut_at`, unless that is 0.
    Operator "import" Import { bundle, reset, force, cut_at }
    /// Imports a truncated, forged, incomplete or altered copy of a bundle.
    Link "corrupt" Corrupt { bundle, seed }
    /// Loses a bundle.
    Link "lose" Lose { bundle }
    /// Gives a cluster a new key, unless the other cluster lacks checkpoints.
    Operator "replace-key" ReplaceKey { cluster }
    /// Removes a cluster's courier and adds it again.
    Operator "re-add" ReAdd { cluster }
    /// Takes a backup.
    Operator "back-up" BackUp { cluster }
    /// Restores the latest backup.
    Operator "restore" Restore { cluster }
    /// Recovers a cluster of several members from one of them.
    Operator "recover" Recover { cluster, member }
    /// Copies the disks of all members, unless either cluster lacks checkpoints.
    Operator "copy-disks" CopyDisks { cluster }
    /// Reverts all disks to the latest copy.
    Disk "roll-back" RollBack { cluster }
    /// Lets the other cluster serve a request, reverts all disks to the latest copy, and reuses the
    /// request's number. The other cluster's next bundle then has a stale response.
    Disk "roll-back-request" RollBackRequest { cluster, seed }
}

settings! {
    #![non_exhaustive]
    /// The seed of the networks, the disks and the members.
    seed = 0 in 0..=u64::MAX;
    /// The number of members of cluster 1.
    harbour_members = 3 in 1..=7;
    /// The number of members of cluster 2.
    plant_members = 3 in 1..=7;
    /// The number of entries between two snapshots.
    snapshot_entries = 20 in 1..=1_000_000;
    /// 1 if the couriers carry no requests and no acknowledgements.
    one_way = 0 in 0..=1;
    /// The cluster whose bundles have no checkpoints, or 0 for neither.
    legacy = 0 in 0..=2;
    /// 1 if bundles carry random times. Ignored unless `legacy` is 0.
    wrong_clocks = 0 in 0..=1;
}

/// A complete description of a courier run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The settings.
    pub settings: Settings,
    /// The actions in time order, each with its time in microseconds after the couriers are set up.
    pub actions: Vec<(u64, Action)>,
}

impl Plan {
    /// Generates the plan of a seed.
    #[must_use]
    pub fn generate(seed: u64) -> Self {
        Self::encode(&schedule::Plan::generate(seed))
    }

    /// Formats the plan as a schedule file.
    #[must_use]
    pub fn text(&self) -> String {
        let line = |(time, action): &(u64, Action)| format!("at {time} {}\n", action.text());
        let actions: String = self.actions.iter().map(line).collect();
        format!("{NAME} {VERSION}\n{}{actions}", self.settings.text())
    }

    /// Summarizes the plan in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        self.decode().summary()
    }

    /// Parses and validates a schedule file.
    ///
    /// # Errors
    /// The error names the first invalid line, the key and the fix.
    pub fn parse(text: &str) -> Result<Self, TextError> {
        let file = FORMAT.read(text)?;
        if file.version < FORMAT.worded_version {
            return Self::parse_old(&file);
        }

        let plan = schedule::Plan::parse(text)?;
        let released = Self::encode(&plan);
        check_settings(&plan.settings, &released.decode().settings)
            .map_err(|problem| file.locate(problem))?;
        Ok(released)
    }

    /// Parses and validates a file whose values are all numbers.
    pub(in crate::compat) fn parse_old(file: &File<'_>) -> Result<Self, TextError> {
        let mut plan = Self::default();
        file.parse_lines(|words| match *words {
            ["set", ref rest @ ..] if plan.actions.is_empty() => plan.settings.set(rest),
            ["set", ..] => Err("`set` follows an action; write the settings first".to_owned()),
            ["at", time, keyword, ref rest @ ..] => {
                push_action(&mut plan.actions, time, || parse_action(keyword, rest))
            }
            _ => Err(format!(
                "`{}` is not a setting or an action; write `set NAME VALUE` or `at TIME ACTION …`",
                words.join(" ")
            )),
        })?;

        plan.decode().validate().map_err(|problem| file.locate(problem))?;
        Ok(plan)
    }
}

/// Parses an action, and checks the numbers that stand for words.
fn parse_action(keyword: &str, words: &[&str]) -> Result<Action, String> {
    let action = Action::parse(keyword, words)?;
    for (key, value) in action.fields() {
        let (low, high) = match key {
            "cluster" => (1, 2),
            "full" | "reset" | "force" => (0, 1),
            _ => continue,
        };
        if !(low..=high).contains(&value) {
            return Err(format!("`{key}` is {value}; write a number from {low} to {high}"));
        }
    }

    Ok(action)
}

impl Schedule for Plan {
    type Happening = Action;
    const CALM: &'static [&'static str] = &["one_way", "legacy", "wrong_clocks"];

    schedule_methods!(actions);

    /// Returns the number of members of the larger cluster.
    fn members(&self) -> u64 {
        self.settings.harbour_members.max(self.settings.plant_members)
    }

    fn without_members_above(&self, members: u64) -> Option<Self> {
        let mut plan = self.clone();
        plan.settings.harbour_members = plan.settings.harbour_members.min(members);
        plan.settings.plant_members = plan.settings.plant_members.min(members);
        plan.actions.retain(|(_, action)| !action.involves_member_above(members));
        (members > 0).then_some(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::schedule::shrink::shrink;
    use crate::{Mode, Outcome, Tracing, Violation, core_sim};
    use std::collections::BTreeSet;

    #[test]
    fn generated_plans_as_text_round_trip() {
        let mut keywords = BTreeSet::new();
        for plan in (0..30).map(Plan::generate) {
            keywords.extend(plan.actions.iter().map(|(_, action)| action.keyword()));
            let smaller = plan.without_members_above(1).expect("one member is enough");
            assert_eq!(Plan::parse(&smaller.text()), Ok(smaller));
            assert_eq!(Plan::parse(&plan.text()), Ok(plan));
        }
        assert_eq!(keywords.len(), Action::KEYWORDS.len(), "{keywords:?}");
    }

    #[test]
    fn text_with_other_line_endings_is_equal() {
        let plan = Plan::generate(1);
        for ending in ["\r\n", "\r"] {
            let text = format!("\u{feff}{}", plan.text().replace('\n', ending));
            assert_eq!(Plan::parse(&text).as_ref(), Ok(&plan));
        }
    }

    #[test]
    fn failing_plan_shrinks_to_its_cause() {
        let passed = core_sim::run(1, Mode::Within, Tracing::Off);
        // A stand-in for the simulation, which needs madsim.
        let run = |plan: Plan| {
            let has = |keyword| plan.actions.iter().any(|(_, action)| action.keyword() == keyword);
            let violation = Violation { checker: "test", says: String::new() };
            let violation = (has("export") && has("import")).then_some(violation);
            Outcome { violation, ..passed.clone() }
        };
        let shrunk = shrink(&run, &Plan::generate(1), 500).expect("the plan fails").plan;
        assert_eq!((shrunk.actions.len(), shrunk.members()), (2, 1), "{}", shrunk.text());
    }

    #[test]
    fn invalid_line_error_names_the_fix() {
        let export = "at 1 export cluster=1 bundle=4 full=0 seed=0\n";
        for (lines, expected) in [
            ("at 1 write cluster=3 seed=0", "line 3: `cluster` is 3; write a number from 1 to 2"),
            ("at 1 kill cluster=2 member=2 lasting=5", "has member=2; members are 1 to 1"),
            ("at 1 part cluster=1 a=2 b=2 lasting=5", "names the same member twice"),
            ("at 600000001 lose bundle=1", "`at` is 600.000001s; write a number from 0"),
            ("at 1 lose bundle=1\nset seed 1", "line 4: `set` follows an action"),
            ("at 1", "line 3: `at 1` is not a setting or an action"),
            (&export.repeat(2), "line 4: `bundle` 4 is exported twice"),
            (&"at 1 re-add cluster=1\n".repeat(251), "line 253: there are more than 250"),
        ] {
            let error = Plan::parse(&format!("{NAME} 1\nset plant_members 1\n{lines}"));
            let error = error.expect_err(lines).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
