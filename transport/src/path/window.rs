//! Delay-based flow control. A [`SendWindow`] limits the data in flight on one path, so that the
//! data waits in this member's queue, where urgent frames overtake it, and not in the buffers of
//! sockets, proxies, routers or relays.
//!
//! The sender follows its data with *probes*: pings whose pongs acknowledge all earlier bytes. A
//! probe's round-trip time, minus that of the unloaded path, is the queueing delay.
//!
//! - While the delay is below half of its target, the window doubles in each round trip, or grows
//!   by a quarter if the path was recently saturated.
//! - Otherwise the window is the data that the path delivers in a round trip plus the target.
//! - While the delivery rate keeps reaching new highs, the window of a long path doubles despite a
//!   delay, which then stems from TCP's own slow start. Urgent frames may then wait for up to one
//!   round trip.
//! - The data is paced over the round trip, and is split into fragments that each take about
//!   50 ms to transmit.
//! - If the delay persists, the sender drains the path and measures the unloaded path again,
//!   because the cause may be a longer route or other traffic.
//!
//! On a saturated thin link, an urgent frame thus waits for the target delay and a fragment or two.
//! If a fast link suddenly becomes slow, urgent frames wait once for the data in flight.

use crate::path::PathKind;
use std::collections::VecDeque;
use std::time::Duration;

/// The target of the queueing delay on a connection. On a long path, whose jitter is higher, the
/// target is an eighth of the round-trip time.
const TARGET_DELAY: Duration = Duration::from_millis(50);
const ROUND_TRIP_TARGET_DIVISOR: u32 = 8;
/// The factor by which the target is higher on a route through relays. Relays forward urgent frames
/// first, and each link of the route has a window of its own.
const RELAYED_TARGET_FACTOR: u32 = 6;
/// The transmission time of one fragment. Smaller fragments would delay urgent frames less, but
/// would cost too much in headers and probes.
const FRAGMENT_TIME: Duration = Duration::from_millis(50);
/// The same on a route through relays, where each fragment has more overhead.
const RELAYED_FRAGMENT_TIME: Duration = Duration::from_millis(65);
const FRAGMENT_BYTES_MIN: usize = 768;
/// The minimum window. A path with at most this much data in flight counts as unloaded.
const WINDOW_BYTES_MIN: usize = 1 << 10;
const INITIAL_WINDOW_BYTES_MIN: usize = 2 * WINDOW_BYTES_MIN;
pub(crate) const WINDOW_BYTES_MAX: usize = 64 << 20;
/// The rate that is assumed before the first measurement: 128 kbit/s.
const INITIAL_BYTES_PER_SECOND: u64 = 16_000;
/// The burst that pacing allows after a pause.
const BURST_TIME: Duration = Duration::from_millis(25);
/// The minimum interval between probes on a fast path, unless half of the window is unprobed.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The data between two probes, unless the window is very small or very large.
const PROBE_SPACING_BYTES: usize = 4 << 10;
/// The usual number of probes per window.
const PROBES_PER_WINDOW: usize = 8;
/// The same within `PROBE_INTERVAL_MIN` of the previous probe.
const PROBES_PER_FAST_WINDOW: usize = 2;
/// The same on a low-bandwidth path.
const PROBES_PER_SMALL_WINDOW: usize = 4;
/// The minimum spacing of probes shrinks if a window would not hold this many.
const SPACINGS_PER_WINDOW_MIN: usize = 3;
/// A slowly growing window gains a quarter per round trip.
const SLOW_GROWTH_DIVISOR: usize = 4;
/// The number of round trips after a delayed probe in which the window grows slowly.
const SLOW_GROWTH_ROUND_TRIPS: u32 = 4;
/// The delivery rate counts as rising for this many round trips after it has grown by a quarter.
const RISING_ROUND_TRIPS: u32 = 2;
const RATE_RISE_DIVISOR: u64 = 4;
/// The maximum number of pings that are remembered until their pongs arrive.
const PINGS_MAX: usize = 256;
/// The minimum time for which a measured delivery rate is remembered.
const RATE_PERIOD_MIN: Duration = Duration::from_millis(250);
/// The path is drained after a delay that lasts for this many round trips, and for at least
/// `DRAIN_INTERVAL_MIN`.
const DRAIN_ROUND_TRIPS: u32 = 16;
const DRAIN_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// A probe counts as lost after this many round trips.
const PROBE_TIMEOUT_ROUND_TRIPS: u32 = 4;
/// The share of a round trip over which one window is sent, so that the pacing rate is a quarter
/// above one window per round trip.
const PACING_SHARE: f64 = 0.8;
/// A path with a smaller window counts as a low-bandwidth path.
const SMALL_WINDOW_BYTES: usize = 4 * PROBE_SPACING_BYTES;
const MICROS_PER_SECOND: u128 = 1_000_000;

/// The limit on the data in flight on one path. Urgent frames are neither counted nor limited.
#[derive(Debug)]
pub(crate) struct SendWindow {
    kind: PathKind,
    window_bytes: usize,
    /// The totals of the bytes that were sent, followed by a probe, and acknowledged.
    sent: u64,
    probed: u64,
    acknowledged: u64,
    /// The pings that await their pongs, oldest first.
    pings: VecDeque<Ping>,
    probed_at: Duration,
    /// The time until which the sent data lasts at the pacing rate.
    paced_until: Duration,
    /// Whether the window or the pacing has held the sender back since the latest probe.
    is_limited: bool,
    /// The latest three round-trip times of the unloaded path, if any is known.
    unloaded_samples: Option<[Duration; 3]>,
    /// The round-trip time of the unloaded path: the median of those samples.
    unloaded_round_trip: Duration,
    /// The highest delivery rates of the previous and the current period, in bytes per second.
    rates: [u64; 2],
    rate_period_start: Duration,
    /// The time since which all probes were delayed.
    delayed_since: Option<Duration>,
    slow_growth_until: Duration,
    /// The latest delivery rate that exceeded its predecessor by a quarter, in bytes per second.
    record_rate: u64,
    rising_until: Duration,
}

/// A ping or probe that awaits its pong.
#[derive(Clone, Copy, Debug)]
struct Ping {
    timestamp: u64,
    sent_at: Duration,
    /// The total of the bytes that the pong acknowledges.
    sent: u64,
    in_flight: usize,
    /// If the ping directly follows data: the window that an undelayed pong justifies.
    next_window: Option<usize>,
}

/// The next step of a sender that has data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permit {
    /// Send a frame with at most this many bytes of data.
    Send(usize),
    /// Send a probe, and ask again.
    Probe,
    /// Ask again after the next pong, and at the latest at this time.
    Wait(Duration),
}

impl SendWindow {
    /// Returns the window of a new path. `round_trip` is the handshake's round-trip time. Without
    /// it, the window has its minimum size until the first pong.
    pub(super) fn new(kind: PathKind, round_trip: Option<Duration>, now: Duration) -> Self {
        let mut window = Self {
            kind,
            window_bytes: WINDOW_BYTES_MIN,
            sent: 0,
            probed: 0,
            acknowledged: 0,
            pings: VecDeque::new(),
            probed_at: now,
            paced_until: now,
            is_limited: false,
            unloaded_samples: None,
            unloaded_round_trip: Duration::ZERO,
            rates: [0; 2],
            rate_period_start: now,
            delayed_since: None,
            slow_growth_until: now,
            record_rate: INITIAL_BYTES_PER_SECOND,
            rising_until: now,
        };

        if let Some(round_trip) = round_trip {
            window.sample_unloaded(round_trip);
        }
        window
    }

    /// Returns the current window.
    pub(crate) const fn bytes(&self) -> usize {
        self.window_bytes
    }

    /// Returns the highest recent delivery rate, in bytes per second.
    pub(crate) fn rate(&self) -> Option<u64> {
        let [previous, current] = self.rates;
        Some(previous.max(current)).filter(|rate| *rate > 0)
    }

    /// Returns whether so little data is in flight that a ping meets no queue.
    pub(super) fn is_unloaded(&self) -> bool {
        self.in_flight() <= WINDOW_BYTES_MIN
    }

    /// Returns whether a probe of data awaits its pong, and is too recent to be considered lost.
    pub(crate) fn is_awaiting_pong(&self, now: Duration) -> bool {
        self.acknowledged < self.probed && now < self.probed_at + self.probe_timeout()
    }

    /// Returns the sender's next step: to send data, to wait, or to send a probe (a ping whose pong
    /// acknowledges all earlier data). The window is capped at `bytes_max`.
    pub(crate) fn permit(&mut self, bytes_max: usize, now: Duration) -> Permit {
        self.window_bytes = self.window_bytes.min(bytes_max);

        // A lasting delay may stem from a longer route or from other traffic. Let the data in
        // flight drain, so that the next probe measures the unloaded path again.
        let drain_interval =
            || (self.saturated_round_trip() * DRAIN_ROUND_TRIPS).max(DRAIN_INTERVAL_MIN);
        let is_draining = self.delayed_since.is_some_and(|since| now >= since + drain_interval());
        if is_draining && self.in_flight() == 0 {
            self.delayed_since = None;
            return Permit::Probe;
        }

        if is_draining || self.in_flight() >= self.window_bytes {
            // Only a pong frees the window, so one must be on its way. Probe again after a timeout,
            // because a relay may have dropped the last probe or its pong.
            let retry_at = self.probed_at + self.probe_timeout();
            let needs_probe = self.acknowledged >= self.probed || now >= retry_at;
            return if needs_probe { Permit::Probe } else { Permit::Wait(retry_at) };
        }

        // Pacing spreads the window over the round trip, apart from a short burst.
        if self.paced_until > now + BURST_TIME {
            return Permit::Wait(self.paced_until - BURST_TIME);
        }
        Permit::Send(self.fragment_bytes())
    }

    /// Records that `bytes` of data were sent. Returns whether a probe (a ping whose pong
    /// acknowledges that data) must follow.
    pub(crate) fn on_sent(&mut self, bytes: usize, now: Duration) -> bool {
        self.sent += bytes as u64;

        // Pacing: a share of the window occupies a proportional share of the round trip.
        let share = bytes as f64 / self.window_bytes as f64;
        self.paced_until = self.paced_until.max(now)
            + self.unloaded_round_trip.mul_f64(share.min(1.0) * PACING_SHARE);

        // A sender that is held back has used its whole window, which `on_probe` may then grow.
        self.is_limited |=
            self.paced_until > now + BURST_TIME || self.in_flight() >= self.window_bytes;

        let unprobed = to_usize(self.sent - self.probed);
        unprobed >= self.bytes_between_probes(now)
    }

    /// Returns the amount of data after which the next probe (a ping whose pong acknowledges that
    /// data) is due.
    fn bytes_between_probes(&self, now: Duration) -> usize {
        // With little bandwidth, a probe behind several fragments would measure their transmission
        // time as queueing delay, and keep the window small while the link is idle.
        if self.window_bytes < SMALL_WINDOW_BYTES && self.unloaded_round_trip > PROBE_INTERVAL_MIN {
            return (self.window_bytes / PROBES_PER_SMALL_WINDOW).max(FRAGMENT_BYTES_MIN);
        }

        let has_probed_recently = now < self.probed_at + PROBE_INTERVAL_MIN;
        let probes_per_window =
            if has_probed_recently { PROBES_PER_FAST_WINDOW } else { PROBES_PER_WINDOW };
        let bytes_min = (self.window_bytes / SPACINGS_PER_WINDOW_MIN)
            .clamp(WINDOW_BYTES_MIN, PROBE_SPACING_BYTES);
        (self.window_bytes / probes_per_window).max(bytes_min)
    }

    /// Records a keepalive ping that cannot overtake the data in flight.
    pub(super) fn on_ping(&mut self, timestamp: u64, now: Duration) {
        self.remember(timestamp, None, now);
    }

    /// Records a probe (a ping whose pong acknowledges all earlier data), with the size to which
    /// the window may grow if that pong is not delayed.
    pub(super) fn on_probe(&mut self, timestamp: u64, now: Duration) {
        // Only the part of the window that the sender has used justifies growth.
        let used_bytes = if self.is_limited {
            self.window_bytes.max(self.in_flight())
        } else {
            self.in_flight()
        };
        let was_saturated_recently = now < self.slow_growth_until;
        let growth =
            if was_saturated_recently { used_bytes / SLOW_GROWTH_DIVISOR } else { used_bytes };
        let follows_data = self.sent > self.probed.max(self.acknowledged);
        self.remember(timestamp, follows_data.then_some(used_bytes + growth), now);

        self.probed = self.sent;
        self.probed_at = now;
        self.is_limited = false;
    }

    /// Acknowledges the data before the ping with this `timestamp`, and adjusts the window.
    pub(super) fn on_pong(&mut self, timestamp: u64, now: Duration) {
        let Some(index) = self.pings.iter().position(|ping| ping.timestamp == timestamp) else {
            return;
        };
        let ping = self.pings[index];

        // A peer answers only the latest of the pings that it reads together.
        let next_window = self.pings.drain(..=index).filter_map(|ping| ping.next_window).max();
        self.acknowledged = ping.sent;

        // Queueing delay is measured against the round-trip time of the unloaded path. A ping
        // samples that time if it followed little data, or was much faster than the estimate.
        let round_trip = now.saturating_sub(ping.sent_at);
        let is_unloaded = ping.in_flight <= WINDOW_BYTES_MIN
            || self.window_bytes <= WINDOW_BYTES_MIN
            || round_trip + self.target_delay() < self.unloaded_round_trip;
        if is_unloaded || self.unloaded_samples.is_none() {
            self.sample_unloaded(round_trip);
            self.delayed_since = None;
        }

        // Only a ping that directly followed data measures the delivery rate.
        let Some(next_window) = next_window else { return };
        let rate = self.sample_rate(ping.in_flight, round_trip, now);
        self.resize(next_window, rate, round_trip, now);
    }

    /// Adjusts the window to a measured `round_trip` time and delivery `rate`, in bytes per second.
    /// The window grows to `next_window` if the data met little queueing delay, and otherwise
    /// follows the rate.
    fn resize(&mut self, next_window: usize, rate: u64, round_trip: Duration, now: Duration) {
        let is_undelayed = round_trip < self.unloaded_round_trip + self.target_delay() / 2;
        let is_long_path = self.unloaded_round_trip > self.target_delay() * 2;

        let window_bytes = if is_undelayed {
            self.delayed_since = None;
            self.window_bytes.max(next_window)
        } else if now < self.rising_until && is_long_path {
            // While the rate keeps rising, the delay stems from TCP's slow start, so keep doubling.
            let bytes =
                u128::from(rate) * 2 * self.unloaded_round_trip.as_micros() / MICROS_PER_SECOND;
            self.window_bytes.max(to_usize(bytes))
        } else {
            self.delayed_since.get_or_insert(now);
            self.slow_growth_until = now + self.saturated_round_trip() * SLOW_GROWTH_ROUND_TRIPS;

            // One delayed probe does not shrink the window, and an old rate does not enlarge it.
            let at_latest_rate = self.window_for_rate(rate);
            let at_highest_rate = self.window_for_rate(self.rate().unwrap_or(0));
            self.window_bytes.max(at_latest_rate).min(at_highest_rate)
        };

        self.window_bytes = window_bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    }

    /// Stores a ping until its pong arrives, and forgets the oldest ping if there are too many.
    /// `next_window` is the size to which the window may grow if that pong is not delayed.
    fn remember(&mut self, timestamp: u64, next_window: Option<usize>, sent_at: Duration) {
        if self.pings.len() == PINGS_MAX {
            self.pings.pop_front();
        }

        let in_flight = self.in_flight();
        self.pings.push_back(Ping { timestamp, sent_at, sent: self.sent, in_flight, next_window });
    }

    /// Records a round-trip time without queueing delay. The first one sets the initial window.
    fn sample_unloaded(&mut self, round_trip: Duration) {
        if let Some([_, older, newer]) = self.unloaded_samples {
            self.unloaded_samples = Some([older, newer, round_trip]);
            // The median of the three samples.
            self.unloaded_round_trip = round_trip.clamp(older.min(newer), older.max(newer));
        } else {
            self.unloaded_samples = Some([round_trip; 3]);
            self.unloaded_round_trip = round_trip;
            self.window_bytes =
                self.window_for_rate(INITIAL_BYTES_PER_SECOND).max(INITIAL_WINDOW_BYTES_MIN);
        }
    }

    /// Records that `bytes` were delivered in `time`, and returns that rate in bytes per second.
    fn sample_rate(&mut self, bytes: usize, time: Duration, now: Duration) -> u64 {
        let rate = bytes as u128 * MICROS_PER_SECOND / time.as_micros().max(1);
        let rate = u64::try_from(rate).unwrap_or(u64::MAX);

        // Keep only the maxima of the last two periods, so that an old peak expires.
        let period = self.saturated_round_trip().max(RATE_PERIOD_MIN);
        let [previous_max, current_max] = &mut self.rates;
        if now >= self.rate_period_start + period {
            *previous_max = std::mem::take(current_max);
            self.rate_period_start = now;
        }
        *current_max = rate.max(*current_max);

        // A clear new high suggests TCP's slow start, whose delays must not shrink the window.
        if rate > self.record_rate.saturating_add(self.record_rate / RATE_RISE_DIVISOR) {
            self.record_rate = rate;
            self.rising_until = now + self.saturated_round_trip() * RISING_ROUND_TRIPS;
        }
        rate
    }

    fn in_flight(&self) -> usize {
        to_usize(self.sent - self.acknowledged)
    }

    /// Returns the target of the queueing delay.
    fn target_delay(&self) -> Duration {
        let target = match self.kind {
            PathKind::Direct => TARGET_DELAY,
            PathKind::Relayed => TARGET_DELAY * RELAYED_TARGET_FACTOR,
        };
        // A long path has more jitter, and so needs a higher target.
        target.max(self.unloaded_round_trip / ROUND_TRIP_TARGET_DIVISOR)
    }

    /// Returns the round-trip time of the saturated path, in which it delivers one window.
    fn saturated_round_trip(&self) -> Duration {
        self.unloaded_round_trip + self.target_delay()
    }

    /// Returns the bytes that a saturated path delivers per round trip, at `rate` bytes per second.
    fn window_for_rate(&self, rate: u64) -> usize {
        to_usize(u128::from(rate) * self.saturated_round_trip().as_micros() / MICROS_PER_SECOND)
    }

    fn probe_timeout(&self) -> Duration {
        self.saturated_round_trip() * PROBE_TIMEOUT_ROUND_TRIPS
    }

    /// Returns the size of a fragment: the data that the path transmits in a fixed, short time.
    /// That time bounds how long an urgent frame waits behind one fragment.
    fn fragment_bytes(&self) -> usize {
        let time = match self.kind {
            PathKind::Direct => FRAGMENT_TIME,
            PathKind::Relayed => RELAYED_FRAGMENT_TIME,
        };
        let bytes = self.window_bytes as u128 * time.as_micros();
        to_usize(bytes / self.saturated_round_trip().as_micros()).max(FRAGMENT_BYTES_MIN)
    }
}

fn to_usize(bytes: impl TryInto<usize>) -> usize {
    bytes.try_into().unwrap_or(usize::MAX)
}
