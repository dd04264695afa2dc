//! Export: [`Contents`] is a frozen copy of the data for a bundle, and yields the bundle's chunks.

use super::chunk::{Chunk, KeyChange, Manifest, Receipt};
use super::error::CourierError;
use super::history::History;
use super::import::exported_bytes;
use super::limits::{CHUNK_BYTES, Limit, MEBIBYTE};
use super::{Courier, Couriers, Payload, Step};
use holm_raft_core::bug;
use holm_state::collections::table::{Listing, Table, TableView, encoded_size};
use holm_transport::PublicKey;
use serde::Serialize;
use std::borrow::{Borrow, Cow};
use std::fmt;
use std::iter;
use std::ops::Bound::Included;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::SystemTime;

/// The lower bound for the size limit of chunks that carry a history, in bytes.
const HISTORY_CHUNK_BYTES_MIN: usize = 1024;

/// A frozen view of the data for a courier's next bundle. The view shares memory with the state
/// machine, so creating it is cheap and later commands do not affect it.
pub struct Contents<K, V, Q, A> {
    courier: Courier<V, Q, A>,
    source: Source<K, V>,
    epoch: u64,
    /// The revision that the remote cluster already has.
    base: u64,
    chunk_bytes: usize,
    /// `None` unless [`checkpoint`](Self::checkpoint) was called.
    history: Option<History>,
    sender: Option<PublicKey>,
}

impl<K, V, Q, A> fmt::Debug for Contents<K, V, Q, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Contents").finish_non_exhaustive()
    }
}

/// The frozen keys from which a bundle is exported.
pub(crate) enum Source<K, V> {
    Table(Table<K, V>),
    Store(Box<dyn TableView<V> + Send + Sync + UnwindSafe + RefUnwindSafe>),
}

impl<V: Payload, Q: Payload, A: Payload> Couriers<V, Q, A> {
    /// Freezes the data for the next bundle of courier `name`, in constant time. Call this method
    /// inside a read of the state machine. `table` holds the keys to export, and must be the same
    /// table in every call. `epoch` comes from `Node::epoch`.
    ///
    /// # Errors
    /// [`CourierError::NoSuchCourier`].
    pub fn contents<K: Ord + Clone>(
        &self,
        name: &str,
        table: &Table<K, V>,
        epoch: u64,
    ) -> Result<Contents<K, V, Q, A>, CourierError> {
        self.contents_from(name, Source::Table(table.clone()), epoch)
    }

    /// Like [`contents`](Self::contents), but for any source of keys.
    pub(crate) fn contents_from<K>(
        &self,
        name: &str,
        source: Source<K, V>,
        epoch: u64,
    ) -> Result<Contents<K, V, Q, A>, CourierError> {
        let courier = self.get(name)?.clone();
        let base = courier.base_revision(epoch);
        let chunk_bytes = CHUNK_BYTES;
        Ok(Contents { base, courier, source, epoch, chunk_bytes, history: None, sender: None })
    }
}

impl<K: Ord + Borrow<str>, V: Payload, Q: Payload, A: Payload> Contents<K, V, Q, A> {
    /// Makes the bundle full: it includes all exported keys, regardless of what the remote cluster
    /// already has.
    #[must_use]
    pub fn full(self) -> Self {
        Self { base: 0, ..self }
    }

    /// Limits chunks to `bytes`, for a recipient with a low `command_bytes_max`. Values above
    /// [`CHUNK_BYTES`] have no effect.
    #[must_use]
    pub fn with_chunk_bytes(self, bytes: usize) -> Self {
        Self { chunk_bytes: bytes.min(CHUNK_BYTES), ..self }
    }

    /// States the public key with which the bundle will be authenticated. The
    /// [checkpoint](Self::checkpoint) records the key for [`Summary::own_key`](super::Summary).
    #[must_use]
    pub fn with_sender(self, key: PublicKey) -> Self {
        Self { sender: Some(key), ..self }
    }

    /// Adds a checkpoint to the bundle: a sequence number with the random `id`, which comes from
    /// `Node::random`. Checkpoints let both clusters detect if this cluster is later rolled back to
    /// an older copy of its data.
    ///
    /// Propose the returned step, and write the bundle only after the step has succeeded. After
    /// [`CourierError::ConcurrentPack`], read the contents again.
    pub fn checkpoint(&mut self, id: u64) -> Step<V, Q, A> {
        // `lineage` lists the checkpoints so far. Append to a copy, so that the bundle's history
        // includes the new checkpoint.
        let mut lineage = self.courier.lineage.clone();
        let checkpoint = lineage.next(id);
        lineage.append(checkpoint).expect("the checkpoint is the next in sequence");
        self.history = Some(lineage.history(&self.courier.policy));

        Step::Checkpoint { to: self.courier.policy.key, checkpoint, from: self.sender }
    }

    /// Returns a lazy iterator over the bundle's chunks. This method scans all exported keys, so
    /// call it outside the read closure. `now` is recorded as the export time.
    ///
    /// # Errors
    /// [`CourierError::Limit`].
    pub fn chunks(
        &self,
        now: SystemTime,
    ) -> Result<impl Iterator<Item = Chunk<V, Q, A>>, CourierError> {
        self.check_size()?;

        let keys = self.keys().map(|(key, revision, value)| KeyChange {
            key: key.to_owned(),
            revision,
            value: value.map(Cow::into_owned),
        });

        // The data for rollback detection travels as replies to requests that were never made.
        let history = self.history.iter().flat_map(History::encode);
        let history = batches(history, self.chunk_bytes.max(HISTORY_CHUNK_BYTES_MIN));

        Ok(iter::once(Chunk::Begin(Box::new(self.manifest(now))))
            .chain(batches(keys, self.chunk_bytes).map(Chunk::Keys))
            // `Switch` ends the keys, and makes the recipient publish them atomically.
            .chain([Chunk::Switch])
            .chain(
                batches(self.courier.unconfirmed_replies.iter(), self.chunk_bytes)
                    .map(Chunk::Answers),
            )
            .chain(
                batches(self.courier.open_requests.iter(), self.chunk_bytes).map(Chunk::Requests),
            )
            .chain(history.map(Chunk::Answers))
            .chain([Chunk::End]))
    }

    /// Checks the size of each exported key, and their total size.
    fn check_size(&self) -> Result<(), CourierError> {
        let mut total_bytes = 0;
        for (key, _, value) in self.all_keys() {
            let bytes = exported_bytes(key, Some(&value));
            Limit::ItemBytes.check(bytes)?;
            total_bytes += bytes;
        }
        Limit::GivenMebibytes.check(total_bytes / MEBIBYTE)
    }

    /// Builds the manifest, the first chunk of a bundle, with `now` as the export time. The
    /// manifest summarizes the contents and acknowledges what this cluster has imported.
    fn manifest(&self, now: SystemTime) -> Manifest {
        let Courier { policy, open_requests, unconfirmed_replies, imported, .. } = &self.courier;

        // The last queued reply has the number of the last remote request that this cluster has
        // executed.
        let served = unconfirmed_replies.last();
        let revision = imported.keys.revision();
        let receipt = imported.origin.map(|origin| Receipt { origin, revision, served });

        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Manifest {
            to: policy.key,
            origin: self.courier.origin(self.epoch),
            one_way: policy.one_way,
            packed_at_ms: holm_state::time::millis(now),
            // The exported key prefixes.
            gives: policy.gives.clone(),
            since: self.since(),
            revision: self.table().revision(),
            keys: self.keys().count() as u64,
            // This cluster has the replies to its own requests up to this number.
            answered: open_requests.dropped(),
            requests: open_requests.len(),
            answers: unconfirmed_replies.len(),
            // A one-way courier sends no acknowledgements.
            receipt: receipt.filter(|_| !policy.one_way),
        }
    }

    /// Returns a view of the frozen keys.
    fn table(&self) -> &dyn TableView<V> {
        match &self.source {
            Source::Table(table) => table,
            Source::Store(keys) => &**keys,
        }
    }

    /// Returns the revision after which the bundle's changes start: normally `base`, the revision
    /// that the remote cluster already has. Returns 0, which exports all keys, if the table no
    /// longer knows all changes since `base`.
    fn since(&self) -> u64 {
        if self.table().knows_changes_after(self.base) { self.base } else { 0 }
    }

    /// Returns the keys to export with their revisions and values: all keys under the exported
    /// prefixes for a full bundle, otherwise only the changed ones. A value of `None` marks a
    /// removal.
    fn keys(&self) -> Listing<'_, (&str, u64, Option<Cow<'_, V>>)> {
        // A start revision of 0 means a full bundle.
        if self.since() == 0 {
            return Box::new(
                self.all_keys().map(|(key, revision, value)| (key, revision, Some(value))),
            );
        }

        let changes = self.table().changes_after(self.since() + 1, None);
        let exported = changes.filter(|(_, key)| self.exports_change(key));
        Box::new(exported.map(|(revision, key)| (key, revision, self.changed_value(key))))
    }

    /// Returns whether a changed key is under one of the exported prefixes.
    fn exports_change(&self, key: &str) -> bool {
        bug!(CourierGivesEverything => return true);
        self.courier.policy.gives(key)
    }

    /// Returns the value to export for a changed key, or `None` for a removal. A key with a TTL is
    /// never exported, but its earlier value may have been, so it is sent as a removal too.
    fn changed_value(&self, key: &str) -> Option<Cow<'_, V>> {
        let value = self.table().value(key);
        bug!(CourierGivesEverything => return value);
        bug!(CourierGivesExpiring => return value);
        value.filter(|_| !self.table().has_expiry(key))
    }

    /// Returns all keys under the exported prefixes in key order, except keys with a TTL.
    fn all_keys(&self) -> impl Iterator<Item = (&str, u64, Cow<'_, V>)> {
        let rows = self.courier.policy.exported_prefixes().into_iter().flat_map(|prefix| {
            let rows = self.table().rows(Included(prefix));
            rows.take_while(move |(key, ..)| key.starts_with(prefix))
        });
        rows.filter(|(key, ..)| !self.table().has_expiry(key))
    }
}

/// Groups items into batches of at most `bytes_max` encoded bytes. A larger item forms its own
/// batch.
fn batches<T: Serialize>(
    items: impl Iterator<Item = T>,
    bytes_max: usize,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.map(|item| (encoded_size(&item), item)).peekable();
    iter::from_fn(move || {
        let (mut bytes, first) = items.next()?;
        let mut batch = vec![first];
        while let Some((size, item)) = items.next_if(|(size, _)| bytes + size <= bytes_max) {
            bytes += size;
            batch.push(item);
        }
        Some(batch)
    })
}
