//! The description of a cluster: the topology file, the members of the replicated configuration and
//! their capabilities, the placement of keys, and request errors.

pub(crate) mod capabilities;
pub mod duration;
pub mod error;
pub(crate) mod id;
pub(crate) mod member_info;
pub mod members;
pub(crate) mod placement;
pub mod problem;

pub use holm_topology::topology;
