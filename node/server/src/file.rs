//! The configuration of `holm serve`. [`ServeConfig`] adds the server's own settings and checks to
//! the library's [`Config`]. The runtime's `config::settings` defines all settings.

pub(crate) mod serving;

use crate::admin::Admin;
use crate::routing;
use crate::tls::expiry;
use holm_runtime::cluster::topology::FileError;
pub use holm_runtime::config::secrets;
use holm_runtime::config::security::WrongKey;
use holm_runtime::config::settings::{
    Off, Settings, ThreadLayout, missing_setting, with_default_port,
};
pub use holm_runtime::config::settings::{Overrides, ProxyOverrides};
use holm_runtime::config::setup::HTTP_PORT;
pub use holm_runtime::config::setup::check_cluster_name;
pub use holm_runtime::config::text::{self, read};
use holm_runtime::config::{Config, Listen};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use serving::fuzz_settings;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The validated configuration of one `holm serve` member.
#[derive(Debug)]
pub struct ServeConfig {
    /// The member's settings, which the library reads in the same way.
    pub member: Config,
    /// The address, authentication, TLS and limits of the HTTP API.
    pub(crate) admin: Admin,
    /// The options for routing requests between members, if `hosts_domain` is set.
    pub(crate) routing: Option<routing::Options>,
    /// Whether the member and the HTTP server share a thread.
    pub thread_layout: ThreadLayout,
    /// The size limit of the store, or `None` to derive it from the memory.
    pub(crate) store_bytes_max: Option<u64>,
}

impl ServeConfig {
    /// Loads the configuration file at `path` and the files that it references. `overrides` take
    /// precedence over the file.
    ///
    /// # Errors
    /// Returns the first unreadable file, unknown key, missing key or conflict between settings.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Self, FileError> {
        Settings::load(path, overrides, |settings| Self::from_settings(&settings, path))
    }

    /// Like [`load`](Self::load), with `auth = "off"` for a file without authentication.
    pub fn load_without_auth(path: &Path, overrides: &Overrides) -> Result<Self, FileError> {
        Settings::load(path, overrides, |mut settings| {
            if settings.tokens.is_empty() && settings.tls_client_ca.is_none() {
                settings.auth = Some(Off::Off);
            }
            Self::from_settings(&settings, path)
        })
    }

    /// Converts and validates the settings of the file at `path`.
    fn from_settings(settings: &Settings, path: &Path) -> Result<Self, FileError> {
        let member = settings.to_config(path.parent().unwrap_or(Path::new("")))?;
        check_cluster_name(&member.cluster)?;
        check_relay_queue(&member)?;
        check_heartbeat(settings, &member)?;
        check_against_topology(&member)?;

        let http = with_default_port("http", settings.http.as_deref(), HTTP_PORT)?;
        let http = http.ok_or_else(|| missing_setting("http", "http = \"127.0.0.1:7680\""))?;

        let config = Self {
            admin: Admin::new(settings, http, Some(&member.topology))?,
            routing: serving::routing(settings)?,
            thread_layout: settings.thread_layout.unwrap_or_default(),
            store_bytes_max: settings.store_bytes_max,
            member,
        };
        if config.listen() == Some(config.http()) {
            let hint = "use different ports for members and HTTP";
            return Err(FileError::new("http", "is the same address as listen", hint));
        }
        Ok(config)
    }

    /// The `host:port` on which peer connections are accepted, or `None` if the member only dials.
    #[must_use]
    pub fn listen(&self) -> Option<&str> {
        match &self.member.listen {
            Some(Listen::Address(address)) => Some(address),
            Some(Listen::Bound(_)) | None => None,
        }
    }

    /// The `host:port` of the HTTP API.
    #[must_use]
    pub fn http(&self) -> &str {
        &self.admin.http
    }

    /// Returns a warning for each certificate that expires soon or is invalid.
    #[must_use]
    pub fn certificate_warnings(&self) -> Vec<String> {
        expiry::warnings(&self.admin.certificates.borrow(), SystemTime::now())
    }
}

/// Checks that a relay queue holds at least one frame.
fn check_relay_queue(member: &Config) -> Result<(), FileError> {
    let queue = member.relay_queue_bytes_max;
    let frame = member.frame_bytes_max;
    if queue < frame {
        let problem = format!("{queue} is less than frame_bytes_max = {frame}");
        let hint = "raise it, or lower frame_bytes_max";
        return Err(FileError::new("relay_queue_bytes", problem, hint));
    }
    Ok(())
}

/// Checks that the heartbeat interval is at most half the election timeout. The library accepts
/// more, so that no embedded member with such a file stops starting.
fn check_heartbeat(settings: &Settings, member: &Config) -> Result<(), FileError> {
    // The ticks are rounded up, so compare the times as they were given.
    let time = |given_ms: Option<u64>, ticks: u32| {
        given_ms.map_or(member.tick * ticks, Duration::from_millis)
    };
    let election = time(settings.choose_election_timeout_ms(), member.election_ticks);
    let heartbeat = time(settings.heartbeat_ms, member.heartbeat_ticks);

    if heartbeat.saturating_mul(2) > election {
        let problem = "is more than half of election_timeout_ms: one late heartbeat would \
                       trigger an election";
        let hint = "lower it, or raise election_timeout_ms";
        return Err(FileError::new("heartbeat_ms", problem, hint));
    }
    Ok(())
}

/// Checks that the topology contains this member with a matching public key, and that the member
/// listens if it has an advertised address.
fn check_against_topology(member: &Config) -> Result<(), FileError> {
    let node = member.node;
    let Some(entry) = member.topology.member(node) else {
        let problem = format!("there is no member {node} in the topology");
        let hint = "add a [[members]] entry with this id, or correct it";
        return Err(FileError::new("node", problem, hint));
    };
    member.security.check(&member.topology, node).map_err(key_error)?;

    if let (None, Some(address)) = (&member.listen, &entry.address) {
        let problem =
            format!("is missing, but the topology tells others to dial member {node} at {address}");
        let hint = format!("add listen = \"{address}\", or remove member {node}'s address");
        return Err(FileError::new("listen", problem, hint));
    }
    Ok(())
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
