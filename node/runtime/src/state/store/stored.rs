//! A [`Store`] in a snapshot. The released format comes first, and the rest behind it: the first
//! release ignores that, so its members can take snapshots from newer ones.
//!
//! ```text
//! │ counters │ keys │ revision │ version u8 │ More │ couriers (from 2) │ extension u8 (from 3) │
//! ```
//!
//! Version 2 is written only once a courier was added, which every member has agreed to. Version 3
//! is written after an upgrade command, and names the extension that a reader must support.

use super::keyspace::Keyspace;
use super::keyspace::stored::{Lifetimes, Values};
use super::remote::{Answer, Request};
use super::{Key, Store, Versioned, upgrade};
use crate::cluster::status::Extension;
use crate::state::couriers::Couriers;
use crate::state::tree::Tree;
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::time::Duration;

const VERSION: u8 = 3;
const VERSION_WITHOUT_EXTENSION: u8 = 2;
const VERSION_WITHOUT_COURIERS: u8 = 1;

/// What the first release did not have.
#[derive(Default, Serialize, Deserialize)]
struct More<L = Lifetimes> {
    now_ms: u64,
    has_changes: bool,
    keys: L,
    #[serde(skip)]
    couriers: Couriers<Versioned, Request, Answer>,
    #[serde(skip)]
    upgraded_to: Extension,
}

/// As [`Store`] was released.
#[derive(Deserialize)]
struct StoredStore {
    counters: Tree<Key, i64>,
    keys: Values,
    revision: u64,
    #[serde(default, deserialize_with = "more")]
    more: Option<More>,
}

impl Serialize for Store {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let now_ms = u64::try_from(self.now.as_millis()).unwrap_or(u64::MAX);
        let (keys, couriers) = (self.keys.lifetimes(), self.couriers.clone());
        let (has_changes, upgraded_to) = (self.has_changes, self.upgraded_to);
        let more = More { now_ms, has_changes, keys, couriers, upgraded_to };
        let mut store = serializer.serialize_struct("Store", 4)?;
        store.serialize_field("counters", &self.counters)?;
        store.serialize_field("keys", &self.keys)?;
        store.serialize_field("revision", &self.keys.revision())?;
        if self.extension() < Extension::Couriers {
            store.serialize_field("more", &(VERSION_WITHOUT_COURIERS, more))?;
        } else if upgraded_to == Extension::None {
            store.serialize_field("more", &(VERSION_WITHOUT_EXTENSION, &more, &more.couriers))?;
        } else {
            store.serialize_field("more", &(VERSION, &more, &more.couriers, upgraded_to as u8))?;
        }
        store.end()
    }
}

impl<'de> Deserialize<'de> for Store {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredStore { counters, keys, revision, more } =
            StoredStore::deserialize(deserializer)?;
        // The first release remembered no removals.
        let More { now_ms, has_changes, keys: rest, couriers, upgraded_to } =
            more.unwrap_or_else(|| More {
                keys: Lifetimes { forgotten: revision, ..Lifetimes::default() },
                ..More::default()
            });
        let (keys, now) = (Keyspace::restored(revision, keys, rest), Duration::from_millis(now_ms));
        Ok(Self { counters, keys, now, has_changes, upgraded_to, couriers })
    }
}

/// Reads the version and `More`, if there is anything behind the released part.
fn more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<More>, D::Error> {
    struct Behind;

    impl<'de> Visitor<'de> for Behind {
        type Value = Option<More>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "the rest of a store")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Self::Value, A::Error> {
            // An error means that the bytes end here.
            let Ok(Some(version)) = parts.next_element::<u8>() else { return Ok(None) };
            if !(VERSION_WITHOUT_COURIERS..=VERSION).contains(&version) {
                let wrong =
                    format!("a store of version {version}, this build reads 1 to {VERSION}");
                return Err(A::Error::custom(wrong));
            }
            let Some(mut more) = parts.next_element::<More>()? else { return Ok(None) };
            if version > VERSION_WITHOUT_COURIERS {
                more.couriers =
                    parts.next_element()?.ok_or_else(|| Error::missing_field("couriers"))?;
            }
            if version > VERSION_WITHOUT_EXTENSION {
                let number = parts.next_element()?.ok_or_else(|| Error::missing_field("extension"));
                more.upgraded_to = upgrade::required(number?).map_err(A::Error::custom)?;
            }
            Ok(Some(more))
        }
    }

    deserializer.deserialize_tuple(4, Behind)
}
