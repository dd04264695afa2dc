//! [`DiskSpace`] derives the largest store that a member's disk can still compact. The basis is the
//! *available space*: the file system's free space plus the member's own files.

use crate::memory::log_bytes;
use bytesize::{ByteSize, MIB};
use holm_runtime::config::settings::SEGMENT_BYTES;
use holm_runtime::config::{Config, Storage};
use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The disk holds two snapshots while a third is written, and as much log between each two.
const STORE_COPIES: u64 = 5;
/// A segment, and the log that triggers a snapshot, each take at most this part of the space.
const LOG_DIVISOR: u64 = 16;
/// The limit ignores changes below this part of it, because each is announced to all members.
const TOLERANCE_DIVISOR: u64 = 16;

pub(super) struct DiskSpace {
    directory: PathBuf,
    /// The space that the log needs beside an empty store.
    log_bytes: u64,
    /// `None` if not even that log fits. A limit can't help such a member, and must not stop the
    /// others.
    pub(super) limit: Option<u64>,
    sampled_at: Instant,
}

impl DiskSpace {
    /// Lowers the segment size and the snapshot threshold in `config` to fit the available space.
    /// Logs the resulting limit on the store if it is below `bytes_max`, the limit that applies
    /// otherwise. Returns `None` for in-memory storage, or if the space is unknown.
    pub(super) fn new(config: &mut Config, bytes_max: u64) -> Option<Self> {
        let Storage::Disk(directory) = &config.storage else { return None };
        let directory = std::path::absolute(directory).ok()?;
        let space = available_bytes(&directory)?;

        // The share is rounded down to whole mebibytes.
        let share = (space / LOG_DIVISOR / MIB).max(1) * MIB;
        config.segment_bytes = config.segment_bytes.min(share.max(*SEGMENT_BYTES.start()));
        config.snapshot_log_bytes = config.snapshot_log_bytes.min(share);

        let log_bytes = log_bytes(config);
        let mut disk = Self { directory, log_bytes, limit: None, sampled_at: Instant::now() };
        disk.update(space);

        let space = ByteSize(space);
        let log_bytes = ByteSize(log_bytes);
        match disk.limit.map(ByteSize) {
            None => tracing::warn!("data_dir has {space} of space, and needs over {log_bytes}"),
            Some(limit) if limit.as_u64() < bytes_max && !config.is_witness() => {
                tracing::info!("{space} of disk space limits the store to {limit}");
            }
            Some(_) => {}
        }
        Some(disk)
    }

    /// Updates the limit, unless the last sample is recent.
    pub(super) async fn sample(&mut self) {
        if self.sampled_at.elapsed() >= SAMPLE_INTERVAL {
            let directory = self.directory.clone();
            let space = tokio::task::spawn_blocking(move || available_bytes(&directory)).await;
            if let Ok(Some(space)) = space {
                self.update(space);
            }
            self.sampled_at = Instant::now();
        }
    }

    /// Derives the limit on the store's size from `space`, the bytes available to the member.
    fn update(&mut self, space: u64) {
        let limit = space.checked_sub(self.log_bytes).map(|rest| rest / STORE_COPIES);

        // Each change is announced to all members, so small ones are ignored.
        if let Some(old) = self.limit
            && let Some(new) = limit
            && old.abs_diff(new) < old / TOLERANCE_DIVISOR
        {
            return;
        }
        self.limit = limit;
    }
}

/// Returns the free space of the file system plus the size of the files in `directory`.
/// Returns `None` if the file system reports no size, or if the member's files changed meanwhile.
fn available_bytes(directory: &Path) -> Option<u64> {
    let own_bytes = || -> u64 {
        let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).map(|file| allocated_bytes(&file)).sum()
    };

    let before = own_bytes();
    let free = free_bytes(directory)?;
    (own_bytes() == before).then_some(free.saturating_add(before))
}

/// Returns the free space on the file system of `directory`, or `None` if it reports no size. A new
/// member's directory does not exist yet, so the nearest ancestor stands in for it.
#[cfg(unix)]
fn free_bytes(directory: &Path) -> Option<u64> {
    let volume = directory.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())?;
    (volume.f_blocks > 0).then_some(volume.f_bavail.saturating_mul(volume.f_frsize))
}

#[cfg(windows)]
fn free_bytes(directory: &Path) -> Option<u64> {
    directory.ancestors().find_map(|path| fs4::available_space(path).ok())
}

#[cfg(unix)]
fn allocated_bytes(file: &Metadata) -> u64 {
    /// The unit of `st_blocks`, whatever the file system's block size.
    const BLOCK_BYTES: u64 = 512;
    std::os::unix::fs::MetadataExt::blocks(file) * BLOCK_BYTES
}

/// A member's files have no holes on Windows.
#[cfg(windows)]
fn allocated_bytes(file: &Metadata) -> u64 {
    file.len()
}
