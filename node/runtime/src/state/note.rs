//! The note before a command in the log, which says when and by whom the command was written. Only
//! listings read it, so that a wrong clock can mislabel an entry, but never change a state.
//!
//! ```text
//!  0         1        2
//! ┌─────────┬────────┬────────────────┬────────────────┬───────────────────┬──────────┐
//! │ version │ length │ member's id    │ Unix seconds   │ author, in UTF-8, │ envelope │
//! │ u8 = 4  │ u8     │ varint         │ varint, or 0   │ up to the length  │          │
//! └─────────┴────────┴────────────────┴────────────────┴───────────────────┴──────────┘
//! ```
//!
//! The version byte continues those of the [envelope](super::envelope), which 0.1.6 reads.

use crate::health::certificate::PLAUSIBLE_FROM;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::time::{Duration, SystemTime};

const VERSION: u8 = 4;
/// The size of the version and the length.
const HEADER_BYTES: usize = 2;
/// The most bytes of the member's id and the date, as two varints.
const ORIGIN_BYTES_MAX: usize = 20;
pub(crate) const AUTHOR_BYTES_MAX: usize = 200;
/// The start of the year 10000, which common formats of dates can't show.
const PLAUSIBLE_UNTIL: Duration = Duration::from_secs(253_402_300_800);

/// When and by whom a log entry was written, as the member that accepted the request has noted it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryNote {
    /// The id of that member.
    pub member: u64,
    /// The time by that member's clock, in whole seconds. `None` if the clock was before 2027, or
    /// after 9999. Any other wrong clock gives a wrong date, so order entries by their index.
    pub date: Option<SystemTime>,
    /// The name from [`Node::with_author`](crate::Node::with_author), or else the name of the HTTP
    /// client's token, or else that client's address.
    pub author: Option<String>,
}

impl EntryNote {
    /// Reads the note of a command entry with this `data`, if it has one.
    pub(crate) fn of(data: &[u8]) -> Option<Self> {
        let (&[VERSION, length], rest) = data.split_first_chunk()? else { return None };
        let note = rest.get(..usize::from(length))?;
        let ((member, seconds), author) = postcard::take_from_bytes(note).ok()?;

        let time = Some(Duration::from_secs(seconds)).filter(is_plausible);
        let date = time.and_then(|time| SystemTime::UNIX_EPOCH.checked_add(time));
        let author = (!author.is_empty()).then(|| String::from_utf8_lossy(author).into_owned());
        Some(Self { member, date, author })
    }
}

fn is_plausible(wall_time: &Duration) -> bool {
    (PLAUSIBLE_FROM..PLAUSIBLE_UNTIL).contains(wall_time)
}

/// Advances past the note at the start of a command entry, without reading it. Returns whether
/// there was one, or `None` if it is truncated.
pub(crate) fn skip(data: &mut Bytes) -> Option<bool> {
    let Some(&[VERSION, length]) = data.first_chunk() else { return Some(false) };
    let bytes = HEADER_BYTES + usize::from(length);
    (bytes <= data.len()).then(|| data.advance(bytes)).map(|()| true)
}

/// Writes the notes of the commands that a member accepts at one time.
pub(crate) struct NoteWriter {
    origin: [u8; ORIGIN_BYTES_MAX],
    origin_bytes: usize,
}

impl NoteWriter {
    pub(crate) fn new(member: u64, wall_time: Duration) -> Self {
        let seconds = if is_plausible(&wall_time) { wall_time.as_secs() } else { 0 };
        let mut origin = [0; ORIGIN_BYTES_MAX];
        let encoded = postcard::to_slice(&(member, seconds), &mut origin);
        let origin_bytes = encoded.expect("two varints fit").len();
        Self { origin, origin_bytes }
    }

    /// Returns the size of a note with this `author`.
    pub(crate) const fn bytes(&self, author: &str) -> usize {
        HEADER_BYTES + self.origin_bytes + author.len()
    }

    /// Appends a note to `data`. The `author` has at most [`AUTHOR_BYTES_MAX`] bytes.
    pub(crate) fn write(&self, author: &str, data: &mut BytesMut) {
        let length = u8::try_from(self.origin_bytes + author.len()).expect("the author is short");
        data.put_slice(&[VERSION, length]);
        data.put_slice(&self.origin[..self.origin_bytes]);
        data.put_slice(author.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(member: u64, wall_time: Duration, author: &str) -> Bytes {
        let mut data = BytesMut::new();
        NoteWriter::new(member, wall_time).write(author, &mut data);
        data.put_slice(b"envelope");
        data.freeze()
    }

    #[test]
    fn note_matches_golden_bytes() {
        let time = Duration::from_secs(1_800_000_000);
        let mut data = encode(3, time + Duration::from_millis(999), "zoë");
        assert_eq!(data, b"\x04\x0a\x03\x80\xa4\xa7\xda\x06zo\xc3\xabenvelope"[..]);

        let date = Some(SystemTime::UNIX_EPOCH + time);
        assert_eq!(
            EntryNote::of(&data),
            Some(EntryNote { member: 3, date, author: Some("zoë".into()) })
        );
        assert_eq!(skip(&mut data.slice(..11)), None);
        assert_eq!(skip(&mut data), Some(true));
        assert_eq!((skip(&mut data), &data[..]), (Some(false), &b"envelope"[..]));
    }

    #[test]
    fn implausible_clock_gives_no_date() {
        let longest = "a".repeat(AUTHOR_BYTES_MAX);
        for time in [Duration::ZERO, PLAUSIBLE_UNTIL, Duration::MAX] {
            let note = EntryNote::of(&encode(u64::MAX, time, &longest)).unwrap();
            assert_eq!((note.member, note.date), (u64::MAX, None), "{time:?}");
            assert_eq!(note.author.as_ref(), Some(&longest));
        }
    }
}
