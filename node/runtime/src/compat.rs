//! What exists only for earlier releases: old encodings.
//!
//! Elsewhere in this crate, an *older version* is one that lacks the feature in question:
//!
//! | since | features |
//! |---|---|
//! | 0.1.1 | cancellation of calls |
//! | 0.1.2 | announcements, batches, founding epochs, state format 4, `JoinWithExtension` |
//! | 0.1.2 | the call for a log's last entry, and that entry in an empty repair offer |
//! | 0.1.3 | reports, `JoinEncrypted`, forwarding by the witness, two snapshots at one index |
//! | 0.1.4 | the causes of errors in a status |

pub(crate) mod courier_requests;
mod error_causes;
mod fields;
pub(crate) mod join_requests;
pub(crate) mod records;
pub(crate) mod releases;

/// Returns the name of a state machine. An unnamed one with the built-in store's commands gets the
/// store's name: a program that predates `STATE_NAME` may wrap the store, and share a cluster with
/// `holm serve`.
pub(crate) fn state_name<S: holm_state::StateMachine>() -> &'static str {
    use std::any::TypeId;
    let is_store = TypeId::of::<S::Command>() == TypeId::of::<holm_store::store::Command>();
    if is_store && S::STATE_NAME.is_empty() {
        holm_state::machine::STORE_NAME
    } else {
        S::STATE_NAME
    }
}
