//! `Unpacked`: copies of packed values, so that `Store::key` has something to refer to. It is a
//! hash trie that grows through a shared reference, and never moves a value.

use super::{Key, Versioned};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::OnceLock;

/// It is not part of the state: a clone is empty.
#[derive(Default)]
pub(super) struct Unpacked(OnceLock<Box<Fork>>);

struct Fork {
    key: Key,
    value: Versioned,
    /// Two bits of a key's hash choose among these.
    below: [Unpacked; 4],
}

impl Unpacked {
    pub(super) fn get_or_insert(
        &self,
        key: &str,
        unpack: impl Fn() -> Option<Versioned>,
    ) -> Option<&Versioned> {
        let (mut at, mut hash) = (self, BuildHasherDefault::<DefaultHasher>::new().hash_one(key));
        loop {
            let fork = if let Some(fork) = at.0.get() {
                fork
            } else {
                let fork = Fork { value: unpack()?, key: key.into(), below: <_>::default() };
                // Another thread may be first, with another key.
                at.0.get_or_init(|| Box::new(fork))
            };
            if fork.key == key {
                return Some(&fork.value);
            }
            at = &fork.below[(hash % 4) as usize];
            hash = hash.rotate_right(2);
        }
    }

    /// Whether it has thousands of values, judged by the length of one path.
    pub(super) fn is_large(&self) -> bool {
        std::iter::successors(self.0.get(), |fork| fork.below[0].0.get()).nth(6).is_some()
    }
}

impl Clone for Unpacked {
    fn clone(&self) -> Self {
        Self::default()
    }
}
