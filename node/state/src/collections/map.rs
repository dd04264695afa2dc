//! [`Map`], a sorted map for replicated state, whose keys can expire.
//!
//! ```text
//! format = 0 │ key → value, … │ key → expiry in milliseconds of log time, …
//! ```

use super::number_index::NumberIndex;
use super::table::expiry_ms;
use super::tree::Tree;
use crate::context::Notes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Borrow;
use std::fmt;
use std::ops::RangeBounds;
use std::time::Duration;

/// A sorted map for the state of a state machine. Cloning takes constant time, so snapshots and
/// reads of the whole map are cheap. A removed key leaves nothing behind.
///
/// A key can expire by log time. Call [`expire`](Self::expire) from `StateMachine::advance`, and
/// return [`due`](Self::due) from `StateMachine::due`.
///
/// ```
/// # extern crate holm_state as holm;
/// use std::time::Duration;
///
/// let hour = Duration::from_secs(3600);
/// let mut seats = holm::Map::new();
/// seats.insert("ada", 1);
/// seats.insert_until("bob", 2, hour);
/// assert_eq!(seats.due(), Some(hour));
///
/// assert_eq!(seats.expire(hour), [("bob", 2)]);
/// assert!(seats.keys().eq(&["ada"]));
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Map<K, V> {
    rows: Tree<K, V>,
    /// In milliseconds of log time. Invariant: each of these keys is in `rows`.
    expiry: NumberIndex<K>,
}

impl<K, V> Map<K, V> {
    /// Creates an empty map.
    #[must_use]
    pub fn new() -> Self {
        Self { rows: Tree::default(), expiry: NumberIndex::default() }
    }

    /// Returns the number of keys.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether the map has no keys.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Iterates over the keys and their values, in the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.rows.iter()
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.rows.keys()
    }

    /// Iterates over the values, in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.rows.values()
    }
}

impl<K: Ord, V> Map<K, V> {
    /// Returns a key's value.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.rows.get(key)
    }

    /// Returns whether the key exists.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.rows.contains_key(key)
    }

    /// Iterates in order over the keys within these bounds, and their values.
    pub fn range<Q: Ord + ?Sized>(
        &self,
        keys: impl RangeBounds<Q>,
    ) -> impl Iterator<Item = (&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.rows.within(keys)
    }

    /// Returns the log time at which a key expires, if it exists and has one.
    pub fn expiry_of<Q: Ord + ?Sized>(&self, key: &Q) -> Option<Duration>
    where
        K: Borrow<Q>,
    {
        self.expiry.numbers().get(key).copied().map(Duration::from_millis)
    }

    /// Returns the log time at which the next key expires.
    #[must_use]
    pub fn due(&self) -> Option<Duration> {
        self.expiry.first().map(Duration::from_millis)
    }
}

impl<K: Ord + Clone, V: Clone> Map<K, V> {
    /// Writes a key, and returns its previous value. The key then has no expiry.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.expiry.remove(&key);
        self.rows.insert(key, value)
    }

    /// Writes a key that expires at the log time `expiry`, and returns its previous value.
    pub fn insert_until(&mut self, key: K, value: V, expiry: Duration) -> Option<V> {
        Notes::add_expiry(Some(expiry));
        self.expiry.insert(key.clone(), expiry_ms(expiry));
        self.rows.insert(key, value)
    }

    /// Returns a key's value, to change it in place. The key keeps its expiry.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.rows.get_mut(key)
    }

    /// Sets the log time at which a key expires, or lets it stay if `expiry` is `None`. Returns
    /// whether the key exists.
    pub fn set_expiry<Q: Ord + ?Sized>(&mut self, key: &Q, expiry: Option<Duration>) -> bool
    where
        K: Borrow<Q>,
    {
        let Some((owned_key, _)) = self.rows.get_key_value(key) else { return false };
        Notes::add_expiry(expiry);
        match expiry {
            Some(time) => self.expiry.insert(owned_key.clone(), expiry_ms(time)),
            None => _ = self.expiry.remove(key),
        }
        true
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.expiry.remove(key);
        self.rows.remove(key).map(|(_, value)| value)
    }

    /// Removes each key for which `keep` returns `false`.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        for (key, value) in self.rows.clone().iter() {
            if !keep(key, value) {
                self.remove(key);
            }
        }
    }

    /// Removes the keys that have expired by the log time `now`, and returns them with their
    /// values, ordered by expiry and then by key.
    pub fn expire(&mut self, now: Duration) -> Vec<(K, V)> {
        let mut expired = Vec::new();
        while self.due().is_some_and(|due| due <= now) {
            let (_, key) = self.expiry.pop_first().expect("a key has expired");
            expired.push(self.rows.remove(&key).expect("only existing keys have an expiry"));
        }

        Notes::add_expiry(self.due());
        expired
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rows.fmt(f)
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(rows: I) -> Self {
        Self { rows: rows.into_iter().collect(), expiry: NumberIndex::default() }
    }
}

/// The version of the encoding. Serde rejects an unknown variant.
#[derive(Serialize, Deserialize)]
enum Format {
    V1,
}

#[derive(Serialize, Deserialize)]
#[serde(bound(deserialize = "K: Ord + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>"))]
struct StoredMap<K, V> {
    format: Format,
    rows: Tree<K, V>,
    expiry: Tree<K, u64>,
}

impl<K: Ord + Serialize, V: Serialize> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let expiry = self.expiry.numbers().clone();
        StoredMap { format: Format::V1, rows: self.rows.clone(), expiry }.serialize(serializer)
    }
}

impl<'de, K, V> Deserialize<'de> for Map<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredMap::<K, V> { rows, expiry, .. } = StoredMap::deserialize(deserializer)?;
        if !expiry.keys().all(|key| rows.contains_key(key)) {
            return Err(D::Error::custom("a missing key of a map has an expiry"));
        }

        let map = Self { rows, expiry: expiry.into() };
        Notes::add_expiry(map.due());
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[test]
    fn encoding_is_stable_and_checked() {
        let mut map: Map<u8, u8> = [(1, 10)].into_iter().collect();
        map.insert_until(2, 20, Duration::from_micros(4_001));

        let golden = [0, 2, 1, 10, 2, 20, 1, 2, 5];
        assert_eq!(postcard::to_stdvec(&map).unwrap(), golden);
        assert_eq!(postcard::from_bytes(&golden), Ok(map));

        for (offset, byte) in [(0, 1), (7, 3)] {
            let mut changed = golden;
            changed[offset] = byte;
            assert!(postcard::from_bytes::<Map<u8, u8>>(&changed).is_err(), "byte {offset}");
        }
    }

    proptest! {
        #[test]
        fn map_matches_model(steps in prop::collection::vec((0..7, 0..20_u8, 0..50_u64), 0..100)) {
            let mut map = Map::new();
            let mut model = BTreeMap::<u8, (u64, Option<Duration>)>::new();

            for (kind, key, number) in steps {
                let time = Duration::from_millis(number);
                let previous = model.get(&key).map(|row| row.0);
                match kind {
                    0 => {
                        prop_assert_eq!(map.insert(key, number), previous);
                        model.insert(key, (number, None));
                    }
                    1 | 2 => {
                        prop_assert_eq!(map.insert_until(key, number, time), previous);
                        model.insert(key, (number, Some(time)));
                    }
                    3 => {
                        let expiry = number.is_multiple_of(2).then_some(time);
                        prop_assert_eq!(map.set_expiry(&key, expiry), previous.is_some());
                        model.entry(key).and_modify(|row| row.1 = expiry);
                    }
                    4 => {
                        prop_assert_eq!(map.remove(&key), previous);
                        model.remove(&key);
                    }
                    5 => {
                        map.retain(|_, value| *value >= number / 4);
                        model.retain(|_, row| row.0 >= number / 4);
                    }
                    _ => {
                        let due = model.extract_if(.., |_, row| row.1.is_some_and(|at| at <= time));
                        let mut due: Vec<_> = due.collect();
                        due.sort_by_key(|(key, row)| (row.1, *key));
                        let due: Vec<_> = due.iter().map(|(key, row)| (*key, row.0)).collect();
                        prop_assert_eq!(map.expire(time), due);
                    }
                }

                let rows = map.range(..=key);
                let rows = rows.map(|(key, value)| (*key, (*value, map.expiry_of(key))));
                prop_assert!(rows.eq(model.range(..=key).map(|(key, row)| (*key, *row))));
                prop_assert_eq!(map.len(), model.len());
                prop_assert_eq!(map.due(), model.values().filter_map(|row| row.1).min());
            }
        }
    }
}
