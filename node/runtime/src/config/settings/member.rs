//! Converts the settings into a member's [`Config`].

use super::{ELECTION_TIMEOUT_MS, Memory, Settings, env_var_name};
use crate::cluster::topology::{FileError, MEMBER_PORT, Topology, with_port};
use crate::config::secrets::load_security;
use crate::config::security::Security;
use crate::config::text::read;
use crate::config::time::millis;
use crate::config::{Config, Listen, Storage};
use std::path::Path;

/// The longest heartbeat interval that is a tick shorter than the default election timeout.
const SHORT_HEARTBEAT_MS_MAX: u64 = 140;
/// The default election timeout for any longer interval, in heartbeats.
const HEARTBEATS_PER_TIMEOUT: u64 = 3;

impl Config {
    /// Reads a member directory that [`init`](Self::init), `holm init` or `holm join` has written,
    /// such as `cluster/node1`. Its `holm.toml` has the same keys as for `holm serve`. Those of the
    /// HTTP API and `store_bytes_max` have no effect here, and no environment variable is read.
    ///
    /// # Errors
    /// Returns an error that names the first invalid file and the offending key.
    pub fn from_dir(directory: impl AsRef<Path>) -> Result<Self, FileError> {
        let directory = directory.as_ref();
        Settings::load_dir(directory, |settings| settings.to_config(directory))
    }
}

impl Settings {
    /// Returns the member's configuration, and reads the files that the settings name. `directory`
    /// is the member's.
    pub fn to_config(&self, directory: &Path) -> Result<Config, FileError> {
        let topology = self.read_topology()?;
        let cluster = self.cluster.as_ref();
        let cluster = cluster.ok_or_else(|| missing_setting("cluster", "cluster = \"NAME\""))?;
        let node = self.node.ok_or_else(|| missing_setting("node", "node = ID"))?;
        let security = self.read_security()?;

        let listen = with_default_port("listen", self.listen.as_deref(), MEMBER_PORT)?;
        let mut config = Config {
            listen: listen.map(Listen::Address),
            proxy: self.read_proxy()?,
            storage: self.choose_storage()?,
            allow_memory_majority: self.allow_memory_majority,
            directory: Some(directory.into()),
            ..Config::new(cluster, node, topology, security)
        };

        self.set_fields(&mut config);
        if let Some(timeout_ms) = self.choose_election_timeout_ms() {
            config.election_ticks = to_ticks(timeout_ms);
        }
        Ok(config)
    }

    /// Returns `election_timeout_ms`, or else the timeout that a long `heartbeat_ms` implies.
    #[must_use]
    pub fn choose_election_timeout_ms(&self) -> Option<u64> {
        // The default timeout could expire between two such heartbeats, and cause elections.
        let heartbeat = self.heartbeat_ms.filter(|ms| *ms > SHORT_HEARTBEAT_MS_MAX);
        let derived = heartbeat.map(|ms| ms.saturating_mul(HEARTBEATS_PER_TIMEOUT));
        self.election_timeout_ms.or(derived.map(|ms| ms.min(*ELECTION_TIMEOUT_MS.end())))
    }

    /// Selects disk or in-memory storage from the `data_dir` and `storage` settings.
    fn choose_storage(&self) -> Result<Storage, FileError> {
        let path = match (&self.data_dir, self.storage) {
            (Some(path), _) => path,
            (None, Some(Memory::Memory)) => return Ok(Storage::Memory),
            (None, None) => {
                return Err(missing_setting(
                    "data_dir",
                    "data_dir = \"DIR\" or storage = \"memory\"",
                ));
            }
        };

        if path.as_os_str().is_empty() {
            return Err(FileError::new("data_dir", "is empty", "specify a directory"));
        }

        // If `data_dir` comes from an environment file with CRLF line endings, the path ends with a
        // carriage return, and the member would start without its data in a new directory. Accept
        // such a path only if the directory already exists.
        if path.as_os_str().as_encoded_bytes().ends_with(b"\r") && !path.exists() {
            let problem = format!("{path:?} ends with a carriage return");
            let hint = "save the file that sets it with Unix line endings";
            return Err(FileError::new("data_dir", problem, hint));
        }
        Ok(Storage::Disk(path.clone()))
    }

    /// Loads the shared secrets and private key for peer links, unless `insecure = true` is set.
    fn read_security(&self) -> Result<Security, FileError> {
        match (self.insecure, &self.secrets, &self.key) {
            (true, None, None) => Ok(Security::Insecure),
            (true, secrets, _) => {
                let key = if secrets.is_some() { "secrets" } else { "key" };
                let problem = "contradicts insecure = true, which disables encryption";
                Err(FileError::new(key, problem, "remove one of the two"))
            }
            (false, Some(secrets), Some(key)) => load_security(secrets, key),
            (false, None, _) => {
                let missing = missing_setting("secrets", "secrets = \"FILE\"");
                let hint =
                    format!("{}, as generated by `holm init`; or {INSECURE_HINT}", missing.hint);
                Err(FileError { hint, ..missing })
            }
            (false, Some(_), None) => Err(missing_setting("key", "key = \"FILE\"")),
        }
    }

    /// Returns the topology, which is either inline in the configuration file or in the file named
    /// by `topology`.
    pub fn read_topology(&self) -> Result<Topology, FileError> {
        let inline = Topology {
            islands: self.islands.clone(),
            members: self.members.clone(),
            links: self.links.clone(),
        };
        let has_entries = inline != Topology::default();

        match &self.topology {
            Some(_) if has_entries => {
                let problem = "names a file, but [[islands]], [[members]] or [[links]] are also \
                               defined inline";
                Err(FileError::new("topology", problem, "keep one of the two"))
            }
            Some(path) => Topology::parse(&read(path)?).map_err(|error| error.in_file(path)),
            None if has_entries => inline.check().map(|()| inline),
            None => {
                let example = "topology = \"FILE\" or [[islands]] and [[members]] entries";
                Err(missing_setting("topology", example))
            }
        }
    }
}

/// Converts milliseconds to ticks, rounded up.
pub(super) fn to_ticks(duration_ms: u64) -> u32 {
    let ticks = duration_ms.div_ceil(millis(Config::DEFAULT_TICK));
    u32::try_from(ticks).unwrap_or(u32::MAX)
}

/// Narrows a priority. The setting has a wider type, so that each error can state its bounds.
pub(super) fn to_priority(priority: u64) -> u8 {
    u8::try_from(priority).unwrap_or(u8::MAX)
}

const INSECURE_HINT: &str = "add insecure = true to accept that anyone who can reach `listen` or \
                             intercept the traffic can read and change all data";

/// Builds the error for a missing required setting, with a hint that names its TOML key, flag and
/// variable.
pub fn missing_setting(key: &str, example: &str) -> FileError {
    let flag = key.replace('_', "-");
    let variable = env_var_name(key);
    FileError::new(key, "is missing", format!("add {example} (or --{flag}, or {variable})"))
}

/// Appends the default `port` to an address that has none. `key` names the setting in errors.
pub fn with_default_port(
    key: &str,
    address: Option<&str>,
    port: u16,
) -> Result<Option<String>, FileError> {
    let address = address.map(|text| with_port(text, port)).transpose();
    address.map_err(|problem| FileError::new(key, problem, ""))
}
