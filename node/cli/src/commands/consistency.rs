//! The flags that say how current a read must be.

use super::kv::with_param;
use crate::client::ClientRequest;
use holm_server::units::{TTL_MAX, parse_duration};
use std::time::Duration;

#[derive(clap::Args, Clone, Copy, PartialEq, Eq)]
#[group(id = "consistency", multiple = false)]
pub(super) struct Consistency {
    /// Read consistency; local reads the contacted member's state, which may be stale
    #[arg(
        long = "consistency",
        value_name = "CONSISTENCY",
        value_enum,
        default_value = "linearizable"
    )]
    level: Level,
    /// Allow the result to lack the writes of this last period, such as 10s; saves a round trip
    #[arg(
        long,
        value_name = "TIME",
        value_parser = |text: &str| parse_duration(text, Duration::ZERO..=TTL_MAX)
    )]
    max_staleness: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Level {
    Linearizable,
    Lease,
    Local,
}

impl Consistency {
    pub(super) const LINEARIZABLE: Self = Self { level: Level::Linearizable, max_staleness: None };
    pub(super) const LOCAL: Self = Self { level: Level::Local, max_staleness: None };

    #[cfg(unix)]
    pub(super) const fn bounded(max_staleness: Duration) -> Self {
        Self { max_staleness: Some(max_staleness), ..Self::LINEARIZABLE }
    }

    /// Returns a read of `path`. The default level needs no parameter.
    pub(super) fn read(self, path: impl Into<String>) -> ClientRequest {
        if self == Self::LINEARIZABLE {
            ClientRequest::get(path.into())
        } else {
            self.name_in(path)
        }
    }

    /// Returns a read of `path` that names the level, even if it is the default one.
    pub(super) fn name_in(self, path: impl Into<String>) -> ClientRequest {
        let request = ClientRequest::get(path.into());
        if let Some(time) = self.max_staleness {
            return with_param(request, "max_staleness_ms", Some(&time.as_millis().to_string()));
        }

        let level = match self.level {
            Level::Linearizable => "linearizable",
            Level::Lease => "lease",
            Level::Local => "local",
        };
        with_param(request, "consistency", Some(level))
    }
}
