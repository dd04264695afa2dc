//! Ends a plan with faults of seconds to hours. An outage follows at once, so the cluster must
//! recover within the same bounds as after a short fault.

use crate::common::random::Random;
use crate::common::units::{MILLISECOND, SECOND};
use crate::core_sim::schedule::{Action, Plan};
use std::ops::RangeInclusive;

const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const USUAL_DURATION: RangeInclusive<u64> = 5 * SECOND..=4 * MINUTE;
/// These durations are rare, because a run's cost grows with its length.
const RARE_DURATION: RangeInclusive<u64> = 5 * MINUTE..=2 * HOUR;
const RARE_DURATION_ONE_IN: u64 = 16;
const TOTAL_FAILURE_ONE_IN: u64 = 3;
/// A backoff takes minutes to outgrow the bound of a failover. Time without a leader is cheap.
const TOTAL_FAILURE_DURATION: RangeInclusive<u64> = 4 * MINUTE..=30 * MINUTE;

/// The most rounds of requests during the faults.
const ROUNDS_MAX: u64 = 32;
/// The time for which clients retry in each round.
const RETRY_TIME: u64 = SECOND;

// Few ticks and heartbeats make the time cheap.
const TICK: u64 = 80 * MILLISECOND;
const ELECTION_TICKS: u64 = 6;
const HEARTBEAT_TICKS: u64 = 2;

/// Adds the steps, which the caller must sort.
pub(super) fn add(plan: &mut Plan, random: &mut Random) {
    plan.settings.tick = TICK;
    plan.settings.election_ticks = ELECTION_TICKS;
    plan.settings.heartbeat_ticks = HEARTBEAT_TICKS;

    let begins_at = plan.settings.faults_end;
    let is_total = random.one_in(TOTAL_FAILURE_ONE_IN);
    let is_rare = random.one_in(RARE_DURATION_ONE_IN);
    let usual = if is_total { TOTAL_FAILURE_DURATION } else { USUAL_DURATION };
    let lasting = random.logarithmic(if is_rare { RARE_DURATION } else { usual });

    // An outage requires no progress while other faults last, so it must follow them.
    for (time, step) in &mut plan.steps {
        if step.is_persistent {
            *time += lasting;
        }
    }

    if is_total {
        fail_all(plan, begins_at, lasting, random);
    } else {
        fail_minority(plan, begins_at, lasting, random);
    }
    add_requests(plan, begins_at, lasting, random);

    let outage_at = begins_at + lasting + 1;
    for fault in plan.sample_outage(random) {
        plan.steps.push((outage_at, fault));
    }
    plan.settings.faults_end = outage_at + 1;
}

/// Spreads rounds of requests over the faults, each with a write and a read at every member.
fn add_requests(plan: &mut Plan, begins_at: u64, lasting: u64, random: &mut Random) {
    let rounds = random.logarithmic(2..=ROUNDS_MAX);
    let interval = lasting / rounds;

    for round in 0..rounds {
        let time = begins_at + round * interval;
        for at in 1..=plan.settings.members {
            let client = at;
            let key = random.below(plan.settings.keys);
            plan.add(time + TICK, Action::AddTo { client, key, value: 1, at });

            if random.one_in(2) {
                plan.add(time + TICK, Action::Read { client, key, at });
            } else {
                plan.add(time + TICK, Action::LeaseRead { client, key, at });
            }
        }

        // Hours of retries without a quorum would be expensive.
        if interval > RETRY_TIME {
            plan.add(time + RETRY_TIME, Action::PauseRetries { lasting: interval - RETRY_TIME });
        }
    }
}

/// Gives all members the same fault.
fn fail_all(plan: &mut Plan, begins_at: u64, lasting: u64, random: &mut Random) {
    let kind = random.pick::<fn(u64, u64) -> Action>(&[
        |member, lasting| Action::Isolate { member, lasting },
        |member, lasting| Action::Stall { member, lasting },
        |member, lasting| Action::SlowStart { member, lasting },
        |member, lasting| Action::Pause { member, lasting },
    ]);
    for member in 1..=plan.settings.members {
        plan.add(begins_at, kind(member, lasting));
    }
}

/// Adds faults that a majority survives.
fn fail_minority(plan: &mut Plan, begins_at: u64, lasting: u64, random: &mut Random) {
    for mut fault in plan.sample_outage(random) {
        fault.is_persistent = false;
        fault.action = fault.action.with("lasting", lasting);
        plan.steps.push((begins_at, fault));
    }
}
