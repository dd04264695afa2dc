//! The description of a cluster: the topology file, the members of the replicated configuration and
//! their status, the placement of keys, the control messages between members, and request errors.

pub mod access;
pub(crate) mod capabilities;
pub mod certificate;
pub(crate) mod control;
pub mod delivery;
pub mod description;
pub mod diagnosis;
pub mod disk_space;
pub(crate) mod endorsement;
pub mod error;
pub mod error_cause;
pub mod fault_tolerance;
pub(crate) mod id;
pub(crate) mod identity;
pub(crate) mod join_protocol;
pub(crate) mod member_info;
pub mod members;
pub(crate) mod message_batch;
pub(crate) mod origin;
pub(crate) mod placement;
pub mod problem;
pub mod report;
pub mod route;
pub mod status;
pub mod timeouts;
pub mod versions;
pub mod witness;
pub mod write_health;

pub use holm_topology::topology;
