//! [`StateDigest`], the hash with which members notice by themselves that their states differ.
//!
//! Equal states need not hash alike: a snapshot may list a hash map, or encrypt a field with a
//! nonce. A difference therefore counts only after a *test* has shown what the hash is worth.

use crate::codec;
use crate::hash::StateHasher;
use crate::machine::{StateMachine, StateResult};
use serde::{Deserialize, Serialize};
use std::any::type_name;
use std::fs::File;
use std::io::{self, Read};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock};
use xxhash_rust::xxh64::{Xxh64, xxh64};

/// The number of bytes that are hashed of an executable. What follows is debug information.
const EXECUTABLE_BYTES_MAX: u64 = 64 << 20;
const CHUNK_BYTES: usize = 64 << 10;

/// Returns an id of the running executable and of the type `S` in it. All executables that can't be
/// read count as one. The first call blocks.
#[must_use]
pub fn executable_id<S>() -> u32 {
    // A simulated run must not depend on the simulator's own file.
    static HASH: LazyLock<u64> =
        LazyLock::new(|| if cfg!(madsim) { 0 } else { hash_executable().unwrap_or_default() });
    (xxh64(type_name::<S>().as_bytes(), *HASH) >> u32::BITS) as u32
}

fn hash_executable() -> io::Result<u64> {
    let file = File::open(std::env::current_exe()?)?;
    let mut hasher = Xxh64::new(file.metadata()?.len());
    let mut file = file.take(EXECUTABLE_BYTES_MAX);

    let mut chunk = vec![0; CHUNK_BYTES];
    while let count @ 1.. = file.read(&mut chunk)? {
        hasher.update(&chunk[..count]);
    }
    Ok(hasher.digest())
}

/// The hash of a state. The fields are sent and stored in this order, and a later release must
/// compute the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    /// The hash that equal states have if they serialize alike.
    pub exact: u64,
    /// The hash that equal states have in any order.
    pub unordered: u64,
    /// Whether the application hashes or encodes the state itself. A build of another version may
    /// then hash the same state differently.
    pub is_own_method: bool,
    /// The build's `STATE_VERSION`.
    pub version: u32,
    /// The result of the test, if there was one.
    pub reliability: Option<Reliability>,
}

/// What equal states share, from least to most. The variants are sent by their position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reliability {
    /// Copies of one state differ in both hashes.
    None,
    /// Copies of one state may differ in order.
    Unordered,
    /// Copies of one state have the same hashes.
    Exact,
}

/// What two digests of one log entry say about the states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// The states are equal, as far as the digests can tell.
    Same,
    /// The digests differ, and one of them has yet to be tested.
    Untested,
    /// The digests say nothing.
    Unknown,
    /// The states have the same parts in another order.
    OtherOrder,
    /// The states differ.
    Different,
}

impl StateDigest {
    /// Hashes a state in memory, and tests the result if `is_tested`. Call it in the state's
    /// version.
    ///
    /// # Errors
    /// If the state can't be hashed, encoded or decoded, or `is_cancelled` is set.
    pub fn of_snapshot<S: StateMachine>(
        snapshot: S::Snapshot,
        is_tested: bool,
        is_cancelled: &Arc<AtomicBool>,
    ) -> StateResult<Self> {
        let hash = |snapshot| {
            let mut hasher = StateHasher::for_stamp(Arc::clone(is_cancelled));
            S::hash_state(snapshot, &mut hasher).map(|()| hasher.stamp(S::STATE_VERSION))
        };
        if !is_tested {
            return hash(snapshot);
        }

        // A clone of a hash map would keep its order, so the copies are decoded.
        let bytes = codec::encode(&snapshot, Vec::new())?;
        let digest = hash(snapshot)?;
        let hash_copy = || hash(S::restore(postcard::from_bytes(&bytes)?).snapshot());

        // Contents that all copies lack were lost by `restore`, which is a real difference.
        let first = hash_copy()?;
        let mut is_exact = first.exact == digest.exact;
        for _ in 0..codec::confirmations(bytes.len() as u64) {
            let copy = hash_copy()?;
            if copy.unordered != first.unordered {
                return Ok(Self { reliability: Some(Reliability::None), ..digest });
            }
            is_exact &= copy.exact == digest.exact;
        }

        let reliability = if is_exact { Reliability::Exact } else { Reliability::Unordered };
        Ok(Self { reliability: Some(reliability), ..digest })
    }

    /// Compares the digests of two states that should be equal.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Agreement {
        if self.exact == other.exact {
            return Agreement::Same;
        }
        if self.version != other.version && (self.is_own_method || other.is_own_method) {
            return Agreement::Unknown;
        }

        match self.reliability.min(other.reliability) {
            None => Agreement::Untested,
            Some(Reliability::None) => Agreement::Unknown,
            Some(_) if self.unordered != other.unordered => Agreement::Different,
            Some(Reliability::Exact) => Agreement::OtherOrder,
            Some(Reliability::Unordered) => Agreement::Same,
        }
    }

    /// Compares a tested digest with an `earlier` one, whose state is gone and can't be tested.
    #[must_use]
    pub fn compare_with_earlier(&self, earlier: &Self) -> Agreement {
        self.compare(&Self { reliability: earlier.reliability.or(self.reliability), ..*earlier })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Serializer;
    use serde::de::DeserializeOwned;
    use std::collections::{BTreeSet, HashSet, VecDeque};
    use std::hash::{BuildHasher, RandomState};

    struct Plain<T>(T);

    impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> StateMachine for Plain<T> {
        type Command = ();
        type Reply = ();
        type Snapshot = T;
        fn apply(&mut self, (): ()) {}
        fn snapshot(&self) -> T {
            self.0.clone()
        }
        fn restore(snapshot: T) -> Self {
            Self(snapshot)
        }
    }

    fn tested<T: Clone + Serialize + DeserializeOwned + Send + 'static>(state: T) -> StateDigest {
        StateDigest::of_snapshot::<Plain<T>>(state, true, &Arc::default()).unwrap()
    }

    #[test]
    fn types_with_equal_encodings_have_the_stored_digest() {
        let bytes = |text: &'static str| bytes::Bytes::from(text);
        let old = tested((7_u32, -7_i32, 'a', b"ab".to_vec(), bytes(""), HashSet::from([1, 2])));
        let new = (7_u128, -7_i128, String::from("a"), bytes("ab"), VecDeque::<u8>::new());
        assert_eq!(old, tested((new, BTreeSet::from([1, 2]))));
        assert_eq!(
            (old.exact, old.unordered),
            (1_670_111_805_559_496_173, 5_195_914_819_781_240_428)
        );
    }

    #[test]
    fn difference_counts_after_both_tests() {
        let (first, second) = (tested(vec![1, 2]), tested(vec![1, 3]));
        let untested = StateDigest { reliability: None, ..second };
        assert_eq!(first.compare(&untested), Agreement::Untested);
        assert_eq!(first.compare_with_earlier(&untested), Agreement::Different);
        assert_eq!(first.compare(&second), Agreement::Different);
        assert_eq!(first.compare(&tested(vec![2, 1])), Agreement::OtherOrder);
    }

    #[test]
    fn random_order_and_nonces_are_no_difference() {
        #[derive(Clone, Serialize, Deserialize)]
        struct Listed(#[serde(serialize_with = "list")] HashSet<u32>);
        fn list<S: Serializer>(set: &HashSet<u32>, to: S) -> Result<S::Ok, S::Error> {
            Vec::from_iter(set).serialize(to)
        }
        for _ in 0..20 {
            let listed = || tested(Listed(HashSet::from([1, 2])));
            assert_eq!(listed().compare(&listed()), Agreement::Same);
        }

        #[derive(Clone, Serialize, Deserialize)]
        struct Sealed(#[serde(serialize_with = "nonce")] u64);
        fn nonce<S: Serializer>(value: &u64, to: S) -> Result<S::Ok, S::Error> {
            RandomState::new().hash_one(value).serialize(to)
        }
        assert_eq!(tested(Sealed(1)).compare(&tested(Sealed(1))), Agreement::Unknown);
    }

    #[test]
    fn own_encoding_is_comparable_only_within_a_version() {
        let (first, second) = (tested(b"{a:1}".to_vec()), tested(b"{a:1,b:0}".to_vec()));
        assert_eq!(first.compare(&second), Agreement::OtherOrder);

        let upgraded = StateDigest { version: 1, ..second };
        assert_eq!(first.compare(&upgraded), Agreement::Unknown);
        assert!(tested(String::from("{}")).is_own_method);
    }

    #[test]
    fn json_text_in_one_state_hides_no_difference_within_a_version() {
        let [json, plain] = [r#"{"a":1}"#, "a"].map(|text| tested(vec![text.to_owned()]));
        assert_eq!(json.compare(&plain), Agreement::Different);
        assert_eq!(json.compare(&StateDigest { version: 1, ..plain }), Agreement::Unknown);
    }
}
