//! [`Spool`], a temporary store on the member's disk for a stream of unknown length.
//!
//! A snapshot transfer and a backup both announce their length first, but a database can be saved
//! only once per view. Files on a `Disk` have a fixed size, so the stream fills a series of growing
//! files. Each full file is mapped and removed, and its space is freed with its last `Bytes`.

use bytes::Bytes;
use holm_raft_core::bug;
use holm_wal::{Disk, File};
use std::io::{self, Write};
use std::sync::Arc;
use xxhash_rust::xxh64::Xxh64;

const NAME_PREFIX: &str = "spool-";
/// The size of the first file, in bytes. Each later file adds a quarter to the total.
const FILE_BYTES_MIN: u64 = if cfg!(madsim) { 256 } else { 1 << 20 };
/// The size of a later file is the length so far, divided by this number.
const GROWTH_DIVISOR: u64 = 4;
/// The number of bytes between two syncs. A sync of the log waits for earlier writes to the device,
/// so they must not pile up.
const SYNC_STEP_BYTES: u64 = 4 << 20;

/// A writer whose bytes end up in mapped files.
pub struct Spool {
    disk: Arc<dyn Disk>,
    name: String,
    parts: Vec<Bytes>,
    /// The file that is being filled, and the number of bytes in it.
    current: Option<(Arc<dyn File>, u64)>,
    length: u64,
    hasher: Xxh64,
    /// The error of the latest failed write, which `flush` repeats.
    failure: Option<(io::ErrorKind, String)>,
}

impl Spool {
    /// Creates an empty spool. `number` must differ between the spools of a disk.
    pub fn new(disk: Arc<dyn Disk>, number: u64) -> Self {
        let name = format!("{NAME_PREFIX}{number:016x}.tmp");
        Self {
            disk,
            name,
            parts: Vec::new(),
            current: None,
            length: 0,
            hasher: Xxh64::new(0),
            failure: None,
        }
    }

    /// Returns the written bytes. Fails if the disk has corrupted them, because the caller's
    /// checksum would then cover the corruption.
    pub fn finish(mut self) -> io::Result<Vec<Bytes>> {
        bug!(LastSpoolFileKept => if let Some((file, used)) = self.current.take() {
            self.parts.push(file.read(0, usize::try_from(used).map_err(io::Error::other)?)?);
        });
        self.seal()?;

        let mut stored = Xxh64::new(0);
        for part in &self.parts {
            stored.update(part);
        }
        if stored.digest() != self.hasher.digest() {
            return Err(io::Error::other("a temporary file is corrupt; check the disk"));
        }

        Ok(std::mem::take(&mut self.parts))
    }

    /// Durably stores the written bytes in a file, and returns its name: `prefix` and the length.
    pub fn persist(mut self, prefix: &str) -> io::Result<String> {
        let name = format!("{prefix}-{}", self.length);
        self.seal()?;

        if self.length > 0 {
            // `drop` removes the current file if a step fails.
            let file = self.disk.create_to_fill(&self.name, self.length)?;
            self.current = Some((Arc::clone(&file), 0));
            file.write(0, &self.parts.iter().map(|part| &part[..]).collect::<Vec<_>>())?;
            file.sync()?;
            self.disk.rename(&self.name, &name)?;
            self.current = None;
        }
        self.disk.sync_directory().map(|()| name)
    }

    /// Maps the file that is being filled, if any, into `parts`, and removes its name.
    fn seal(&mut self) -> io::Result<()> {
        let Some((file, used)) = &self.current else { return Ok(()) };
        let part = file.read(0, usize::try_from(*used).map_err(io::Error::other)?)?;

        // After a failure, the file is still the current one, so that `drop` tries again.
        self.disk.remove(&self.name)?;
        self.parts.push(part);
        self.current = None;
        Ok(())
    }

    /// Appends as many bytes as fit into the current file. Files have a fixed size, so a full one
    /// is followed by a new one, whose size grows with the stream.
    fn append(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (file, used) = match &mut self.current {
            Some(current) => current,
            None => {
                let size = FILE_BYTES_MIN.max(self.length / GROWTH_DIVISOR);
                self.current.insert((self.disk.create_to_fill(&self.name, size)?, 0))
            }
        };

        let count = bytes.len().min(usize::try_from(file.len() - *used).unwrap_or(usize::MAX));
        file.write(*used, &[&bytes[..count]])?;
        self.hasher.update(&bytes[..count]);
        let syncs_before = self.length / SYNC_STEP_BYTES;
        *used += count as u64;
        self.length += count as u64;

        // A sync of the log waits for earlier writes to the device, so don't let them pile up.
        if self.length / SYNC_STEP_BYTES > syncs_before {
            file.sync()?;
        }
        if *used == file.len() {
            self.seal()?;
        }
        Ok(count)
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes)
            .inspect_err(|error| self.failure = Some((error.kind(), error.to_string())))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.failure.clone().map_or(Ok(()), |(kind, message)| Err(io::Error::new(kind, message)))
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        if self.current.take().is_some() {
            // A file that remains is removed at the next start.
            let _ = self.disk.remove(&self.name);
        }
    }
}

/// Removes the files that a crash has left over. No spool may be open.
pub fn remove_leftovers(disk: &dyn Disk) -> io::Result<()> {
    for name in disk.list()? {
        if name.starts_with(NAME_PREFIX) {
            disk.remove(&name)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_wal::SimDisk;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn failed_call_leaves_no_temporary_file() {
        for failing in ["remove", "read", "sync", "rename"] {
            let disk = SimDisk::new(1, SimDisk::inline_runner());
            let has_failed = AtomicBool::new(false);
            let handle = disk.attach_with(move |method, _| {
                let fails = method == failing && !has_failed.swap(true, Ordering::Relaxed);
                if fails { Err(io::Error::other("failed")) } else { Ok(()) }
            });

            let mut spool = Spool::new(handle, 1);
            spool.write_all(b"image").unwrap();
            spool.persist("copy").unwrap_err();
            assert_eq!(disk.attach().list().unwrap(), [""; 0], "after a failed {failing}");
        }
    }

    #[test]
    fn flush_repeats_the_error_of_a_write() {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        let mut spool = Spool::new(disk.attach_with(|_, _| Err(io::Error::other("failed"))), 1);
        spool.write_all(b"image").unwrap_err();
        assert_eq!(spool.flush().unwrap_err().to_string(), "failed");
    }

    #[test]
    fn corrupt_spool_fails_to_finish() {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        let mut spool = Spool::new(disk.attach(), 1);
        spool.write_all(b"image").unwrap();
        spool.current.as_ref().unwrap().0.write(2, &[b"x"]).unwrap();
        assert!(spool.finish().unwrap_err().to_string().contains("corrupt"));
    }
}
