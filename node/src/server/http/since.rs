//! `since`: how far a client has come, as text that it sends back unread.
//!
//! ```text
//! a830            it has seen all changes up to revision 830
//! a830.Y29uZmln   of revision 830 only those up to the key `config`, in base64url
//! a830~Y29uZmln   it has listed the keys up to `config`, and knows nothing of later changes
//! ```
//!
//! The cluster's epoch follows the revision, unless it is 0: `a830-1f00c0de`. For the keys that a
//! courier has brought, their generation follows both: `a830_2`.
//!
//! Between pages, the upper 32 bits of the generation say by how many revisions the last page was
//! newer than the place. A member of 0.1.1 sees an unknown generation there and answers with a
//! reset, whereas it would reject a new field with `400` during a rolling upgrade.

use base64ct::{Base64UrlUnpadded, Encoding};
use holm_runtime::state::store::page::Place;
use std::fmt;

const VERSION: char = 'a';
/// The low bits of the generation field, which hold the generation itself.
const GENERATION_BITS: u32 = 32;

/// How far a client has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Since {
    /// The epoch of the cluster then: revisions of another one may mean something else.
    pub(super) epoch: u64,
    /// The generation of a courier's keys; 0 for the cluster's own.
    pub(super) generation: u64,
    pub(super) place: Place,
    /// The revision that the last page was read at, or that of `place` if it is unknown.
    pub(super) floor: u64,
}

impl Since {
    /// `None` if no member has written this text.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix(VERSION)?;
        let (numbers, key) = match text.find(['.', '~']) {
            Some(at) => (&text[..at], Some((&text[at..=at], decoded(&text[at + 1..])?))),
            None => (text, None),
        };
        let (numbers, generation) = numbers.split_once('_').unwrap_or((numbers, "0"));
        let (revision, epoch) = match numbers.split_once('-') {
            Some((revision, epoch)) => (revision, u64::from_str_radix(epoch, 16).ok()?),
            None => (numbers, 0),
        };
        let (revision, field): (u64, u64) = (revision.parse().ok()?, generation.parse().ok()?);
        let floor = revision.checked_add(field >> GENERATION_BITS)?;
        let place = match key {
            None => Place::Seen { revision, key: None },
            Some((".", key)) => Place::Seen { revision, key: Some(key) },
            Some((_, key)) => Place::Listed { revision, key },
        };
        let since = Self { epoch, generation: field % (1 << GENERATION_BITS), place, floor };
        // Only one spelling is valid.
        (since.to_string() == format!("{VERSION}{text}")).then_some(since)
    }
}

impl fmt::Display for Since {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (revision, key) = match &self.place {
            Place::Seen { revision, key } => (revision, key.as_ref().map(|key| ('.', key))),
            Place::Listed { revision, key } => (revision, Some(('~', key))),
        };
        write!(f, "{VERSION}{revision}")?;
        if self.epoch != 0 {
            write!(f, "-{:x}", self.epoch)?;
        }
        let ahead = u32::try_from(self.floor.saturating_sub(*revision)).unwrap_or(0);
        let field = u64::from(ahead) << GENERATION_BITS | self.generation;
        if field != 0 {
            write!(f, "_{field}")?;
        }
        match key {
            Some((kind, key)) => {
                write!(f, "{kind}{}", Base64UrlUnpadded::encode_string(key.as_bytes()))
            }
            None => Ok(()),
        }
    }
}

fn decoded(text: &str) -> Option<String> {
    String::from_utf8(Base64UrlUnpadded::decode_vec(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_is_read_as_it_was_written() {
        let seen = |key: Option<&str>| Place::Seen { revision: 830, key: key.map(String::from) };
        for (epoch, place, text) in [
            (0, seen(None), "a830"),
            (0, seen(Some("config")), "a830.Y29uZmln"),
            (0, Place::Listed { revision: 830, key: String::new() }, "a830~"),
            (0x1f, Place::Listed { revision: 0, key: "ü".into() }, "a0-1f~w7w"),
            (u64::MAX, seen(None), "a830-ffffffffffffffff"),
        ] {
            let since = Since { epoch, generation: 0, floor: place.revision(), place };
            assert_eq!(since.to_string(), text);
            assert_eq!(Since::parse(text), Some(since));
        }
        let held = Since { epoch: 0x1f, generation: 2, place: seen(Some("???")), floor: 830 };
        assert_eq!(Since::parse("a830-1f_2.Pz8_"), Some(held.clone()));
        let newer = Since { floor: 831, ..held };
        assert_eq!(newer.to_string(), "a830-1f_4294967298.Pz8_");
        assert_eq!(Since::parse(&newer.to_string()), Some(newer));
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "a", "830", "b830", "a-1", "a+1", "a01", "a1-", "a1-0", "a1-0x1", "a1.!"] {
            assert_eq!(Since::parse(text), None, "{text}");
        }
        assert_eq!(Since::parse("a1.w7"), None, "a key that is cut off");
    }
}
