//! [`BackupFile`], a verified backup that stays on disk.

use super::{BackupHeader, BackupVerifier, CHUNK_BYTES, DIGEST_BYTES, PREFIX_BYTES};
use crate::messages::origin::Fingerprint;
use crate::state::replica::epoch_start::EpochStart;
use bytes::Bytes;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

/// The number of bytes at the start of the data that the snapshot of a restore repeats.
const DATA_HEAD_BYTES: u64 = 9;

/// An open, verified backup file of any size, for [`restore_from`](crate::restore_from).
#[derive(Debug)]
pub struct BackupFile {
    header: BackupHeader,
    file: Arc<Mutex<File>>,
    data_offset: u64,
    /// The CRC-32 of the verified file, which detects a change before the restore.
    checksum: u32,
    fingerprint: Fingerprint,
}

impl BackupFile {
    /// Opens a backup, and reads it once to verify it. Any other file is refused after its first
    /// bytes. This method blocks.
    ///
    /// # Errors
    /// `InvalidData` with a [`BackupError`](super::BackupError) inside, or any I/O error.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::read(File::open(path)?, None)
    }

    /// Like [`open`](Self::open). A pipe can't be read again, so its restore needs a `copy`.
    #[doc(hidden)]
    pub fn read(mut file: File, mut copy: Option<File>) -> io::Result<Self> {
        let invalid = |error| io::Error::new(ErrorKind::InvalidData, error);
        let mut verifier = BackupVerifier::new();
        let checksum = read_all(&mut file, |_, chunk| {
            verifier.update(chunk).map_err(invalid)?;
            copy.as_mut().map_or(Ok(()), |copy| copy.write_all(chunk))
        })?;
        let file = copy.unwrap_or(file);

        let data_offset = verifier.header_buffer.len().max(PREFIX_BYTES) as u64;
        let fingerprint = Fingerprint::of(&verifier.tail);
        let header = verifier.finish().map_err(invalid)?;
        Ok(Self { header, file: Arc::new(Mutex::new(file)), data_offset, checksum, fingerprint })
    }

    /// The header, which names the cluster and the log index of the backup.
    #[must_use]
    pub const fn header(&self) -> &BackupHeader {
        &self.header
    }

    /// The hash by which members compare their [staged](crate::stage) backups, as errors cite it.
    #[must_use]
    pub fn fingerprint_hex(&self) -> String {
        self.fingerprint.to_string()
    }

    pub(crate) const fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// Returns the backup's state as the starting point of a restored cluster. The data stays in
    /// the file until the result is written, which fails if the file has changed since `open`.
    pub(crate) fn epoch_start(&self) -> io::Result<EpochStart> {
        // The data consists of a short head, and the rest at the file offsets `start..end`.
        let end = self.header.bytes() - DIGEST_BYTES as u64;
        let start = end.min(self.data_offset + DATA_HEAD_BYTES);

        // The new snapshot's header depends on the first bytes of the data, so read those now.
        let mut head = Vec::new();
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        file.seek(SeekFrom::Start(self.data_offset))?;
        Read::take(&*file, start - self.data_offset).read_to_end(&mut head)?;

        let base = EpochStart::new(Some((self.header.meta(), &Bytes::from(head))), Vec::new());
        Ok(base.with_base_rest(end - start, Box::new(self.copier(start..end))))
    }

    /// Returns a function that writes a range of the file, and fails if the file has changed.
    pub(crate) fn copier(
        &self,
        Range { start, end }: Range<u64>,
    ) -> impl Fn(&mut dyn Write) -> io::Result<()> + use<> {
        // Read the whole file again, because the checksum covers all of it.
        let file = Arc::clone(&self.file);
        let expected = self.checksum;
        move |writer: &mut dyn Write| {
            let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
            file.rewind()?;
            let checksum = read_all(&mut file, |offset, chunk| {
                let position_in_chunk = |bound: u64| {
                    let position = usize::try_from(bound.saturating_sub(offset));
                    position.unwrap_or(usize::MAX).min(chunk.len())
                };
                writer.write_all(&chunk[position_in_chunk(start)..position_in_chunk(end)])
            })?;

            if checksum != expected {
                return Err(io::Error::new(ErrorKind::InvalidData, "the backup file has changed"));
            }
            Ok(())
        }
    }
}

/// Passes each chunk of the file to `consume` with its offset, and returns the file's CRC-32.
fn read_all(
    file: &mut File,
    mut consume: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<u32> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut hasher = crc32fast::Hasher::new();
    let mut offset = 0;

    loop {
        let count = match file.read(&mut buffer) {
            Ok(0) => return Ok(hasher.finalize()),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            count => count?,
        };
        hasher.update(&buffer[..count]);
        consume(offset, &buffer[..count])?;
        offset += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::backup::Backup;
    use crate::storage::backup::tests::backup;

    #[test]
    fn file_restores_like_bytes_unless_changed() {
        let (source, meta) = (backup().header.source, backup().header.meta);
        let data: Vec<u8> = (0..=250).cycle().take(2 * CHUNK_BYTES + 5).collect();
        let backup = Backup::encode("harbour".into(), None, source, meta.clone(), &data);
        let mut path = tempfile::NamedTempFile::new().unwrap();
        path.write_all(backup.file()).unwrap();
        let file = BackupFile::open(path.path()).unwrap();
        assert_eq!(file.fingerprint(), backup.fingerprint());
        let (start, mut streamed, mut expected) = (file.epoch_start().unwrap(), vec![], vec![]);
        start.write(&mut streamed).unwrap();
        EpochStart::new(Some((&meta, backup.data())), Vec::new()).write(&mut expected).unwrap();
        assert!(streamed == expected && start.encoded_len() == expected.len() as u64);
        path.seek(SeekFrom::Start(1_000)).and_then(|_| path.write_all(b"other")).unwrap();
        assert_eq!(start.write(&mut streamed).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
