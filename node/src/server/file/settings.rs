//! The table of all settings of `holm serve`: [`Settings`].

use super::member::Memory;
use super::serving::{FileToken, Off};
use crate::server::limits;
use crate::server::member_thread::ThreadLayout;
use clap::Args;
use holm_runtime::cluster::topology::{FileError, Island, Link, Member};
use holm_runtime::config::{Config, VerifyLog};
use serde::Deserialize;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// Generates the settings from a table with a struct for each group of flags, followed by the
/// file-only keys. A row is
///
/// ```text
/// /// The help of the flag
/// #[arg(what else clap has to know of the flag)]
/// name: Type = default in bounds, pub BOUNDS;
/// ```
///
/// The key in the file is `name`, the flag `--name`, the variable `HOLM_NAME`. Numbers have a
/// default and bounds; `BOUNDS`, if it is there, is a public constant with the latter.
macro_rules! settings {
    (
        $(
            $(#[doc = $about:literal])+
            $visibility:vis struct $Flags:ident {
                $(
                    $(#[doc = $help:literal])+
                    $(#[arg($($arg:tt)*)])?
                    $name:ident: $type:ty
                    $(= $default:literal in $bounds:expr $(, pub $BOUNDS:ident)?)?;
                )*
                $(flatten $group:ident: $Group:ident;)?
            }
        )*
        file only { $($key:ident: $value:ty;)* }
    ) => {
        /// A member's settings: the keys of its file, overridden by flags and variables.
        #[derive(Default, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub(super) struct Settings {
            $($(pub(super) $name: $type,)*)*
            $(pub(super) $key: $value,)*
        }

        impl Settings {
            /// Whether each number is within its bounds.
            fn check_bounds(&self) -> Result<(), FileError> {
                $($($(within(stringify!($name), self.$name, &$bounds)?;)?)*)*
                Ok(())
            }
        }

        #[cfg(test)]
        const FLAGS: &[&str] = &[$($(stringify!($name),)*)*];
        #[cfg(test)]
        const FILE_ONLY: &[&str] = &[$(stringify!($key),)*];

        /// The name, default and bounds of each number.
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
                    #[arg(long, env = variable(stringify!($name)), $($($arg)*)?)]
                    $visibility $name: $type,
                )*
                $(
                    /// What concerns HTTP
                    #[command(flatten)]
                    $visibility $group: $Group,
                )?
            }

            impl $Flags {
                /// Replaces the settings that were given as a flag or variable.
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
    /// The flags and environment variables that override the file. A flag overrides its variable.
    pub struct Overrides {
        /// The cluster's name
        #[arg(value_name = "NAME")]
        cluster: Option<String>;
        /// This member's number
        #[arg(value_name = "ID")]
        node: Option<u64>;
        /// Where the log and the snapshots are
        #[arg(value_name = "DIR", conflicts_with = "storage")]
        data_dir: Option<PathBuf>;
        /// "memory": keep nothing on disk
        #[arg(value_name = "memory")]
        storage: Option<Memory>;
        /// Form a cluster although most voters keep nothing over a restart
        allow_memory_majority: bool;
        /// Where to accept members [port 7600 if none is given]
        #[arg(value_name = "HOST:PORT")]
        listen: Option<String>;
        /// Where to serve HTTP [port 7680 if none is given]
        #[arg(value_name = "HOST:PORT")]
        http: Option<String>;
        /// The topology file, instead of the one in the configuration file
        #[arg(value_name = "FILE")]
        topology: Option<PathBuf>;
        /// The file of the secrets that all members share
        #[arg(value_name = "FILE")]
        secrets: Option<PathBuf>;
        /// The file of this member's private key
        #[arg(value_name = "FILE")]
        key: Option<PathBuf>;
        /// Milliseconds without a leader before an election
        #[arg(value_name = "MS")]
        election_timeout_ms: Option<u64> = 150 in 10..=600_000, pub ELECTION_TIMEOUT_MS;
        /// Milliseconds between a leader's heartbeats
        #[arg(value_name = "MS")]
        heartbeat_ms: Option<u64> = 30 in 1..=300_000, pub HEARTBEAT_MS;
        /// Milliseconds a request without a time-out may wait
        #[arg(value_name = "MS")]
        request_timeout_ms: Option<u64> = 5_000 in 1..=60_000, pub REQUEST_TIMEOUT_MS;
        /// Seconds an idempotency key is remembered
        #[arg(value_name = "S")]
        idempotency_retention_s: Option<u64> = 600 in 1..=2_592_000, pub IDEMPOTENCY_RETENTION_S;
        /// Entries after which to take a snapshot and compact the log
        #[arg(value_name = "N")]
        snapshot_entries: Option<u64> = 50_000 in 1..=1_000_000_000, pub SNAPSHOT_ENTRIES;
        /// Bytes of entries after which to take a snapshot, if that comes first
        #[arg(value_name = "BYTES")]
        snapshot_log_bytes: Option<u64> = 67_108_864 in 4_096..=1 << 40, pub SNAPSHOT_LOG_BYTES;
        /// Bytes a second of snapshots to each member [no limit if left out]
        #[arg(value_name = "BYTES")]
        snapshot_bytes_per_second: Option<u64> = "no limit" in Config::BYTES_PER_SECOND;
        /// Bytes a second relayed for each pair of other members
        #[arg(value_name = "BYTES")]
        relay_bytes_per_second: Option<u64> = 16_777_216 in Config::BYTES_PER_SECOND;
        /// Bytes that may wait to be relayed for each pair of other members
        #[arg(value_name = "BYTES")]
        relay_queue_bytes: Option<usize> = 4_194_304 in Config::RELAY_QUEUE_BYTES;
        /// Bytes of the longest frame between members, the same on all of them
        #[arg(value_name = "BYTES")]
        frame_bytes_max: Option<usize> = 131_072 in Config::FRAME_BYTES;
        /// Bytes of a log segment
        #[arg(value_name = "BYTES")]
        segment_bytes: Option<u64> = 67_108_864 in 8 << 20..=1 << 30, pub SEGMENT_BYTES;
        /// How much of the log to read at the start
        #[arg(value_name = "all|tail", hide_possible_values = true)]
        verify_log: Option<VerifyLog>;
        flatten serving: ServingOverrides;
    }

    /// The flags and environment variables of HTTP.
    pub struct ServingOverrides {
        /// The file of the certificate for HTTP, with its chain (PEM)
        #[arg(value_name = "FILE")]
        tls_cert: Option<PathBuf>;
        /// The file of that certificate's private key (PEM)
        #[arg(value_name = "FILE")]
        tls_key: Option<PathBuf>;
        /// HTTP clients need a certificate signed by an authority in this file (PEM)
        #[arg(value_name = "FILE")]
        tls_client_ca: Option<PathBuf>;
        /// HTTP connections at a time
        #[arg(value_name = "N")]
        http_connections_max: Option<usize> = 1_024 in limits::CONNECTIONS;
        /// HTTP connections at a time from one address
        #[arg(value_name = "N")]
        http_connections_per_address_max: Option<usize> = 512 in limits::CONNECTIONS;
        /// HTTP requests a second from one address
        #[arg(value_name = "N")]
        http_requests_per_second: Option<u32> = 10_000 in limits::REQUESTS_PER_SECOND;
        /// Milliseconds for the line and headers of an HTTP request
        #[arg(value_name = "MS")]
        http_header_timeout_ms: Option<u64> = 10_000 in limits::TIMEOUT_MS;
        /// Milliseconds for the body of an HTTP request
        #[arg(value_name = "MS")]
        http_body_timeout_ms: Option<u64> = 30_000 in limits::TIMEOUT_MS;
        /// Give each member its own host, app-ID.DOMAIN, and forward requests to it
        #[arg(value_name = "DOMAIN")]
        hosts_domain: Option<String>;
        /// Redirect a request with a key to its owner's host, instead of forwarding it
        #[arg(value_name = "SCHEME[:PORT]")]
        hosts_redirect: Option<String>;
    }

    /// Flags that came after the first release: programs build `ServingOverrides` field by field.
    pub(in crate::server) struct HttpOverrides {
        /// Milliseconds an HTTP connection may stay open between requests
        #[arg(value_name = "MS")]
        http_idle_timeout_ms: Option<u64> = 75_000 in limits::TIMEOUT_MS;
        /// Whether HTTP shares the member's thread; auto shares it on at most two cores
        #[arg(value_name = "auto|shared|separate", hide_possible_values = true)]
        thread_layout: Option<ThreadLayout>;
    }

    file only {
        insecure: bool;
        auth: Option<Off>;
        tls: Option<Off>;
        tokens: Vec<FileToken>;
        islands: Vec<Island>;
        members: Vec<Member>;
        links: Vec<Link>;
    }
}

impl Settings {
    /// The settings in a file's `text`, with overrides applied. Paths in the file are relative to
    /// its `folder`, those in overrides to the working directory.
    pub(super) fn parse(
        text: &str,
        folder: &Path,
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
        settings.resolve_paths(folder);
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
        Ok(settings)
    }

    fn resolve_paths(&mut self, folder: &Path) {
        // An empty data_dir is an error, not the file's own folder.
        let data_dir = self.data_dir.iter_mut().filter(|path| !path.as_os_str().is_empty());
        let files = [
            &mut self.topology,
            &mut self.secrets,
            &mut self.key,
            &mut self.tls_cert,
            &mut self.tls_key,
            &mut self.tls_client_ca,
        ];
        for path in data_dir.chain(files.into_iter().flatten()) {
            *path = folder.join(&path);
        }
    }
}

/// The environment variable of a setting. It is leaked, because clap keeps it until the end.
pub(super) fn variable(name: &str) -> &'static str {
    format!("HOLM_{}", name.to_uppercase()).leak()
}

fn within<T: PartialOrd + Display>(
    name: &str,
    value: Option<T>,
    bounds: &RangeInclusive<T>,
) -> Result<(), FileError> {
    match value {
        Some(value) if !bounds.contains(&value) => {
            let problem = format!("{value} is out of bounds");
            let mend = format!("choose {} to {}", bounds.start(), bounds.end());
            Err(FileError::new(name, problem, mend))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
