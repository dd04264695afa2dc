//! [`Records`]: the records that log benchmarks append, and a check that the kernel has received
//! them. Without the check, a log that only buffers records in its own memory would appear faster
//! than it is.

use crate::Result;
use bytes::Bytes;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The size of a record's header: the marker of its set and its number, as little-endian `u64`s.
const HEADER_BYTES: usize = 16;
const READ_BYTES: u64 = 1 << 20;

/// Distinct, incompressible records of one size, adjacent in memory.
pub struct Records {
    marker: [u8; 8],
    size: usize,
    buffer: Bytes,
    records: Vec<Bytes>,
}

impl Records {
    /// Generates `count` records of `size` bytes. Different seeds have no record in common.
    ///
    /// # Panics
    /// If `size` is less than 16.
    #[must_use]
    pub fn new(seed: u64, count: usize, size: usize) -> Self {
        // A xorshift generator. Its first output is the marker with which every record of this set
        // starts, followed by the record's number and random bytes.
        let mut state = 0x9e37_79b9_7f4a_7c15 ^ seed;
        let mut random = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state.to_le_bytes()
        };
        let marker = random();

        let mut buffer = vec![0; count * size];
        for (number, record) in (0_u64..).zip(buffer.chunks_exact_mut(size)) {
            let (header, body) = record.split_at_mut(HEADER_BYTES);
            header.copy_from_slice([marker, number.to_le_bytes()].as_flattened());
            for word in body.chunks_mut(size_of::<u64>()) {
                word.copy_from_slice(&random()[..word.len()]);
            }
        }

        let buffer = Bytes::from(buffer);
        let records = buffer.chunks_exact(size).map(|record| buffer.slice_ref(record)).collect();
        Self { marker, size, buffer, records }
    }

    /// The bytes of `count` records from `first` on, which a baseline writes with one call.
    #[must_use]
    pub fn joined(&self, first: usize, count: usize) -> &[u8] {
        &self.buffer[first * self.size..][..count * self.size]
    }

    /// Checks that each of the first `count` records is in a file under `directory`, in any format
    /// that stores a record contiguously. Call this right after the measured time and before
    /// closing the log, because closing flushes the log's buffers.
    ///
    /// # Errors
    /// If a record is missing, or a file can't be read.
    pub fn check_written(&self, count: usize, directory: &Path) -> Result<()> {
        let mut files = Vec::new();
        list_files(directory, &mut files)?;
        files.sort();

        let mut found = vec![false; count];
        // Newest first, so that the search ends early in a long log.
        for (_, path) in files.iter().rev() {
            match File::open(path) {
                Ok(file) => self.search(&file, &mut found)?,
                // A background thread of the log has removed the file.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            }
        }

        match found.iter().filter(|found| !**found).count() {
            0 => Ok(()),
            missing => Err(format!("{missing} of {count} records did not reach the kernel").into()),
        }
    }

    /// Scans `file` for whole records at any byte offset, and sets `found[n]` for each record
    /// number `n` that occurs. Stops once all of `found` is set.
    fn search(&self, file: &File, found: &mut [bool]) -> io::Result<()> {
        let mut window = Vec::new();
        while found.contains(&false) && file.take(READ_BYTES).read_to_end(&mut window)? > 0 {
            let mut offset = 0;
            while let Some(candidate) = window.get(offset..offset + self.size) {
                match self.number_of(candidate).and_then(|number| found.get_mut(number)) {
                    Some(found) => {
                        *found = true;
                        offset += self.size;
                    }
                    None => offset += 1,
                }
            }

            // The remaining bytes may be the start of a record that the next read completes.
            window.drain(..offset);
        }
        Ok(())
    }

    /// The number of the record with exactly these bytes.
    fn number_of(&self, bytes: &[u8]) -> Option<usize> {
        let number = bytes.strip_prefix(&self.marker)?.first_chunk()?;
        let number = usize::try_from(u64::from_le_bytes(*number)).ok()?;
        (self.records.get(number)? == bytes).then_some(number)
    }
}

impl Deref for Records {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        &self.records
    }
}

/// Adds the files under `directory`, each with its modification time.
fn list_files(directory: &Path, files: &mut Vec<(SystemTime, PathBuf)>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => list_files(&entry.path(), files)?,
            Ok(metadata) => files.push((metadata.modified()?, entry.path())),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
    use holm_wal::{Batch, Identity, Options, RealDisk, Wal};
    use std::sync::Arc;

    #[test]
    fn check_written_fails_until_flushed() {
        // The log copies small records, and keeps a reference to large ones.
        for (count, size) in [(200, 128), (80, 16 << 10)] {
            let name = format!("holm-records-{size}-{}", std::process::id());
            let path = std::env::temp_dir().join(name);
            let disk = Arc::new(RealDisk::open(&path).unwrap());
            let options = Options { segment_bytes: 2 << 20 };
            let mut wal = Wal::create_small(disk, options, Identity::default(), u64::MAX).unwrap();
            let records = Records::new(0, count, size);
            for (index, data) in (1..).zip(records.iter().cloned()) {
                wal.flush().unwrap();
                let id = EntryId::new(Term(1), Index(index));
                let entries = [Entry { id, time: LogTime(0), kind: EntryKind::Command, data }];
                wal.append(&Batch { entries: &entries, ..Batch::default() }).unwrap();
            }
            let error = records.check_written(count, &path).unwrap_err().to_string();
            assert_eq!(error, format!("1 of {count} records did not reach the kernel"));
            wal.flush().unwrap();
            records.check_written(count, &path).unwrap();
            Records::new(1, count, size).check_written(count, &path).unwrap_err();
            drop(wal);
            fs::remove_dir_all(path).unwrap();
        }
    }
}
