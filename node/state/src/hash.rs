//! [`StateHasher`], which hashes a state so that members can compare their states, and the
//! comparison of two such hashes.
//!
//! Equal states need not serialize alike, because a hash map has a random order. The hasher
//! therefore computes two digests. Both ignore the order of maps and hash sets. The *unordered*
//! digest also ignores the order within sequences and strings, which may have been filled from a
//! hash map. Only a difference of the unordered digests proves a divergence.

pub(crate) mod fields;
mod names;
pub(crate) mod probe;
mod serializer;

pub use names::digest_names;

use crate::context::while_comparing;
use crate::machine::StateResult;
use crate::stamp::StateDigest;
use fields::FieldDigests;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The seed with which each element is hashed before it is added to an order-independent sum.
/// Without that hashing, `{1, 4}` and `{2, 3}` would have the same sum.
const ELEMENT_SEED: u64 = 1;

/// The weights in a hasher's `complexity`, its weighted count of values. They are chosen so that a
/// total of `COLLECTION` means a single run of bytes.
mod complexity {
    pub(super) const BYTE: u64 = 0;
    /// A sequence, a set or a byte string.
    pub(super) const COLLECTION: u64 = 1;
    /// Any other scalar, a string, or the tag of a variant.
    pub(super) const SCALAR: u64 = 2;
}

/// Computes the hash of a state, which members compare with each other and after a restart. The
/// hash detects accidents, and is not cryptographic.
pub struct StateHasher {
    /// The digest of the value that is being serialized.
    current: Digest,
    /// The digest of all added values.
    total: Digest,
    /// The name and the number of fields of each struct that was seen.
    structs: BTreeSet<(&'static str, usize)>,
    /// The number of collections and byte strings, and twice the number of other values except
    /// bytes. A total of 1 is a single run of bytes.
    complexity: u64,
    order: Order,
    is_cancelled: Arc<AtomicBool>,
    /// Whether types with equal encodings hash alike, such as `Vec<u8>` and `Bytes`. The other
    /// hashes were stored or sent by earlier releases, and must stay as they are.
    is_stamp: bool,
    /// Whether the default `hash_state` has added a snapshot.
    has_snapshot: bool,
    /// Whether a string holds a JSON object, which shows a new field even before its version.
    has_json: bool,
    /// Set only by `FieldDigests::of`, whose digests never leave the process.
    fields: Option<FieldDigests>,
}

impl fmt::Debug for StateHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateHasher").finish_non_exhaustive()
    }
}

/// What the order of a state's parts means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    /// Equal states may differ in order, as if filled from a hash map.
    Unknown,
    /// Equal states have the same order.
    Canonical,
    /// The state is a run of bytes in the application's own encoding.
    Opaque,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Digest {
    exact: u64,
    unordered: u64,
}

impl StateHasher {
    /// Creates an empty hasher, whose `add` fails once `is_cancelled` is set.
    #[doc(hidden)]
    pub fn new(is_cancelled: Arc<AtomicBool>) -> Self {
        Self {
            current: Digest::default(),
            total: Digest::default(),
            structs: BTreeSet::new(),
            complexity: 0,
            order: Order::Unknown,
            is_cancelled,
            is_stamp: false,
            has_snapshot: false,
            has_json: false,
            fields: None,
        }
    }

    /// Like [`new`](Self::new), for a hasher that ends with [`stamp`](Self::stamp).
    #[doc(hidden)]
    pub fn for_stamp(is_cancelled: Arc<AtomicBool>) -> Self {
        Self { is_stamp: true, ..Self::new(is_cancelled) }
    }

    /// Adds one part of the state, such as a row or a key with its value. Serde passes a
    /// `Vec<u8>` byte by byte, so wrap a large one in `serde_bytes` or `Bytes`.
    ///
    /// # Errors
    /// Fails if `value` cannot be serialized, or if the hash is no longer needed.
    pub fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> StateResult<()> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err("the hashing was cancelled".into());
        }

        let digest = while_comparing(|| self.digest_of(value))?;
        self.total = self.total.append(digest);
        Ok(())
    }

    /// Declares that equal states always add their parts in the same order, and encode them alike.
    /// A difference in order then counts as a divergence, instead of as not comparable.
    pub const fn declare_canonical(&mut self) {
        self.order = Order::Canonical;
    }

    /// Adds a whole snapshot. If the snapshot is only a run of bytes, those may be a compressed
    /// hash map, so that no difference proves a divergence. For a stamp, a text counts as such too.
    #[doc(hidden)]
    pub fn add_snapshot<T: Serialize>(&mut self, snapshot: &T) -> StateResult<()> {
        self.add(snapshot)?;
        self.has_snapshot = true;

        // `complexity` is a weighted count of the hashed values, in which bytes count nothing. So
        // this total means one collection with only bytes in it.
        let is_text = self.is_stamp && is_type_named::<T>("::String");
        if is_text || self.complexity == complexity::COLLECTION {
            self.order = Order::Opaque;
        }
        Ok(())
    }

    /// Returns a digest of the added values that ignores their order, and a weighted count of those
    /// values. Members store both to describe the initial contents of a database, so neither may
    /// change between releases.
    #[doc(hidden)]
    #[must_use]
    pub const fn summary(&self) -> (u64, u64) {
        (self.total.unordered, self.complexity)
    }

    /// Completes the hash with `system`, the state that Holm replicates beside the application's.
    /// `version` is the newest version of the state that this build supports.
    #[doc(hidden)]
    pub fn finish(mut self, system: &impl Serialize, version: u32) -> StateResult<StateHash> {
        let system = self.digest_of(system)?.exact;
        let Digest { exact, unordered } = self.comparable_total();

        // The field counts of structs reveal members whose builds have different types.
        let mut structs = BTreeMap::<_, BTreeSet<_>>::new();
        for (name, fields) in self.structs {
            structs.entry(name.to_owned()).or_default().insert(fields);
        }

        Ok(StateHash {
            digest: Digest { exact: mix(system, exact), unordered: mix(system, unordered) },
            build: (env!("CARGO_PKG_VERSION").to_owned(), version),
            structs,
        })
    }

    /// Completes the hash of the application's state alone. `version` is as for `finish`.
    #[doc(hidden)]
    #[must_use]
    pub fn stamp(&self, version: u32) -> StateDigest {
        let Digest { exact, unordered } = self.comparable_total();
        let is_own_method = !self.has_snapshot || self.has_json || self.order == Order::Opaque;
        StateDigest { exact, unordered, is_own_method, version, reliability: None }
    }

    /// Returns the digests of all added values. A difference of the `unordered` digests counts as
    /// proof of divergence, so that digest covers only what equal states must share.
    const fn comparable_total(&self) -> Digest {
        let unordered = match self.order {
            Order::Unknown => self.total.unordered,
            Order::Canonical => self.total.exact,
            // Equal states may have entirely different bytes.
            Order::Opaque => 0,
        };
        Digest { unordered, ..self.total }
    }

    /// Returns the digest of `value` alone, and leaves that of the enclosing value unchanged.
    fn digest_of<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<Digest, serializer::Error> {
        let outer = std::mem::take(&mut self.current);
        value.serialize(&mut *self)?;
        Ok(std::mem::replace(&mut self.current, outer))
    }
}

/// Returns a digest of `value` that ignores the order of its maps and hash sets, or `None` if it
/// has none whose order may vary. That usual case costs no hashing and no allocation.
///
/// Members store the digest with idempotency keys, so it must not change between releases.
pub fn digest_if_unordered(value: &impl Serialize) -> Option<u64> {
    if !probe::has_unordered_collection(value) {
        return None;
    }

    let digest = StateHasher::new(Arc::default()).digest_of(value).ok()?;
    Some(digest.exact)
}

/// Returns whether the name of `T`, without its parameters, ends with `name`. Serde passes sorted
/// and hashed collections alike, so only the name tells them apart.
fn is_type_named<T>(name: &str) -> bool {
    let path = std::any::type_name::<T>().split('<').next();
    path.is_some_and(|path| path.ends_with(name))
}

impl Digest {
    /// Adds a field. Both digests depend on the order of fields.
    #[inline]
    const fn then(self, next: Self) -> Self {
        Self { exact: mix(self.exact, next.exact), unordered: mix(self.unordered, next.unordered) }
    }

    /// Adds an element of a sequence. Only `exact` depends on the element's position, because the
    /// sequence may have been filled from a hash map.
    #[inline]
    const fn append(self, next: Self) -> Self {
        Self { exact: mix(self.exact, next.exact), unordered: self.insert(next).unordered }
    }

    /// Adds an element of a map or a set. A sum does not depend on the order of its terms.
    #[inline]
    const fn insert(self, next: Self) -> Self {
        Self {
            exact: self.exact.wrapping_add(mix(ELEMENT_SEED, next.exact)),
            unordered: self.unordered.wrapping_add(mix(ELEMENT_SEED, next.unordered)),
        }
    }
}

/// Mixes a word into a hash, with the finalizer of SplitMix64.
#[inline]
const fn mix(hash: u64, word: u64) -> u64 {
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
    const OFFSET: u64 = 0x632b_e59b_d9b4_e019;

    // The multiplication makes the order of words matter. The offset keeps zero words from leaving
    // a zero hash unchanged.
    let value = hash.wrapping_mul(GOLDEN_RATIO).wrapping_add(OFFSET) ^ word;

    // The shifts and multipliers are those of SplitMix64.
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// The hash of one member's state, with the facts that decide whether two hashes are comparable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    digest: Digest,
    /// The version of Holm, and the newest version of the state that the build supports.
    build: (String, u32),
    /// The numbers of fields of the state's structs, by name. They reveal builds that differ
    /// without declaring it.
    structs: BTreeMap<String, BTreeSet<usize>>,
}

impl StateHash {
    /// The hash that equal states have if they serialize alike.
    #[must_use]
    pub const fn exact(&self) -> u64 {
        self.digest.exact
    }

    /// The hash that equal states have in any order.
    #[must_use]
    pub const fn unordered(&self) -> u64 {
        self.digest.unordered
    }

    /// Returns whether both hashes seem to come from the same build.
    #[must_use]
    pub fn has_same_build(&self, other: &Self) -> bool {
        // A build may change a struct without raising its version. Several structs can share a
        // name, so a name counts as changed only if none of its field counts match.
        let is_changed = |(name, fields): (&String, &BTreeSet<usize>)| {
            other.structs.get(name).is_some_and(|other_fields| fields.is_disjoint(other_fields))
        };
        self.build == other.build && !self.structs.iter().any(is_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{HashMap, HashSet};

    fn hash(snapshot: &impl Serialize, version: u32) -> StateHash {
        let mut hasher = StateHasher::new(Arc::default());
        hasher.add_snapshot(snapshot).unwrap();
        hasher.finish(&(), version).unwrap()
    }

    #[test]
    fn hash_map_order_is_ignored() {
        let state = || -> HashMap<u32, HashSet<u32>> {
            (0..50).map(|key| (key, (0..key).collect())).collect()
        };
        assert_eq!(hash(&state(), 0), hash(&state(), 0));
    }

    #[test]
    fn only_unordered_collections_get_a_digest() {
        let sorted = (BTreeMap::from([(1, "a")]), BTreeSet::from([1]), vec![Some(1)]);
        assert_eq!(digest_if_unordered(&sorted), None);

        let nested = BTreeMap::from([(1, vec![Some(HashSet::from([1]))])]);
        assert!(digest_if_unordered(&nested).is_some());

        // The value is stored, and must stay the same.
        let map = HashMap::from([(1, 2), (3, 4)]);
        assert_eq!(digest_if_unordered(&map), Some(0xf2b7_2f33_93f7_25c4));
    }

    #[test]
    fn changed_values_change_unordered_hash() {
        let map = |pairs: &[(u8, &'static str)]| pairs.iter().copied().collect::<BTreeMap<_, _>>();
        let hashes = [
            hash(&map(&[]), 0),
            hash(&map(&[(1, "a"), (2, "b")]), 0),
            hash(&map(&[(1, "b"), (2, "a")]), 0),
            hash(&map(&[(1, "a"), (2, "bb")]), 0),
            hash(&(1, 2), 0),
            hash(&(2, 1), 0),
            hash(&(-2, 1), 0),
            hash(&(vec![1, 1], vec![2]), 0),
            hash(&(vec![1], vec![1, 2]), 0),
            hash(&(Some(0), None::<i32>), 0),
            hash(&(None::<i32>, Some(0)), 0),
            hash(&Ok::<f64, f64>(0.5), 0),
            hash(&Err::<f64, f64>(0.5), 0),
        ];
        let distinct: BTreeSet<u64> = hashes.iter().map(StateHash::unordered).collect();
        assert_eq!(distinct.len(), hashes.len());
    }

    #[test]
    fn reordered_or_opaque_state_proves_nothing() {
        let bytes = |text: &'static str| hash(&bytes::Bytes::from(text), 0);
        for (first, second) in [
            (hash(&vec![(1, 2), (3, 4)], 0), hash(&vec![(3, 4), (1, 2)], 0)),
            (hash(&"{a:1,b:2}", 0), hash(&"{b:2,a:1}", 0)),
            (bytes("compressed"), bytes("differently")),
            (hash(&vec![1_u8], 0), hash(&vec![2_u8, 3], 0)),
        ] {
            assert_eq!(first.unordered(), second.unordered());
            assert_ne!(first.exact(), second.exact());
        }
    }

    #[test]
    fn added_field_reveals_other_build() {
        #[derive(Serialize)]
        #[serde(rename = "Row")]
        struct Old {
            id: u8,
        }
        #[derive(Serialize)]
        #[serde(rename = "Row")]
        struct New {
            id: u8,
            visits: u8,
        }
        let old = hash(&Old { id: 1 }, 0);
        assert!(old.has_same_build(&hash(&Old { id: 2 }, 0)));
        assert!(!old.has_same_build(&hash(&Old { id: 1 }, 1)));
        assert!(!old.has_same_build(&hash(&New { id: 1, visits: 0 }, 0)));
    }
}
