//! The table of all settings of `holm.toml`. One row defines a setting's key, flag, variable,
//! bounds, and field of [`Config`]. The library and `holm serve` share the table, and only the
//! latter reads flags and variables.

mod member;
mod parse;
mod proxy;
mod values;

pub use member::{missing_setting, with_default_port};
pub use values::{FileToken, Memory, Off, ThreadLayout, TokenRole};

use crate::cluster::topology::{FileError, Island, Link, Member};
use crate::config::{Config, VerifyLog, units};
use member::{to_priority, to_ticks};
use serde::Deserialize;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// The bounds of `http_connections_max` and `http_connections_per_address_max`.
pub const CONNECTIONS: RangeInclusive<usize> = 1..=65_536;
/// The bounds of the HTTP timeouts, in milliseconds.
const HTTP_TIMEOUT_MS: RangeInclusive<u64> = 100..=600_000;
/// The bounds of `election_timeout_ms`.
const ELECTION_TIMEOUT_MS: RangeInclusive<u64> = 10..=600_000;

/// Generates [`Settings`] and the structs of flags from one table. Each row has this form:
///
/// ```text
/// /// Help text of the flag
/// #[arg(further clap options)]
/// #[serde(further serde options)]
/// name: Option<Type>, in BOUNDS => field via function;
/// ```
///
/// The TOML key is `name`, the flag is `--name` and the variable is `HOLM_NAME`. Each number has
/// bounds. `=> field` stores the value in that field of [`Config`], and `via function` converts it
/// first. A setting that is absent keeps the default of [`Config::new`].
///
/// A row without a field belongs to the server, or is combined with others in
/// [`Settings::to_config`].
macro_rules! settings {
    (
        $(
            $(#[doc = $about:literal])+
            pub struct $Flags:ident {
                $(
                    $(#[doc = $help:literal])+
                    $(#[arg($($arg:tt)*)])?
                    $(#[serde($($serde:tt)*)])?
                    $name:ident: $type:ty $(, in $bounds:expr)?
                    $(=> $field:ident $(via $convert:path)?)?;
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
            /// Checks that each number is within its bounds.
            fn check_bounds(&self) -> Result<(), FileError> {
                $($($(check_range(stringify!($name), self.$name, &$bounds)?;)?)*)*
                Ok(())
            }

            /// Stores each given setting in the field that its row names.
            fn set_fields(&self, config: &mut Config) {
                $($($(if let Some(value) = &self.$name {
                    let value = Clone::clone(value);
                    $(let value = $convert(value);)?
                    config.$field = value;
                })?)*)*
            }
        }

        /// The settings that have a flag.
        pub const FLAGS: &[&str] = &[$($(stringify!($name),)*)*];
        /// The other settings.
        pub const FILE_ONLY: &[&str] = &[$(stringify!($key),)*];

        /// Returns the name and the bounds of each number.
        #[cfg(feature = "testing")]
        pub fn numbers() -> Vec<(&'static str, RangeInclusive<u64>)> {
            // The first argument only determines the type of the bounds.
            fn widen<T: TryInto<u64>>(_: Option<T>, of: RangeInclusive<T>) -> RangeInclusive<u64> {
                let (low, high) = of.into_inner();
                low.try_into().unwrap_or(0)..=high.try_into().unwrap_or(u64::MAX)
            }
            vec![$($($((stringify!($name), widen(<$type>::default(), $bounds)),)?)*)*]
        }

        $(
            $(#[doc = $about])+
            // Not `Debug`, because a proxy's URL may contain a password.
            #[derive(Clone, Default)]
            #[cfg_attr(feature = "clap", derive(clap::Args))]
            pub struct $Flags {
                $(
                    $(#[doc = $help])+
                    #[cfg_attr(feature = "clap", arg(
                        long, env = env_var_name(stringify!($name)), $($($arg)*)?
                    ))]
                    pub $name: $type,
                )*
                $(
                    /// The flags that other commands share
                    #[cfg_attr(feature = "clap", command(flatten))]
                    pub $group: $Group,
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
        )*
    };
}

settings! {
    /// The flags and environment variables that override the configuration file. A flag takes
    /// precedence over its variable.
    pub struct Overrides {
        // The member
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
        election_timeout_ms: Option<u64>, in ELECTION_TIMEOUT_MS;
        /// Heartbeat interval, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        heartbeat_ms: Option<u64>, in 1..=300_000 => heartbeat_ticks via to_ticks;
        /// Heartbeat interval of an idle cluster, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        idle_heartbeat_ms: Option<u64>, in 1..=300_000
            => idle_heartbeat via Duration::from_millis;
        /// Priority as leader, 0 to 100; the healthy voter with the highest one leads
        #[arg(value_name = "N")]
        priority: Option<u64>, in 0..=Config::PRIORITY_MAX as u64 => priority via to_priority;
        /// Whether timeouts and windows follow the measured links [default: true]
        #[arg(value_name = "true|false", hide_possible_values = true)]
        adaptive_timeouts: Option<bool> => adaptive_timeouts;
        /// Default request timeout, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        request_timeout_ms: Option<u64>, in 1..=60_000
            => request_timeout via Duration::from_millis;
        /// Retention of idempotency keys, in seconds
        #[arg(value_name = "S", value_parser = units::parse_s)]
        #[serde(deserialize_with = "units::deserialize_s")]
        idempotency_retention_s: Option<u64>, in 1..=2_592_000
            => idempotency_retention via Duration::from_secs;
        /// Take a snapshot and compact the log after this many entries
        #[arg(value_name = "N")]
        snapshot_entries: Option<u64>, in 1..=1_000_000_000 => snapshot_entries;
        /// Take a snapshot after this many bytes of entries, if reached first
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        snapshot_log_bytes: Option<u64>, in 4_096..=1 << 40 => snapshot_log_bytes;
        /// Rate limit for sending snapshots, per member [default: no limit]
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        snapshot_bytes_per_second: Option<u64>, in Config::BYTES_PER_SECOND
            => snapshot_bytes_per_second via Some;
        /// Rate limit for relaying, per pair of other members
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        relay_bytes_per_second: Option<u64>, in Config::BYTES_PER_SECOND => relay_bytes_per_second;
        /// Size of the relay queue, per pair of other members
        #[arg(value_name = "BYTES", value_parser = units::parse_buffer_size)]
        #[serde(deserialize_with = "units::deserialize_buffer_size")]
        relay_queue_bytes: Option<usize>, in Config::RELAY_QUEUE_BYTES => relay_queue_bytes_max;
        /// Maximum frame size on peer links; a sender uses the smallest value on the path
        #[arg(value_name = "BYTES", value_parser = units::parse_buffer_size)]
        #[serde(deserialize_with = "units::deserialize_buffer_size")]
        frame_bytes_max: Option<usize>, in Config::FRAME_BYTES => frame_bytes_max;
        /// Size of a log segment
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        segment_bytes: Option<u64>, in 8 << 20..=1 << 30 => segment_bytes;
        /// Verify the whole log at startup, or only its tail
        #[arg(value_name = "all|tail", hide_possible_values = true)]
        verify_log: Option<VerifyLog> => verify_log;
        /// Size limit of the store, such as 2GiB [default: derived from the available memory]
        #[arg(value_name = "BYTES", value_parser = units::parse_size)]
        #[serde(deserialize_with = "units::deserialize_size")]
        store_bytes_max: Option<u64>, in 1 << 10..=1 << 50;

        // The HTTP API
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
        http_connections_max: Option<usize>, in CONNECTIONS;
        /// Maximum concurrent HTTP connections per client address
        #[arg(value_name = "N")]
        http_connections_per_address_max: Option<usize>, in CONNECTIONS;
        /// Maximum HTTP requests per second per client address
        #[arg(value_name = "N")]
        http_requests_per_second: Option<u32>, in 1..=1_000_000;
        /// Timeout for the request line and headers, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        http_header_timeout_ms: Option<u64>, in HTTP_TIMEOUT_MS;
        /// Timeout for the request body, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        http_body_timeout_ms: Option<u64>, in HTTP_TIMEOUT_MS;
        /// Timeout for idle HTTP connections, in milliseconds
        #[arg(value_name = "MS", value_parser = units::parse_ms)]
        #[serde(deserialize_with = "units::deserialize_ms")]
        http_idle_timeout_ms: Option<u64>, in HTTP_TIMEOUT_MS;
        /// Give each member the host name app-ID.DOMAIN, and route requests by host
        #[arg(value_name = "DOMAIN")]
        hosts_domain: Option<String>;
        /// Redirect a request for a key to the owner's host instead of forwarding it
        #[arg(value_name = "SCHEME[:PORT]")]
        hosts_redirect: Option<String>;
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
