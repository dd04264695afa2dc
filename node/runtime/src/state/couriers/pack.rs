//! Packing: [`Contents`] is a frozen copy of what a bundle will hold, and yields its pieces.

use super::held::given_bytes;
use super::history::History;
use super::limits::{Limit, PIECE_BYTES};
use super::piece::{Given, Manifest, Piece, Receipt};
use super::refusal::Refusal;
use super::{Cargo, Courier, Couriers, Step};
use crate::state::table::{Listing, Table, TableView, size};
use holm_raft_core::bug;
use serde::Serialize;
use std::borrow::{Borrow, Cow};
use std::iter;
use std::ops::Bound::Included;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::SystemTime;

/// The smallest limit for the pieces that carry a history, in bytes.
const HISTORY_PIECE_BYTES_MIN: usize = 1024;

/// What the next bundle for a courier holds. It shares its memory with the state.
pub struct Contents<K, V, Q, A> {
    courier: Courier<V, Q, A>,
    source: Source<K, V>,
    epoch: u64,
    /// The revision that the other side has.
    base: u64,
    piece_bytes: usize,
    /// `None` without a checkpoint.
    history: Option<History>,
}

/// The frozen keys.
pub(crate) enum Source<K, V> {
    Table(Table<K, V>),
    Store(Box<dyn TableView<V> + Send + Sync + UnwindSafe + RefUnwindSafe>),
}

impl<V: Cargo, Q: Cargo, A: Cargo> Couriers<V, Q, A> {
    /// Freezes what the next bundle for a courier holds, in constant time. Call it in a read, with
    /// the same table each time. `epoch` is from `Node::epoch`.
    ///
    /// # Errors
    /// [`Refusal::NoSuchCourier`].
    pub fn contents<K: Ord + Clone>(
        &self,
        name: &str,
        table: &Table<K, V>,
        epoch: u64,
    ) -> Result<Contents<K, V, Q, A>, Refusal> {
        self.contents_of(name, Source::Table(table.clone()), epoch)
    }

    pub(crate) fn contents_of<K>(
        &self,
        name: &str,
        source: Source<K, V>,
        epoch: u64,
    ) -> Result<Contents<K, V, Q, A>, Refusal> {
        let courier = self.get(name)?.clone();
        let base = courier.base(epoch);
        Ok(Contents { base, courier, source, epoch, piece_bytes: PIECE_BYTES, history: None })
    }
}

impl<K: Ord + Borrow<str>, V: Cargo, Q: Cargo, A: Cargo> Contents<K, V, Q, A> {
    /// With all given keys, whatever the other side has.
    #[must_use]
    pub fn whole(self) -> Self {
        Self { base: 0, ..self }
    }

    /// With pieces below [`PIECE_BYTES`], for a receiver with a low `command_bytes_max`.
    #[must_use]
    pub fn in_pieces_of(self, bytes: usize) -> Self {
        Self { piece_bytes: bytes.min(PIECE_BYTES), ..self }
    }

    /// Gives the bundle a checkpoint, by which both sides detect a later rollback of this one.
    /// `id` is from `Node::random`. Write the bundle only after the returned step has succeeded;
    /// after [`Refusal::ConcurrentPack`], read the contents again.
    pub fn checkpoint(&mut self, id: u64) -> Step<V, Q, A> {
        let mut lineage = self.courier.lineage.clone();
        let checkpoint = lineage.next(id);
        lineage.append(checkpoint).expect("it is the next one");
        self.history = Some(lineage.history(&self.courier.terms));
        Step::Checkpoint { to: self.courier.terms.key, checkpoint }
    }

    /// The pieces of the bundle, each made when it is asked for. This looks at all given keys, so
    /// call it outside the read. `now` tells the other side how old the keys are.
    ///
    /// # Errors
    /// [`Refusal::Limit`].
    pub fn pieces(&self, now: SystemTime) -> Result<impl Iterator<Item = Piece<V, Q, A>>, Refusal> {
        let mut total = 0;
        for (key, _, value) in self.all_keys() {
            let bytes = given_bytes(key, Some(&value));
            Limit::ItemBytes.check(bytes)?;
            total += bytes;
        }
        Limit::GivenMebibytes.check(total >> 20)?;
        let keys = self.keys().map(|(key, revision, value)| Given {
            key: key.to_owned(),
            revision,
            value: value.map(Cow::into_owned),
        });
        let history = self.history.iter().flat_map(History::encode);
        let history = batches(history, self.piece_bytes.max(HISTORY_PIECE_BYTES_MIN));
        Ok(iter::once(Piece::Begin(Box::new(self.manifest(now))))
            .chain(batches(keys, self.piece_bytes).map(Piece::Keys))
            .chain([Piece::Switch])
            .chain(batches(self.courier.unconfirmed.iter(), self.piece_bytes).map(Piece::Answers))
            .chain(batches(self.courier.open.iter(), self.piece_bytes).map(Piece::Requests))
            .chain(history.map(Piece::Answers))
            .chain([Piece::End]))
    }

    fn manifest(&self, now: SystemTime) -> Manifest {
        let Courier { terms, open, unconfirmed, held, .. } = &self.courier;
        let (revision, served) = (held.keys.revision(), unconfirmed.last());
        let receipt = held.origin.map(|origin| Receipt { origin, revision, served });
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Manifest {
            to: terms.key,
            origin: self.courier.origin(self.epoch),
            one_way: terms.one_way,
            packed_at_ms: crate::config::time::millis(now),
            gives: terms.gives.clone(),
            since: self.since(),
            revision: self.table().revision(),
            keys: self.keys().count() as u64,
            answered: open.dropped(),
            requests: open.len(),
            answers: unconfirmed.len(),
            receipt: receipt.filter(|_| !terms.one_way),
        }
    }

    fn table(&self) -> &dyn TableView<V> {
        match &self.source {
            Source::Table(table) => table,
            Source::Store(keys) => &**keys,
        }
    }

    /// The bundle has the changes after this revision; 0 if it has all keys.
    fn since(&self) -> u64 {
        if self.table().knows_changes_after(self.base) { self.base } else { 0 }
    }

    /// The keys of the bundle, with their revisions and values.
    fn keys(&self) -> Listing<'_, (&str, u64, Option<Cow<'_, V>>)> {
        if self.since() == 0 {
            return Box::new(self.all_keys().map(|(key, at, value)| (key, at, Some(value))));
        }
        let table = self.table();
        let changes = table.changes_after(self.since() + 1, None);
        let with_value = |(at, key)| (key, at, table.value(key));
        bug!(CourierGivesEverything => return Box::new(changes.map(with_value)));
        let given = changes.filter(|(_, key)| self.courier.terms.gives(key)).map(with_value);
        bug!(CourierGivesExpiring => return Box::new(given));
        // A key that expires may have been given before, so it counts as removed.
        Box::new(given.map(|(key, at, value)| (key, at, value.filter(|_| !table.expires(key)))))
    }

    /// All given keys, by name.
    fn all_keys(&self) -> impl Iterator<Item = (&str, u64, Cow<'_, V>)> {
        let mut prefixes: Vec<&str> = self.courier.terms.gives.iter().map(String::as_str).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(*shorter));
        let rows = prefixes.into_iter().flat_map(|prefix| {
            let rows = self.table().rows(Included(prefix));
            rows.take_while(move |(key, ..)| key.starts_with(prefix))
        });
        rows.filter(|(key, ..)| !self.table().expires(key))
    }
}

/// Groups items into batches of at most `bytes_max`. A larger item is a batch by itself.
fn batches<T: Serialize>(
    items: impl Iterator<Item = T>,
    bytes_max: usize,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.map(|item| (size(&item), item)).peekable();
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
