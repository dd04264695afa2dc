//! [`DriverOptions`], the settings that the released `Config` has no fields for.

use crate::cluster::capabilities::Capabilities;
use crate::config::Start;
use holm_raft_core::Raft;

/// The highest priority for leadership.
const PRIORITY_MAX: u8 = 100;

/// What happens to a new database with data that the cluster never had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnknownDatabase {
    Refuse,
    Replace,
}

/// When a member forms a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// Only from a staged backup.
    Join,
    /// Always. Storage that belongs to a cluster is refused.
    Bootstrap,
    /// Whenever the storage belongs to no cluster.
    IfNew,
    /// Like `IfNew`, but needs no mark, and a sole founder does not listen for a cluster first.
    IfNewAtOnce,
    /// What `IfNew` means for a member that lacks the mark which it needs.
    OnceMarked,
}

/// The options of [`NodeBuilder`](crate::NodeBuilder) that concern the driver.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DriverOptions {
    pub(crate) adaptive_timeouts: bool,
    pub(crate) priority: u8,
    pub(crate) capabilities: Capabilities,
    pub(crate) unknown_database: UnknownDatabase,
    /// Overrides `Config::start`.
    pub(crate) start_mode: Option<StartMode>,
    pub(crate) join_if_formed: bool,
}

impl DriverOptions {
    pub(crate) fn start_mode(self, start: Start) -> StartMode {
        self.start_mode.unwrap_or(match start {
            Start::Join => StartMode::Join,
            Start::Bootstrap => StartMode::Bootstrap,
        })
    }

    /// Validates the options. The error states the allowed range.
    pub(crate) fn check(self) -> Result<(), String> {
        let priority = self.priority;
        if priority > PRIORITY_MAX {
            return Err(format!("priority is {priority}; use 0 to {PRIORITY_MAX}"));
        }
        Ok(())
    }
}

impl Default for DriverOptions {
    fn default() -> Self {
        Self {
            adaptive_timeouts: true,
            priority: Raft::DEFAULT_PRIORITY,
            capabilities: Capabilities::CURRENT,
            unknown_database: UnknownDatabase::Refuse,
            start_mode: None,
            join_if_formed: false,
        }
    }
}
