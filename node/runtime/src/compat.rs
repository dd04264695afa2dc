//! What exists only for earlier releases: old names, as hidden aliases, and old encodings.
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

// ---- The handle, sessions and claims ----

pub(crate) mod join {
    #[doc(hidden)]
    pub use crate::join::ParseJoinTicketError as NoJoinTicket;
}

mod handle_methods {
    use crate::rendezvous::Claim;
    use crate::session::{Opened, Opener, Refused, Tickets};
    use crate::store::{Change, Changed, Store};
    use crate::{Applied, Error, Metrics, Node, ProposeOptions, StateMachine};
    use serde::de::DeserializeOwned;
    use std::time::Duration;

    impl<S: StateMachine> Node<S> {
        #[doc(hidden)]
        #[deprecated = "use `metrics`"]
        #[must_use]
        pub fn measures(&self) -> Metrics {
            self.metrics()
        }
    }

    impl Node<Store> {
        #[doc(hidden)]
        #[deprecated = "use `change_keys`"]
        pub async fn change(
            &self,
            change: &Change,
            options: ProposeOptions,
        ) -> Result<Applied<Changed>, Error> {
            self.change_keys(change, options).await
        }
    }

    impl<S: StateMachine> Claim<S> {
        #[doc(hidden)]
        #[deprecated = "use `duration`"]
        #[must_use]
        pub const fn time(&self) -> Duration {
            self.duration()
        }

        #[doc(hidden)]
        #[deprecated = "use `is_held`"]
        #[must_use]
        pub fn still_mine(&self) -> bool {
            self.is_held()
        }

        #[doc(hidden)]
        #[deprecated = "use `remaining`"]
        #[must_use]
        pub fn left(&self) -> Duration {
            self.remaining()
        }

        #[doc(hidden)]
        #[deprecated = "use `keep_alive`"]
        pub async fn keep(&self) {
            self.keep_alive().await;
        }
    }

    impl<T> Opened<T> {
        #[doc(hidden)]
        #[deprecated = "use `needs_reseal`"]
        #[must_use]
        pub const fn is_to_be_resealed(&self) -> bool {
            self.needs_reseal()
        }
    }

    impl<S: StateMachine> Opener<S> {
        #[doc(hidden)]
        #[deprecated = "use `open_local`"]
        pub fn open_here<T: DeserializeOwned>(&self, token: &str) -> Result<Opened<T>, Refused> {
            self.open_local(token)
        }
    }

    impl<S: StateMachine> Tickets<S> {
        #[doc(hidden)]
        #[deprecated = "use `count_valid`"]
        pub async fn open(&self) -> Result<usize, Error> {
            self.count_valid().await
        }
    }
}

// ---- The configuration, the cluster and the storage ----

pub(crate) mod members {
    #[doc(hidden)]
    pub use crate::members::{
        MemberRole as Standing, MembershipError as NotChanged, Promotion as Votes,
    };
}

mod cluster_and_storage_methods {
    use crate::rendezvous::{Placement, WeightedMember};
    use crate::{
        Backup, BackupError, BackupHeader, BackupVerifier, RecoverError, Recovery, RecoverySummary,
    };

    impl Placement {
        #[doc(hidden)]
        #[deprecated = "use `members`"]
        #[must_use]
        pub fn places(&self) -> &[WeightedMember] {
            self.members()
        }
    }

    impl Backup {
        #[doc(hidden)]
        #[deprecated = "use `header`"]
        #[must_use]
        pub const fn head(&self) -> &BackupHeader {
            self.header()
        }
    }

    impl BackupHeader {
        #[doc(hidden)]
        #[deprecated = "use `source_node`"]
        #[must_use]
        pub const fn by(&self) -> u64 {
            self.source_node()
        }
    }

    impl BackupVerifier {
        #[doc(hidden)]
        #[deprecated = "use `update`"]
        pub fn take(&mut self, chunk: &[u8]) -> Result<(), BackupError> {
            self.update(chunk)
        }

        #[doc(hidden)]
        #[deprecated = "use `finish`"]
        pub fn end(self) -> Result<BackupHeader, BackupError> {
            self.finish()
        }
    }

    impl Recovery {
        #[doc(hidden)]
        #[deprecated = "use `summary`"]
        #[must_use]
        pub const fn prospect(&self) -> &RecoverySummary {
            self.summary()
        }

        #[doc(hidden)]
        #[deprecated = "use `execute`"]
        pub async fn carry_out(self) -> Result<String, RecoverError> {
            self.execute().await
        }
    }
}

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
