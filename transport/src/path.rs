//! Measurements of the path to a peer, which is either a direct link or a route through relays.
//!
//! Pings are the only instrument, so the measurements work with peers of every version. A [`Path`]
//! creates the pings and passes the pongs to its two parts: `keepalive` estimates the round-trip
//! time and detects a silent peer, and `window` limits the data in flight. Pings also announce
//! each member's `limits`.
//!
//! The module does no I/O. All times are measured from the start of the transport.

pub(crate) mod keepalive;
pub(crate) mod limits;
pub(crate) mod window;

use crate::path::keepalive::Keepalive;
use crate::path::window::SendWindow;
use std::time::Duration;

/// The measured properties of the path to a peer. See
/// [`Transport::path_estimate`](crate::Transport::path_estimate).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PathEstimate {
    /// The third highest of the last eight round-trip times, so that two outliers are ignored.
    /// Before the first pong, the round-trip time of the handshake.
    pub round_trip: Duration,
    /// The recent delivery rate towards the peer, or `None` if too little data has been sent. The
    /// path may be faster if the sender did not saturate it.
    pub bytes_per_second: Option<u64>,
    /// The number of bytes that a sender should keep queued or in flight to saturate the path:
    /// 1 MiB to 64 MiB, and at most `relay_queue_bytes_max` on a route through relays.
    pub window_bytes: usize,
    /// Whether the path is a route through relays.
    pub is_relayed: bool,
    /// The time since the last bytes arrived from the peer.
    pub silence: Duration,
    /// Whether log entries, snapshot chunks or control messages for the peer are queued, or known
    /// to be in flight. Urgent messages overtake them, so the response to a heartbeat does not
    /// prove their loss.
    pub is_sending: bool,
    /// Whether a frame or a fragmented message from the peer has partly arrived.
    pub is_receiving: bool,
    /// Whether data for the peer was queued for 200 ms without a break, within the last 5 s. A
    /// sender should then batch its messages, and omit those that are not essential.
    pub is_congested: bool,
}

/// Whether a transport adapts to the measured links. See
/// [`Transport::set_adaptation`](crate::Transport::set_adaptation).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Adaptation {
    /// Timeouts, fragment sizes and the data in flight follow the measurements.
    #[default]
    On,
    /// [`Timing`](crate::Timing) and [`Limits`](crate::Limits) apply unchanged.
    Off,
}

/// The two ways to reach a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PathKind {
    /// A connection, on which all frames arrive in order.
    Direct,
    /// A route through relays, on which urgent frames overtake data, and frames may be lost.
    Relayed,
}

/// The state of one path to a peer.
#[derive(Debug)]
pub(crate) struct Path {
    kind: PathKind,
    pub(crate) keepalive: Keepalive,
    pub(crate) window: SendWindow,
    /// Whether a frame or a fragmented message has partly arrived.
    pub(crate) is_receiving: bool,
    /// The timestamp in the latest ping.
    last_timestamp: u64,
}

/// The bit of a ping's timestamp that marks a probe: a ping that follows data, and is not urgent.
const PROBE_BIT: u64 = 1;

impl Path {
    /// Returns a path that was established at `now`, by a handshake with this round-trip time.
    pub(crate) fn new(kind: PathKind, round_trip: Option<Duration>, now: Duration) -> Self {
        Self {
            kind,
            keepalive: Keepalive::new(kind, round_trip, now),
            window: SendWindow::new(kind, round_trip, now),
            is_receiving: false,
            last_timestamp: 0,
        }
    }

    /// Records a keepalive ping, and returns its timestamp.
    pub(crate) fn ping(&mut self, now: Duration) -> u64 {
        let timestamp = self.next_timestamp(now);
        self.keepalive.on_ping(now);

        // The send window takes a pong to acknowledge all earlier data. Relays forward this ping
        // ahead of data, so on their routes it counts only if next to no data is in flight.
        if self.kind == PathKind::Direct || self.window.is_unloaded() {
            self.window.on_ping(timestamp, now);
        }
        timestamp
    }

    /// Records a probe (a ping that follows data, and is not urgent), and returns its timestamp.
    pub(crate) fn probe(&mut self, now: Duration) -> u64 {
        let timestamp = self.next_timestamp(now) | PROBE_BIT;
        self.window.on_probe(timestamp, now);
        self.keepalive.on_probe(now);
        timestamp
    }

    /// Handles the pong that echoes `timestamp`. Returns the round-trip time of an urgent frame, if
    /// the pong has measured one. A timestamp in the future is forged, and is ignored.
    pub(crate) fn on_pong(&mut self, timestamp: u64, now: Duration) -> Option<Duration> {
        self.window.on_pong(timestamp, now);

        // A probe is a ping that waits behind data at each relay, so its round-trip time says
        // nothing about urgent frames.
        if self.kind == PathKind::Relayed && timestamp & PROBE_BIT != 0 {
            return None;
        }

        let sent_at = Duration::from_micros(timestamp);
        let round_trip = now.checked_sub(sent_at)?;
        self.keepalive.on_pong(sent_at, now);
        Some(round_trip)
    }

    /// Returns a unique timestamp for a ping, close to the current time in microseconds. The
    /// timestamp is even, because its lowest bit is reserved for `PROBE_BIT`.
    fn next_timestamp(&mut self, now: Duration) -> u64 {
        let micros = u64::try_from(now.as_micros()).unwrap_or(u64::MAX) & !PROBE_BIT;
        self.last_timestamp = micros.max(self.last_timestamp.saturating_add(2));
        self.last_timestamp
    }
}
