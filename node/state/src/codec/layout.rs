//! [`Layout`], with which builds of different state versions exchange values.

use super::{decode, encode};
use crate::hash::digest_if_unordered;
use crate::version::with_version;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The fields that the application's types have at one version, as marked by `Since`.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    version: u32,
    /// The `STATE_VERSION` of this build.
    supported: u32,
}

/// The result of encoding a value for an earlier version.
#[derive(Debug, PartialEq, Eq)]
pub enum Downgrade<T = Vec<u8>> {
    /// The value has no later field.
    Unchanged,
    /// The later fields have their default values, and are omitted.
    Encoded(T),
    /// A later field has a value that would be lost.
    Lossy,
}

impl Layout {
    /// Returns the layout of `version` in a build that supports the versions up to `supported`.
    #[must_use]
    pub fn new(version: u32, supported: u32) -> Self {
        Self { version: version.min(supported), supported }
    }

    /// Returns the version whose fields the layout has.
    #[must_use]
    pub const fn version(self) -> u32 {
        self.version
    }

    /// Returns whether the layout has all fields of this build.
    #[must_use]
    pub const fn is_newest(self) -> bool {
        self.version == self.supported
    }

    /// Runs `work`, which encodes or decodes values in this layout.
    pub fn run<T>(self, work: impl FnOnce() -> T) -> T {
        with_version(if self.is_newest() { u32::MAX } else { self.version }, work)
    }

    /// Calls `decode`, which must refuse left-over bytes, in this layout. After a failure, tries
    /// the earlier ones, because a value may outlive its version, and then the later ones, because
    /// releases up to 0.1.4 encoded all fields. Returns the first error if none fits.
    pub fn decode<T, E>(self, decode: impl Fn() -> Result<T, E>) -> Result<T, E> {
        self.run(&decode).or_else(|error| {
            let earlier = (0..self.version).rev().map(|version| Self { version, ..self });
            earlier.chain(self.later()).find_map(|layout| layout.run(&decode).ok()).ok_or(error)
        })
    }

    /// Encodes `value` in this layout. A value that can't be encoded counts as unchanged.
    pub fn downgrade<T: Serialize + DeserializeOwned>(self, value: &T) -> Downgrade {
        let whole = encode(value, Vec::new());
        let reduced = match self.run(|| encode(value, Vec::new())) {
            reduced if reduced == whole => return Downgrade::Unchanged,
            Ok(reduced) => reduced,
            Err(_) => return Downgrade::Lossy,
        };

        // A copy of a hash map has another order, so its bytes may differ.
        let is_equal = |copy: T| match digest_if_unordered(value) {
            None => encode(&copy, Vec::new()) == whole,
            digest => digest_if_unordered(&copy) == digest,
        };
        let is_intact = self.run(|| decode(&reduced)).is_ok_and(is_equal);
        if is_intact { Downgrade::Encoded(reduced) } else { Downgrade::Lossy }
    }

    /// Returns whether `bytes`, a `T` in this layout, would be another `T` in a later one.
    #[must_use]
    pub fn is_ambiguous<T: Serialize + DeserializeOwned>(self, bytes: &[u8]) -> bool {
        self.later().any(|later| {
            let Ok(value) = later.run(|| decode::<T>(bytes)) else { return false };
            later.run(|| encode(&value, Vec::new())) != self.run(|| encode(&value, Vec::new()))
        })
    }

    fn later(self) -> impl Iterator<Item = Self> {
        (self.version..=self.supported).skip(1).map(move |version| Self { version, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;

    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Rule(#[serde(with = "crate::version::Since::<2>")] u8, Vec<u8>);

    fn layout(version: u32) -> Layout {
        Layout::new(version, 3)
    }

    #[test]
    fn downgrade_omits_only_default_values() {
        assert_eq!(layout(1).downgrade(&Rule(0, vec![7])), Downgrade::Encoded(vec![1, 7]));
        assert_eq!(layout(1).downgrade(&Rule(5, vec![7])), Downgrade::Lossy);
        assert_eq!(layout(2).downgrade(&Rule(5, vec![7])), Downgrade::Unchanged);

        let map: HashMap<u8, Rule> = (0..50).map(|key| (key, Rule(0, Vec::new()))).collect();
        assert!(matches!(layout(1).downgrade(&map), Downgrade::Encoded(_)));
    }

    #[test]
    fn decode_prefers_own_layout_and_accepts_others() {
        let read = |version, bytes: &[u8]| layout(version).decode(|| decode::<Rule>(bytes));
        assert_eq!(read(3, &[1, 7]), Ok(Rule(0, vec![7])));
        assert_eq!(read(0, &[5, 1, 7]), Ok(Rule(5, vec![7])));

        assert_eq!(read(1, &[2, 1, 7]), Ok(Rule(0, vec![1, 7])));
        assert_eq!(read(2, &[2, 1, 7]), Ok(Rule(2, vec![7])));
        assert!(layout(0).is_ambiguous::<Rule>(&[2, 1, 7]));
        assert!(!layout(0).is_ambiguous::<Rule>(&[1, 7]));
    }
}
