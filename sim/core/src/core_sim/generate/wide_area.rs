//! Turns some generated plans into runs in which the members adapt to their links, and some of
//! those into wide-area runs: round trips of up to 2 s, far above the configured election timeout,
//! on links that may be thin or asymmetric.

use crate::common::random::Random;
use crate::common::units::MILLISECOND;
use crate::core_sim::schedule::{Action, Class, Latency, Link, Plan, Step, Variation};

/// The factor by which a wide-area run stretches the schedule. Its ticks are longer and its clients
/// send fewer requests, so the run costs about as much as any other.
const STRETCH: u64 = 8;
/// The factor by which a `slow` fault lengthens the latency of a wide-area link.
pub(in crate::core_sim) const SLOWDOWN_FACTOR: u64 = 3;
/// The rates of thin links, in bytes per millisecond.
const THIN_LINK_RATES: [u64; 2] = [16, 32];

/// Makes one plan in eight a wide-area run. In another eighth, the links stay as they are, but the
/// members adapt to their measurements of them.
pub(super) fn vary(plan: &mut Plan) {
    let random = &mut Random::new(plan.settings.seed, super::WIDE_AREA_STREAM);
    match random.below(8) {
        0 => plan.settings.variation = Variation::Adaptive,
        1 => {
            plan.settings.variation = Variation::WideArea;
            stretch(plan, random);
            lengthen_links(plan, random);
            plan.steps.sort();
        }
        _ => return,
    }

    // Without pre-vote, all members would need the same election timeout.
    plan.settings.pre_vote = true;
}

/// Slows the schedule down, and sets a base election timeout of 200 ms.
fn stretch(plan: &mut Plan, random: &mut Random) {
    const REORDER_DIVISOR: u64 = 10;
    const REQUEST_KEPT_ONE_IN: u64 = 3;

    let settings = &mut plan.settings;
    settings.tick = 40 * MILLISECOND;
    settings.election_ticks = 5;
    settings.heartbeat_ticks = 1;
    settings.faults_end *= STRETCH;
    settings.recovery_timeout *= STRETCH;

    // A long tail, or a reordered message, would be delayed for a large part of the run.
    settings.latency = random.pick(&[Latency::Uniform, Latency::MostlyLow]);
    settings.reorders /= REORDER_DIVISOR;

    // Fewer requests keep the cost of the longer run down.
    plan.steps.retain(|(_, Step { action, .. })| {
        action.class() != Class::Client || random.one_in(REQUEST_KEPT_ONE_IN)
    });

    // `with` leaves an action without the key unchanged.
    for (time, Step { action, .. }) in &mut plan.steps {
        *time *= STRETCH;
        for key in ["lasting", "period"] {
            *action = action.with(key, action.field(key).unwrap_or(0) * STRETCH);
        }
        *action = action.with("factor", SLOWDOWN_FACTOR);
    }
}

/// Gives the links latencies with which the longest path has a round trip of up to 2 s. Until the
/// faults end, some directions carry only 128 or 256 kbit/s, and some take twice as long.
fn lengthen_links(plan: &mut Plan, random: &mut Random) {
    const ONE_WAY_MILLIS: [u64; 4] = [100, 300, 300, 1_000];
    const LATENCY_DIVISORS: [u64; 4] = [1, 1, 2, 100];
    const JITTER_DIVISOR: u64 = 10;

    // Without a full mesh, a path may lead through all members.
    let one_way = random.pick(&ONE_WAY_MILLIS) * MILLISECOND;
    let members = plan.settings.members;
    let is_mesh = plan.links.len() as u64 == members * (members - 1) / 2;
    let latency_max = if is_mesh { one_way } else { one_way / (members - 1) };

    let lasting = plan.settings.faults_end;
    let mut faults = Vec::new();
    for Link { from, to, low, high } in &mut plan.links {
        *high = (*high).max(latency_max / random.pick(&LATENCY_DIVISORS));
        *low = *high - *high / JITTER_DIVISOR;

        // From time 0 on, a third of the directions have low bandwidth, and a sixth are slower.
        for (from, to) in [(*from, *to), (*to, *from)] {
            let bytes = random.pick(&THIN_LINK_RATES);
            match random.below(6) {
                0 | 1 => faults.push((0, Action::Throttle { from, to, bytes, lasting })),
                2 => faults.push((0, Action::Slow { from, to, factor: 2, lasting })),
                _ => {}
            }
        }
    }
    plan.extend(faults);
}
