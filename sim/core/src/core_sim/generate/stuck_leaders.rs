//! Outages in which a quorum answers the leader's heartbeats, but only a majority without that
//! leader can commit. Members are named by their roles, in which the witness keeps its number.

use crate::common::random::Random;
use crate::common::schedule::step::{LEADER, Naming};
use crate::common::units::SECOND;
use crate::core_sim::schedule::{Action, Class, Link, Plan, Step};

const FULL_DISK_ONE_IN: u64 = 3;
const SPARED_LINK_ONE_IN: u64 = 5;
/// The time for a cluster to recover from earlier faults, or to activate its witness.
const SETTLING_TIME: u64 = 2 * SECOND;

/// Leaves the leader connected to a bare quorum, in which as many disks fail as the others can
/// spare. The last voter, which is the witness if there is one, is the bridge between both.
pub(super) fn add_partial_partition(plan: &mut Plan, random: &mut Random) {
    plan.steps.retain(|(_, step)| step.action.class() != Class::Operator);
    let voters = plan.witness().unwrap_or(plan.settings.members);
    plan.settings.voters = voters;

    let quorum = voters / 2 + 1;
    let mut faults = vec![Action::NoRelay { lasting: 0 }];
    for follower in quorum..voters {
        faults.push(Action::Partition { a: LEADER, b: follower, lasting: 0 });
    }

    // A small cluster needs all followers, so only the leader's own disk may fail.
    let spare_followers = voters - 1 - quorum;
    let first = if spare_followers == 0 { LEADER } else { LEADER + 1 };
    for member in first..=LEADER + spare_followers {
        if random.one_in(FULL_DISK_ONE_IN) {
            faults.push(Action::FillDisk { member, lasting: 0 });
        } else {
            faults.push(Action::Stall { member, lasting: 0 });
        }
    }

    append_outage(plan, faults, random);
}

/// Stalls a leader that does not know that its follower has caught up with the witness.
pub(super) fn add_lost_acknowledgements(plan: &mut Plan, random: &mut Random) {
    let follower = LEADER + 1;
    let time = plan.settings.faults_end + SETTLING_TIME;
    plan.settings.faults_end = time + SETTLING_TIME;

    // The witness acknowledges an entry that still waits for the follower's disk.
    let stall = Action::Stall { member: follower, lasting: SETTLING_TIME };
    let write = Action::AddTo { client: 1, key: 0, value: 1, at: LEADER };
    for action in [stall, write] {
        plan.steps.push((time, Step { naming: Naming::ByRole, ..action.into() }));
    }

    let faults = vec![
        Action::NoRelay { lasting: 0 },
        Action::Cut { from: follower, to: LEADER, lasting: 0 },
        Action::Stall { member: LEADER, lasting: 0 },
    ];
    append_outage(plan, faults, random);
}

/// Makes most links of the leader lose its entries.
pub(super) fn add_dropped_entries(plan: &mut Plan, random: &mut Random) {
    let is_two_way = random.one_in(2);

    let mut faults = Vec::new();
    for follower in LEADER + 1..=plan.settings.members {
        if random.one_in(SPARED_LINK_ONE_IN) {
            continue;
        }

        faults.push(Action::DropEntries { from: LEADER, to: follower, lasting: 0 });
        if is_two_way {
            faults.push(Action::DropEntries { from: follower, to: LEADER, lasting: 0 });
        }
    }

    append_outage(plan, faults, random);
    if plan.settings.is_wide_area() {
        separate_followers(plan);
    }
}

/// In a wide-area run, gives member 1 short links and the others long ones. Member 1 then has by
/// far the shortest election timeout, and wins most elections.
fn separate_followers(plan: &mut Plan) {
    let shortest = plan.links.iter().map(|link| link.high).min().unwrap_or(0);
    let longest = plan.links.iter().map(|link| link.high).max().unwrap_or(0);
    for link in &mut plan.links {
        link.high = if link.from == 1 || link.to == 1 { shortest } else { longest };
        link.low = link.high;
    }
}

/// Makes `faults` the plan's last outage, on a full mesh, where the followers need no relay.
fn append_outage(plan: &mut Plan, faults: Vec<Action>, random: &mut Random) {
    for to in 1..=plan.settings.members {
        for from in 1..to {
            let connects = |link: &Link| [(from, to), (to, from)].contains(&(link.from, link.to));
            if !plan.links.iter().any(connects) {
                let model = random.pick(&plan.links);
                plan.links.push(Link { from, to, ..model });
            }
        }
    }

    // Faults with the same time would form one outage.
    let time = plan.settings.faults_end;
    plan.settings.faults_end += 1;

    for fault in faults {
        let mut step = Step::persistent(fault, Naming::ByRole);
        step.normalize();
        plan.steps.push((time, step));
    }
}
