//! The state machine, as the driver sees it: applying entries, and snapshots.

pub(crate) mod applier;
pub(crate) mod clock_entries;
pub(crate) mod export;
pub(crate) mod identity;
pub(crate) mod snapshots;
pub(crate) mod state_monitor;
