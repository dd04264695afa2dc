//! The operations on a whole member or cluster: backups, snapshots, versions, membership and the
//! revocation of access tokens.

pub(crate) mod backup;
pub(crate) mod maintenance;
pub(crate) mod membership;
mod reports;
pub(crate) mod requirements;
pub(crate) mod revocation;
pub(crate) mod store_limits;
pub(crate) mod verify;
pub(crate) mod versions;
pub(crate) mod whole_state;
