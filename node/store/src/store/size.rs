//! The size of a [`Store`], which approximates its memory, and the growth that a command causes.
//!
//! The size depends only on the replicated state, so all members agree on it at each log index.
//! Tombstones of the store's own keys do not count: their number is bounded, and every deletion
//! must free space.

use super::edit::EditKind;
use super::entry::{Entry, Kind, is_extension};
use super::{CommandRef, Key, Store};
use holm_raft_core::Index;
use holm_state::collections::tree::Tree;

/// The bytes that a key counts in addition to its name and value: its revision, expiry time and
/// journal entry, and the unused space of its block.
const KEY_OVERHEAD_BYTES: u64 = 48;
/// The bytes that a counter counts in addition to its name.
const COUNTER_OVERHEAD_BYTES: u64 = 80;
/// An upper bound of the growth for each encoded byte of a courier step.
const STEP_GROWTH_FACTOR: u64 = 128;

/// The fields `expect` and `put` of an encoded `Change`, borrowed from its bytes.
type ChangePrefix<'a> = (Vec<(&'a str, u64)>, Vec<(&'a str, &'a [u8], Option<u64>)>);

impl Store {
    /// Returns the store's size in bytes, which approximates the memory that the store occupies.
    ///
    /// A key counts its value, twice its name, and 48 bytes. A counter counts its name and 80
    /// bytes. Each key that a courier has imported, and each request and reply that a courier
    /// keeps, counts its encoded size and 200 bytes.
    ///
    /// With millions of small keys, plan memory for names and values plus 100 bytes per key, or 150
    /// bytes with a TTL.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        (self.keys.bytes() + self.counter_bytes).saturating_add(self.courier_bytes)
    }

    /// Computes [`bytes`](Self::bytes) from the whole state, for checks. The two must be equal.
    #[doc(hidden)]
    #[must_use]
    pub fn count_bytes(&self) -> u64 {
        self.keys.count_bytes() + total_counter_bytes(&self.counters) + self.couriers.count_bytes()
    }

    /// Returns an upper bound of the bytes that an encoded command adds to any store.
    #[doc(hidden)]
    pub fn growth_max(command: &[u8]) -> u64 {
        let bound_by_length = |bytes: &[u8]| bytes.len() as u64 * STEP_GROWTH_FACTOR;

        match Entry::decode(command).kind {
            Kind::Plain(plain) => match postcard::from_bytes(plain) {
                Ok(CommandRef::Put { key, value, .. }) => key_bytes(key.len(), value.len()),
                Ok(CommandRef::Add { name, .. }) => counter_bytes(name),
                Ok(CommandRef::Delete { .. }) => 0,
                Err(_) => bound_by_length(plain),
            },
            // A transaction begins with its change.
            Kind::Change(change) | Kind::Edit(EditKind::Transaction, change) => {
                change_growth_max(change)
            }
            // A renewal only replaces an expiry time.
            Kind::Edit(
                EditKind::Renewal | EditKind::DeleteCounter | EditKind::DeleteCounters,
                _,
            )
            | Kind::UpgradeOnly => 0,
            Kind::Courier(step) => bound_by_length(step),
            Kind::Unknown | Kind::UnknownEdit(_) => bound_by_length(command),
        }
    }

    /// Returns the bytes that encoded commands add to this store, by applying the commands.
    pub(super) fn growth<'a>(mut self, commands: impl IntoIterator<Item = &'a [u8]>) -> u64 {
        let bytes_before = self.bytes();
        for command in commands {
            // The reply is irrelevant, and so is the log index that a reply may contain.
            if is_extension(command) {
                let _ = self.apply_extension(command, Index(0));
            } else {
                let _ = self.apply_encoded(command);
            }
        }
        self.bytes().saturating_sub(bytes_before)
    }
}

/// Returns the size of all keys that an encoded `Change` writes.
fn change_growth_max(change: &[u8]) -> u64 {
    let (_, puts): ChangePrefix<'_> = postcard::from_bytes(change).unwrap_or_default();
    puts.iter().map(|(key, value, _)| key_bytes(key.len(), value.len())).sum()
}

/// Returns the size of a key. The name counts twice, because the journal has a copy.
pub(super) const fn key_bytes(name_len: usize, value_len: usize) -> u64 {
    (2 * name_len + value_len) as u64 + KEY_OVERHEAD_BYTES
}

pub(super) const fn counter_bytes(name: &str) -> u64 {
    name.len() as u64 + COUNTER_OVERHEAD_BYTES
}

pub(super) fn total_counter_bytes(counters: &Tree<Key, i64>) -> u64 {
    counters.keys().map(|name| counter_bytes(name)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::courier_state::policy::Policy;
    use crate::store::{Change, Command, Put, Renewal, Transaction, edit, remote, upgrade};
    use holm_raft_core::{LogTime, split_mix};
    use holm_state::codec::{decode, encode};
    use holm_state::machine::{Position, StateMachine};

    /// Generates an encoded command that affects a few of 20 names.
    fn random_command(seed: &mut u64) -> Vec<u8> {
        let mut below = |bound: u64| split_mix(seed) % bound;
        let (kind, ttl_ms) = (below(8), Some(below(50)).filter(|ttl_ms| ttl_ms % 2 == 1));
        let [key, other] = [(); 2].map(|()| "k".repeat(1 + usize::try_from(below(20)).unwrap()));
        let value = bytes::Bytes::from(vec![7; usize::try_from(below(4_000)).unwrap()]);
        let command = |command: Command| encode(&command, Vec::new()).unwrap();
        let step = |step: remote::Step| encode(&step, vec![remote::TAG]).unwrap();
        let name = "plant".to_owned();
        match kind {
            0 => command(Command::Put { key, value, expect: None }),
            1 => command(Command::Delete { key, expect: None }),
            2 if ttl_ms == Some(1) => edit::Edit::DeleteCounters(&key).encode(),
            2 => command(Command::Add { name: key, by: 1 }),
            3 => {
                let put = [(key, Put { value, ttl_ms })].into();
                upgrade::encode(&Change { put, delete: [other].into(), ..<_>::default() }.encode())
            }
            4 => {
                let terms = Policy::new(holm_transport::PublicKey([1; 32]));
                step(remote::Step::Add { name, terms, drawn: 1, replace: false })
            }
            5 if ttl_ms == Some(1) => step(remote::Step::Remove { name, force: true }),
            6 => {
                let mut transaction = Transaction::delete_prefix(other + "kkkkkkkk");
                transaction.change.put.insert(key, Put { value, ttl_ms });
                edit::Edit::Transaction(&transaction).encode()
            }
            _ => {
                let write = remote::Write { key, value: Some(value), ..<_>::default() };
                step(remote::Step::Request {
                    name,
                    epoch: 0,
                    request: remote::Request::Write(write),
                })
            }
        }
    }

    #[test]
    fn tracked_size_matches_recount_and_restore() {
        let (mut store, mut seed) = (Store::default(), 39);
        for index in 1..2_000 {
            store.advance(Position::of(Index(index), LogTime(index)));
            let (command, before) = (random_command(&mut seed), store.clone());
            if is_extension(&command) {
                store.apply_extension(&command, Index(index)).unwrap();
            } else {
                store.apply_encoded(&command).unwrap();
            }
            assert_eq!(store.bytes(), store.count_bytes(), "at {index}");
            let growth = store.bytes().saturating_sub(before.bytes());
            assert!(growth <= Store::growth_max(&command), "at {index}");
            assert_eq!(before.growth([&command[..]]), growth, "at {index}");
            if index % 100 == 0 {
                let restored: Store = decode(&encode(&store, Vec::new()).unwrap()).unwrap();
                assert_eq!(restored.bytes(), store.bytes(), "at {index}");
                store = restored;
            }
        }
        assert!(store.keys.bytes() > 0 && store.counter_bytes > 0 && store.courier_bytes > 0);
    }

    #[test]
    fn deletions_have_no_growth() {
        let delete = Command::Delete { key: "k".into(), expect: Some(1) };
        let change = Change { delete: ["k".into()].into(), ..Change::default() };
        assert_eq!(Store::growth_max(&encode(&delete, Vec::new()).unwrap()), 0);
        assert_eq!(Store::growth_max(&upgrade::encode(&change.encode())), 0);
        let by_prefix = edit::Edit::Transaction(&Transaction::delete_prefix("k"));
        assert_eq!(Store::growth_max(&by_prefix.encode()), 0);
        let renewal = edit::Edit::Renewal(&Renewal::new("k", 1));
        assert_eq!(Store::growth_max(&renewal.encode()), 0);
    }
}
