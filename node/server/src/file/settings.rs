//! The definitions of all settings of `holm serve`: [`Settings`].

use super::Memory;
use super::serving::{FileToken, Off};
use crate::member_thread::ThreadLayout;
use crate::{limits, units};
use clap::Args;
use holm_runtime::cluster::topology::{FileError, Island, Link, Member};
use holm_runtime::config::{Config, VerifyLog};
use serde::Deserialize;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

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
        pub(super) struct Settings {
            $($($(#[serde($($serde)*)])? pub(super) $name: $type,)*)*
            $(pub(super) $key: $value,)*
        }

        impl Settings {
            /// Checks that each numeric setting is within its bounds.
            fn check_bounds(&self) -> Result<(), FileError> {
                $($($(check_range(stringify!($name), self.$name, &$bounds)?;)?)*)*
                Ok(())
            }
        }

        #[cfg(test)]
        const FLAGS: &[&str] = &[$($(stringify!($name),)*)*];
        #[cfg(test)]
        const FILE_ONLY: &[&str] = &[$(stringify!($key),)*];

        /// Returns the name, default and bounds of each numeric setting.
        #[cfg(test)]
        fn numbers() -> Vec<(&'static str, String, String)> {
            vec![$($($((
                stringify!($name),
                $default.to_string(),
                tests::text_of(&<$type>::default(), $bounds),
            ),)?)*)*]
        }

        $(
            $(#[doc = $about])+
            #[derive(Args, Clone, Debug, Default)]
            $visibility struct $Flags {
                $(
                    $(#[doc = $help])+
                    #[arg(long, env = env_var_name(stringify!($name)), $($($arg)*)?)]
                    $visibility $name: $type,
                )*
                $(
                    /// The HTTP settings
                    #[command(flatten)]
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
        /// Maximum frame size on peer links; must be the same on all members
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
        /// Maximum concurrent HTTP connections
        #[arg(value_name = "N")]
        http_connections_max: Option<usize> = 1_024 in limits::CONNECTIONS;
        /// Maximum concurrent HTTP connections per client address
        #[arg(value_name = "N")]
        http_connections_per_address_max: Option<usize> = 768 in limits::CONNECTIONS;
        /// Maximum HTTP requests per second per client address
        #[arg(value_name = "N")]
        http_requests_per_second: Option<u32> = 10_000 in limits::REQUESTS_PER_SECOND;
        /// Timeout for the request line and headers, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        http_header_timeout_ms: Option<u64> = 10_000 in limits::TIMEOUT_MS;
        /// Timeout for the request body, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        http_body_timeout_ms: Option<u64> = 30_000 in limits::TIMEOUT_MS;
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
        http_idle_timeout_ms: Option<u64> = 75_000 in limits::TIMEOUT_MS;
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
        #[serde(deserialize_with = "super::proxy::deserialize_list")]
        no_proxy: Option<String>;
    }

    file only {
        insecure: bool;
        auth: Option<Off>;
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
    pub(super) fn parse(
        text: &str,
        directory: &Path,
        overrides: &Overrides,
        http: &HttpOverrides,
    ) -> Result<Self, FileError> {
        let mut settings: Self =
            toml::from_str(text).map_err(|error| FileError::toml(text, &error))?;
        if settings.storage.is_some() && settings.data_dir.is_some() {
            let problem = "contradicts storage = \"memory\", which keeps nothing on disk";
            return Err(FileError::new("data_dir", problem, "remove one of the two"));
        }
        if overrides.storage.is_some() && overrides.data_dir.is_some() {
            let problem = "HOLM_DATA_DIR and HOLM_STORAGE contradict each other";
            return Err(FileError::new("data_dir", problem, "unset one of the two"));
        }
        settings.resolve_paths(directory);
        if overrides.storage.is_some() || overrides.data_dir.is_some() {
            (settings.storage, settings.data_dir) = (None, None);
        }
        if overrides.topology.is_some() {
            settings.islands.clear();
            settings.members.clear();
            settings.links.clear();
        }
        overrides.override_in(&mut settings);
        http.override_in(&mut settings);
        settings.check_bounds()?;
        check_range("store_bytes_max", settings.store_bytes_max, &(1 << 10..=1 << 50))?;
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
pub(super) fn env_var_name(name: &str) -> &'static str {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::ServeConfig;
    use crate::limits::IDLE_TIMEOUT;
    use holm_runtime::config::Start;
    use std::collections::{BTreeMap, BTreeSet};
    use std::fmt::Debug;
    use std::time::Duration;

    const REQUIRED: &str = "cluster = \"a\"\nnode = 1\nstorage = \"memory\"\ninsecure = true\n\
    http = \"127.0.0.1\"\nmembers = [{ id = 1, island = \"here\" }]\n\
    islands = [{ name = \"here\" }]\n";

    /// Formats bounds as text. The first argument only determines their type.
    pub(super) fn text_of<T: Debug>(_: &Option<T>, bounds: RangeInclusive<T>) -> String {
        format!("{bounds:?}")
    }

    /// Returns the debug output of a configuration that has the required settings plus `line`.
    fn effective_config(line: &str) -> String {
        let (overrides, http) = (Overrides::default(), HttpOverrides::default());
        let text = format!("{REQUIRED}{line}");
        let settings = Settings::parse(&text, Path::new(""), &overrides, &http).expect("sound");
        let idle_timeout =
            settings.http_idle_timeout_ms.map_or(IDLE_TIMEOUT, Duration::from_millis);
        let config = ServeConfig::from_settings(&settings).expect("sound");
        let limits = config.serving.limits.clone();
        format!("{:?}, {limits:?}, {idle_timeout:?}", config.into_config(Start::Join))
    }

    #[test]
    fn settings_accept_units() {
        let parse = |text: &str, flag: &str| {
            let command = Overrides::augment_args(clap::Command::new("serve"));
            let matches = command.get_matches_from(["serve", "--request-timeout-ms", flag]);
            let overrides = clap::FromArgMatches::from_arg_matches(&matches).unwrap();
            Settings::parse(text, Path::new(""), &overrides, &HttpOverrides::default())
        };
        let text = "heartbeat_ms = 20\nsegment_bytes = '8 MiB'\nidempotency_retention_s = '1h'";
        let read = parse(text, "1.5s").unwrap();
        assert_eq!((read.heartbeat_ms, read.request_timeout_ms), (Some(20), Some(1500)));
        assert_eq!((read.segment_bytes, read.idempotency_retention_s), (Some(8 << 20), Some(3600)));
        let error = parse("\nsegment_bytes = '5s'", "1").err().expect("not a size");
        assert_eq!((error.line, error.key.as_str()), (Some(2), "segment_bytes"));
    }

    #[test]
    fn table_defaults_match_actual_defaults() {
        for (name, default, _) in numbers() {
            // The default rate limit exempts loopback clients, but an explicit value does not, so
            // the two configurations differ.
            let is_exempt = name == "http_requests_per_second";
            if !is_exempt && default != "no limit" {
                assert_eq!(
                    effective_config(&format!("{name} = {default}")),
                    effective_config(""),
                    "{name}"
                );
            }
        }
    }

    /// Returns the spellings of a number that the reference may use, such as 65,536, 64 KiB or
    /// 2^16.
    fn spellings(number: &str) -> Vec<String> {
        let value: u64 = number.parse().expect("a number");
        let groups = number.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
        let mut forms = vec![groups.collect::<Vec<_>>().join(",")];
        if value.is_power_of_two() {
            forms.push(format!("2^{}", value.ilog2()));
        }
        let units = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)].into_iter();
        let units = units.filter(|(_, bits)| value.trailing_zeros() >= *bits);
        forms.extend(units.map(|(unit, bits)| format!("{} {unit}", value >> bits)));
        forms
    }

    #[test]
    fn the_document_lists_each_setting_with_its_default_and_bounds() {
        let document = include_str!("../../docs/reference/configuration.md");
        let keys = document.split("\n## ").find(|section| section.starts_with("Keys\n"));
        let mut rows = BTreeMap::new();
        for row in keys.expect("keys").lines().filter(|line| line.starts_with("| `")) {
            let (names, rest) = row[2..].split_once(" | ").expect("three columns");
            rows.extend(names.split(", ").map(|name| (name.replace(['`', '[', ']'], ""), rest)));
        }
        for (name, default, bounds) in numbers() {
            let default =
                if default == "no limit" { default } else { spellings(&default).remove(0) };
            let (low, high) = bounds.split_once("..=").expect("two ends");
            let (lows, highs) = (spellings(low), spellings(high));
            let row = rows[name];
            let has_bounds = lows
                .iter()
                .any(|low| highs.iter().any(|high| row.contains(&format!(" {low} to {high}"))));
            let is_right = has_bounds && row.starts_with(&format!("{default} | "));
            assert!(is_right, "{name} is {default}, {bounds}, but in the document {row}");
        }
        // In the reference, a star marks the file-only keys. The topology keys are on a separate
        // page.
        let in_file = FILE_ONLY.iter().filter(|key| !["islands", "members", "links"].contains(key));
        let expected = FLAGS.iter().map(|name| (*name).to_owned());
        let expected: BTreeSet<_> = expected.chain(in_file.map(|key| format!("{key}*"))).collect();
        assert_eq!(rows.into_keys().collect::<BTreeSet<_>>(), expected);
    }
}
