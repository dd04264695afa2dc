//! [`Export`], a copy of a database for another member, and the chunks in which it is fetched.

use crate::messages::control::FetchRequest;
use crate::state::applier::StateCopy;
use crate::state::views::JobControl;
use bytes::Bytes;
use holm_raft_core::{Chunk, EntryId, Index, SnapshotId, SnapshotMeta, Term};
use std::io::{self, ErrorKind};

/// The size of a chunk, in bytes. It fits every member's limit for control messages.
pub(crate) const CHUNK_BYTES_MAX: u64 = 32 << 10;

/// A full snapshot in temporary files.
pub(crate) struct Export {
    meta: SnapshotMeta,
    pub(crate) id: SnapshotId,
    parts: Vec<Bytes>,
}

impl Export {
    /// Writes a view of the database to temporary files. This function blocks.
    pub(crate) fn encode(
        StateCopy { meta, encode }: StateCopy,
        control: &JobControl,
    ) -> Result<Self, String> {
        // The limit concerns only a state in memory. A database goes to temporary files.
        let encoded = encode(u64::MAX, control).map_err(|error| error.to_string())?;
        let length = encoded.len();
        let parts = encoded.into_parts();
        let id = SnapshotId { last: meta.last, length, checksum: checksum(&parts) };
        Ok(Self { meta, id, parts })
    }

    /// Returns the chunk of at most `bytes_max` bytes at `offset`.
    pub(crate) fn chunk(&self, offset: u64, bytes_max: u64) -> Chunk {
        let SnapshotId { length, checksum, .. } = self.id;
        let offset = offset.min(length);

        // The chunk may span several of the files (`parts`).
        let mut skip = usize::try_from(offset).unwrap_or(usize::MAX);
        let mut missing = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let mut slices = Vec::new();
        for part in &self.parts {
            let start = skip.min(part.len());
            let count = missing.min(part.len() - start);
            if count > 0 {
                slices.push(part.slice(start..start + count));
            }
            skip -= start;
            missing -= count;
        }

        // A chunk within one file needs no copy.
        let data = match &slices[..] {
            [slice] => slice.clone(),
            slices => slices.concat().into(),
        };
        Chunk { meta: self.meta.clone(), length, checksum, offset, data }
    }

    /// Verifies the checksum again, in case the disk has corrupted a file.
    pub(crate) fn verify(&self) -> io::Result<()> {
        if checksum(&self.parts) == self.id.checksum {
            return Ok(());
        }
        Err(io::Error::new(ErrorKind::InvalidData, "the copy of the database is corrupt"))
    }
}

pub(crate) fn checksum(parts: &[Bytes]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}

/// Encodes the response to a `FetchRequest`.
pub(crate) fn encode_chunk(export: &Export, request: FetchRequest) -> Bytes {
    let SnapshotId { last, length, checksum } = export.id;
    let header = postcard::to_stdvec(&(last.term.0, last.index.0, length, checksum));
    let data = export.chunk(request.offset, request.bytes.min(CHUNK_BYTES_MAX)).data;
    [&header.expect("integers are always serializable"), &data[..]].concat().into()
}

pub(crate) fn decode_chunk(response: &[u8]) -> Option<(SnapshotId, &[u8])> {
    let ((term, index, length, checksum), data) = postcard::take_from_bytes(response).ok()?;
    Some((SnapshotId { last: EntryId::new(Term(term), Index(index)), length, checksum }, data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_span_parts() {
        let parts: Vec<Bytes> = ["ab", "c", "defg"].map(Bytes::from).into();
        let meta = SnapshotMeta::default();
        let id = SnapshotId { last: meta.last, length: 7, checksum: crc32fast::hash(b"abcdefg") };
        let mut export = Export { meta, id, parts };
        for (offset, bytes_max, expected) in
            [(0, 2, "ab"), (1, 4, "bcde"), (4, 9, "efg"), (8, 1, "")]
        {
            assert_eq!(export.chunk(offset, bytes_max).data, expected);
        }
        assert!(export.verify().is_ok());
        export.parts[1] = "x".into();
        assert!(export.verify().is_err());
    }
}
