//! Gives a generated plan a witness. Most such plans also get two sites, which fail in turn.

use crate::common::random::Random;
use crate::common::schedule::Site;
use crate::common::units::MILLISECOND;
use crate::core_sim::schedule::{Action, Plan, Recipient, Step};
use crate::core_sim::topology;

/// Makes the last founding voter the witness or, in some plans, a member that joins later.
pub(super) fn add(plan: &mut Plan) {
    const KEPT_TOPOLOGY_ONE_IN: u64 = 3;
    const UNEQUAL_SITES_ONE_IN: u64 = 4;
    const LATE_JOIN_ONE_IN: u64 = 4;
    const JOIN_ATTEMPTS: u64 = 3;
    const NO_SITE_FAILURES_ONE_IN: u64 = 3;

    let random = &mut Random::new(plan.settings.seed, super::WITNESS_STREAM);
    let settings = &mut plan.settings;

    // Most plans get two sites. The others keep their topology and their number of founders, on
    // which some topologies rely for a connected majority.
    let keeps_topology = random.one_in(KEPT_TOPOLOGY_ONE_IN);

    // Prefer an odd number of voters: the witness and two sites of equal size.
    if !keeps_topology && settings.voters.is_multiple_of(2) && !random.one_in(UNEQUAL_SITES_ONE_IN)
    {
        settings.voters -= 1;
    }

    // A witness that joins later makes its attempts in the first half of the time with faults.
    let witness = settings.voters;
    if !keeps_topology && random.one_in(LATE_JOIN_ONE_IN) {
        settings.voters -= 1;
        let times =
            (1..=JOIN_ATTEMPTS).map(|attempt| attempt * settings.faults_end / (2 * JOIN_ATTEMPTS));
        let join = Action::Join { member: witness, at: Recipient::Leader };
        plan.steps.extend(times.map(|time| (time, join.clone().into())));
    }

    if !keeps_topology {
        (plan.islands, plan.links) = topology::two_sites(settings.members, witness, random);
        settings.relaying = true;
        super::fit_election_timeout(settings, &plan.links);
    }

    plan.islands[usize::try_from(witness - 1).expect("a few")] = Site::Witness;

    // The islands have changed, so the faults that name one need a new target.
    for (_, Step { action, .. }) in &mut plan.steps {
        *action = action.with("island", random.pick(&plan.islands));
    }

    settings.keep_down = random.one_in(2);
    if !random.one_in(NO_SITE_FAILURES_ONE_IN) {
        fail_sites(plan, random);
    }
    plan.steps.sort();
}

/// Schedules partitions or power cuts of whole networks (islands), one after another. The next
/// failure may begin before the previous island has caught up.
fn fail_sites(plan: &mut Plan, random: &mut Random) {
    const FAILURE_TIMEOUTS_MAX: u64 = 8;
    const PAUSE_TIMEOUTS_MAX: u64 = 4;

    let timeout = plan.settings.election_ticks * plan.settings.tick;
    let mut time = random.between(500 * MILLISECOND, 1_500 * MILLISECOND);

    while time < plan.settings.faults_end {
        let island = random.pick(&plan.islands);
        let lasting = random.between(timeout, FAILURE_TIMEOUTS_MAX * timeout);
        if random.one_in(2) {
            plan.add(time, Action::IsolateIsland { island, lasting });
        } else {
            let members = (1..).zip(&plan.islands).filter(|(_, other)| **other == island);
            for (member, _) in members {
                plan.steps.push((time, Action::PowerCut { member, lasting }.into()));
            }
        }

        time += lasting + random.below(PAUSE_TIMEOUTS_MAX * timeout);
    }
}
