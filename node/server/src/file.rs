//! The configuration of `holm serve`. [`ServeConfig`] merges the TOML file, environment variables
//! and flags, and validates the result. The runtime's `config::settings` defines all settings.

pub(crate) mod serving;

use crate::tls::WithCertificates;
use holm_runtime::cluster::topology::{FileError, MEMBER_PORT, Topology};
pub use holm_runtime::config::secrets;
use holm_runtime::config::security::{Security, WrongKey};
pub use holm_runtime::config::settings::{
    ELECTION_TIMEOUT_MS, HEARTBEAT_MS, HttpOverrides, IDEMPOTENCY_RETENTION_S, Memory, Overrides,
    ProxyOverrides, REQUEST_TIMEOUT_MS, SEGMENT_BYTES, SNAPSHOT_ENTRIES, SNAPSHOT_LOG_BYTES,
    ServingOverrides,
};
use holm_runtime::config::settings::{Off, Settings, missing_setting, with_default_port};
pub use holm_runtime::config::setup::check_cluster_name;
pub use holm_runtime::config::text::{self, read};
use holm_runtime::config::{Config, VerifyLog};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use serving::fuzz_settings;
pub use serving::{HttpOptions, Serving};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The maximum length of a cluster name, in bytes.
pub const CLUSTER_BYTES_MAX: usize = holm_runtime::config::setup::CLUSTER_BYTES_MAX;

/// The validated configuration of one `holm serve` member. A tuning field that is `None` uses the
/// library's default.
#[derive(Clone, Debug)]
pub struct ServeConfig {
    /// The cluster name. Connections from members of another cluster are rejected.
    pub cluster: String,
    /// This member's id in the topology.
    pub node: u64,
    /// The storage for the log and the snapshots.
    pub storage: Storage,
    /// The directory of the configuration file, in which `holm init` marks the member as new.
    pub directory: Option<PathBuf>,
    /// Whether a cluster may be formed although a majority of voters use in-memory storage.
    pub allow_memory_majority: bool,
    /// The `host:port` on which peer connections are accepted, or `None` if this member only dials.
    pub listen: Option<String>,
    /// The `host:port` of the HTTP API.
    pub http: String,
    /// The authentication, TLS and limit settings of the HTTP API.
    pub serving: Serving,
    /// The cluster's islands, members and links.
    pub topology: Topology,
    /// The authentication and encryption of peer links.
    pub security: Security,
    /// The file from which the shared secrets were read, or `None` if peer links are insecure.
    pub secrets: Option<PathBuf>,
    /// The time without contact from a leader after which the member starts an election.
    pub election_timeout: Option<Duration>,
    /// The interval between the leader's heartbeats.
    pub heartbeat: Option<Duration>,
    /// The timeout of a request that does not specify its own.
    pub request_timeout: Option<Duration>,
    /// The time for which an idempotency key is remembered. Only time during which the cluster has
    /// a leader counts.
    pub idempotency_retention: Option<Duration>,
    /// The number of entries after which a snapshot is taken and the log is compacted.
    pub snapshot_entries: Option<u64>,
    /// The number of entry bytes after which a snapshot is taken, if reached before
    /// `snapshot_entries`.
    pub snapshot_log_bytes: Option<u64>,
    /// The rate limit for sending a snapshot to one member, in bytes per second. `None` means no
    /// limit.
    pub snapshot_bytes_per_second: Option<u64>,
    /// The rate limit for relaying between one pair of other members, in bytes per second.
    pub relay_bytes_per_second: Option<u64>,
    /// The size of the relay queue for one pair of other members, in bytes.
    pub relay_queue_bytes: Option<usize>,
    /// The maximum size of a frame on a peer link, in bytes.
    pub frame_bytes_max: Option<usize>,
    /// The size of a log segment, in bytes.
    pub segment_bytes: Option<u64>,
    /// Whether the whole log or only its tail is verified at startup.
    pub verify_log: VerifyLog,
}

/// The storage for a member's log and snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Storage {
    /// In-memory storage. Each restart creates a new incarnation of the member.
    Memory,
    /// Durable storage in the given directory.
    Directory(PathBuf),
}

impl ServeConfig {
    /// Loads the configuration file at `path` and the files that it references. `overrides` take
    /// precedence over the file.
    ///
    /// # Errors
    /// Returns the first unreadable file, unknown key, missing key or conflict between settings.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Self, FileError> {
        load(path, overrides, &HttpOverrides::default()).map(|(config, _)| config)
    }

    /// Builds and validates the configuration from merged settings, reading the topology, key and
    /// certificate files.
    fn from_settings(settings: &Settings) -> Result<WithCertificates<Self>, FileError> {
        let topology = settings.read_topology()?;

        let cluster = settings.cluster.clone();
        let cluster = cluster.ok_or_else(|| missing_setting("cluster", "cluster = \"NAME\""))?;
        check_cluster_name(&cluster)?;

        let security = settings.read_security()?;
        let http = with_default_port(
            "http",
            settings.http.as_deref(),
            holm_runtime::config::setup::HTTP_PORT,
        )?
        .ok_or_else(|| missing_setting("http", "http = \"127.0.0.1:7680\""))?;
        let WithCertificates { config: serving, certificates } =
            serving::read_serving(settings, &http)?;

        let config = Self {
            cluster,
            node: settings.node.ok_or_else(|| missing_setting("node", "node = ID"))?,
            storage: match settings.choose_storage()? {
                holm_runtime::Storage::Disk(path) => Storage::Directory(path),
                holm_runtime::Storage::Memory => Storage::Memory,
            },
            directory: None,
            allow_memory_majority: settings.allow_memory_majority,
            listen: with_default_port("listen", settings.listen.as_deref(), MEMBER_PORT)?,
            serving,
            http,
            topology,
            security,
            secrets: settings.secrets.clone(),
            election_timeout: settings.choose_election_timeout_ms().map(Duration::from_millis),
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

        config.check_consistency()?;
        config.check_against_topology()?;
        Ok(WithCertificates { config, certificates })
    }

    /// Checks that a relay queue holds at least one frame, and that the heartbeat interval is at
    /// most half the election timeout.
    fn check_consistency(&self) -> Result<(), FileError> {
        // This placeholder configuration only supplies the library's defaults.
        let default = Config::new("", self.node, Topology::default(), Security::Insecure);

        let queue = self.relay_queue_bytes.unwrap_or(default.relay_queue_bytes_max);
        let frame = self.frame_bytes_max.unwrap_or(default.frame_bytes_max);
        if queue < frame {
            let problem = format!("{queue} is less than frame_bytes_max = {frame}");
            let hint = "raise it, or lower frame_bytes_max";
            return Err(FileError::new("relay_queue_bytes", problem, hint));
        }

        let election = self.election_timeout.unwrap_or(default.tick * default.election_ticks);
        let heartbeat = self.heartbeat.unwrap_or(default.tick * default.heartbeat_ticks);
        if heartbeat.saturating_mul(2) > election {
            let problem = "is more than half of election_timeout_ms: one late heartbeat would \
                           trigger an election";
            let hint = "lower it, or raise election_timeout_ms";
            return Err(FileError::new("heartbeat_ms", problem, hint));
        }
        Ok(())
    }

    /// Checks that the topology contains this member with a matching public key, that the member
    /// listens if it has an advertised address, and that the peer and HTTP addresses differ.
    fn check_against_topology(&self) -> Result<(), FileError> {
        let Some(member) = self.topology.member(self.node) else {
            let problem = format!("there is no member {} in the topology", self.node);
            let hint = "add a [[members]] entry with this id, or correct it";
            return Err(FileError::new("node", problem, hint));
        };
        self.security.check(&self.topology, self.node).map_err(key_error)?;

        match (&self.listen, &member.address) {
            (None, Some(address)) => {
                let problem = format!(
                    "is missing, but the topology tells others to dial member {} at {address}",
                    self.node
                );
                let hint =
                    format!("add listen = \"{address}\", or remove member {}'s address", self.node);
                Err(FileError::new("listen", problem, hint))
            }
            (Some(listen), _) if *listen == self.http => {
                let hint = "use different ports for members and HTTP";
                Err(FileError::new("http", "is the same address as listen", hint))
            }
            _ => Ok(()),
        }
    }
}

/// Like [`ServeConfig::load`], but also returns the HTTP options for which `ServeConfig` has no
/// fields.
pub fn load(
    path: &Path,
    overrides: &Overrides,
    http: &HttpOverrides,
) -> Result<(ServeConfig, HttpOptions), FileError> {
    load_with_auth(path, overrides, http, None)
}

/// Like [`load`], with `auth = "off"` as the default for a file without authentication.
pub fn load_without_auth(
    path: &Path,
    overrides: &Overrides,
    http: &HttpOverrides,
) -> Result<(ServeConfig, HttpOptions), FileError> {
    load_with_auth(path, overrides, http, Some(Off::Off))
}

/// Loads the configuration. `auth` applies unless the file has tokens or client CAs.
fn load_with_auth(
    path: &Path,
    overrides: &Overrides,
    http: &HttpOverrides,
    auth: Option<Off>,
) -> Result<(ServeConfig, HttpOptions), FileError> {
    let text = read(path)?;
    let directory = path.parent().unwrap_or(Path::new(""));
    let result = Settings::parse(&text, directory, overrides, http).and_then(|mut settings| {
        if settings.tokens.is_empty() && settings.tls_client_ca.is_none() {
            settings.auth = settings.auth.or(auth);
        }

        let WithCertificates { config, certificates } = ServeConfig::from_settings(&settings)?;
        let config = ServeConfig { directory: Some(directory.into()), ..config };
        let options = HttpOptions::from_settings(&settings, &config, certificates)?;
        Ok((config, options))
    });

    // Attribute the error to the configuration file, unless it already names another file.
    result.map_err(|error| if error.file.is_some() { error } else { error.in_file(path) })
}

/// Converts a missing or mismatched public key into an error that names the configuration key to
/// fix.
fn key_error(mismatch: WrongKey) -> FileError {
    match mismatch {
        WrongKey::Missing { member } => {
            let problem = "is missing, but links are encrypted";
            let hint = "add key = \"holm-public-…\", as printed by the member's `holm keygen`";
            FileError::new(format!("members {member}: key"), problem, hint)
        }
        // The member's key file does not match the public key in the topology.
        WrongKey::Other { member, own: actual, named: expected } => {
            let problem =
                format!("belongs to {actual}, but the topology gives member {member} {expected}");
            FileError::new(
                "key",
                problem,
                "specify that member's key file, or correct the topology",
            )
        }
    }
}

#[cfg(test)]
mod tests;
