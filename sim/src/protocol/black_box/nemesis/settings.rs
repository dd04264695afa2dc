//! Draws the members, links and settings of a seed.

use crate::common::random::Random;
use crate::common::schedule::Site;
use crate::common::units::{MILLISECOND, SECOND};
use crate::protocol::{Protocol, Scope};
use holm_sim_core::core_sim::schedule::{Link, Minority, Plan, SEED_MAX, Settings, Variation};

/// The probability of what is certain, in millionths.
pub(super) const ALWAYS: u64 = 1_000_000;

const TICK_MICROS: u64 = 10 * MILLISECOND;
const ELECTION_TICKS: u64 = 10;
/// The shortest election timeout, to which most durations are related.
pub(super) const TIMEOUT: u64 = ELECTION_TICKS * TICK_MICROS;
pub(super) const LATENCY: u64 = 2 * MILLISECOND;
/// The time for which an idle leader must last: five of the longest election timeouts.
const IDLE: u64 = 10 * TIMEOUT;
/// The same in one of so many seeds, for a program that has longer timeouts of its own.
const LONG_IDLE: u64 = 6 * SECOND;
const LONG_IDLE_SEEDS: u64 = 50;

/// Returns a plan without steps.
pub(super) fn draw_plan<P: Protocol>(seed: u64, scope: Scope, random: &mut Random) -> Plan {
    // Three members need the fewest faults to go wrong. Only five have an entry on a follower that
    // is not committed, and only an even number tests the size of a quorum.
    let members = random.pick(&[3, 3, 3, 3, 3, 3, 3, 3, 3, 5, 5, 5, 5, 5, 5, 5, 5, 1, 2, 4]);
    let members = scope.members.unwrap_or(members);
    let pre_vote = random.one_in(5);

    // A crash loses a write that others know of only if the disk is slower than the network.
    let disk_millis = random.pick(&[[1, 1], [1, 1], [6, 6], [0, 12]]);

    let mut settings = Settings {
        seed: seed & SEED_MAX,
        members,
        voters: members,
        relaying: false,
        tick: TICK_MICROS,
        election_ticks: ELECTION_TICKS,
        heartbeat_ticks: random.pick(&[3, 3, 5]),
        pre_vote,
        check_quorum: pre_vote,
        append_entries_max: random.pick(&[1, 1, 2, 64]),
        variation: random.pick(&[Variation::None, Variation::None, Variation::Adaptive]),
        duplicate_delay: random.pick(&[2 * LATENCY, TIMEOUT, 4 * TIMEOUT]),
        disk_low: disk_millis[0] * MILLISECOND,
        disk_high: disk_millis[1] * MILLISECOND,
        // Without an idle phase, new commands meet the late messages.
        idle: random.pick(&[0, IDLE]),
        minority: random.pick(&[Minority::Followers, Minority::Leader]),
        ..Settings::default()
    };

    if seed % LONG_IDLE_SEEDS == LONG_IDLE_SEEDS - 1 {
        settings.idle = LONG_IDLE;
    }
    if scope.omits_minority {
        settings.minority = Minority::None;
    }

    // Most networks are exact, because a failure then survives the removal of other steps.
    let mut high = LATENCY;
    if random.one_in(3) {
        high = 2 * LATENCY;
        settings.loss = random.pick(&[0, ALWAYS / 50, ALWAYS / 10]);
        if !P::NEEDS_ORDERED_LINKS {
            settings.duplicates = random.pick(&[0, ALWAYS / 10, ALWAYS / 2]);
            settings.reorders = random.pick(&[0, ALWAYS / 20, ALWAYS / 4]);
        }
    }

    let mut links = Vec::new();
    for from in 1..=members {
        links.extend((from + 1..=members).map(|to| Link { from, to, low: LATENCY, high }));
    }
    let islands = (0..members).map(|_| Site::Data(1)).collect();
    Plan { settings, islands, links, ..Plan::default() }
}

/// Returns the time for a request and its response, with a sync at either end.
pub(super) const fn round_trip(settings: &Settings) -> u64 {
    3 * LATENCY + settings.disk_low + settings.disk_high
}
