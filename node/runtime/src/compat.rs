//! The former names of released items, as hidden aliases, so that programs written for an earlier
//! release still compile. Holm's own code uses only the current names.
//!
//! Each submodule holds the aliases for the public module of the same name, which re-exports them.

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
        #[must_use]
        pub fn measures(&self) -> Metrics {
            self.metrics()
        }
    }

    impl Node<Store> {
        #[doc(hidden)]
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
        #[must_use]
        pub const fn time(&self) -> Duration {
            self.duration()
        }

        #[doc(hidden)]
        #[must_use]
        pub fn still_mine(&self) -> bool {
            self.is_held()
        }

        #[doc(hidden)]
        #[must_use]
        pub fn left(&self) -> Duration {
            self.remaining()
        }

        #[doc(hidden)]
        pub async fn keep(&self) {
            self.keep_alive().await;
        }
    }

    impl<T> Opened<T> {
        #[doc(hidden)]
        #[must_use]
        pub const fn is_to_be_resealed(&self) -> bool {
            self.needs_reseal()
        }
    }

    impl<S: StateMachine> Opener<S> {
        #[doc(hidden)]
        pub fn open_here<T: DeserializeOwned>(&self, token: &str) -> Result<Opened<T>, Refused> {
            self.open_local(token)
        }
    }

    impl<S: StateMachine> Tickets<S> {
        #[doc(hidden)]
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
    use crate::topology::Topology;
    use crate::{
        Backup, BackupError, BackupHeader, BackupVerifier, RecoverError, Recovery, RecoverySummary,
    };

    impl Placement {
        #[doc(hidden)]
        #[must_use]
        pub fn places(&self) -> &[WeightedMember] {
            self.members()
        }
    }

    impl Topology {
        #[doc(hidden)]
        #[must_use]
        pub fn of(addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
            Self::from_addresses(addresses)
        }
    }

    impl Backup {
        #[doc(hidden)]
        #[must_use]
        pub const fn head(&self) -> &BackupHeader {
            self.header()
        }
    }

    impl BackupHeader {
        #[doc(hidden)]
        #[must_use]
        pub const fn by(&self) -> u64 {
            self.source_node()
        }
    }

    impl BackupVerifier {
        #[doc(hidden)]
        pub fn take(&mut self, chunk: &[u8]) -> Result<(), BackupError> {
            self.update(chunk)
        }

        #[doc(hidden)]
        pub fn end(self) -> Result<BackupHeader, BackupError> {
            self.finish()
        }
    }

    impl Recovery {
        #[doc(hidden)]
        #[must_use]
        pub const fn prospect(&self) -> &RecoverySummary {
            self.summary()
        }

        #[doc(hidden)]
        pub async fn carry_out(self) -> Result<String, RecoverError> {
            self.execute().await
        }
    }
}

// ---- The state machine, the collections, the store and the couriers ----

pub(crate) mod courier {
    #[doc(hidden)]
    pub use crate::courier::{
        BundleErrorKind as Flaw, CHUNK_BYTES as PIECE_BYTES, CHUNK_BYTES_MAX as PIECE_BYTES_MAX,
        Chunk as Piece, CourierError as Refusal, Directory as Folder, ImportStatus as Taken,
        KeyChange as Given, Payload as Cargo, Policy as Terms, StepReply as Done,
        WrittenBundle as Written,
    };
}

pub(crate) mod remote {
    #[doc(hidden)]
    pub use crate::store::remote::{Chunk as Piece, RemoteReply as Answer};
}

pub(crate) mod page {
    #[doc(hidden)]
    pub use crate::store::page::{
        ChangedKeys as Names, Cursor as Place, KeyFilter as Wanted, PageEntry as Found,
    };
}

mod courier_methods {
    use crate::Table;
    use crate::courier::{
        Bundle, BundleError, Chunk, Contents, Courier, CourierError, Delivery, ImportStatus,
        NewOrigin, Payload, Policy, Writer,
    };
    use holm_transport::KeyPair;
    use smol_str::SmolStr;
    use std::borrow::Borrow;
    use std::time::SystemTime;

    impl Bundle<'_> {
        #[doc(hidden)]
        pub async fn take<V: Payload, Q: Payload, A: Payload, E: From<BundleError>, F>(
            &self,
            key_pair: &KeyPair,
            new_origin: NewOrigin,
            propose: impl FnMut(Delivery<V, Q, A>) -> F,
        ) -> Result<ImportStatus, E>
        where
            F: Future<Output = Result<ImportStatus, E>>,
        {
            self.import(key_pair, new_origin, propose).await
        }
    }

    impl<K: Ord + Borrow<str>, V: Payload, Q: Payload, A: Payload> Contents<K, V, Q, A> {
        #[doc(hidden)]
        #[must_use]
        pub fn whole(self) -> Self {
            self.full()
        }

        #[doc(hidden)]
        #[must_use]
        pub fn in_pieces_of(self, bytes: usize) -> Self {
            self.with_chunk_bytes(bytes)
        }

        #[doc(hidden)]
        pub fn pieces(
            &self,
            now: SystemTime,
        ) -> Result<impl Iterator<Item = Chunk<V, Q, A>>, CourierError> {
            self.chunks(now)
        }
    }

    impl<V: Payload, Q: Payload, A: Payload> Courier<V, Q, A> {
        #[doc(hidden)]
        pub const fn terms(&self) -> &Policy {
            self.policy()
        }

        #[doc(hidden)]
        pub const fn held(&self) -> &Table<SmolStr, V> {
            self.imported_keys()
        }
    }

    impl Writer<'_> {
        #[doc(hidden)]
        #[must_use]
        pub fn in_parts_of(self, bytes: u64) -> Self {
            self.with_part_bytes(bytes)
        }
    }
}
