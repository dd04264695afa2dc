//! Wide-area plans. One seed in eight turns its links into long, thin or asymmetric ones, with slow
//! name lookups, and stretches its schedule to match. The members keep a short election
//! timeout, so they must adapt to the links by themselves.

use super::{Plan, Quality, Step, streams};
use crate::common::random::Random;

/// One in this many seeds is a wide-area plan.
const SHARE: u64 = 8;
/// The maximum round-trip time of a route through relays, in microseconds.
const ROUTE_MICROS_MAX: u64 = 4_000_000;
/// The factor by which the times of actions are stretched.
const STRETCH: u64 = 3;
/// The socket buffer of a wide-area link. Urgent frames cannot overtake the bytes in the buffer.
const BUFFER_BYTES: u64 = 256 << 10;

/// The possible qualities of a wide-area link.
const ROUND_TRIP_MICROS: [u64; 4] = [60_000, 300_000, 600_000, 2_000_000];
const BYTES_PER_SECOND: [u64; 4] = [16_000, 32_000, 250_000, 12_500_000];
const LOST_MILLIONTHS: [u64; 3] = [0, 0, 10_000];

impl Plan {
    /// Makes some plans wide-area plans. The choices come from a random stream of their own.
    pub(crate) fn vary_distance(&mut self) {
        let random = &mut Random::new(self.settings.seed, streams::WIDE_AREA);
        if !random.one_in(SHARE) {
            return;
        }

        self.settings.wide_area = true;
        self.slow_down_links(random);

        // After a manual transfer, a run waits ten minutes for the preferred leader.
        if self.has_priorities() && !random.one_in(8) {
            self.steps.retain(|(_, Step { action, .. })| {
                !["transfer", "power-cut-at-term"].contains(&action.keyword())
            });
        }

        self.stretch_schedule();
    }

    /// Gives some or all links a long round trip, and a random bandwidth.
    fn slow_down_links(&mut self, random: &mut Random) {
        const JITTER_DIVISOR: u64 = 40;

        // Either all links are slow, or those of one member, which may be behind a relay.
        let members = self.settings.members;
        let remote = random.one_in(2).then(|| random.between(1, members));

        // The round trips of all slow hops of a route add up, and the sum has a limit.
        let slow_hops = if remote.is_some() || self.is_full_mesh() { 2 } else { members - 1 };
        let round_trip: u64 = random.pick(&ROUND_TRIP_MICROS);
        let round_trip = round_trip.min(ROUTE_MICROS_MAX / slow_hops);

        let is_asymmetric = random.one_in(3);
        let mut bandwidth = || random.pick(&BYTES_PER_SECOND);
        let bandwidths = [bandwidth(), bandwidth()];
        let lost = random.pick(&LOST_MILLIONTHS);

        for link in &mut self.qualities {
            if remote.is_none_or(|remote| remote == link.from || remote == link.to) {
                let is_upward = link.from < link.to;
                // On an asymmetric link, one direction has three quarters of the delay.
                let quarters = if is_asymmetric { 1 + 2 * u64::from(is_upward) } else { 2 };
                link.quality = Quality {
                    latency: round_trip * quarters / 4,
                    jitter: round_trip / JITTER_DIVISOR,
                    lost,
                    bandwidth: bandwidths[usize::from(is_asymmetric && is_upward)],
                    window: BUFFER_BYTES,
                    ..Quality::PLAIN
                };
            } else {
                // One retransmission outlasts the election timeout of a fast link, but these runs
                // must end without an election.
                link.quality.lost = 0;
            }
        }
    }

    fn has_priorities(&self) -> bool {
        let is_long = self.is_mixed() && (self.is_wide_area() || self.has_long_ticks());
        is_long && Random::new(self.settings.seed, streams::HAS_PRIORITIES).one_in(2)
    }

    /// Returns a member's priority as leader. Priorities differ in half of the wide-area plans
    /// and of those with long faults, which run long enough for a transfer.
    #[cfg(madsim)]
    pub(crate) fn priority(&self, member: u64) -> u8 {
        const NORMAL: u8 = 50;
        const CHOICES: [u8; 4] = [0, NORMAL, NORMAL, 100];

        let seed = self.settings.seed;
        if self.has_priorities() {
            Random::new(seed, streams::PRIORITY_BASE + member).pick(&CHOICES)
        } else {
            NORMAL
        }
    }

    /// Stretches the schedule and the checkers' timeouts. Longer ticks keep the run about as
    /// cheap as any other.
    fn stretch_schedule(&mut self) {
        let settings = &mut self.settings;
        settings.tick = 60_000;
        settings.election_ticks = 4;
        settings.heartbeat_ticks = 1;
        settings.request_timeout = 60_000_000;
        settings.recovery_timeout = 240_000_000;
        settings.segment_bytes = 256 << 10;
        settings.snapshot_chunk_bytes = 4 << 10;
        settings.faults_end *= STRETCH;

        for (time, Step { action, .. }) in &mut self.steps {
            *time *= STRETCH;
            if let Some(duration) = action.field("lasting") {
                *action = action.with("lasting", duration * STRETCH);
            }
        }
    }
}
