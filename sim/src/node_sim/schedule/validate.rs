//! Checks the constraints that span several lines of a schedule.

use super::Scenario;
use super::Voters;
use super::call::{Call, CallKind, REPETITIONS_MAX};
use super::settings::FAULTS_END_MAX;
use super::{Action, CallFault, Class, Plan, STATE_VERSION, Settings, Step};
use crate::Mode;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::cluster;
use crate::common::schedule::text::{Item, Problem};
use std::collections::{BTreeMap, BTreeSet};

const SYNC_MICROS_MAX: u64 = 10_000_000;
/// A segment must hold the largest command of a wide-area run.
const WIDE_AREA_SEGMENT_BYTES_MIN: u64 = 128 << 10;

impl Plan {
    /// Checks that the settings are consistent, and that the topology and the steps are valid.
    pub(crate) fn validate(&self) -> Result<(), Problem> {
        self.validate_settings()?;
        self.validate_topology()?;
        if self.settings.exact || self.settings.faults_end > FAULTS_END_MAX {
            cluster::check_ends(&self.steps, FAULTS_END_MAX)?;
        }
        if self.settings.exact {
            self.validate_effects()?;
            self.validate_registers()?;
        }

        let uses_store = self.uses_store();
        for (index, (time, step)) in self.steps.iter().enumerate() {
            self.validate_step(*time, step).map_err(|what| step.item(index).problem(what))?;
            if uses_store && needs_registers(&step.action) {
                let what = format!("`{}` can't run on the store; remove it", step.action.keyword());
                return Err(step.item(index).problem(what));
            }
        }
        Ok(())
    }

    fn validate_settings(&self) -> Result<(), Problem> {
        let Settings { segment_bytes, in_memory, .. } = self.settings;
        cluster::check_timers(self.settings.heartbeat_ticks, self.settings.election_ticks)?;

        cluster::check_segment_size(segment_bytes)?;

        let founders = self.founders();
        if in_memory * 2 >= founders {
            return Err(Item::Setting("in_memory").problem(format!(
                "`in_memory` is {in_memory}; write less than half the number of founding members, \
                 {founders}"
            )));
        }

        if self.witness().is_some() && !self.settings.encrypted {
            let what = "a witness needs encrypted links; remove the setting that disables them";
            return Err(Item::Setting("encrypted").problem(what));
        }

        if self.settings.disk_low > self.settings.disk_high {
            let what = "`disk_low` is above `disk_high`; write no more than that";
            return Err(Item::Setting("disk_low").problem(what));
        }
        Ok(())
    }

    /// Refuses the settings and links that would not take effect as written.
    fn validate_effects(&self) -> Result<(), Problem> {
        let mut directions = BTreeSet::new();
        if let Some(index) =
            self.qualities.iter().position(|link| !directions.insert((link.from, link.to)))
        {
            return Err(Item::Link(index).problem("this link is listed twice; remove one line"));
        }

        let settings = &self.settings;
        let has_too_many_voters =
            matches!(settings.voters, Voters::First(count) if count > settings.members);
        let needs_slow_sync = !matches!(settings.scenario, Scenario::Mixed | Scenario::Edits);
        let is_ordinary = self.is_mixed() && settings.mode == Mode::Within;
        let ordinary = "the default `mode` and `scenario`";
        let has_small_segments = settings.segment_bytes < WIDE_AREA_SEGMENT_BYTES_MIN;
        let has_no_call_fault = settings.call_fault == CallFault::None;
        cluster::check_effects(&[
            ("voters", has_too_many_voters, "as many `members`"),
            ("relays_alter", settings.relays_alter > 0 && !settings.encrypted, "encrypted links"),
            ("wide_area", settings.wide_area && has_small_segments, "`set segment_bytes 128KiB`"),
            ("slow_sync", settings.slow_sync > 0 && self.is_mixed(), "a `scenario`"),
            ("scenario", settings.slow_sync == 0 && needs_slow_sync, "a `slow_sync` above zero"),
            ("faulty_call", settings.faulty_call > 0 && has_no_call_fault, "a `call_fault`"),
            ("call_fault", !has_no_call_fault && !is_ordinary, ordinary),
            ("related_limits", settings.related_limits && !is_ordinary, ordinary),
            ("adversarial_databases", settings.adversarial_databases && !is_ordinary, ordinary),
        ])
    }

    /// Refuses a register that is both set and added to, because a checker verifies each sum.
    fn validate_registers(&self) -> Result<(), Problem> {
        let mut is_sum = BTreeMap::new();
        for (index, (_, step)) in self.steps.iter().enumerate() {
            let adds = matches!(step.action, Action::AddTo { .. });
            if let Some(key) = step.action.field("value").and(step.action.field("key"))
                && *is_sum.entry(key).or_insert(adds) != adds
            {
                return Err(step
                    .item(index)
                    .problem("a key of `add-to` can't be set too; write another `key`"));
            }
        }
        Ok(())
    }

    /// Checks the members and their links, both of the whole cluster and of the founders.
    fn validate_topology(&self) -> Result<(), Problem> {
        let members = self.settings.members;
        cluster::check_member_count(self.places.len(), members)?;
        cluster::check_links(self.qualities.iter().map(|link| (link.from, link.to)), members)?;

        let mut layout = self.layout();
        layout.check().map_err(|error| {
            Item::Topology.problem(format!(
                "the members and islands do not form a valid topology: {error}; change `member`, \
                 `closed`"
            ))
        })?;

        // The founders bootstrap the cluster on their own.
        layout.members.retain(|member| member.id <= self.founders());
        layout.check().map_err(|error| {
            Item::Setting("voters").problem(format!(
                "the first `voters` members do not form a valid topology: {error}; change `voters`"
            ))
        })?;
        Ok(())
    }

    fn validate_step(&self, time: u64, step: &Step) -> Result<(), String> {
        let action = &step.action;
        let keys = if needs_registers(action) { self.settings.keys } else { Call::KEY_MAX + 1 };
        step.check_members(self.settings.members)?;
        cluster::check_request(action.field("client"), action.field("key"), keys)?;

        let members: Vec<_> = action.members().map(|(_, member)| member).collect();
        let problem = match action {
            _ if !self.is_mixed() => "can't run in this scenario; remove it, or `set scenario`",
            _ if matches!(members[..], [one, other] if one == other) => {
                "names the same member twice; use two different members"
            }
            _ if action.field("count") > Some(REPETITIONS_MAX) => {
                &format!("repeats too often; write at most {REPETITIONS_MAX}")
            }
            _ if action.field("offset").or(action.field("timeout")) > Some(Call::KEY_MAX) => {
                &format!("has too high an offset or time; write at most {}", Call::KEY_MAX)
            }
            _ if action.field("state_version") > Some(STATE_VERSION.into()) => {
                &format!("has an unknown state version; write at most {STATE_VERSION}")
            }
            Action::Restore { .. } if time > 0 || self.restores().count() > 1 => {
                "creates the cluster; write it once, at 0s"
            }
            Action::SlowDisk { micros, .. } if *micros > SYNC_MICROS_MAX => {
                "is too slow; write a `sync` of at most 10s"
            }
            Action::ClockRate { permille: 0, .. } => "would stop the clock; write a rate above 0",
            Action::RevokeKey { .. } if self.uses_session_tokens() => {
                "would end the sessions of `update-session`; remove one of them"
            }
            _ => return Ok(()),
        };
        Err(format!("`{}` {problem}", action.keyword()))
    }
}

/// Returns whether an action is a request that members with the built-in store can't serve.
fn needs_registers(action: &Action) -> bool {
    match Call::of(action) {
        Some(Call { kind, .. }) => !kind.needs_store() && kind != CallKind::ShutDown,
        None => action.class() == Class::Client && !matches!(action, Action::BackUp { .. }),
    }
}
