//! Checks the constraints that span several lines of a schedule.

use super::settings::FAULTS_END_MAX;
use super::{Action, Minority, Plan, Settings};
use crate::common::schedule::deviation::AFTER_FAULTS_END;
use crate::common::schedule::text::{Item, Problem};
use crate::common::schedule::value::Unit;
use crate::common::schedule::{Mode, Site, cluster};
use crate::common::units::{MILLISECOND, SECOND};

impl Plan {
    pub fn validate(&self) -> Result<(), Problem> {
        self.validate_for_any_protocol()?;
        self.validate_for_holm()
    }

    pub(super) fn validate_for_holm(&self) -> Result<(), Problem> {
        if self.settings.pre_vote && !self.settings.check_quorum {
            let what = "Holm's pre-vote needs `check_quorum`; also write `set pre_vote off`";
            return Err(Item::Setting("check_quorum").problem(what));
        }
        Ok(())
    }

    /// Refuses the settings that only a black box has, if the plan must run as written.
    pub(super) fn validate_for_own_simulator(&self) -> Result<(), Problem> {
        const NEED: &str = "`--black-box` or a program";

        let Settings { exact, idle, minority, .. } = self.settings;
        cluster::check_effects(&[
            ("idle", exact && idle > 0, NEED),
            ("minority", exact && minority != Minority::None, NEED),
        ])
    }

    pub(super) fn validate_for_any_protocol(&self) -> Result<(), Problem> {
        let Settings { members, voters, keys, mode, .. } = self.settings;
        if voters > members {
            let what = format!("`voters` is {voters}; write at most `members`, {members}");
            return Err(Item::Setting("voters").problem(what));
        }
        if mode == Mode::BeyondDisks {
            let what = "`beyond-disks` needs the node simulator; write `within` or `beyond-drift`";
            return Err(Item::Setting("mode").problem(what));
        }

        if self.settings.exact {
            self.validate_effects()?;
        }
        if self.settings.exact || self.settings.faults_end > FAULTS_END_MAX {
            cluster::check_ends(&self.steps, FAULTS_END_MAX)?;
        }
        self.validate_expectations()?;
        self.validate_elections()?;
        cluster::check_segment_size(self.settings.segment_bytes)?;
        cluster::check_member_count(self.islands.len(), members)?;
        cluster::check_links(self.links.iter().map(|link| (link.from, link.to)), members)?;

        for (index, (_, step)) in self.steps.iter().enumerate() {
            let at_step = |what| step.item(index).problem(what);
            step.check_members(members).map_err(at_step)?;
            cluster::check_request(step.action.field("client"), step.action.field("key"), keys)
                .map_err(at_step)?;
        }
        Ok(())
    }

    fn validate_expectations(&self) -> Result<(), Problem> {
        let latest = FAULTS_END_MAX - SECOND;
        for expectation in &self.expectations {
            expectation.check_members(self.settings.members)?;
            if expectation.deadline() > latest {
                let latest = Unit::Micros.format(latest);
                let what = format!("the expectation ends too late; write at most {latest}");
                return Err(expectation.item().problem(what));
            }

            // The run may end at any time after that.
            if expectation.deadline() >= self.settings.faults_end {
                return Err(expectation.item().problem(AFTER_FAULTS_END));
            }
        }
        Ok(())
    }

    fn validate_elections(&self) -> Result<(), Problem> {
        let settings = &self.settings;
        if settings.election_ticks_max.is_some_and(|max| max < settings.election_ticks) {
            let what = "the longest election timeout is below the shortest; write at least that";
            return Err(Item::Setting("election_ticks_max").problem(what));
        }
        cluster::check_timers(settings.heartbeat_ticks, settings.election_ticks)
    }

    /// Refuses the settings that would not take effect as written.
    fn validate_effects(&self) -> Result<(), Problem> {
        if self.islands.iter().filter(|island| **island == Site::Witness).count() > 1 {
            return Err(Item::Topology.problem("there are several witnesses; write at most one"));
        }

        let settings = &self.settings;
        for (index, (_, step)) in self.steps.iter().enumerate() {
            if matches!(step.action, Action::LeaseRead { .. }) && !settings.check_quorum {
                let what =
                    "a leader has no lease without `check_quorum`; set that, or write `read`";
                return Err(step.item(index).problem(what));
            }
        }

        let has_benchmark = settings.benchmark_clients > 0;
        cluster::check_effects(&[
            ("tick", !settings.tick.is_multiple_of(MILLISECOND), "whole milliseconds"),
            ("disk_high", settings.disk_high < settings.disk_low, "at least `disk_low`"),
            ("keep_down", settings.keep_down, "`set exact off`"),
            ("benchmark_clients", has_benchmark && settings.adversarial, "`set adversarial off`"),
            ("slow_leader", settings.slow_leader > 0 && !has_benchmark, "`benchmark_clients`"),
        ])
    }
}
