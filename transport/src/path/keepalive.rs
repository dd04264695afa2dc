//! Keepalive pings. A [`Keepalive`] schedules the pings on one path, estimates the round-trip time
//! from their pongs, and decides when the peer has been silent for too long.
//!
//! Each end relies only on the pongs to its own pings, so the two ends need not agree on an
//! interval.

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
/// A round-trip time is an outlier if it exceeds the estimate by half, plus this margin.
const OUTLIER_MARGIN: Duration = Duration::from_millis(10);
/// The maximum interval between pings on a connection, which keeps the connection's state alive in
/// NAT gateways and load balancers.
const CONNECTION_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The number of round trips after which a response is overdue.
const ROUND_TRIPS_MAX: u32 = 4;
/// The amount by which a ping's timestamp may precede the previous sample.
const TIMESTAMP_TOLERANCE: Duration = Duration::from_millis(1);
/// Up to this number of peers, idle paths are pinged at the configured interval.
const UNSCALED_PEERS_MAX: u32 = 2;
/// The number of configured intervals between the pings on an idle path, per further peer.
const INTERVALS_PER_PEER: u32 = 2;
/// The maximum number of configured intervals between the pings on a path that is in use.
const ACTIVE_INTERVALS_MAX: u32 = 2;

/// The settings from which ping intervals and timeouts are derived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeepalivePolicy {
    pub(crate) timing: Timing,
    pub(crate) adaptation: Adaptation,
    /// The number of this member's peers.
    pub(crate) peers: u32,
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
    /// The time of the first transmission after `received_at`, ignoring pings and pongs.
    unanswered_since: Option<Duration>,
    /// Whether anything but pings and pongs was sent after the latest ping.
    is_active: bool,
}

impl KeepalivePolicy {
    /// Returns the interval between pings on an idle path. The interval grows with the number of
    /// peers, so that a member's idle traffic does not.
    fn idle_interval(&self, kind: PathKind) -> Duration {
        let interval = self.timing.keepalive_interval;
        let further_peers = self.peers.saturating_sub(UNSCALED_PEERS_MAX);
        let scaled =
            interval.saturating_mul(further_peers.saturating_mul(INTERVALS_PER_PEER).max(1));

        match (self.adaptation, kind) {
            (Adaptation::Off, _) => interval,
            // NAT gateways and load balancers forget a connection that is idle for too long.
            (Adaptation::On, PathKind::Direct) => scaled.min(CONNECTION_INTERVAL_MAX).max(interval),
            (Adaptation::On, PathKind::Relayed) => scaled,
        }
    }

    /// Returns the interval between pings on a path that is in use.
    pub(crate) fn active_interval(&self) -> Duration {
        let interval_max = self.timing.keepalive_interval.saturating_mul(ACTIVE_INTERVALS_MAX);
        self.idle_interval(PathKind::Direct).min(interval_max)
    }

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
            is_active: false,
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
    pub(crate) fn on_sent(&mut self, now: Duration) {
        self.unanswered_since.get_or_insert(now);
        self.is_active = true;
    }

    pub(super) fn on_ping(&mut self, now: Duration) {
        self.pinged_at = Some(now);
        self.is_active = false;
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

        // The estimate needs more samples if it has none, or if the latest one is an outlier.
        let is_unconfirmed = match (self.samples.back(), self.round_trip()) {
            (Some(latest), Some(estimate)) => *latest > estimate + estimate / 2 + OUTLIER_MARGIN,
            _ => true,
        };
        // A relay may have dropped the ping or its pong.
        let is_unanswered = self.kind == PathKind::Relayed && self.received_at < pinged_at;

        let interval = if self.is_active || is_unconfirmed || is_unanswered {
            policy.active_interval()
        } else {
            policy.idle_interval(self.kind)
        };
        bug!(PingsTooFrequent => return pinged_at + interval / 2);
        pinged_at.saturating_add(interval)
    }

    /// Returns the time at which the peer counts as unreachable unless more bytes arrive: the time
    /// by which a ping is certainly sent, plus the time that its pong may take.
    pub(crate) fn deadline(&self, policy: &KeepalivePolicy) -> Duration {
        let if_idle = self.received_at.saturating_add(policy.idle_interval(self.kind));
        let if_active = self.unanswered_since.map(|at| at.saturating_add(policy.active_interval()));
        if_idle.min(if_active.unwrap_or(Duration::MAX)).saturating_add(self.pong_timeout(policy))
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

    fn policy(peers: u32, adaptation: Adaptation) -> KeepalivePolicy {
        KeepalivePolicy { timing: Timing::default(), adaptation, peers }
    }

    /// Returns a path that has sent a ping every 500 ms, with these round-trip times.
    fn measured(millis: &[u32]) -> Keepalive {
        let mut keepalive = Keepalive::new(PathKind::Direct, Some(MILLI * 7), Duration::ZERO);
        for (number, round_trip) in (0..).zip(millis) {
            let sent_at = MILLI * 500 * number;
            keepalive.on_ping(sent_at);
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
        let timeout = |millis, adaptation| measured(&[millis]).deadline(&policy(2, adaptation));
        assert_eq!(timeout(1, Adaptation::On), Timing::default().keepalive_timeout);
        assert_eq!(timeout(2_000, Adaptation::On), MILLI * 8_500);
        assert_eq!(timeout(60_000, Adaptation::On), MILLI * 24_500);
        assert_eq!(timeout(2_000, Adaptation::Off), Timing::default().keepalive_timeout);
    }

    #[test]
    fn idle_path_is_checked_once_used() {
        let (mut keepalive, policy) = (measured(&[1]), policy(62, Adaptation::On));
        assert_eq!(keepalive.ping_due_at(&policy), MILLI * 30_000);
        assert_eq!(keepalive.deadline(&policy), MILLI * 31_500);
        keepalive.on_sent(MILLI * 10_000);
        assert!(keepalive.ping_due_at(&policy) <= MILLI * 10_000);
        assert_eq!(keepalive.deadline(&policy), MILLI * 12_500);
        keepalive.on_received(MILLI * 10_001);
        assert_eq!(keepalive.deadline(&policy), MILLI * 41_501);
    }
}
