//! How a member comes to belong to a cluster, and to serve.

pub(crate) mod formation;
pub(crate) mod initial_version;
pub(crate) mod listening;
pub(crate) mod restoration;
