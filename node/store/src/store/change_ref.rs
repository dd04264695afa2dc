//! A [`Change`] that borrows its keys and values, so that a member applies it from its bytes.

use super::Change;
use serde::Deserialize;

/// The fields of a [`Change`], as lists. Postcard encodes a map like the list of its pairs.
#[derive(Deserialize)]
pub(super) struct ChangeRef<'a> {
    #[serde(borrow)]
    pub(super) expect: Vec<(&'a str, u64)>,
    pub(super) put: Vec<(&'a str, PutRef<'a>)>,
    pub(super) delete: Vec<&'a str>,
}

#[derive(Deserialize)]
pub(super) struct PutRef<'a> {
    pub(super) value: &'a [u8],
    pub(super) ttl_ms: Option<u64>,
}

impl ChangeRef<'_> {
    /// Whether the keys of each list ascend without repetition, as those of a [`Change`] do.
    pub(super) fn is_sorted(&self) -> bool {
        self.expect.is_sorted_by(|(first, _), (second, _)| first < second)
            && self.put.is_sorted_by(|(first, _), (second, _)| first < second)
            && self.delete.is_sorted_by(|first, second| first < second)
    }

    /// Whether this change, which must be sorted, writes `key`.
    pub(super) fn writes(&self, key: &str) -> bool {
        self.put.binary_search_by_key(&key, |(written, _)| written).is_ok()
    }
}

impl<'a> From<&'a Change> for ChangeRef<'a> {
    fn from(change: &'a Change) -> Self {
        let expect = change.expect.iter().map(|(key, revision)| (key.as_str(), *revision));
        let put = change
            .put
            .iter()
            .map(|(key, put)| (key.as_str(), PutRef { value: &put.value, ttl_ms: put.ttl_ms }));
        let delete = change.delete.iter().map(String::as_str);

        Self { expect: expect.collect(), put: put.collect(), delete: delete.collect() }
    }
}

#[cfg(test)]
mod tests {
    use crate::store::{Change, Changed, Store};
    use holm_state::codec::{decode, encode};

    #[test]
    fn unsorted_change_is_applied_like_its_maps() {
        let put = |key, value: &'static str| (key, (value, None::<u64>));
        let expect = vec![("a", 7_u64), ("a", 0)];
        let puts = vec![put("c", "first"), put("b", "kept"), put("a", "kept"), put("c", "last")];
        let encoded = encode(&(expect, puts, vec!["b", "a"]), Vec::new()).unwrap();

        let mut store = Store::default();
        assert_eq!(store.apply_encoded_change(&encoded), Ok(Changed::Applied { revision: 1 }));

        let mut expected = Store::default();
        expected.change(decode::<Change>(&encoded).unwrap());
        assert_eq!(encode(&store, Vec::new()), encode(&expected, Vec::new()));
    }
}
