//! Ends a plan with faults of minutes or hours. An outage follows at once, so the cluster must
//! recover within the same bounds as after a short fault.

use crate::common::random::Random;
use crate::common::units::{MILLISECOND, SECOND};
use crate::core_sim::schedule::{Action, Plan};

const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const MINUTES_MAX: u64 = 4;
const HOURS_MAX: u64 = 2;
const HOURS_ONE_IN: u64 = 32;
const TOTAL_FAILURE_ONE_IN: u64 = 3;

// Few ticks and heartbeats make the time cheap.
const TICK: u64 = 80 * MILLISECOND;
const ELECTION_TICKS: u64 = 6;
const HEARTBEAT_TICKS: u64 = 2;

/// Adds the steps, which the caller must sort.
pub(super) fn add(plan: &mut Plan, random: &mut Random) {
    plan.steps.retain(|(_, step)| !step.is_persistent);
    plan.settings.tick = TICK;
    plan.settings.election_ticks = ELECTION_TICKS;
    plan.settings.heartbeat_ticks = HEARTBEAT_TICKS;

    let begins_at = plan.settings.faults_end;
    let lasting = if random.one_in(HOURS_ONE_IN) {
        random.between(HOUR, HOURS_MAX * HOUR)
    } else {
        random.between(MINUTE, MINUTES_MAX * MINUTE)
    };
    add_faults(plan, begins_at, lasting, random);

    // One write per member waits for the faults to end, but costs no retries.
    plan.add(begins_at, Action::PauseRetries { lasting });
    for at in 1..=plan.settings.members {
        plan.add(begins_at + TICK, Action::AddTo { client: at, key: 0, value: 1, at });
    }

    let outage_at = begins_at + lasting + 1;
    for fault in plan.sample_outage(random) {
        plan.steps.push((outage_at, fault));
    }
    plan.settings.faults_end = outage_at + 1;
}

/// Adds the faults of a minority or, in some plans, of all members.
fn add_faults(plan: &mut Plan, begins_at: u64, lasting: u64, random: &mut Random) {
    if random.one_in(TOTAL_FAILURE_ONE_IN) {
        let kind = random.pick::<fn(u64, u64) -> Action>(&[
            |member, lasting| Action::Isolate { member, lasting },
            |member, lasting| Action::Stall { member, lasting },
            |member, lasting| Action::SlowStart { member, lasting },
            |member, lasting| Action::Pause { member, lasting },
        ]);
        for member in 1..=plan.settings.members {
            plan.add(begins_at, kind(member, lasting));
        }
        return;
    }

    for mut fault in plan.sample_outage(random) {
        fault.is_persistent = false;
        fault.action = fault.action.with("lasting", lasting);
        plan.steps.push((begins_at, fault));
    }
}
