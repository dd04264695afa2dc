//! The configuration of a transport: [`Config`] with its peers, limits and timeouts, and the
//! validation [`Error`].

use crate::epoch::Epoch;
use crate::keys::{KeyPair, KeyRing, PublicKey};
use crate::network::{Listener, Network, Tcp};
use holm_raft_core::{MemberId, NodeId};
use std::collections::BTreeSet;
use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::time::Duration;

/// The configuration of a [`Transport`](crate::Transport).
///
/// Start from [`Config::new`], then set the listener and the peers. All members of a cluster need
/// the same cluster name, the same kind of [`Security`], and the same message size limits.
/// [`Transport::start`](crate::Transport::start) validates the configuration.
#[derive(Debug)]
pub struct Config {
    /// The cluster's name, the same on all members: 1 to [`Config::CLUSTER_BYTES_MAX`] bytes.
    pub cluster: String,
    /// This member's recovery epoch, an id that changes when the cluster is recovered from quorum
    /// loss or restored from a backup. Members of different epochs refuse each other's connections.
    pub epoch: Epoch,
    /// This member's id.
    pub me: MemberId,
    /// The bound listener for connections from peers, or `None` for a member that only dials.
    pub listener: Option<Listener>,
    /// The network on which this member dials its peers.
    pub network: Arc<dyn Network>,
    /// The other members of the cluster. Each member may be listed only once.
    pub peers: Vec<Peer>,
    /// Limits on queues, frames and rates.
    pub limits: Limits,
    /// Timeouts and intervals.
    pub timing: Timing,
    /// Whether this member relays frames between other members.
    pub relaying: Relaying,
    /// The seed for ephemeral keys, handshake challenges and the start id. The seed must be
    /// unpredictable, and different at each start.
    pub seed: [u8; 32],
    /// The authentication and encryption of links. Insecure links cause a warning in the log at
    /// start.
    pub security: Security,
}

/// Another member of the cluster, with its address and public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's node id.
    pub node: NodeId,
    /// The peer's `host:port`, which is resolved again at each dial. Required if this member dials
    /// the peer.
    pub address: Option<String>,
    /// Whether this member dials the peer.
    pub dial: Dial,
    /// The peer's public key. Required if links are encrypted.
    pub key: Option<PublicKey>,
}

/// Whether this member opens the connection to a peer, or waits for the peer to open it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dial {
    /// This member dials the peer. The peer may dial as well.
    Dial,
    /// This member waits until the peer dials.
    Wait,
}

/// Whether a member relays frames between other members that have no direct link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relaying {
    /// The member relays frames, within the limits `relay_bytes_per_second` and
    /// `relay_queue_bytes_max`.
    #[default]
    On,
    /// The member does not relay frames.
    Off,
}

/// The authentication and encryption of the links between members.
#[derive(Clone, Debug)]
pub enum Security {
    /// No protection: frames are sent in plaintext with a checksum, and peers are not
    /// authenticated.
    Insecure,
    /// Links are authenticated and encrypted. A Noise handshake (pattern XXpsk0) proves to each end
    /// that the other end knows the cluster secret and holds the private key of the member that it
    /// claims to be. Frames are encrypted end to end, also through relays.
    Sealed {
        /// This member's key pair.
        pair: KeyPair,
        /// The cluster secrets. This member initiates handshakes with the first secret and accepts
        /// any secret in the ring. Rotate secrets with
        /// [`Transport::set_key_ring`](crate::Transport::set_key_ring).
        ring: KeyRing,
    },
}

/// Limits on queues, frames and rates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of a frame in bytes: 1 KiB to 16 MiB. A sender uses the smallest value of
    /// the members on the path. Larger messages are split into fragments, so that urgent frames can
    /// be sent in between. Default: 128 KiB.
    pub frame_bytes_max: usize,
    /// The maximum size of a Raft message, sent or received, in bytes. Must be equal on all
    /// members. Default: 64 MiB.
    pub message_bytes_max: usize,
    /// The maximum size of a control message
    /// ([`Transport::send_control`](crate::Transport::send_control)), in bytes. Default: 64 KiB.
    pub note_bytes_max: usize,
    /// The maximum number of messages queued for one link, in each of five priority classes:
    /// urgent, bulk, snapshot, urgent relayed, and other relayed. Default: 4,096.
    pub queue_frames_max: usize,
    /// The maximum number of bytes queued for one link, per priority class. Must exceed
    /// `message_bytes_max` and `note_bytes_max` by the frame overhead (48 bytes). Default: 128 MiB.
    pub queue_bytes_max: usize,
    /// Frames are batched into one write up to this many bytes. Default: 128 KiB.
    pub write_batch_bytes: usize,
    /// The maximum number of received messages, from all peers together, that wait for the
    /// application. Each may keep a read buffer of 64 KiB alive, or one of 256 KiB while large
    /// frames arrive. Default: 4,096.
    pub inbound_frames_max: usize,
    /// The maximum number of accepted connections with a pending handshake. A further connection
    /// evicts the oldest one. Each has a read buffer of 64 KiB, so with the default,
    /// unauthenticated connections take at most 5 MiB, however many connect. Default: 64.
    pub handshakes_max: usize,
    /// The maximum number of pending handshakes from one remote address; at most `handshakes_max`.
    /// Default: 16.
    pub handshakes_per_address_max: usize,
    /// The maximum number of connection attempts per second from one remote address. The burst size
    /// is the same number. Default: 32.
    pub handshakes_per_second: NonZeroU32,
    /// The maximum rate, in bytes per second, at which this member relays frames from one source to
    /// one destination. The burst size is the same number of bytes. Default: 16 MiB.
    pub relay_bytes_per_second: NonZeroU64,
    /// The maximum number of bytes queued for relaying from one source to one destination. Default:
    /// 4 MiB.
    pub relay_queue_bytes_max: usize,
    /// The hop limit: the maximum number of relays that a frame may pass through. `None` means the
    /// number of peers. Default: `None`.
    pub hops_max: Option<u8>,
    /// The maximum rate, in bytes per second, at which snapshot chunks are written to one link.
    /// `None` means unlimited. Default: `None`.
    pub snapshot_bytes_per_second: Option<NonZeroU64>,
}

/// The maximum factor by which a timeout in [`Timing`] grows on a slow link.
pub(crate) const TIMEOUT_FACTOR_MAX: u32 = 16;

/// The timeouts and intervals of a transport. All must be greater than zero.
///
/// The values are minimums. Unless [`Adaptation::Off`](crate::Adaptation::Off) is set, a timeout
/// grows up to sixteenfold on a slow link, and idle links of large clusters are pinged less often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The timeout for resolving a peer's name and connecting to it. Default: 1 s.
    ///
    /// The next attempt then starts, but one attempt per address keeps running for up to sixteen
    /// times as long, in case the link is merely slow.
    pub connect_timeout: Duration,
    /// The timeout for the handshake. If two connections to one peer exist, this is also the time
    /// for which the discarded connection is still read, or four round trips if that is longer.
    /// Default: 1 s.
    ///
    /// A dialler allows at least four times the duration of connecting, and doubles the timeout
    /// after each expiry. An acceptor and a non-member allow sixteen times this value, because they
    /// don't know the link's latency.
    pub hello_timeout: Duration,
    /// The upper bound of the delay before the first redial. The bound doubles after each failed
    /// dial. Default: 20 ms.
    pub backoff_min: Duration,
    /// The maximum delay between two dials. After a refused handshake, it grows to four times the
    /// duration of that handshake. Default: 1 s.
    pub backoff_max: Duration,
    /// The interval between pings on a busy path, and the time after which a frame without a
    /// response causes one. Default: 500 ms.
    ///
    /// An idle connection is pinged after 30 s of silence, and every path after five minutes.
    pub keepalive_interval: Duration,
    /// A link on which a frame has had no response for this long is considered dead. Must be
    /// greater than `keepalive_interval`. Default: 2 s.
    ///
    /// The difference between the two is the time that a pong may take. It grows to four round
    /// trips on a slow link.
    pub keepalive_timeout: Duration,
}

/// The reason why a [`Config`], or a later change of its peers or secrets, is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cluster's name is empty or too long.
    #[error("the cluster name is {bytes} bytes long; use 1 to {} bytes", Config::CLUSTER_BYTES_MAX)]
    Cluster {
        /// The length of the name in bytes.
        bytes: usize,
    },
    /// This member is among its own peers.
    #[error("member {node} is listed as a peer of itself; list the other members only")]
    Myself {
        /// This member.
        node: NodeId,
    },
    /// A peer is listed twice.
    #[error("peer {node} is listed twice; list each peer once")]
    Twice {
        /// The peer.
        node: NodeId,
    },
    /// This member is configured to dial a peer that has no address.
    #[error("peer {node} has no address to dial; set its address, or wait for the peer to dial")]
    NoAddress {
        /// The peer.
        node: NodeId,
    },
    /// Links are encrypted, but a peer has no public key.
    #[error("peer {node} has no key, but links are encrypted; set its `key`")]
    NoKey {
        /// The peer.
        node: NodeId,
    },
    /// Two members have the same key.
    #[error("peer {node} has the same key as another member; give each member its own key")]
    KeyTwice {
        /// The peer.
        node: NodeId,
    },
    /// A key ring was passed to a transport whose links are insecure.
    #[error("links are insecure and use no secrets; start with encrypted links to use secrets")]
    Insecure,
    /// A limit or a timeout is out of range.
    #[error("{name} is {value}; {hint}")]
    Bound {
        /// The field's name.
        name: &'static str,
        /// The field's value, with its unit.
        value: String,
        /// A hint that states the allowed values.
        hint: &'static str,
    },
}

impl Config {
    /// The maximum length of a cluster name, in bytes.
    pub const CLUSTER_BYTES_MAX: usize = 64;

    /// Returns the configuration of member `me` of `cluster`, over TCP, with the default limits and
    /// timeouts, no peers and no listener. Add those with
    /// `Config { peers, listener, ..Config::new(..) }`.
    #[must_use]
    pub fn new(
        cluster: impl Into<String>,
        me: MemberId,
        seed: [u8; 32],
        security: Security,
    ) -> Self {
        Self {
            cluster: cluster.into(),
            epoch: Epoch::FIRST,
            me,
            listener: None,
            network: Tcp::shared(),
            peers: Vec::new(),
            limits: Limits::default(),
            timing: Timing::default(),
            relaying: Relaying::default(),
            seed,
            security,
        }
    }

    /// Validates the cluster name, the peers, the limits and the timeouts.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        let bytes = self.cluster.len();
        if bytes == 0 || bytes > Self::CLUSTER_BYTES_MAX {
            return Err(Error::Cluster { bytes });
        }

        validate_peers(self.me.node, self.security.own_key(), &self.peers)?;
        self.limits.validate()?;
        self.timing.validate()
    }
}

impl Security {
    /// Returns this member's public key, or `None` if links are insecure.
    pub(crate) const fn own_key(&self) -> Option<PublicKey> {
        match self {
            Self::Insecure => None,
            Self::Sealed { pair, .. } => Some(pair.public()),
        }
    }
}

/// Validates the peers of member `me`: ids and keys must be unique, and a peer that is dialled
/// needs an address. `own_key` is the public key of `me`, or `None` if links are insecure. If links
/// are encrypted, every peer needs a key.
pub(crate) fn validate_peers(
    me: NodeId,
    own_key: Option<PublicKey>,
    peers: &[Peer],
) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    let mut keys: BTreeSet<_> = own_key.into_iter().collect();

    for Peer { node, address, dial, key } in peers {
        let node = *node;
        if node == me {
            return Err(Error::Myself { node });
        }
        if !seen.insert(node) {
            return Err(Error::Twice { node });
        }

        if *dial == Dial::Dial && address.is_none() {
            return Err(Error::NoAddress { node });
        }

        match key {
            Some(key) if !keys.insert(*key) => return Err(Error::KeyTwice { node }),
            None if own_key.is_some() => return Err(Error::NoKey { node }),
            _ => (),
        }
    }

    Ok(())
}

impl Limits {
    /// The smallest allowed value of `frame_bytes_max`.
    pub const FRAME_BYTES_LEAST: usize = 1 << 10;
    /// The largest allowed value of `frame_bytes_max`.
    pub const FRAME_BYTES_MOST: usize = 16 << 20;
    /// The default of `frame_bytes_max` in all versions.
    pub(crate) const FRAME_BYTES_DEFAULT: usize = 128 << 10;
    /// The largest allowed value of `message_bytes_max`.
    pub const MESSAGE_BYTES_MOST: usize = 1 << 30;

    /// Returns an error for the first limit that is out of range.
    fn validate(&self) -> Result<(), Error> {
        let frames = Self::FRAME_BYTES_LEAST..=Self::FRAME_BYTES_MOST;
        let message = 1..=Self::MESSAGE_BYTES_MOST;

        // A queue must hold the largest Raft message or control message (note), with its framing.
        let payload_bytes_max = self.message_bytes_max.max(self.note_bytes_max);
        let queue_bytes_min =
            payload_bytes_max.saturating_add(crate::wire::frame::OVERHEAD_BYTES_MAX);

        // The upper bound of the limits that have no natural maximum. It stays below the largest
        // capacity of a tokio channel, `usize::MAX >> 3`.
        let max = usize::MAX >> 4;
        let positive = 1..=max;

        let rows = [
            ("frame_bytes_max", self.frame_bytes_max, frames, "use 1 KiB to 16 MiB"),
            ("message_bytes_max", self.message_bytes_max, message.clone(), "use 1 byte to 1 GiB"),
            ("note_bytes_max", self.note_bytes_max, message, "use 1 byte to 1 GiB"),
            ("queue_frames_max", self.queue_frames_max, positive.clone(), "use at least 1"),
            (
                "queue_bytes_max",
                self.queue_bytes_max,
                queue_bytes_min..=max,
                "use at least message_bytes_max and note_bytes_max, plus the frame overhead",
            ),
            ("write_batch_bytes", self.write_batch_bytes, positive.clone(), "use at least 1"),
            ("inbound_frames_max", self.inbound_frames_max, positive.clone(), "use at least 1"),
            ("handshakes_max", self.handshakes_max, positive, "use at least 1"),
            (
                "handshakes_per_address_max",
                self.handshakes_per_address_max,
                1..=self.handshakes_max,
                "use 1 to handshakes_max",
            ),
            (
                "relay_queue_bytes_max",
                self.relay_queue_bytes_max,
                self.frame_bytes_max..=max,
                "use at least frame_bytes_max",
            ),
        ];

        for (name, value, bounds, hint) in rows {
            if !bounds.contains(&value) {
                return Err(Error::Bound { name, value: value.to_string(), hint });
            }
        }

        Ok(())
    }
}

impl Timing {
    /// Returns the timing for another attempt after `failures` failed ones: `connect_timeout`
    /// doubles with each failure, up to sixteen times its value.
    #[must_use]
    pub fn after_failures(self, failures: u32) -> Self {
        let factor = 2_u32.saturating_pow(failures).min(TIMEOUT_FACTOR_MAX);
        Self { connect_timeout: self.connect_timeout.saturating_mul(factor), ..self }
    }

    /// Returns an error for the first timeout or interval that is too short.
    fn validate(&self) -> Result<(), Error> {
        // Each row is a field's name, its value, and the exclusive lower bound.
        let rows = [
            ("connect_timeout", self.connect_timeout, Duration::ZERO),
            ("hello_timeout", self.hello_timeout, Duration::ZERO),
            ("backoff_min", self.backoff_min, Duration::ZERO),
            ("backoff_max", self.backoff_max, Duration::ZERO),
            ("keepalive_interval", self.keepalive_interval, Duration::ZERO),
            ("keepalive_timeout", self.keepalive_timeout, self.keepalive_interval),
        ];

        for (name, value, lower_bound) in rows {
            if value <= lower_bound {
                let hint = if lower_bound.is_zero() {
                    "use more than zero"
                } else {
                    "use more than keepalive_interval"
                };
                return Err(Error::Bound { name, value: format!("{value:?}"), hint });
            }
        }

        Ok(())
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            frame_bytes_max: Self::FRAME_BYTES_DEFAULT,
            message_bytes_max: 64 << 20,
            note_bytes_max: 64 << 10,
            queue_frames_max: 4096,
            queue_bytes_max: 128 << 20,
            write_batch_bytes: 128 << 10,
            inbound_frames_max: 4096,
            handshakes_max: 64,
            handshakes_per_address_max: 16,
            handshakes_per_second: const { NonZeroU32::new(32).unwrap() },
            relay_bytes_per_second: const { NonZeroU64::new(16 << 20).unwrap() },
            relay_queue_bytes_max: 4 << 20,
            hops_max: None,
            snapshot_bytes_per_second: None,
        }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(1),
            hello_timeout: Duration::from_secs(1),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            keepalive_interval: Duration::from_millis(500),
            keepalive_timeout: Duration::from_secs(2),
        }
    }
}
