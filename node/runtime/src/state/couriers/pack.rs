//! Packing: [`Contents`] is a frozen copy of what a bundle will hold, and yields its pieces.

use super::held::given_bytes;
use super::limits::{Limit, PIECE_BYTES};
use super::piece::{Given, Manifest, Piece, Receipt};
use super::refusal::Refusal;
use super::{Cargo, Courier, Couriers};
use crate::state::table::{Latest, Table, size};
use holm_raft_core::bug;
use serde::Serialize;
use std::borrow::Borrow;
use std::iter;
use std::ops::Bound::{Included, Unbounded};
use std::time::SystemTime;

/// What the next bundle for a courier holds. It shares its memory with the state.
pub struct Contents<K, V, Q, A> {
    courier: Courier<V, Q, A>,
    table: Table<K, V>,
    epoch: u64,
    since: u64,
    piece_bytes: usize,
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
        let courier = self.get(name)?.clone();
        let base = courier.base(epoch);
        let since = if table.changes(base).is_some() { base } else { 0 };
        Ok(Contents { courier, table: table.clone(), epoch, since, piece_bytes: PIECE_BYTES })
    }
}

impl<K: Ord + Borrow<str>, V: Cargo, Q: Cargo, A: Cargo> Contents<K, V, Q, A> {
    /// With all given keys, whatever the other side has.
    #[must_use]
    pub fn whole(self) -> Self {
        Self { since: 0, ..self }
    }

    /// With pieces below [`PIECE_BYTES`], for a receiver with a low `command_bytes_max`.
    #[must_use]
    pub fn in_pieces_of(self, bytes: usize) -> Self {
        Self { piece_bytes: bytes.min(PIECE_BYTES), ..self }
    }

    /// The pieces of the bundle, each made when it is asked for. This looks at all given keys, so
    /// call it outside the read. `now` tells the other side how old the keys are.
    ///
    /// # Errors
    /// [`Refusal::Limit`].
    pub fn pieces(&self, now: SystemTime) -> Result<impl Iterator<Item = Piece<V, Q, A>>, Refusal> {
        let mut total = 0;
        for row in self.all_keys() {
            let bytes = given_bytes(row.key.borrow(), row.value);
            Limit::ItemBytes.check(bytes)?;
            total += bytes;
        }
        Limit::GivenMebibytes.check(total >> 20)?;
        let keys = self.keys().map(|Latest { key, revision, value }| Given {
            key: key.borrow().to_owned(),
            revision,
            value: value.cloned(),
        });
        Ok(iter::once(Piece::Begin(Box::new(self.manifest(now))))
            .chain(batches(keys, self.piece_bytes).map(Piece::Keys))
            .chain([Piece::Switch])
            .chain(batches(self.courier.unconfirmed.iter(), self.piece_bytes).map(Piece::Answers))
            .chain(batches(self.courier.open.iter(), self.piece_bytes).map(Piece::Requests))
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
            since: self.since,
            revision: self.table.revision(),
            keys: self.keys().count() as u64,
            answered: open.dropped(),
            requests: open.len(),
            answers: unconfirmed.len(),
            receipt: receipt.filter(|_| !terms.one_way),
        }
    }

    /// The keys of the bundle.
    fn keys(&self) -> Box<dyn Iterator<Item = Latest<'_, K, V>> + '_> {
        if self.since == 0 {
            return Box::new(self.all_keys());
        }
        let changes = self.table.changes(self.since).expect("checked when it was frozen");
        bug!(CourierGivesEverything => return Box::new(changes));
        let given = changes.filter(|change| self.courier.terms.gives(change.key.borrow()));
        bug!(CourierGivesExpiring => return Box::new(given));
        // A key that expires may have been given before, so it counts as removed.
        Box::new(given.map(|change| Latest {
            value: change.value.filter(|_| !self.table.expires(change.key)),
            ..change
        }))
    }

    /// All given keys, by name.
    fn all_keys(&self) -> impl Iterator<Item = Latest<'_, K, V>> {
        let mut prefixes: Vec<&str> = self.courier.terms.gives.iter().map(String::as_str).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(*shorter));
        let rows = prefixes.into_iter().flat_map(|prefix| {
            let rows = self.table.range::<str>((Included(prefix), Unbounded));
            rows.take_while(move |row| row.key.borrow().starts_with(prefix))
        });
        rows.filter(|row| !self.table.expires(row.key))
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
