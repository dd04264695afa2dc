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
        BundleErrorKind as Flaw, Chunk as Piece, CourierError as Refusal, Directory as Folder,
        Payload as Cargo, StepReply as Done,
    };

    #[doc(hidden)]
    #[deprecated = "use `CHUNK_BYTES`"]
    pub const PIECE_BYTES: usize = crate::courier::CHUNK_BYTES;

    #[doc(hidden)]
    #[deprecated = "use `CHUNK_BYTES_MAX`"]
    pub const PIECE_BYTES_MAX: usize = crate::courier::CHUNK_BYTES_MAX;

    #[doc(hidden)]
    #[deprecated = "use `ImportStatus`"]
    pub type Taken = crate::courier::ImportStatus;

    #[doc(hidden)]
    #[deprecated = "use `KeyChange`"]
    pub type Given<V> = crate::courier::KeyChange<V>;

    #[doc(hidden)]
    #[deprecated = "use `Policy`"]
    pub type Terms = crate::courier::Policy;

    #[doc(hidden)]
    #[deprecated = "use `WrittenBundle`"]
    pub type Written = crate::courier::WrittenBundle;
}

pub(crate) mod remote {
    #[doc(hidden)]
    pub use crate::store::remote::RemoteReply as Answer;

    #[doc(hidden)]
    #[deprecated = "use `Chunk`"]
    pub type Piece = crate::store::remote::Chunk;
}

pub(crate) mod page {
    #[doc(hidden)]
    pub use crate::store::page::{ChangedKeys as Names, Cursor as Place, KeyFilter as Wanted};

    #[doc(hidden)]
    #[deprecated = "use `PageEntry`"]
    pub type Found = crate::store::page::PageEntry;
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
        #[deprecated = "use `import`"]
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
        #[deprecated = "use `full`"]
        #[must_use]
        pub fn whole(self) -> Self {
            self.full()
        }

        #[doc(hidden)]
        #[deprecated = "use `with_chunk_bytes`"]
        #[must_use]
        pub fn in_pieces_of(self, bytes: usize) -> Self {
            self.with_chunk_bytes(bytes)
        }

        #[doc(hidden)]
        #[deprecated = "use `chunks`"]
        pub fn pieces(
            &self,
            now: SystemTime,
        ) -> Result<impl Iterator<Item = Chunk<V, Q, A>>, CourierError> {
            self.chunks(now)
        }
    }

    impl<V: Payload, Q: Payload, A: Payload> Courier<V, Q, A> {
        #[doc(hidden)]
        #[deprecated = "use `policy`"]
        pub const fn terms(&self) -> &Policy {
            self.policy()
        }

        #[doc(hidden)]
        #[deprecated = "use `imported_keys`"]
        pub const fn held(&self) -> &Table<SmolStr, V> {
            self.imported_keys()
        }
    }

    impl Writer<'_> {
        #[doc(hidden)]
        #[deprecated = "use `with_part_bytes`"]
        #[must_use]
        pub fn in_parts_of(self, bytes: u64) -> Self {
            self.with_part_bytes(bytes)
        }
    }
}
