//! Writes a snapshot's file while its data are made. The header comes last, as it has their
//! checksum.

use super::file::{Snapshot, encode_header};
use crate::disk::{Disk, File, STEP_BYTES};
use crc32fast::Hasher;
use holm_raft_core::SnapshotMeta;
use std::io::{self, ErrorKind, Write};

pub(super) fn write(
    disk: &dyn Disk,
    name: &str,
    meta: SnapshotMeta,
    length: u64,
    data: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<Snapshot> {
    let start = encode_header(&meta, length, 0)?.len() as u64;
    let file = disk.create_to_fill(name, start + length)?;
    let mut stream = Stream { file: &*file, at: start, hasher: Hasher::new(), failed: None };
    let written = data(&mut stream);
    stream.failed.map_or(written, Err)?;
    if stream.at != file.len() {
        return Err(other_length());
    }
    let checksum = stream.hasher.finalize();
    file.write(0, &[&encode_header(&meta, length, checksum)?])?;
    file.sync()?;
    let data = file.read(start, usize::try_from(length).map_err(io::Error::other)?)?;
    Ok(Snapshot::checked(meta, data, checksum))
}

fn other_length() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the snapshot's data don't have the announced length")
}

struct Stream<'a> {
    file: &'a dyn File,
    at: u64,
    hasher: Hasher,
    /// The first error. Encoders may hide or rename it, and a failed sync must not be retried.
    failed: Option<io::Error>,
}

impl Stream<'_> {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.at + bytes.len() as u64;
        if end > self.file.len() {
            return Err(other_length());
        }
        self.file.write(self.at, &[bytes])?;
        self.hasher.update(bytes);
        let start = std::mem::replace(&mut self.at, end);
        if start / STEP_BYTES == end / STEP_BYTES { Ok(()) } else { self.file.sync() }
    }
}

impl Write for Stream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(usize::try_from(STEP_BYTES).expect("a few MiB"))];
        if self.failed.is_none() {
            self.failed = self.append(bytes).err();
        }
        self.failed
            .as_ref()
            .map_or(Ok(bytes.len()), |error| Err(io::Error::other(error.to_string())))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
