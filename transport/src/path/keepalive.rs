//! Keepalive pings. A [`Keepalive`] schedules the pings on one path, estimates the round-trip time
//! from their pongs, and decides when the peer has been silent for too long.
//!
//! Each end relies only on the pongs to its own pings, so the two ends need not agree on an
//! interval. A path is pinged only for a reason, because its link may be metered:
//!
//! - It is busy, or its round-trip time has changed, so that the estimate needs samples.
//! - A frame has had no response.
//! - Nothing has arrived for so long that a NAT gateway may forget the connection.
//! - The latest sample is old.
//!
//! A relay can't read what it forwards, so these rules know only when frames are sent. A rare
//! heartbeat and its response meet none of them.

use crate::config::{TIMEOUT_FACTOR_MAX, Timing};
use crate::path::{Adaptation, PathKind};
use holm_raft_core::bug;
use std::collections::VecDeque;
use std::time::Duration;

/// The number of round-trip times from which the estimate is taken.
const SAMPLES_MAX: usize = 8;
/// The number of the highest samples that the estimate ignores. At 1 % packet loss, TCP delays
/// about one ping in seven.
const OUTLIERS_MAX: usize = 2;
/// A pong is sampled only if its ping was sent this long after the ping of the previous sample, so
/// that the frequent probes of a transfer do not displace all earlier samples.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// A round-trip time is an outlier if it exceeds the estimate by half, or is less than half of it,
/// by more than this margin.
const OUTLIER_MARGIN: Duration = Duration::from_millis(10);
/// The silence after which a connection is pinged, which keeps its state alive in NAT gateways and
/// load balancers.
const CONNECTION_SILENCE_MAX: Duration = Duration::from_secs(30);
/// The longest interval between two pings on any path.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The number of round trips after which a response is overdue.
const ROUND_TRIPS_MAX: u32 = 4;
/// The amount by which a ping's timestamp may precede the previous sample.
const TIMESTAMP_TOLERANCE: Duration = Duration::from_millis(1);

/// The settings from which ping intervals and timeouts are derived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeepalivePolicy {
    pub(crate) timing: Timing,
    pub(crate) adaptation: Adaptation,
}

/// The ping schedule and the round-trip times of one path.
#[derive(Debug)]
pub(crate) struct Keepalive {
    kind: PathKind,
    /// The estimate from the samples, or else from the handshake. Every frame needs it.
    round_trip: Option<Duration>,
    /// The latest round-trip times, oldest first.
    samples: VecDeque<Duration>,
    /// The time at which the ping of the latest sample was sent, or the path was established.
    sampled_at: Duration,
    pinged_at: Option<Duration>,
    received_at: Duration,
    /// The time since which a response is awaited.
    unanswered_since: Option<Duration>,
    /// The latest transmission, ignoring pings and pongs, and the first one of the series without a
    /// pause that it belongs to.
    sent_at: Duration,
    series_began_at: Duration,
    /// Whether, after the latest ping, such a series has outlasted the interval between pings.
    is_busy: bool,
}

impl KeepalivePolicy {
    /// Returns `timeout`, raised to the time that a response may take on a path with this
    /// round-trip time.
    pub(crate) fn scale(&self, timeout: Duration, round_trip: Option<Duration>) -> Duration {
        match (self.adaptation, round_trip) {
            (Adaptation::On, Some(round_trip)) => round_trip
                .saturating_mul(ROUND_TRIPS_MAX)
                .clamp(timeout, timeout.saturating_mul(TIMEOUT_FACTOR_MAX)),
            _ => timeout,
        }
    }
}

impl Keepalive {
    pub(super) fn new(kind: PathKind, round_trip: Option<Duration>, now: Duration) -> Self {
        Self {
            kind,
            round_trip,
            samples: VecDeque::new(),
            sampled_at: now,
            pinged_at: None,
            received_at: now,
            unanswered_since: None,
            sent_at: now,
            series_began_at: now,
            is_busy: false,
        }
    }

    /// Returns the highest of the recent round-trip times after `OUTLIERS_MAX` are discarded, or
    /// the lowest one if there are too few.
    pub(crate) const fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// Returns the time since the last bytes arrived.
    pub(crate) fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.received_at)
    }

    /// Records that bytes have arrived, which proves that the peer is alive.
    pub(crate) fn on_received(&mut self, now: Duration) {
        self.received_at = now;
        self.unanswered_since = None;
    }

    /// Records that a frame other than a ping or pong was sent.
    pub(crate) fn on_sent(&mut self, now: Duration, timing: &Timing) {
        if now >= self.sent_at + timing.keepalive_interval {
            self.series_began_at = now;
        }
        self.sent_at = now;
        self.is_busy |= now >= self.series_began_at + timing.keepalive_interval;

        self.expect_response(now, timing);
    }

    /// Requires a sign of life from the peer, unless it has just given one. A frame that is sent so
    /// soon may itself be a response.
    pub(crate) fn expect_response(&mut self, now: Duration, timing: &Timing) {
        if self.silence(now) >= timing.keepalive_interval {
            self.unanswered_since.get_or_insert(now);
        }
    }

    /// Records a ping that follows data, whose pong is due like any other.
    pub(super) fn on_probe(&mut self, now: Duration) {
        self.unanswered_since.get_or_insert(now);
    }

    pub(super) fn on_ping(&mut self, now: Duration) {
        // On a busy path, the peer's silence is abnormal from its beginning.
        self.unanswered_since.get_or_insert(if self.is_busy { self.received_at } else { now });

        self.pinged_at = Some(now);
        self.is_busy = false;
    }

    /// Samples the round-trip time of the ping that was sent at `sent_at`.
    pub(super) fn on_pong(&mut self, sent_at: Duration, now: Duration) {
        // Timestamps are rounded down, so the first ping may seem older than the path.
        let Some(gap) = (sent_at + TIMESTAMP_TOLERANCE).checked_sub(self.sampled_at) else {
            return;
        };

        let round_trip = now.saturating_sub(sent_at);
        match self.samples.back() {
            // The frequent pings of a transfer must not displace all earlier samples.
            Some(_) if gap < SAMPLE_INTERVAL_MIN => return,
            // After a stall, the delayed pongs arrive together: here, less than half as far apart
            // as their pings. They count as one sample.
            Some(previous) if round_trip + gap / 2 < *previous => {
                self.samples.pop_back();
            }
            _ if self.samples.len() == SAMPLES_MAX => {
                self.samples.pop_front();
            }
            _ => (),
        }
        self.samples.push_back(round_trip);
        self.sampled_at = sent_at;

        // Ignore the highest samples, which TCP's retransmissions may have delayed.
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_unstable();
        self.round_trip = Some(sorted[sorted.len().saturating_sub(OUTLIERS_MAX + 1)]);
    }

    /// Returns the time at which the next ping is due.
    pub(crate) fn ping_due_at(&self, policy: &KeepalivePolicy) -> Duration {
        let Some(pinged_at) = self.pinged_at else { return Duration::ZERO };
        let interval = policy.timing.keepalive_interval;

        bug!(PingsTooFrequent => return pinged_at + interval / 2);
        if self.is_busy || self.needs_samples() {
            return pinged_at.saturating_add(interval);
        }

        // A response may be on its way. A relay may also have dropped it, so a ping is repeated.
        let patience = interval + self.round_trip.unwrap_or_default().min(interval);
        let if_unanswered = self.unanswered_since.map_or(Duration::MAX, |since| since + patience);
        let if_idle = self.idle_at(policy).min(pinged_at + PING_INTERVAL_MAX);
        if_unanswered.min(if_idle).max(pinged_at + patience)
    }

    /// Whether the estimate has no sample, or the latest one is an outlier.
    fn needs_samples(&self) -> bool {
        let Some((latest, estimate)) = self.samples.back().zip(self.round_trip) else {
            return true;
        };
        *latest > estimate + estimate / 2 + OUTLIER_MARGIN
            || *latest + OUTLIER_MARGIN < estimate / 2
    }

    /// Returns the time at which silence alone causes a ping.
    fn idle_at(&self, policy: &KeepalivePolicy) -> Duration {
        let silence_max = match self.kind {
            PathKind::Direct => CONNECTION_SILENCE_MAX,
            PathKind::Relayed => PING_INTERVAL_MAX,
        };
        self.received_at.saturating_add(silence_max.max(policy.timing.keepalive_interval))
    }

    /// Returns the time at which the peer counts as unreachable unless more bytes arrive.
    pub(crate) fn deadline(&self, policy: &KeepalivePolicy) -> Duration {
        let awaited_since =
            self.idle_at(policy).min(self.unanswered_since.unwrap_or(Duration::MAX));
        awaited_since.saturating_add(self.timeout(policy))
    }

    /// Returns the minimum silence after which the peer counts as unreachable.
    pub(crate) fn timeout(&self, policy: &KeepalivePolicy) -> Duration {
        policy.timing.keepalive_interval.saturating_add(self.pong_timeout(policy))
    }

    /// Returns the time that a pong may take. The configured keepalive timeout also covers the wait
    /// for the next ping, which is therefore subtracted.
    fn pong_timeout(&self, policy: &KeepalivePolicy) -> Duration {
        let Timing { keepalive_interval, keepalive_timeout, .. } = policy.timing;
        policy.scale(keepalive_timeout.saturating_sub(keepalive_interval), self.round_trip())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn policy(adaptation: Adaptation) -> KeepalivePolicy {
        KeepalivePolicy { timing: Timing::default(), adaptation }
    }

    /// Returns a path that has sent a ping every 500 ms, with these round-trip times.
    fn measured(millis: &[u32]) -> Keepalive {
        let mut keepalive = Keepalive::new(PathKind::Direct, Some(MILLI * 7), Duration::ZERO);
        for (number, round_trip) in (0..).zip(millis) {
            let sent_at = MILLI * 500 * number;
            keepalive.on_ping(sent_at);
            keepalive.on_received(sent_at + MILLI * *round_trip);
            keepalive.on_pong(sent_at, sent_at + MILLI * *round_trip);
        }
        keepalive
    }

    #[test]
    fn round_trip_ignores_two_outliers() {
        let estimate = |millis: &[u32]| measured(millis).round_trip().expect("known").as_millis();
        assert_eq!(estimate(&[]), 7, "the handshake");
        assert_eq!(estimate(&[20]), 20);
        assert_eq!(estimate(&[20, 20, 200, 210, 20]), 20);
        assert_eq!(estimate(&[20, 20, 600, 610, 620]), 600);
        assert_eq!(estimate(&[20, 20, 1520, 1020, 520, 20]), 20, "one stall");
        assert_eq!(estimate(&[90, 90, 90, 20, 20, 20, 20, 20, 20]), 20);
    }

    #[test]
    fn timeout_scales_with_round_trip() {
        let timeout = |millis, adaptation| measured(&[millis]).timeout(&policy(adaptation));
        assert_eq!(timeout(1, Adaptation::On), Timing::default().keepalive_timeout);
        assert_eq!(timeout(2_000, Adaptation::On), MILLI * 8_500);
        assert_eq!(timeout(60_000, Adaptation::On), MILLI * 24_500);
        assert_eq!(timeout(2_000, Adaptation::Off), Timing::default().keepalive_timeout);
    }

    /// Returns the number of pings in ten minutes, if a frame is sent every `period` milliseconds,
    /// and one arrives `delay` milliseconds after each.
    fn pings(period: u32, delay: u32) -> usize {
        let mut keepalive = measured(&[0]);
        let policy = policy(Adaptation::On);

        let is_pinged = |millis: &u32| {
            let now = MILLI * *millis;
            if millis.is_multiple_of(period) {
                keepalive.on_sent(now, &policy.timing);
            }
            if millis % period == delay {
                keepalive.on_received(now);
            }

            let is_due = now >= keepalive.ping_due_at(&policy);
            if is_due {
                keepalive.on_ping(now);
                keepalive.on_received(now);
                keepalive.on_pong(now, now);
            }
            is_due
        };
        (10..=600_000).step_by(10).filter(is_pinged).count()
    }

    #[test]
    fn rare_exchanges_cause_no_pings() {
        assert_eq!(pings(30, 10), 1_199, "a busy path");
        assert_eq!(pings(1_000, 10), 2, "a leader's quiet path");
        assert_eq!(pings(1_000, 990), 2, "a follower's quiet path");
        assert_eq!(pings(25_000, 10), 2);
        assert_eq!(pings(u32::MAX, 0), 20, "an unused path");
    }

    #[test]
    fn idle_path_is_checked_once_used() {
        let mut keepalive = measured(&[0]);
        let policy = policy(Adaptation::On);
        let times = |path: &Keepalive| [path.ping_due_at(&policy), path.deadline(&policy)];
        assert_eq!(times(&keepalive), [MILLI * 30_000, MILLI * 32_000]);

        keepalive.on_sent(MILLI * 10_000, &policy.timing);
        assert_eq!(times(&keepalive), [MILLI * 10_500, MILLI * 12_000]);

        keepalive.on_received(MILLI * 10_001);
        assert_eq!(times(&keepalive), [MILLI * 40_001, MILLI * 42_001]);
    }

    #[test]
    fn changed_round_trip_is_sampled_again() {
        let needs_samples = |millis: &[u32]| measured(millis).needs_samples();
        assert!(!needs_samples(&[200, 200, 200, 150]));
        assert!(needs_samples(&[200, 200, 200, 400]));
        assert!(needs_samples(&[200, 200, 200, 80]));
    }
}
