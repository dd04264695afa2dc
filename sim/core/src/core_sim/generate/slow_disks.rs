//! Gives a plan disks that are slow for the whole run.

use crate::common::random::Random;
use crate::common::schedule::shrink::Schedule;
use crate::common::schedule::step::{LEADER, Naming};
use crate::common::units::{MILLISECOND, SECOND};
use crate::core_sim::schedule::{Action, Class, Plan, Settings, Step};
use std::ops::RangeInclusive;

const LATENCY: RangeInclusive<u64> = 40 * MILLISECOND..=SECOND;
/// The syncs that are allowed for a recovery, in addition to the usual time.
const RECOVERY_SYNCS: u64 = 40;
/// The syncs after which a cluster has usually formed.
const FORMATION_SYNCS: u64 = 6;
/// A time after the first announcements, and before the first election.
const PAUSE_TICKS: u64 = 3;
const SNAPSHOT_CHUNK_BYTES: u64 = 4_096;
const REQUEST_KEPT_ONE_IN: u64 = 12;
const OTHER_FAULTS_ONE_IN: u64 = 3;

/// The members whose disks are slow.
#[derive(Clone, Copy)]
enum Selection {
    All,
    /// Each member has its own latency, or none.
    Mixed,
    /// The leader, from the benchmark on.
    Leader,
    /// The only member or, with a witness, one member.
    Single,
    /// One voter, which the first election needs because faster ones stop responding.
    NeededVoter,
}

/// Adds the steps, which the caller must sort.
pub(super) fn add(plan: &mut Plan, random: &mut Random) {
    let latency = random.logarithmic(LATENCY);
    widen_windows(&mut plan.settings);
    plan.settings.recovery_timeout += RECOVERY_SYNCS * latency;

    if random.one_in(OTHER_FAULTS_ONE_IN) {
        plan.steps.retain(|(_, step)| {
            step.action.class() != Class::Client || random.one_in(REQUEST_KEPT_ONE_IN)
        });
    } else {
        replace_faults(plan, random);
    }

    // The faults should meet a cluster that has formed.
    let delay = FORMATION_SYNCS * latency;
    plan.settings.faults_end += delay;
    for (time, _) in &mut plan.steps {
        *time += delay;
    }

    slow_down(plan, latency, random);
}

/// With tiny windows, a follower would need minutes of syncs to catch up.
fn widen_windows(settings: &mut Settings) {
    let defaults = Settings::default();
    settings.append_entries_max = defaults.append_entries_max;
    settings.inflight_appends_max = defaults.inflight_appends_max;
    settings.segment_bytes = defaults.segment_bytes;
    settings.padding = defaults.padding;
    settings.snapshot_chunk_bytes = SNAPSHOT_CHUNK_BYTES;
}

/// Removes all steps, and adds a failover to half of the plans.
fn replace_faults(plan: &mut Plan, random: &mut Random) {
    plan.steps.clear();
    plan.settings.faults_end = SECOND;
    plan.settings.voters = plan.witness().unwrap_or(plan.settings.voters);
    plan.settings.relaying = true;
    plan.settings.loss = 0;
    plan.settings.reorders = 0;

    if random.one_in(2) {
        let kill = Action::Kill { member: LEADER, lasting: 0 };
        plan.steps.push((SECOND - 1, Step::persistent(kill, Naming::ByRole)));
    }
}

/// Slows a random selection of the disks down by up to `latency`.
fn slow_down(plan: &mut Plan, latency: u64, random: &mut Random) {
    use Selection::{All, Leader, Mixed, NeededVoter, Single};

    match random.pick(&[All, All, Mixed, Mixed, Leader, Leader, Single, NeededVoter, NeededVoter]) {
        All => {
            for member in 1..=plan.settings.members {
                plan.add(0, Action::SlowDisk { member, micros: latency });
            }
        }
        Mixed => {
            for member in 1..=plan.settings.members {
                let lower = random.below(latency);
                let micros = random.pick(&[0, lower, latency]);
                plan.add(0, Action::SlowDisk { member, micros });
            }
            plan.settings.slow_leader = random.pick(&[0, latency]);
        }
        NeededVoter => {
            let voters = plan.settings.voters;

            // A witness is the hardest case, because it can't end the wait by winning the election.
            let member = plan.witness().unwrap_or(voters);
            plan.add(0, Action::SlowDisk { member, micros: latency });

            for member in 1..=(voters - 1) / 2 {
                let pause = Action::Pause { member, lasting: 0 };
                plan.steps.push((
                    PAUSE_TICKS * plan.settings.tick,
                    Step::persistent(pause, Naming::ById),
                ));
            }
        }
        Leader => plan.settings.slow_leader = latency,
        Single => {
            if plan.witness().is_none()
                && let Some(single) = plan.without_members_above(1)
            {
                *plan = single;
            }
            let member = random.between(1, plan.settings.voters);
            plan.add(0, Action::SlowDisk { member, micros: latency });
        }
    }
}
