//! Routes each application key to one member, for data that is not replicated and lives only in
//! that member's memory.

#[cfg(feature = "admin")]
#[doc(inline)]
pub use holm_server::routing as http;

#[doc(inline)]
pub use holm_runtime::rendezvous::{Affinity, CLAIM_TIME_MAX, CLAIM_TIME_MIN, Claim, ClaimError};
#[doc(inline)]
pub use holm_runtime::rendezvous::{Fence, Holder, Owners, Placement, WeightedMember};
