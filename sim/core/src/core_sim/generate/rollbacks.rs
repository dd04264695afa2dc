//! Adds reverted disks and stale histories to some plans.

use super::ROLLBACK_STREAM;
use crate::common::random::Random;
use crate::core_sim::schedule::{Action, Plan};

/// The share of the plans that revert single disks.
const ROLLBACKS_ONE_IN: u64 = 4;
const ROLLBACKS_MAX: u64 = 3;
/// The share of the plans that end with a second history.
const SECOND_HISTORY_ONE_IN: u64 = 8;
/// The share of the plans in which members find a stale history.
const STALE_HISTORY_ONE_IN: u64 = 5;

/// Adds the steps, which the caller must sort.
pub(super) fn add(plan: &mut Plan) {
    let random = &mut Random::new(plan.settings.seed, ROLLBACK_STREAM);
    if random.one_in(ROLLBACKS_ONE_IN) {
        for _ in 0..random.between(1, ROLLBACKS_MAX) {
            add_rollback(plan, random);
        }
    }
    if random.one_in(SECOND_HISTORY_ONE_IN) {
        add_second_history(plan, random);
    }
    if random.one_in(STALE_HISTORY_ONE_IN) {
        add_stale_histories(plan, random);
    }
}

/// Restarts some or all voters at once, each with a stale history.
fn add_stale_histories(plan: &mut Plan, random: &mut Random) {
    let time = random.between(plan.settings.faults_end / 4, plan.settings.faults_end - 1);
    for member in 1..=random.between(1, plan.settings.voters) {
        plan.add(time, Action::StaleHistory { member });
    }
}

/// Reverts one voter, usually while its peers need its vote and know little of it.
fn add_rollback(plan: &mut Plan, random: &mut Random) {
    let timeout = plan.settings.election_ticks * plan.settings.tick;
    let voters = plan.settings.voters;

    let reverted = random.between(1, voters);
    let reverted_at = random.between(plan.settings.faults_end / 4, plan.settings.faults_end - 1);
    let age = random.between(1, reverted_at / 2);
    plan.add(reverted_at - age, Action::RevertDisk { member: reverted, lasting: age });

    // The member that remembers most is out of reach.
    if random.one_in(2) {
        plan.add(reverted_at, Action::IsolateLeader { lasting: random.between(1, 4 * timeout) });
    }

    // One peer has missed the lost entries, and another can only tell it.
    let lagging = reverted % voters + 1;
    if random.one_in(2) {
        plan.add(reverted_at - age, Action::Kill { member: lagging, lasting: age });
    }
    if random.one_in(2) {
        let remembering = lagging % voters + 1;
        plan.add(
            reverted_at,
            Action::HalfOpen {
                a: reverted,
                b: remembering,
                lasting: random.between(1, 12 * timeout),
            },
        );
    }
}

fn add_second_history(plan: &mut Plan, random: &mut Random) {
    let copied_at = random.between(plan.settings.faults_end / 4, plan.settings.faults_end - 1);
    plan.add(copied_at, Action::RevertOthers { member: random.between(1, plan.settings.voters) });

    // If both histories begin with an election, their entries usually have the same ids.
    if random.one_in(2) {
        for member in 1..=plan.settings.members {
            plan.add(copied_at + 1, Action::Kill { member, lasting: plan.settings.tick });
        }
    }
}
