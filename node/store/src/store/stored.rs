//! The snapshot format of a [`Store`]. Three base fields are followed by a versioned trailer, which
//! a snapshot of Holm 0.1.0 lacks.
//!
//! ```text
//! │ counters │ keys │ revision │ version u8 │ Trailer │ couriers (v2+) │ extension u8 (v3+) │
//! ```
//!
//! Format version 2 is written only after a courier was added, which requires support by every
//! member. Format version 3 is written after an upgrade command, and names the extension that a
//! reader must support.

use super::keyspace::{Keyspace, Lifetimes, Values};
use super::remote::{RemoteReply, Request};
use super::{Key, Store, Versioned, size, upgrade};
use crate::courier_state::Couriers;
use holm_state::collections::tree::Tree;
use holm_state::extension::Extension;
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::time::Duration;

const VERSION: u8 = 3;
const VERSION_WITHOUT_EXTENSION: u8 = 2;
const VERSION_WITHOUT_COURIERS: u8 = 1;
/// The three base fields and the trailer.
const FIELD_COUNT: usize = 4;
/// The version, the [`Trailer`], the couriers and the extension.
const TRAILER_ELEMENTS_MAX: usize = 4;

/// The snapshot fields after the base fields.
#[derive(Default, Serialize, Deserialize)]
struct Trailer<L = Lifetimes> {
    now_ms: u64,
    has_changes: bool,
    keys: L,
    #[serde(skip)]
    couriers: Couriers<Versioned, Request, RemoteReply>,
    #[serde(skip)]
    upgraded_to: Extension,
}

/// A [`Store`] in a snapshot: the base fields, and an optional trailer.
#[derive(Deserialize)]
struct StoredStore {
    counters: Tree<Key, i64>,
    keys: Values,
    revision: u64,
    #[serde(default, deserialize_with = "deserialize_trailer")]
    more: Option<Trailer>,
}

impl Serialize for Store {
    /// Writes the base fields, followed by a trailer in the oldest format version that can
    /// represent the store.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let now_ms = u64::try_from(self.now.as_millis()).unwrap_or(u64::MAX);
        let upgraded_to = self.upgraded_to;
        let trailer = Trailer {
            now_ms,
            has_changes: self.has_changes,
            keys: self.keys.lifetimes(),
            couriers: self.couriers.clone(),
            upgraded_to,
        };

        let mut store = serializer.serialize_struct("Store", FIELD_COUNT)?;
        store.serialize_field("counters", &self.counters)?;
        store.serialize_field("keys", &self.keys)?;
        store.serialize_field("revision", &self.keys.revision())?;

        // The field `more` holds the format version and the trailer. The trailer's own
        // serialization skips the couriers and the extension, so newer versions append them.
        if upgraded_to == Extension::None && self.extension() < Extension::Couriers {
            // No courier was ever added, and the store was not upgraded.
            store.serialize_field("more", &(VERSION_WITHOUT_COURIERS, trailer))?;
        } else if upgraded_to == Extension::None {
            // The store has had couriers, but was not upgraded.
            store.serialize_field(
                "more",
                &(VERSION_WITHOUT_EXTENSION, &trailer, &trailer.couriers),
            )?;
        } else {
            store.serialize_field(
                "more",
                &(VERSION, &trailer, &trailer.couriers, upgraded_to as u8),
            )?;
        }
        store.end()
    }
}

impl<'de> Deserialize<'de> for Store {
    /// Decodes a store from any snapshot format version, and rebuilds its indexes.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredStore { counters, keys, revision, more: trailer } =
            StoredStore::deserialize(deserializer)?;

        // Without a trailer there are no tombstones, so all removals up to `revision` are unknown.
        let Trailer { now_ms, has_changes, keys: lifetimes, couriers, upgraded_to } = trailer
            .unwrap_or_else(|| Trailer {
                keys: Lifetimes { forgotten: revision, ..Lifetimes::default() },
                ..Trailer::default()
            });

        let keys = Keyspace::from_snapshot(revision, keys, lifetimes);
        if !keys.is_consistent() {
            return Err(D::Error::custom("the keys of a store contradict its revisions"));
        }

        let counter_bytes = size::total_counter_bytes(&counters);
        let courier_bytes = couriers.bytes();
        Ok(Self {
            counters,
            counter_bytes,
            keys,
            now: Duration::from_millis(now_ms),
            has_changes,
            upgraded_to,
            couriers,
            courier_bytes,
        })
    }
}

/// Reads the format version and the [`Trailer`]. Returns `None` if the snapshot ends after the base
/// fields.
fn deserialize_trailer<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Trailer>, D::Error> {
    struct TrailerVisitor;

    impl<'de> Visitor<'de> for TrailerVisitor {
        type Value = Option<Trailer>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "the trailer of a store snapshot")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Self::Value, A::Error> {
            // An error here means that the input has ended.
            let Ok(Some(version)) = parts.next_element::<u8>() else { return Ok(None) };
            if !(VERSION_WITHOUT_COURIERS..=VERSION).contains(&version) {
                let message =
                    format!("a store of version {version}, this build reads 1 to {VERSION}");
                return Err(A::Error::custom(message));
            }

            let Some(mut trailer) = parts.next_element::<Trailer>()? else { return Ok(None) };
            if version > VERSION_WITHOUT_COURIERS {
                trailer.couriers =
                    parts.next_element()?.ok_or_else(|| Error::missing_field("couriers"))?;
            }
            if version > VERSION_WITHOUT_EXTENSION {
                let number = parts.next_element()?.ok_or_else(|| Error::missing_field("extension"));
                trailer.upgraded_to =
                    upgrade::decode_extension(number?).map_err(A::Error::custom)?;
            }
            Ok(Some(trailer))
        }
    }

    deserializer.deserialize_tuple(TRAILER_ELEMENTS_MAX, TrailerVisitor)
}
