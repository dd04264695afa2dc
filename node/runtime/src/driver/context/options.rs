//! [`DriverOptions`], the settings that the released `Config` has no fields for.

use crate::cluster::capabilities::Capabilities;
use crate::driver::UnknownDatabase;
use holm_raft_core::Raft;

/// The highest priority for leadership.
const PRIORITY_MAX: u8 = 100;

/// The options of [`NodeBuilder`](crate::NodeBuilder) that concern the driver.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DriverOptions {
    pub(crate) adaptive_timeouts: bool,
    pub(crate) priority: u8,
    pub(crate) capabilities: Capabilities,
    pub(crate) unknown_database: UnknownDatabase,
    pub(crate) join_if_formed: bool,
}

impl DriverOptions {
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
            join_if_formed: false,
        }
    }
}
