//! Compatibility with earlier releases: their encodings, and the former names of released items as
//! hidden aliases.
//!
//! Holm 0.1.0 has only `Command`s. Its snapshots have no trailer and no tombstones, and it ignores
//! the trailer of a newer snapshot. Holm 0.1.1 adds `Change` and couriers, but cannot decode a
//! `Transaction` or a `Renewal`.

pub(crate) mod couriers;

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
    use crate::courier::{
        Bundle, BundleError, Chunk, Contents, Courier, CourierError, Delivery, ImportStatus,
        NewOrigin, Payload, Policy, Writer,
    };
    use holm_state::Table;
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
