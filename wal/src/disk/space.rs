//! Space allocation for files on the real disk, and durable directory creation.

use crate::disk::SYNC_STEP_BYTES;
use crate::disk::system::{FileExt, open_directory, sync_open_directory};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The guarantee that a file system gives for a file's preallocated space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Allocation {
    /// Every write goes to preallocated space.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux preallocates"))]
    Allocated,
    /// Only the first write to each block uses preallocated space; later writes need new space.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only detected on Linux"))]
    CopiedOnWrite,
    /// No guarantee: the file system cannot preallocate (ext2, ext3, NFS before version 4.2), or
    /// the system is not Linux.
    Unknown,
}

/// Fails if the file system of `file` reports fewer than `bytes` free bytes. Zero-filling would
/// find that out only by filling the disk.
#[cfg(unix)]
pub(super) fn check_free_space(file: &fs::File, bytes: u64) -> io::Result<()> {
    // A file system without a fixed size reports no blocks.
    let is_too_large = rustix::fs::fstatvfs(file).is_ok_and(|stats| {
        stats.f_blocks > 0 && stats.f_bfree.saturating_mul(stats.f_frsize) < bytes
    });
    if is_too_large { Err(rustix::io::Errno::NOSPC.into()) } else { Ok(()) }
}

/// The same check for Windows, which reports the free space of a directory instead of a file.
#[cfg(windows)]
pub(super) fn check_free_space(directory: &Path, bytes: u64) -> io::Result<()> {
    // Windows would report the boot volume for a relative path.
    let free_bytes = std::path::absolute(directory).and_then(fs4::available_space);
    let is_too_large = free_bytes.is_ok_and(|free_bytes| free_bytes < bytes);
    if is_too_large { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
}

/// The smallest step in which a new file is zero-filled.
const ZERO_STEP_BYTES_MIN: u64 = SYNC_STEP_BYTES / 8;

/// Fills a file with zeroes in steps, and calls `sync` after each step.
///
/// A concurrent sync of the log has to wait for the current step, so steps should be small. But the
/// file must be ready before the log needs it, so each step is twice the amount that the log wrote
/// during the previous step. If the log wrote nothing, the step doubles instead, up to
/// [`SYNC_STEP_BYTES`]. `log_bytes` counts the bytes written by the log and its snapshots.
pub(super) fn write_zeroes(
    file: &fs::File,
    bytes: u64,
    log_bytes: &AtomicU64,
    mut sync: impl FnMut(&fs::File) -> io::Result<()>,
) -> io::Result<()> {
    // Larger writes would create large folios in the page cache; see
    // `docs/internals/wal-format.md`.
    const ZEROES: &[u8] = &[0; 64 << 10];

    let mut offset = 0;
    let mut step = ZERO_STEP_BYTES_MIN;
    loop {
        let end = bytes.min(offset + step);
        let log_bytes_before = log_bytes.load(Relaxed);
        while offset < end {
            let remaining = usize::try_from(bytes - offset).unwrap_or(usize::MAX);
            let chunk = &ZEROES[..remaining.min(ZEROES.len())];
            file.write_all_at(chunk, offset)?;
            offset += chunk.len() as u64;
        }

        sync(file)?;
        if offset == bytes {
            return Ok(());
        }

        let log_bytes_during_step = log_bytes.load(Relaxed) - log_bytes_before;
        let is_log_idle = log_bytes_during_step == 0;
        let wanted_step = if is_log_idle { 2 * step } else { 2 * log_bytes_during_step };
        step = wanted_step.clamp(ZERO_STEP_BYTES_MIN, SYNC_STEP_BYTES);
    }
}

/// Creates a directory and its missing ancestors, private to their owner. Calls `sync` on the
/// parent of each new directory, to make the new name durable.
pub(super) fn create_directory(
    path: &Path,
    mut sync: impl FnMut(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let created: Vec<&Path> = path.ancestors().take_while(is_missing).collect();

    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)?;

    for parent in created.into_iter().filter_map(Path::parent) {
        sync(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
    }
    Ok(())
}

/// Returns options that open a file for writing, and make a new file private to its owner.
pub(super) fn private_file_options() -> fs::OpenOptions {
    let mut options = fs::OpenOptions::new();
    options.write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Syncs a directory, which makes its file names durable.
pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    match open_directory(path) {
        Ok(directory) => sync_open_directory(&directory),
        // A directory that is writable but not readable cannot be synced.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_fill_steps_follow_log_write_rate() {
        let path = std::env::temp_dir().join(format!("holm-wal-zeroes-{}", std::process::id()));
        let (file, mut synced) = (fs::File::create(&path).expect("made"), Vec::new());
        let (log_bytes, mut log_kib) = (AtomicU64::new(5), [0, 0, 0, 0, 1, 200, 9_000].into_iter());
        let sync = |file: &fs::File| {
            log_bytes.fetch_add(log_kib.next().unwrap_or(0) << 10, Relaxed);
            file.metadata().map(|metadata| synced.push(metadata.len() - synced.iter().sum::<u64>()))
        };
        let steps = [256, 512, 1024, 2048, 2048, 256, 448, 2048, 7].map(|kib| kib << 10);
        write_zeroes(&file, steps.iter().sum(), &log_bytes, sync).expect("written");
        assert_eq!(synced, steps);
        fs::remove_file(path).expect("there");
    }

    #[test]
    fn syncing_missing_directory_fails() {
        let missing = std::env::temp_dir().join(format!("holm-wal-none-{}", std::process::id()));
        assert_eq!(sync_directory(&missing).expect_err("missing").kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn create_directory_syncs_each_parent() {
        let top = std::env::temp_dir().join(format!("holm-wal-made-{}", std::process::id()));
        let synced = |path: &Path| {
            let mut synced = Vec::new();
            let sync = |path: &Path| {
                synced.push(path.to_owned());
                sync_directory(path)
            };
            create_directory(path, sync).expect("made");
            synced
        };
        let path = top.join("a/b");
        assert_eq!(synced(&path), [top.join("a"), top.clone(), std::env::temp_dir()]);
        assert_eq!(synced(&path), Vec::<std::path::PathBuf>::new(), "it was there");
        fs::remove_dir_all(top).expect("removed");
    }
}
