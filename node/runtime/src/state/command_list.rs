//! `CommandList`: the commands of one `propose_batch` call, as they are stored in a log entry.
//!
//! ```text
//! ┌───────────────────┬───────────────────┬ ─ ─ ─ ─ ─
//! │ length            │ command           │ and so on
//! │ postcard's varint │ postcard          │
//! └───────────────────┴───────────────────┴ ─ ─ ─ ─ ─
//! ```

use bytes::Bytes;

/// The longest varint, which encodes a 64-bit number.
pub(crate) const VARINT_BYTES_MAX: usize = 10;

/// A sequence of encoded commands. Invariant: the bytes are a whole number of commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandList(Bytes);

impl CommandList {
    /// Returns `None` if a length exceeds the remaining bytes.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            (_, rest) = split_first(rest)?;
        }
        Some(Self(bytes))
    }

    pub(crate) const fn bytes(&self) -> &Bytes {
        &self.0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let first = split_first(&self.0);
        std::iter::successors(first, |(_, rest)| split_first(rest)).map(|(command, _)| command)
    }
}

/// Returns the first command, and the bytes after it.
fn split_first(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    postcard::take_from_bytes(bytes).ok()
}

/// Collects the commands of a [`CommandList`].
#[derive(Default)]
pub(crate) struct CommandListBuilder(Vec<u8>);

impl CommandListBuilder {
    /// Appends an encoded command, and returns the size of the list in bytes.
    pub(crate) fn push(&mut self, command: &[u8]) -> usize {
        let mut varint = [0; VARINT_BYTES_MAX];
        let length = postcard::to_slice(&command.len(), &mut varint);
        self.0.extend_from_slice(length.expect("a varint has at most ten bytes"));
        self.0.extend_from_slice(command);
        self.0.len()
    }

    pub(crate) fn finish(self) -> CommandList {
        CommandList(self.0.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_matches_golden_bytes() {
        let commands: [&[u8]; 3] = [b"ab", b"", &[7; 128]];
        let mut builder = CommandListBuilder::default();
        assert_eq!(commands.map(|command| builder.push(command)), [3, 4, 134]);
        let golden = Bytes::from([&b"\x02ab\x00\x80\x01"[..], &[7; 128]].concat());
        let list = builder.finish();
        assert_eq!(list.iter().collect::<Vec<_>>(), commands);
        assert_eq!(CommandList::decode(golden.clone()), Some(list));
        let is_whole = |length: &usize| CommandList::decode(golden.slice(..*length)).is_some();
        assert_eq!((0..golden.len()).filter(is_whole).collect::<Vec<_>>(), [0, 3, 4]);
    }
}
