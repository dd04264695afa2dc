//! A tree in a snapshot: it is encoded like any other map.

use super::Tree;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;

impl<K: Serialize, V: Serialize> Serialize for Tree<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Postcard has to know the length beforehand, and `collect_map` would not tell it.
        let rows = self.iter();
        let mut map = serializer.serialize_map(Some(self.len))?;
        for (key, value) in rows {
            serde::ser::SerializeMap::serialize_entry(&mut map, key, value)?;
        }
        serde::ser::SerializeMap::end(map)
    }
}

impl<'de, K, V> Deserialize<'de> for Tree<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::read_with(deserializer, |value| value)
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Clone> Tree<K, V> {
    /// Deserializes a map, and converts each value as it comes.
    pub(crate) fn read_with<D: Deserializer<'de>, W: Deserialize<'de>>(
        deserializer: D,
        convert: fn(W) -> V,
    ) -> Result<Self, D::Error> {
        struct Rows<K, W, V>(fn(W) -> V, PhantomData<K>);

        impl<'de, K, W, V: Clone> Visitor<'de> for Rows<K, W, V>
        where
            K: Ord + Clone + Deserialize<'de>,
            W: Deserialize<'de>,
        {
            type Value = Tree<K, V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a map")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let rows = std::iter::from_fn(|| map.next_entry().transpose());
                rows.map(|row| row.map(|(key, value)| (key, self.0(value)))).collect()
            }
        }

        deserializer.deserialize_map(Rows(convert, PhantomData))
    }
}
