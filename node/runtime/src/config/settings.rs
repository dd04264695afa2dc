//! The definitions of all settings of `holm.toml`: [`Settings`]. The library and `holm serve` share
//! them, and the latter adds flags and environment variables.

mod member;
mod proxy;
mod values;

pub use member::{count_ticks, missing_setting, with_default_port};
pub use values::{FileToken, Memory, Off, ThreadLayout, TokenRole};

use crate::cluster::topology::{FileError, Island, Link, Member};
use crate::config::{Config, VerifyLog, units};
use serde::Deserialize;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// The bounds of `http_connections_max` and `http_connections_per_address_max`, in connections.
pub const CONNECTIONS: RangeInclusive<usize> = 1..=65_536;
/// The bounds of `http_requests_per_second`, in requests.
pub const REQUESTS_PER_SECOND: RangeInclusive<u32> = 1..=1_000_000;
/// The bounds of `http_header_timeout_ms` and `http_body_timeout_ms`, in milliseconds.
pub const TIMEOUT_MS: RangeInclusive<u64> = 100..=600_000;
/// The bounds of `store_bytes_max`, in bytes (1 KiB to 1 PiB).
const STORE_BYTES: RangeInclusive<u64> = 1 << 10..=1 << 50;

/// Generates [`Settings`] and the clap flag structs from one table. The table has a struct for each
/// group of flags, followed by the keys that exist only in the file. Each row has this form:
///
/// ```text
/// /// Help text of the flag
/// #[arg(further clap options)]
/// #[serde(further serde options)]
/// name: Type = default in bounds, pub BOUNDS;
/// ```
///
/// The TOML key is `name`, the flag is `--name` and the variable is `HOLM_NAME`. Numeric settings
/// have a default and bounds. `BOUNDS`, if present, names a public constant for the bounds.
macro_rules! settings {
    (
        $(
            $(#[doc = $about:literal])+
            $visibility:vis struct $Flags:ident {
                $(
                    $(#[doc = $help:literal])+
                    $(#[arg($($arg:tt)*)])?
                    $(#[serde($($serde:tt)*)])?
                    $name:ident: $type:ty
                    $(= $default:literal in $bounds:expr $(, pub $BOUNDS:ident)?)?;
                )*
                $(flatten $group:ident: $Group:ident;)?
            }
        )*
        file only { $($key:ident: $value:ty;)* }
    ) => {
        /// A member's raw settings: the keys of its configuration file, overridden by flags and
        /// environment variables.
        #[derive(Default, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        #[allow(missing_docs, reason = "see the flags")]
        pub struct Settings {
            $($($(#[serde($($serde)*)])? pub $name: $type,)*)*
            $(pub $key: $value,)*
        }

        impl Settings {
            /// Checks that each numeric setting is within its bounds.
            fn check_bounds(&self) -> Result<(), FileError> {
                $($($(check_range(stringify!($name), self.$name, &$bounds)?;)?)*)*
                Ok(())
            }
        }

        /// The settings that have a flag.
        pub const FLAGS: &[&str] = &[$($(stringify!($name),)*)*];
        /// The other settings.
        pub const FILE_ONLY: &[&str] = &[$(stringify!($key),)*];

        /// Returns the name, default and bounds of each numeric setting.
        #[cfg(feature = "testing")]
        pub fn numbers() -> Vec<(&'static str, String, String)> {
            // The first argument only determines the type of the bounds.
            fn text_of<T: std::fmt::Debug>(_: &Option<T>, bounds: RangeInclusive<T>) -> String {
                format!("{bounds:?}")
            }
            vec![$($($((
                stringify!($name),
                $default.to_string(),
                text_of(&<$type>::default(), $bounds),
            ),)?)*)*]
        }

        $(
            $(#[doc = $about])+
            #[derive(Clone, Debug, Default)]
            #[cfg_attr(feature = "clap", derive(clap::Args))]
            $visibility struct $Flags {
                $(
                    $(#[doc = $help])+
                    #[cfg_attr(feature = "clap", arg(
                        long, env = env_var_name(stringify!($name)), $($($arg)*)?
                    ))]
                    $visibility $name: $type,
                )*
                $(
                    /// The HTTP settings
                    #[cfg_attr(feature = "clap", command(flatten))]
                    $visibility $group: $Group,
                )?
            }

            impl $Flags {
                /// Overwrites the settings that were given as a flag or environment variable.
                fn override_in(&self, settings: &mut Settings) {
                    $(if self.$name != <$type>::default() {
                        settings.$name.clone_from(&self.$name);
                    })*
                    $(self.$group.override_in(settings);)?
                }
            }

            $($($(
                #[doc = concat!("The bounds of `", stringify!($name), "`.")]
                pub const $BOUNDS: RangeInclusive<u64> = $bounds;
            )?)?)*
        )*
    };
}

settings! {
    /// The flags and environment variables that override the configuration file. A flag takes
    /// precedence over its variable.
    pub struct Overrides {
        /// Cluster name
        #[arg(value_name = "NAME")]
        cluster: Option<String>;
        /// This member's id
        #[arg(value_name = "ID")]
        node: Option<u64>;
        /// Directory for the log and snapshots
        #[arg(value_name = "DIR", conflicts_with = "storage")]
        data_dir: Option<PathBuf>;
        /// Use in-memory storage instead of a data directory
        #[arg(value_name = "memory")]
        storage: Option<Memory>;
        /// Allow forming a cluster in which a majority of voters use in-memory storage
        allow_memory_majority: bool;
        /// Address to accept peer connections on [default port: 7600]
        #[arg(value_name = "HOST:PORT")]
        listen: Option<String>;
        /// Address to serve HTTP on [default port: 7680]
        #[arg(value_name = "HOST:PORT")]
        http: Option<String>;
        /// Topology file, replacing the topology of the configuration file
        #[arg(value_name = "FILE")]
        topology: Option<PathBuf>;
        /// File containing the cluster's shared secrets
        #[arg(value_name = "FILE")]
        secrets: Option<PathBuf>;
        /// File containing this member's private key
        #[arg(value_name = "FILE")]
        key: Option<PathBuf>;
        /// Election timeout, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        election_timeout_ms: Option<u64> = 150 in 10..=600_000, pub ELECTION_TIMEOUT_MS;
        /// Heartbeat interval, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        heartbeat_ms: Option<u64> = 30 in 1..=300_000, pub HEARTBEAT_MS;
        /// Default request timeout, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        request_timeout_ms: Option<u64> = 5_000 in 1..=60_000, pub REQUEST_TIMEOUT_MS;
        /// Retention of idempotency keys, in seconds
        #[arg(value_name = "S", value_parser = units::parse_s)]
        #[serde(deserialize_with = "units::deserialize_s")]
        idempotency_retention_s: Option<u64> = 600 in 1..=2_592_000, pub IDEMPOTENCY_RETENTION_S;
        /// Take a snapshot and compact the log after this many entries
        #[arg(value_name = "N")]
        snapshot_entries: Option<u64> = 50_000 in 1..=1_000_000_000, pub SNAPSHOT_ENTRIES;
        /// Take a snapshot after this many bytes of entries, if reached first
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        snapshot_log_bytes: Option<u64> = 67_108_864 in 4_096..=1 << 40, pub SNAPSHOT_LOG_BYTES;
        /// Rate limit for sending snapshots, per member [default: no limit]
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        snapshot_bytes_per_second: Option<u64> = "no limit" in Config::BYTES_PER_SECOND;
        /// Rate limit for relaying, per pair of other members
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        relay_bytes_per_second: Option<u64> = 16_777_216 in Config::BYTES_PER_SECOND;
        /// Size of the relay queue, per pair of other members
        #[arg(value_name = "BYTES", value_parser = units::parse_buffer_size)]
        #[serde(deserialize_with = "units::deserialize_buffer_size")]
        relay_queue_bytes: Option<usize> = 4_194_304 in Config::RELAY_QUEUE_BYTES;
        /// Maximum frame size on peer links; a sender uses the smallest value on the path
        #[arg(value_name = "BYTES", value_parser = units::parse_buffer_size)]
        #[serde(deserialize_with = "units::deserialize_buffer_size")]
        frame_bytes_max: Option<usize> = 131_072 in Config::FRAME_BYTES;
        /// Size of a log segment
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        segment_bytes: Option<u64> = 67_108_864 in 8 << 20..=1 << 30, pub SEGMENT_BYTES;
        /// Verify the whole log at startup, or only its tail
        #[arg(value_name = "all|tail", hide_possible_values = true)]
        verify_log: Option<VerifyLog>;
        flatten serving: ServingOverrides;
    }

    /// The flags and environment variables of the HTTP API.
    pub struct ServingOverrides {
        /// TLS certificate chain for HTTP (PEM)
        #[arg(value_name = "FILE")]
        tls_cert: Option<PathBuf>;
        /// Private key of the TLS certificate (PEM)
        #[arg(value_name = "FILE")]
        tls_key: Option<PathBuf>;
        /// Require HTTP client certificates signed by a CA in this file (PEM)
        #[arg(value_name = "FILE")]
        tls_client_ca: Option<PathBuf>;
        /// Serve all clients without authentication; contradicts tokens and client certificates
        #[arg(value_name = "off", hide_possible_values = true)]
        auth: Option<Off>;
        /// Maximum concurrent HTTP connections
        #[arg(value_name = "N")]
        http_connections_max: Option<usize> = 1_024 in CONNECTIONS;
        /// Maximum concurrent HTTP connections per client address
        #[arg(value_name = "N")]
        http_connections_per_address_max: Option<usize> = 768 in CONNECTIONS;
        /// Maximum HTTP requests per second per client address
        #[arg(value_name = "N")]
        http_requests_per_second: Option<u32> = 10_000 in REQUESTS_PER_SECOND;
        /// Timeout for the request line and headers, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        http_header_timeout_ms: Option<u64> = 10_000 in TIMEOUT_MS;
        /// Timeout for the request body, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        http_body_timeout_ms: Option<u64> = 30_000 in TIMEOUT_MS;
        /// Give each member the host name app-ID.DOMAIN, and route requests by host
        #[arg(value_name = "DOMAIN")]
        hosts_domain: Option<String>;
        /// Redirect a request for a key to the owner's host instead of forwarding it
        #[arg(value_name = "SCHEME[:PORT]")]
        hosts_redirect: Option<String>;
    }

    /// Flags added after the first release. They can't be in the structs above, which released
    /// programs construct field by field.
    pub struct HttpOverrides {
        /// Size limit of the store, such as 2GiB [default: derived from the available memory]
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        store_bytes_max: Option<u64>;
        /// Priority as leader, 0 to 100; the healthy voter with the highest one leads
        #[arg(value_name = "N")]
        priority: Option<u64> = 50 in 0..=100;
        /// Whether timeouts and windows follow the measured links [default: true]
        #[arg(value_name = "true|false", hide_possible_values = true)]
        adaptive_timeouts: Option<bool>;
        /// Timeout for idle HTTP connections, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        http_idle_timeout_ms: Option<u64> = 75_000 in TIMEOUT_MS;
        /// Whether HTTP shares the member's thread; auto shares it on one or two cores
        #[arg(value_name = "auto|shared|separate", hide_possible_values = true)]
        thread_layout: Option<ThreadLayout>;
        flatten outbound: ProxyOverrides;
    }

    /// The flags and environment variables of the outbound proxy.
    pub struct ProxyOverrides {
        /// Dial other islands through this HTTP or SOCKS5 proxy, such as socks5://proxy:1080
        #[arg(value_name = "URL", hide_env_values = true)]
        proxy: Option<String>;
        /// File containing USER:PASSWORD for the proxy
        #[arg(value_name = "FILE")]
        proxy_credentials: Option<PathBuf>;
        /// Domains, addresses and CIDR ranges to dial without the proxy
        #[arg(value_name = "HOST,HOST")]
        #[serde(deserialize_with = "proxy::deserialize_list")]
        no_proxy: Option<String>;
    }

    file only {
        insecure: bool;
        tls: Option<Off>;
        http_origins: Vec<String>;
        tokens: Vec<FileToken>;
        islands: Vec<Island>;
        members: Vec<Member>;
        links: Vec<Link>;
    }
}

impl Settings {
    /// Parses the configuration file's `text`, applies the overrides and checks the bounds. Paths
    /// in the file are relative to `directory`, and paths in overrides are relative to the working
    /// directory.
    pub fn parse(
        text: &str,
        directory: &Path,
        overrides: &Overrides,
        http: &HttpOverrides,
    ) -> Result<Self, FileError> {
        let mut settings: Self =
            toml::from_str(text).map_err(|error| syntax_error(text, &error))?;

        if settings.storage.is_some() && settings.data_dir.is_some() {
            let problem = "contradicts storage = \"memory\", which keeps nothing on disk";
            return Err(FileError::new("data_dir", problem, "remove one of the two"));
        }
        if overrides.storage.is_some() && overrides.data_dir.is_some() {
            let problem = "HOLM_DATA_DIR and HOLM_STORAGE contradict each other";
            return Err(FileError::new("data_dir", problem, "unset one of the two"));
        }

        settings.resolve_paths(directory);

        // An override also replaces the keys of the file that would contradict it.
        if overrides.storage.is_some() || overrides.data_dir.is_some() {
            settings.storage = None;
            settings.data_dir = None;
        }
        if overrides.topology.is_some() {
            settings.islands.clear();
            settings.members.clear();
            settings.links.clear();
        }
        overrides.override_in(&mut settings);
        http.override_in(&mut settings);

        settings.check_bounds()?;
        check_range("store_bytes_max", settings.store_bytes_max, &STORE_BYTES)?;
        Ok(settings)
    }

    /// Makes the relative paths of the configuration file relative to the file's `directory`.
    fn resolve_paths(&mut self, directory: &Path) {
        // Leave an empty `data_dir` empty, so that it is reported as an error instead of resolving
        // to the file's directory.
        let data_dir = self.data_dir.iter_mut().filter(|path| !path.as_os_str().is_empty());
        let files = [
            &mut self.topology,
            &mut self.secrets,
            &mut self.key,
            &mut self.tls_cert,
            &mut self.tls_key,
            &mut self.tls_client_ca,
            &mut self.proxy_credentials,
        ];

        for path in data_dir.chain(files.into_iter().flatten()) {
            *path = directory.join(&path);
        }
    }
}

/// Returns the name of a setting's environment variable. The string is leaked, because clap needs a
/// `'static` name.
fn env_var_name(name: &str) -> &'static str {
    format!("HOLM_{}", name.to_uppercase()).leak()
}

/// Checks that the setting `name`, if set, is within `bounds`.
fn check_range<T: PartialOrd + Display>(
    name: &str,
    value: Option<T>,
    bounds: &RangeInclusive<T>,
) -> Result<(), FileError> {
    match value {
        Some(value) if !bounds.contains(&value) => {
            let problem = format!("{value} is out of bounds");
            let hint = format!("choose {} to {}", bounds.start(), bounds.end());
            Err(FileError::new(name, problem, hint))
        }
        _ => Ok(()),
    }
}

/// Converts an error of the parser. A generated file ends with `[[tokens]]`, so a setting that is
/// appended to it becomes an unknown field of the last token, and gets a hint.
fn syntax_error(text: &str, error: &toml::de::Error) -> FileError {
    let error = FileError::toml(text, error);

    let earlier_lines = text.lines().take(error.line.unwrap_or(0).saturating_sub(1));
    let table = earlier_lines.map(str::trim).filter(|line| line.starts_with('[')).last();
    let is_in_token = table.is_some_and(|header| header.starts_with("[[tokens]]"));
    let is_setting = FLAGS.iter().chain(FILE_ONLY).any(|name| *name == error.key);
    if is_in_token && is_setting {
        return FileError { hint: "move it above the first [[tokens]]".into(), ..error };
    }
    error
}
