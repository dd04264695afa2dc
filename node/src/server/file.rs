//! The configuration of `holm serve`: [`ServeConfig`] merges and validates the file, the
//! environment and the flags. The table of all settings is in `settings`.

mod hosts;
mod http_options;
mod member;
mod serving;
mod settings;

pub(super) use holm_runtime::config::setup::check_cluster;
pub(super) use holm_runtime::config::text::read;
pub(super) use holm_runtime::config::{secrets, text};
pub(super) use http_options::HttpOptions;
pub use member::Memory;
pub use serving::Serving;
pub(super) use settings::HttpOverrides;
pub use settings::{
    ELECTION_TIMEOUT_MS, HEARTBEAT_MS, IDEMPOTENCY_RETENTION_S, Overrides, REQUEST_TIMEOUT_MS,
    SEGMENT_BYTES, SNAPSHOT_ENTRIES, SNAPSHOT_LOG_BYTES, ServingOverrides,
};

use holm_runtime::cluster::topology::{FileError, MEMBER_PORT, Topology, with_port};
use holm_runtime::config::security::{Security, WrongKey};
use holm_runtime::config::{Config, VerifyLog};
use settings::{Settings, variable};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The longest name of a cluster, in bytes.
pub const CLUSTER_BYTES_MAX: usize = holm_runtime::config::setup::CLUSTER_BYTES_MAX;

/// The configuration of one member.
#[derive(Clone, Debug)]
pub struct ServeConfig {
    /// The cluster's name; members of another cluster are refused.
    pub cluster: String,
    /// This member's number in the topology.
    pub node: u64,
    /// Where the log and the snapshots are.
    pub storage: Storage,
    /// Whether a cluster may be formed although most voters keep their log in memory.
    pub allow_memory_majority: bool,
    /// Where members are accepted, as `host:port`; `None` if this member only dials.
    pub listen: Option<String>,
    /// Where HTTP is served, as `host:port`.
    pub http: String,
    /// How HTTP is served.
    pub serving: Serving,
    /// Islands, members and links.
    pub topology: Topology,
    /// How links between members are secured.
    pub security: Security,
    /// The file that the secrets were read from; `None` if links are insecure.
    pub secrets: Option<PathBuf>,
    /// How long a member waits for a leader before it starts an election.
    pub election_timeout: Option<Duration>,
    /// The time between a leader's heartbeats.
    pub heartbeat: Option<Duration>,
    /// How long a request without a time-out of its own may wait.
    pub request_timeout: Option<Duration>,
    /// How long an idempotency key is remembered, in log time.
    pub idempotency_retention: Option<Duration>,
    /// Take a snapshot and compact the log after this many entries.
    pub snapshot_entries: Option<u64>,
    /// The same after this many bytes of entries, if that comes first.
    pub snapshot_log_bytes: Option<u64>,
    /// The most bytes a second of snapshots to each member; `None`: no limit.
    pub snapshot_bytes_per_second: Option<u64>,
    /// The most bytes a second relayed for each pair of other members.
    pub relay_bytes_per_second: Option<u64>,
    /// The most bytes that wait to be relayed for each pair of other members.
    pub relay_queue_bytes: Option<usize>,
    /// The longest frame between members, in bytes.
    pub frame_bytes_max: Option<usize>,
    /// The size of a log segment, in bytes.
    pub segment_bytes: Option<u64>,
    /// How much of the log is read when the member starts.
    pub verify_log: VerifyLog,
}

/// Where a member keeps its log and snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Storage {
    /// In memory: a restart is a new incarnation.
    Memory,
    /// In this directory.
    Directory(PathBuf),
}

impl ServeConfig {
    /// Reads the file at `path` and the files that it names. `overrides` take precedence over it.
    ///
    /// # Errors
    /// The first unreadable file, unknown key, missing key or contradiction.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Self, FileError> {
        load(path, overrides, &HttpOverrides::default()).map(|(config, _)| config)
    }

    fn of(settings: &Settings) -> Result<Self, FileError> {
        let topology = settings.read_topology()?;
        let cluster = settings.cluster.clone();
        let cluster = cluster.ok_or_else(|| missing("cluster", "cluster = \"NAME\""))?;
        check_cluster(&cluster)?;
        let security = settings.read_security()?;
        let http = complete_address("http", settings.http.as_deref(), super::HTTP_PORT)?
            .ok_or_else(|| missing("http", "http = \"127.0.0.1:7680\""))?;
        let config = Self {
            cluster,
            node: settings.node.ok_or_else(|| missing("node", "node = ID"))?,
            storage: settings.choose_storage()?,
            allow_memory_majority: settings.allow_memory_majority,
            listen: complete_address("listen", settings.listen.as_deref(), MEMBER_PORT)?,
            serving: settings.read_serving(&http)?,
            http,
            topology,
            security,
            secrets: settings.secrets.clone(),
            election_timeout: settings.election_timeout_ms.map(Duration::from_millis),
            heartbeat: settings.heartbeat_ms.map(Duration::from_millis),
            request_timeout: settings.request_timeout_ms.map(Duration::from_millis),
            idempotency_retention: settings.idempotency_retention_s.map(Duration::from_secs),
            snapshot_entries: settings.snapshot_entries,
            snapshot_log_bytes: settings.snapshot_log_bytes,
            snapshot_bytes_per_second: settings.snapshot_bytes_per_second,
            relay_bytes_per_second: settings.relay_bytes_per_second,
            relay_queue_bytes: settings.relay_queue_bytes,
            frame_bytes_max: settings.frame_bytes_max,
            segment_bytes: settings.segment_bytes,
            verify_log: settings.verify_log.unwrap_or_default(),
        };
        config.check_against_each_other()?;
        config.check_against_topology()?;
        Ok(config)
    }

    fn check_against_each_other(&self) -> Result<(), FileError> {
        let default = Config::new("", self.node, Topology::default(), Security::Insecure);
        let queue = self.relay_queue_bytes.unwrap_or(default.relay_queue_bytes_max);
        let frame = self.frame_bytes_max.unwrap_or(default.frame_bytes_max);
        if queue < frame {
            let problem = format!("{queue} is less than frame_bytes_max = {frame}");
            let mend = "raise it, or lower frame_bytes_max";
            return Err(FileError::new("relay_queue_bytes", problem, mend));
        }
        let election = self.election_timeout.unwrap_or(default.tick * default.election_ticks);
        let heartbeat = self.heartbeat.unwrap_or(default.tick * default.heartbeat_ticks);
        if heartbeat.saturating_mul(2) > election {
            let problem = "is more than half of election_timeout_ms: one late heartbeat would \
                           bring an election";
            let mend = "lower it, or raise election_timeout_ms";
            return Err(FileError::new("heartbeat_ms", problem, mend));
        }
        Ok(())
    }

    fn check_against_topology(&self) -> Result<(), FileError> {
        let Some(own) = self.topology.member(self.node) else {
            let problem = format!("there is no member {} in the topology", self.node);
            let mend = "add a [[members]] entry with this id, or correct it";
            return Err(FileError::new("node", problem, mend));
        };
        self.security.check(&self.topology, self.node).map_err(key_error)?;
        match (&self.listen, &own.address) {
            (None, Some(address)) => {
                let problem = format!(
                    "is missing, but the topology tells others to dial member {} at {address}",
                    self.node
                );
                let mend =
                    format!("add listen = \"{address}\", or remove member {}'s address", self.node);
                Err(FileError::new("listen", problem, mend))
            }
            (Some(listen), _) if *listen == self.http => {
                let mend = "give members and HTTP a port each";
                Err(FileError::new("http", "is the same address as listen", mend))
            }
            _ => Ok(()),
        }
    }
}

/// [`ServeConfig::load`], with the options of HTTP that it has no fields for.
pub(super) fn load(
    path: &Path,
    overrides: &Overrides,
    http: &HttpOverrides,
) -> Result<(ServeConfig, HttpOptions), FileError> {
    let text = read(path)?;
    let folder = path.parent().unwrap_or(Path::new(""));
    let loaded = Settings::parse(&text, folder, overrides, http).and_then(|settings| {
        let config = ServeConfig::of(&settings)?;
        let options = HttpOptions::of(&settings, &config);
        Ok((config, options))
    });
    loaded.map_err(|error| if error.file.is_some() { error } else { error.in_file(path) })
}

/// The error of a wrong public key, for the entry of the file to correct.
fn key_error(wrong: WrongKey) -> FileError {
    match wrong {
        WrongKey::Missing { member } => {
            let problem = "is missing, but links are sealed";
            let mend = "add key = \"holm-public-…\", as the member's `holm keygen` prints it";
            FileError::new(format!("members {member}: key"), problem, mend)
        }
        WrongKey::Other { member, own, named } => {
            let problem =
                format!("belongs to {own}, but the topology gives member {member} {named}");
            FileError::new("key", problem, "name the file of that member's key, or correct it")
        }
    }
}

fn missing(key: &str, example: &str) -> FileError {
    let (flag, variable) = (key.replace('_', "-"), variable(key));
    FileError::new(key, "is missing", format!("add {example} (or --{flag}, or {variable})"))
}

/// The address with `port`, if it has none.
fn complete_address(
    key: &str,
    address: Option<&str>,
    port: u16,
) -> Result<Option<String>, FileError> {
    let address = address.map(|text| with_port(text, port)).transpose();
    address.map_err(|problem| FileError::new(key, problem, ""))
}
