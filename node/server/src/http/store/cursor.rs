//! [`SinceCursor`]: the text with which a client continues a listing or a watch of keys.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use holm_runtime::store::page::Cursor;
use std::fmt;

const VERSION: char = 'a';
/// The low bits of the generation field, which hold the generation itself.
const GENERATION_BITS: u32 = 32;

/// A client's position in the stream of key changes. Clients receive the position as the opaque
/// text `since`, in one of these forms:
///
/// ```text
/// a830            the client has seen all changes up to revision 830
/// a830.Y29uZmln   within revision 830, only the changes up to the key `config`, in base64url
/// a830~Y29uZmln   the client has listed the keys up to `config`, and has seen no later changes
/// ```
///
/// The revision may be followed by two numbers, each omitted if 0:
///
/// - The cluster's epoch, which changes with each recovery or restore: `a830-1f00c0de`.
/// - The generation field: `a830_2`. The lower 32 bits hold the generation, which changes when the
///   keys imported from a remote cluster are replaced. The upper 32 bits hold `min_revision` minus
///   the position's revision.
///
/// `min_revision` has no field of its own for the sake of rolling upgrades. An older member would
/// reject a new field with status 400, but only restarts the listing for an unknown generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SinceCursor {
    /// The cluster's epoch when the cursor was issued. Revisions of different epochs are not
    /// comparable.
    pub(crate) epoch: u64,
    /// The generation of a courier's imported keys, or 0 for the cluster's own keys.
    pub(crate) generation: u64,
    pub(crate) position: Cursor,
    /// The revision at which the last page was read, or the revision of `position` if that is
    /// unknown.
    pub(crate) min_revision: u64,
}

impl SinceCursor {
    /// Parses a cursor of the form `aREVISION[-EPOCH][_FIELD][.KEY|~KEY]`. The lower 32 bits of
    /// `FIELD` are the generation, and the upper bits are `min_revision` minus `REVISION`. `.KEY`
    /// is a position within the changes of `REVISION`, and `~KEY` a position within the initial
    /// listing of keys. Returns `None` unless the text is exactly what a member would have issued.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix(VERSION)?;
        let (numbers, key) = match text.find(['.', '~']) {
            Some(offset) => {
                let separator = &text[offset..=offset];
                let key = decode_key(&text[offset + 1..])?;
                (&text[..offset], Some((separator, key)))
            }
            None => (text, None),
        };

        let (numbers, field) = numbers.split_once('_').unwrap_or((numbers, "0"));
        let (revision, epoch) = match numbers.split_once('-') {
            Some((revision, epoch)) => (revision, u64::from_str_radix(epoch, 16).ok()?),
            None => (numbers, 0),
        };

        let revision: u64 = revision.parse().ok()?;
        let field: u64 = field.parse().ok()?;
        let generation = field % (1 << GENERATION_BITS);
        let min_revision = revision.checked_add(field >> GENERATION_BITS)?;

        let position = match key {
            None => Cursor::Seen { revision, key: None },
            Some((".", key)) => Cursor::Seen { revision, key: Some(key) },
            Some((_, key)) => Cursor::Listed { revision, key },
        };

        // Accept only the canonical spelling.
        let since = Self { epoch, generation, position, min_revision };
        (since.to_string() == format!("{VERSION}{text}")).then_some(since)
    }
}

impl fmt::Display for SinceCursor {
    /// Formats the cursor as `aREVISION[-EPOCH][_FIELD][.KEY|~KEY]`. The lower 32 bits of `FIELD`
    /// are the generation, and the upper bits are `min_revision` minus `REVISION`. `.KEY` is a
    /// position within the changes of `REVISION`, and `~KEY` a position within the initial listing
    /// of keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (revision, key) = match &self.position {
            Cursor::Seen { revision, key } => (revision, key.as_ref().map(|key| ('.', key))),
            Cursor::Listed { revision, key } => (revision, Some(('~', key))),
        };

        write!(f, "{VERSION}{revision}")?;
        if self.epoch != 0 {
            write!(f, "-{:x}", self.epoch)?;
        }

        // A difference that does not fit in 32 bits is omitted.
        let revisions_ahead =
            u32::try_from(self.min_revision.saturating_sub(*revision)).unwrap_or(0);
        let field = u64::from(revisions_ahead) << GENERATION_BITS | self.generation;
        if field != 0 {
            write!(f, "_{field}")?;
        }

        match key {
            Some((kind, key)) => {
                write!(f, "{kind}{}", BASE64_URL_SAFE_NO_PAD.encode(key.as_bytes()))
            }
            None => Ok(()),
        }
    }
}

fn decode_key(text: &str) -> Option<String> {
    String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_forms_round_trip() {
        let seen_at =
            |key: Option<&str>| Cursor::Seen { revision: 830, key: key.map(String::from) };
        for (epoch, position, text) in [
            (0, seen_at(None), "a830"),
            (0, seen_at(Some("config")), "a830.Y29uZmln"),
            (0, Cursor::Listed { revision: 830, key: String::new() }, "a830~"),
            (0x1f, Cursor::Listed { revision: 0, key: "ü".into() }, "a0-1f~w7w"),
            (u64::MAX, seen_at(None), "a830-ffffffffffffffff"),
        ] {
            let since =
                SinceCursor { epoch, generation: 0, min_revision: position.revision(), position };
            assert_eq!(since.to_string(), text);
            assert_eq!(SinceCursor::parse(text), Some(since));
        }
        let courier_cursor = SinceCursor {
            epoch: 0x1f,
            generation: 2,
            position: seen_at(Some("???")),
            min_revision: 830,
        };
        assert_eq!(SinceCursor::parse("a830-1f_2.Pz8_"), Some(courier_cursor.clone()));
        let newer = SinceCursor { min_revision: 831, ..courier_cursor };
        assert_eq!(newer.to_string(), "a830-1f_4294967298.Pz8_");
        assert_eq!(SinceCursor::parse(&newer.to_string()), Some(newer));
    }

    #[test]
    fn malformed_cursors_are_rejected() {
        for text in ["", "a", "830", "b830", "a-1", "a+1", "a01", "a1-", "a1-0", "a1-0x1", "a1.!"] {
            assert_eq!(SinceCursor::parse(text), None, "{text}");
        }
        assert_eq!(SinceCursor::parse("a1.w7"), None, "a key that is cut off");
    }
}
