//! The configuration of a node (`Config`), its access to the machine (`Environment`), the security
//! of its links, its metrics, and the reasons for which it stops.

pub mod access;
pub mod access_settings;
pub mod activity;
pub mod admin_token;
pub(crate) mod blocking;
pub(crate) mod custom_resources;
pub mod environment;
pub mod mark;
pub mod metrics;
pub mod secrets;
pub mod security;
pub mod settings;
pub mod setup;
pub mod stop;
pub mod text;
pub mod time;
pub mod token;
pub mod units;

use crate::cluster::topology::{Island, Member, Topology};
use crate::config::security::Security;
use holm_raft_core::Raft;
use holm_transport::{KeyRing, Limits, Listener, Proxy};
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpListener;

/// The space for headers that a control message or a log segment needs besides the largest command.
const HEADER_BYTES_MAX: u16 = 4096;

/// The configuration of one member: its identity, the cluster's topology, storage, security,
/// timeouts and limits.
///
/// There are three ways to obtain a configuration:
///
/// - [`Config::from_dir`] reads a member directory that [`Config::init`] or `holm init` has
///   written, with encrypted links and a log on disk.
/// - [`Config::new`] starts from the defaults, with the log in memory.
/// - [`Config::local_cluster`] returns the configurations of a whole in-memory cluster on the
///   loopback interface, for tests.
///
/// All fields are public, and can be changed before the node is opened. [`Config::check`]
/// validates them.
///
/// Releases add fields, so end a struct literal with `..config`. The
/// [`NodeBuilder`](crate::NodeBuilder) chooses how the member starts, and can replace its disk and
/// its network.
///
/// # Example
///
/// Member 1 of three, with encrypted links and its log on disk:
///
/// ```
/// # extern crate holm_runtime;
/// # mod holm {
/// #     pub use holm_runtime::{Config, topology};
/// #     pub mod config {
/// #         pub use holm_runtime::{Listen, Security, Storage};
/// #         pub use holm_transport::{KeyPair, KeyRing, Secret};
/// #     }
/// # }
/// use holm::config::{KeyPair, KeyRing, Listen, Secret, Security, Storage};
/// use holm::{Config, topology::Topology};
///
/// # fn main() {
/// // Generate these credentials once. All members share the secret, and each has its own key pair.
/// let ring = KeyRing::from_secret(Secret::random());
/// let pairs = [KeyPair::random(), KeyPair::random(), KeyPair::random()];
///
/// let mut topology = Topology::from_addresses(["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
/// for (member, pair) in topology.members.iter_mut().zip(&pairs) {
///     member.key = Some(pair.public());
/// }
/// let security = Security::Sealed { pair: pairs[0].clone(), ring };
/// let mut config = Config::new("my-service", 1, topology, security);
/// config.listen = Some(Listen::Address("0.0.0.0:7600".into()));
/// config.storage = Storage::Disk("data".into());
/// assert_eq!(config.check(), Ok(()));
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster's name, 1 to 64 bytes long. It must be the same on all members.
    pub cluster: String,
    /// This member's id in the topology.
    pub node: u64,
    /// The members and the dialing rules. Once the cluster is formed, the member list of the
    /// replicated configuration takes precedence.
    pub topology: Topology,
    /// The encryption and authentication of links between members.
    pub security: Security,
    /// The secrets that encrypt the keys of user sessions. `None` uses the cluster secrets in
    /// [`security`](Self::security). Insecure links have no cluster secrets, so user sessions are
    /// then available only if this field is set.
    /// [`Node::change_secrets`](crate::Node::change_secrets) replaces these secrets as well.
    pub session_secrets: Option<KeyRing>,
    /// The address or listener on which this member accepts connections from peers. `None` means
    /// that the member only dials.
    pub listen: Option<Listen>,
    /// The HTTP CONNECT or SOCKS5 proxy through which the members on other islands are dialed, also
    /// during a join or a [`Recovery`](crate::Recovery). Members on this member's island are always
    /// dialed directly. Default: `None`, whatever variables such as `HTTPS_PROXY` say.
    pub proxy: Option<Proxy>,
    /// The location of the log and the snapshots.
    pub storage: Storage,
    /// Whether a cluster may be formed with a majority of voters that store their log only in
    /// memory. Default: false.
    pub allow_memory_majority: bool,
    /// Whether a member with empty storage bootstraps a cluster or waits to be added to one.
    pub start: Start,
    /// The member's directory, if this configuration was read from one. With
    /// [`form_if_new`](crate::NodeBuilder::form_if_new), such a member forms a cluster only with
    /// the mark that [`Config::init`] has left there. Default: `None`, which needs no mark.
    pub directory: Option<PathBuf>,
    /// The interval of the Raft timer, at least 1 ms. Default: 10 ms.
    pub tick: Duration,
    /// The minimum election timeout, in ticks. Each timeout is randomized between this value and
    /// twice this value. Members may use different values, and [lengthen](Self::adaptive_timeouts)
    /// the timeout on long links. Default: 15.
    pub election_ticks: u32,
    /// The heartbeat interval, in ticks. Default: 3.
    ///
    /// It must be less than `election_ticks`.
    pub heartbeat_ticks: u32,
    /// The heartbeat interval of an idle cluster, and of a learner. Default: 1 s.
    ///
    /// Any request restores the usual interval. Without one, a member that fails silently is
    /// noticed after three idle intervals. The value has no effect unless it is longer than the
    /// usual interval, and [`adaptive_timeouts`](Self::adaptive_timeouts) is set.
    pub idle_heartbeat: Duration,
    /// Whether the member adapts its timeouts and its in-flight windows to the measured round trips
    /// and rates. The election timeout in effect is then four times the round-trip time to a
    /// quorum, at least [`election_ticks`](Self::election_ticks), and otherwise at most 10 s.
    /// Leases depend only on the configured value. [`Node::report`](crate::Node::report) has the
    /// values in effect. Default: `true`.
    pub adaptive_timeouts: bool,
    /// This member's priority as leader, from 0 to 100. Default: 50.
    ///
    /// A leader transfers leadership to the voter with the highest priority above its own, once
    /// that voter has been connected, caught up and healthy for 10 s. That time doubles, up to ten
    /// minutes, whenever a transfer fails or the preferred member loses leadership. A manual
    /// [`transfer`](crate::Node::transfer) overrides priorities for ten minutes. Votes never depend
    /// on priorities, so any voter can be elected.
    pub priority: u8,
    /// The timeout of proposals and reads that do not specify their own. Default: 5 s, which
    /// [grows](Self::adaptive_timeouts) to twelve round trips on long links, and while a large
    /// command crosses a thin link.
    pub request_timeout: Duration,
    /// The time for which the reply to a command with an idempotency key is retained. Only time
    /// during which the cluster has a leader counts (log time). Default: 10 min.
    pub idempotency_retention: Duration,
    /// The number of applied entries after which a snapshot is taken. The default of 1,000,000
    /// leaves that to [`snapshot_log_bytes`](Self::snapshot_log_bytes), so that a mistake can be
    /// undone for weeks. A witness, a member in memory and a database can undo nothing, and take
    /// that value for 50,000.
    pub snapshot_entries: u64,
    /// The number of bytes of applied entries after which a snapshot is taken, even if there are
    /// fewer than [`snapshot_entries`](Self::snapshot_entries). Each entry counts 48 bytes in
    /// addition to its data. Default: 64 MiB.
    pub snapshot_log_bytes: u64,
    /// The maximum size of a snapshot chunk that is sent to a follower, in bytes. Default: 256 KiB.
    ///
    /// A leader has up to four chunks in flight to each follower.
    pub snapshot_chunk_bytes: u64,
    /// The maximum size of a frame between members, in bytes. A sender uses the smallest value on
    /// the path. It must be at most [`relay_queue_bytes_max`](Self::relay_queue_bytes_max). Longer
    /// messages are fragmented, so that urgent messages can be interleaved. Default: 128 KiB.
    pub frame_bytes_max: usize,
    /// The rate limit for sending a snapshot to each follower, in bytes per second. Default: `None`
    /// (unlimited).
    pub snapshot_bytes_per_second: Option<u64>,
    /// The rate limit for the traffic that this member relays between each pair of members, in
    /// bytes per second. Default: 16 MiB.
    pub relay_bytes_per_second: u64,
    /// The maximum number of bytes that are queued for relaying between each pair of members.
    /// Default: 4 MiB.
    pub relay_queue_bytes_max: usize,
    /// The size of a log segment, in bytes. Default: 64 MiB.
    pub segment_bytes: u64,
    /// The part of the log that is read and verified when the node opens. Default: the whole log.
    pub verify_log: VerifyLog,
    /// The maximum size of an encoded command, in bytes. Default: 4 MiB.
    pub command_bytes_max: usize,
    /// The maximum number of proposals and reads in flight. Default: 16,384.
    pub waiting_requests_max: usize,
    /// The maximum total size of the encoded commands in flight, in bytes. It must be at least
    /// [`command_bytes_max`](Self::command_bytes_max). Default: 64 MiB.
    pub waiting_bytes_max: usize,
    /// The maximum number of requests that wait for the driver task to receive them. Proposals and
    /// each kind of read are counted separately. Default: 4,096.
    pub inbox_requests_max: usize,
    /// The maximum number of concurrent streams from [`Node::watch`](crate::Node::watch). The
    /// closure of each waiting stream runs after every batch of commands, so many streams slow down
    /// writes. Default: 256.
    pub watches_max: usize,
}

/// The address or listener on which a member accepts connections from peers.
#[derive(Debug)]
pub enum Listen {
    /// Binds this `host:port` when the node opens.
    Address(String),
    /// Uses a listener that is already bound.
    Bound(Listener),
}

/// Clones of a bound TCP listener share its socket, which stays open until all are dropped. If a
/// custom listener can't be cloned, a member that is opened with the clone fails with the reason.
impl Clone for Listen {
    fn clone(&self) -> Self {
        match self {
            Self::Address(address) => Self::Address(address.clone()),
            Self::Bound(listener) => Self::Bound(holm_transport::clone_listener(&**listener)),
        }
    }
}

/// The location of a member's log and snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Storage {
    /// Files in this directory.
    Disk(PathBuf),
    /// Memory. The log and the member's incarnation are lost when the process exits.
    Memory,
}

/// The part of the log that is read and verified when a node opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum VerifyLog {
    /// Verifies every record, so that corruption is detected and repaired from peers before the
    /// member votes.
    #[default]
    All,
    /// Verifies the last segment, and only the index footer of each sealed segment, so startup time
    /// does not depend on the size of the log. Footers are written once this mode is in use.
    /// Corruption in a sealed segment stops the node when the entry is read; to repair it, open the
    /// node with [`All`](Self::All).
    Tail,
}

/// The behavior of a member whose storage is empty. A service that always starts with the same
/// configuration uses [`form_if_new`](crate::NodeBuilder::form_if_new) instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Waits to be added to an existing cluster, and does not vote until then.
    Join,
    /// Forms a new cluster with the other members of the topology. This is refused if the storage
    /// already belongs to a cluster, or if a reachable member reports that the cluster exists.
    Bootstrap,
}

impl Config {
    /// The bounds of [`snapshot_chunk_bytes`](Self::snapshot_chunk_bytes), in bytes.
    pub const SNAPSHOT_CHUNK_BYTES: RangeInclusive<u64> = 1..=16 << 20;
    /// The bounds of [`frame_bytes_max`](Self::frame_bytes_max), in bytes (1 KiB to 16 MiB).
    pub const FRAME_BYTES: RangeInclusive<usize> =
        Limits::FRAME_BYTES_LEAST..=Limits::FRAME_BYTES_MOST;
    /// The bounds of [`snapshot_bytes_per_second`](Self::snapshot_bytes_per_second) and
    /// [`relay_bytes_per_second`](Self::relay_bytes_per_second) (64 KiB to 1 TiB).
    pub const BYTES_PER_SECOND: RangeInclusive<u64> = 64 << 10..=1 << 40;
    /// The bounds of [`relay_queue_bytes_max`](Self::relay_queue_bytes_max), in bytes (64 KiB to
    /// 1 GiB).
    pub const RELAY_QUEUE_BYTES: RangeInclusive<usize> = 64 << 10..=1 << 30;
    pub(crate) const PRIORITY_MAX: u8 = 100;

    pub(crate) const DEFAULT_TICK: Duration = Duration::from_millis(10);
    pub(crate) const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
    pub(crate) const DEFAULT_SNAPSHOT_ENTRIES: u64 = 1_000_000;
    pub(crate) const DEFAULT_WATCHES_MAX: usize = 256;

    /// Creates the configuration of member `node` with the default settings and its log in memory.
    #[must_use]
    pub fn new(
        cluster: impl Into<String>,
        node: u64,
        topology: Topology,
        security: Security,
    ) -> Self {
        Self {
            cluster: cluster.into(),
            node,
            topology,
            security,

            // Links
            session_secrets: None,
            listen: None,
            proxy: None,

            // Storage and start
            storage: Storage::Memory,
            allow_memory_majority: false,
            start: Start::Join,
            directory: None,

            // Timeouts and elections
            tick: Self::DEFAULT_TICK,
            election_ticks: 15,
            heartbeat_ticks: 3,
            idle_heartbeat: Duration::from_secs(1),
            adaptive_timeouts: true,
            priority: Raft::DEFAULT_PRIORITY,
            request_timeout: Self::DEFAULT_REQUEST_TIMEOUT,
            idempotency_retention: Duration::from_secs(600),

            // Snapshots
            snapshot_entries: Self::DEFAULT_SNAPSHOT_ENTRIES,
            snapshot_log_bytes: 64 << 20,
            snapshot_chunk_bytes: 256 << 10,

            // Bandwidth between members
            frame_bytes_max: 128 << 10,
            snapshot_bytes_per_second: None,
            relay_bytes_per_second: 16 << 20,
            relay_queue_bytes_max: 4 << 20,

            // The log
            segment_bytes: 64 << 20,
            verify_log: VerifyLog::All,

            // Limits on requests
            command_bytes_max: 4 << 20,
            waiting_requests_max: 16_384,
            waiting_bytes_max: 64 << 20,
            inbox_requests_max: 4_096,
            watches_max: Self::DEFAULT_WATCHES_MAX,
        }
    }

    /// Sets [`listen`](Self::listen).
    #[must_use]
    pub fn with_listen(self, listen: Listen) -> Self {
        Self { listen: Some(listen), ..self }
    }

    /// Sets [`storage`](Self::storage).
    #[must_use]
    pub fn with_storage(self, storage: Storage) -> Self {
        Self { storage, ..self }
    }

    /// Sets [`start`](Self::start).
    #[must_use]
    pub fn with_start(self, start: Start) -> Self {
        Self { start, ..self }
    }

    /// The secrets that encrypt session keys: those set explicitly, or else the cluster secrets.
    pub(crate) fn session_secrets(&self) -> Option<&KeyRing> {
        let cluster_secrets = match &self.security {
            Security::Sealed { ring, .. } => Some(ring),
            Security::Insecure => None,
        };
        self.session_secrets.as_ref().or(cluster_secrets)
    }

    /// The maximum size in bytes of a control message, which is a message between members outside
    /// the Raft protocol. The repair of a peer's corrupt log must be able to send the largest
    /// command in one such message, so the size is `command_bytes_max` plus 4 KiB for headers,
    /// within the transport's limits.
    pub(crate) fn control_message_bytes_max(&self) -> usize {
        let limits = Limits::default();
        let needed = self.command_bytes_max.saturating_add(HEADER_BYTES_MAX.into());
        // The transport calls a control message a note.
        needed.clamp(limits.note_bytes_max, limits.message_bytes_max / 2)
    }

    /// Returns the configurations of a new cluster of `members` members on this machine, for
    /// examples and tests. The members listen on free loopback ports, use insecure links, and store
    /// their logs in memory.
    ///
    /// # Errors
    /// Fails if no port can be bound.
    pub async fn local_cluster(members: u64) -> io::Result<Vec<Self>> {
        let mut listeners = Vec::new();
        let mut topology = Topology::default();
        topology.islands.push(Island { name: "local".into() });
        for id in 1..=members {
            let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await?;
            let address = Some(listener.local_addr()?.to_string());
            topology.members.push(Member::new(id, "local", address));
            listeners.push(listener);
        }

        let config = |(node, listener)| Self {
            listen: Some(Listen::Bound(Box::new(listener))),
            start: Start::Bootstrap,
            allow_memory_majority: true,
            ..Self::new("local", node, topology.clone(), Security::Insecure)
        };
        Ok((1..).zip(listeners).map(config).collect())
    }

    /// Whether the topology lists this member as the [witness](Member::witness).
    #[must_use]
    pub fn is_witness(&self) -> bool {
        self.topology.member(self.node).is_some_and(Member::is_witness)
    }

    /// Checks that this member's security settings suit the members of `topology`.
    pub(crate) fn check_security(&self, topology: &Topology) -> Result<(), String> {
        if topology.witness().is_some() && matches!(self.security, Security::Insecure) {
            return Err("a witness could read the traffic that it relays on insecure links; \
                        use encrypted links"
                .into());
        }
        self.security.check(topology, self.node).map_err(|error| error.to_string())
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// Returns a message that names the first invalid setting and its fix.
    pub fn check(&self) -> Result<(), String> {
        self.topology.check().map_err(|error| error.to_string())?;
        let Some(member) = self.topology.member(self.node) else {
            return Err(format!(
                "node {} is not among the members of the topology; add it",
                self.node
            ));
        };
        if member.address.is_some() && self.listen.is_none() {
            return Err(format!(
                "member {} has an address in the topology but does not listen; set listen, or \
                 remove the address",
                self.node
            ));
        }
        self.check_security(&self.topology)?;

        if self.tick < Duration::from_millis(1) {
            return Err("tick must be at least 1 ms".into());
        }
        if self.priority > Self::PRIORITY_MAX {
            return Err(format!("priority is {}; use 0 to {}", self.priority, Self::PRIORITY_MAX));
        }
        for (name, is_zero) in [
            ("snapshot_entries", self.snapshot_entries == 0),
            ("snapshot_log_bytes", self.snapshot_log_bytes == 0),
            ("waiting_requests_max", self.waiting_requests_max == 0),
            ("inbox_requests_max", self.inbox_requests_max == 0),
        ] {
            if is_zero {
                return Err(format!("{name} must be at least 1"));
            }
        }

        let chunk = self.snapshot_chunk_bytes;
        check_range("snapshot_chunk_bytes", chunk, &Self::SNAPSHOT_CHUNK_BYTES, "bytes")?;
        self.check_links()?;
        self.check_command_size()
    }

    /// Checks that the largest command fits the limit on commands in flight, and a log segment.
    fn check_command_size(&self) -> Result<(), String> {
        if self.waiting_bytes_max < self.command_bytes_max {
            return Err(format!(
                "waiting_bytes_max is {}, and a command may have command_bytes_max = {} bytes; \
                 raise one or lower the other",
                self.waiting_bytes_max, self.command_bytes_max
            ));
        }

        let entry_bytes = u64::try_from(self.command_bytes_max).unwrap_or(u64::MAX);
        if entry_bytes.saturating_add(HEADER_BYTES_MAX.into()) > self.segment_bytes {
            return Err(format!(
                "a command of command_bytes_max = {entry_bytes} bytes does not fit a segment of \
                 segment_bytes = {}; raise one or lower the other",
                self.segment_bytes
            ));
        }
        Ok(())
    }

    /// Validates the frame size and the rate and queue limits of links between members.
    fn check_links(&self) -> Result<(), String> {
        let frame = self.frame_bytes_max;
        let queue = self.relay_queue_bytes_max;
        check_range("frame_bytes_max", frame, &Self::FRAME_BYTES, "bytes")?;
        check_range("relay_queue_bytes_max", queue, &Self::RELAY_QUEUE_BYTES, "bytes")?;
        if queue < frame {
            return Err(format!(
                "relay_queue_bytes_max is {queue}, and a frame may have frame_bytes_max = {frame} \
                 bytes; raise one or lower the other"
            ));
        }

        let rates = Self::BYTES_PER_SECOND;
        let unit = "bytes per second";
        check_range("relay_bytes_per_second", self.relay_bytes_per_second, &rates, unit)?;
        if let Some(rate) = self.snapshot_bytes_per_second {
            check_range("snapshot_bytes_per_second", rate, &rates, unit)?;
        }
        Ok(())
    }
}

/// Checks that the setting `name` is within `bounds`. The error states the allowed range.
fn check_range<T: PartialOrd + Display>(
    name: &str,
    value: T,
    bounds: &RangeInclusive<T>,
    unit: &str,
) -> Result<(), String> {
    if bounds.contains(&value) {
        return Ok(());
    }
    Err(format!("{name} is {value}; use {} to {} {unit}", bounds.start(), bounds.end()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, Counter};

    type Invalidate = fn(&mut Config);

    #[test]
    fn check_errors_name_setting_and_fix() {
        let error = |invalidate: Invalidate| {
            let mut config = Cluster::<Counter>::new(1).config(1);
            config.check().expect("the defaults are valid");
            invalidate(&mut config);
            config.check().expect_err("the setting is invalid")
        };
        let cases: [(Invalidate, &str); 13] = [
            (
                |config| config.frame_bytes_max = 1023,
                "frame_bytes_max is 1023; use 1024 to 16777216 bytes",
            ),
            (
                |config| config.frame_bytes_max = (16 << 20) + 1,
                "frame_bytes_max is 16777217; use 1024 to 16777216 bytes",
            ),
            (
                |config| config.relay_queue_bytes_max = 65_535,
                "relay_queue_bytes_max is 65535; use 65536 to 1073741824 bytes",
            ),
            (
                |config| config.relay_queue_bytes_max = 65_536,
                "relay_queue_bytes_max is 65536, and a frame may have frame_bytes_max = 131072 \
                 bytes; raise one or lower the other",
            ),
            (
                |config| config.relay_bytes_per_second = 0,
                "relay_bytes_per_second is 0; use 65536 to 1099511627776 bytes per second",
            ),
            (
                |config| config.snapshot_bytes_per_second = Some(0),
                "snapshot_bytes_per_second is 0; use 65536 to 1099511627776 bytes per second",
            ),
            (
                |config| config.snapshot_bytes_per_second = Some((1 << 40) + 1),
                "snapshot_bytes_per_second is 1099511627777; use 65536 to 1099511627776 \
                 bytes per second",
            ),
            (|config| config.snapshot_entries = 0, "snapshot_entries must be at least 1"),
            (|config| config.snapshot_log_bytes = 0, "snapshot_log_bytes must be at least 1"),
            (
                |config| config.snapshot_chunk_bytes = 0,
                "snapshot_chunk_bytes is 0; use 1 to 16777216 bytes",
            ),
            (|config| config.waiting_requests_max = 0, "waiting_requests_max must be at least 1"),
            (|config| config.inbox_requests_max = 0, "inbox_requests_max must be at least 1"),
            (
                |config| config.waiting_bytes_max = 4095,
                "waiting_bytes_max is 4095, and a command may have command_bytes_max = 4194304 \
                 bytes; raise one or lower the other",
            ),
        ];
        for (invalidate, expected) in cases {
            assert_eq!(error(invalidate), expected);
        }
    }

    #[test]
    fn check_accepts_range_bounds() {
        let mut config = Cluster::<Counter>::new(1).config(1);
        config.relay_queue_bytes_max = 1 << 30;
        for rate in [64 << 10, 1 << 40] {
            config.relay_bytes_per_second = rate;
            config.snapshot_bytes_per_second = Some(rate);
            assert_eq!(config.check(), Ok(()));
        }
        for frame in [1 << 10, 16 << 20] {
            config.frame_bytes_max = frame;
            assert_eq!(config.check(), Ok(()));
        }
        (config.frame_bytes_max, config.relay_queue_bytes_max) = (64 << 10, 64 << 10);
        assert_eq!(config.check(), Ok(()));
    }
}
