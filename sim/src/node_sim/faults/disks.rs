//! Injects the faults of disks that lose no acknowledged writes. Each action is a combination of
//! [`DiskFault`]s.

use super::{Nemesis, Planned};
use crate::common::schedule::deviation;
use crate::node_sim::context::findings::count_event;
use crate::node_sim::schedule::Action;
use crate::node_sim::world::disk_faults::{DiskFault, Effect, Frequency, READS, SYNCS, Selection};
use crate::node_sim::world::host::ProcessFault;
use crate::node_sim::world::member::Member;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::sleep;

/// The time within which a member reacts to a failed call.
pub(super) const DETECTION_TIME: Duration = Duration::from_millis(300);
/// The shares of the kinds of calls that `fail-calls` and each effect of `flaky-disk` may hit.
const FAILING_KINDS_ONE_IN: u64 = 8;
const FLAKY_KINDS_ONE_IN: u64 = 4;

impl Nemesis {
    /// Executes a fault of a disk, unless the member has no disk. Only `flaky-disk` may begin while
    /// the member is down.
    pub(super) async fn inject_disk_fault(&self, planned: &Planned) {
        let Some(member) = self.target(planned) else { return };
        let action = &planned.step.action;
        let is_flaky = matches!(action, Action::FlakyDisk { .. });
        if !(member.is_up() || is_flaky) || member.is_in_memory() {
            return;
        }

        planned.record_begin();
        if self.is_intermittent_stall(planned) {
            self.stall_repeatedly(planned, member).await;
            return planned.record_end();
        }

        let faults = self.disk_faults_of(planned, member).into_iter();
        let faults: Vec<_> = faults.map(|fault| fault.begin(member.node)).collect();
        planned.sleep_for_duration().await;

        let mut has_hit = false;
        for fault in faults {
            has_hit |= fault.end();
        }

        if fails_calls(action) {
            if !has_hit && !is_flaky {
                planned.deviate(deviation::NOT_TRIGGERED);
            }
            sleep(DETECTION_TIME).await;
        }
        if matches!(action, Action::PowerCutAfterFailedSync { .. }) {
            self.cut_power_after_failure(planned, member).await;
        }
        planned.record_end();
    }

    /// The random choices derive from the action's time, so they survive shrinking.
    fn disk_faults_of(&self, planned: &Planned, member: &Member) -> Vec<DiskFault> {
        let seed = self.plan.settings.seed ^ planned.time;
        let fail_once =
            |methods| DiskFault::Calls(Selection::Methods(methods), Frequency::Once, Effect::Error);

        match planned.step.action {
            Action::Stall { .. } => vec![DiskFault::Stall],
            Action::SlowDisk { micros, .. } => {
                vec![DiskFault::always(SYNCS, Effect::Delay(Duration::from_micros(micros)))]
            }

            Action::FillDisk { .. } if planned.time.is_multiple_of(2) => {
                vec![DiskFault::Capacity(0), DiskFault::FULL_SYNCS]
            }
            Action::FillDisk { .. } => vec![DiskFault::Capacity(0)],
            Action::LimitDisk { bytes, .. } => {
                let capacity = member.used_bytes().saturating_add(bytes).min(u64::MAX - 1);
                vec![DiskFault::Capacity(capacity)]
            }

            Action::FailRead { .. } => vec![fail_once(READS)],
            Action::FailSync { .. } | Action::PowerCutAfterFailedSync { .. } => {
                vec![fail_once(SYNCS)]
            }
            Action::FailCalls { .. } => {
                let kinds = Selection::Kinds { seed, one_in: FAILING_KINDS_ONE_IN };
                vec![DiskFault::Calls(kinds, Frequency::OncePerKind, Effect::Error)]
            }

            Action::FlakyDisk { errors, no_space, delays, micros, .. } => {
                let delay = Effect::Delay(Duration::from_micros(micros));
                let rates = [(errors, Effect::Error), (no_space, Effect::NoSpace), (delays, delay)];

                let mut faults = Vec::new();
                for (seed, (rate, effect)) in (seed / 2..).zip(rates) {
                    let kinds = Selection::Kinds { seed, one_in: FLAKY_KINDS_ONE_IN };
                    if rate > 0 {
                        faults.push(DiskFault::Calls(kinds, Frequency::Millionths(rate), effect));
                    }
                }
                faults
            }
            _ => unreachable!("the other faults of disks lose data"),
        }
    }

    /// A third of the disks that stall in an outage are only slow.
    fn is_intermittent_stall(&self, planned: &Planned) -> bool {
        matches!(planned.step.action, Action::Stall { .. })
            && planned.is_persisting.get()
            && !self.plan.settings.exact
            && planned.time.is_multiple_of(3)
    }

    async fn stall_repeatedly(&self, planned: &Planned, member: &Member) {
        const STALL_MS: RangeInclusive<u64> = 20..=300;

        while planned.is_persisting.get() {
            let stall = DiskFault::Stall.begin(member.node);
            sleep(Duration::from_millis(self.in_range(STALL_MS))).await;
            stall.end();
        }
    }

    async fn cut_power_after_failure(&self, planned: &Planned, member: &Member) {
        if !member.host.try_reserve() {
            return planned.deviate(deviation::NOT_RUNNING);
        }

        count_event("power cuts after a failed sync");
        self.stop_for(planned, member, ProcessFault::PowerCut).await;
        member.host.release();
    }
}

const fn fails_calls(action: &Action) -> bool {
    matches!(
        action,
        Action::FailRead { .. }
            | Action::FailSync { .. }
            | Action::PowerCutAfterFailedSync { .. }
            | Action::FailCalls { .. }
            | Action::FlakyDisk { .. }
    )
}
