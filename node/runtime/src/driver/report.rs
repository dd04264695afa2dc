//! What a member reports about itself, to its handles, its peers and its log output.

pub(crate) mod fault_tolerance;
pub(crate) mod health_log;
pub(crate) mod status;
pub(crate) mod write_monitor;
