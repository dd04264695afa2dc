//! What a member reports about itself and its peers, and the diagnosis of those reports.

pub mod access;
pub mod certificate;
pub mod delivery;
pub mod description;
pub mod diagnosis;
pub mod disk_space;
pub mod error_cause;
pub mod fault_tolerance;
pub mod history;
pub mod report;
pub mod route;
pub mod status;
pub(crate) mod status_receiver;
pub mod timeouts;
pub mod versions;
pub mod witness;
pub mod write_health;
