//! Assigns each key to one member. [`Placement`] computes a key's owner from the cluster's
//! configuration, and a [`Claim`] guarantees that only one member holds the key at a time.

mod claim;
mod error;
mod listing;

pub use crate::cluster::placement::{Affinity, Owners, Placement, WeightedMember};
pub use crate::state::system::claims::Fence;
pub use claim::{
    CLAIM_TIME_MAX, CLAIM_TIME_MIN, Claim, Holder, claim_with_holder_id, holder_id_of,
    release_with_token, renew_with_token,
};
pub use error::ClaimError;
pub use listing::{ListedClaim, WAITER_MARKER, find_claim, list_claims, wait_for_claim_end};
