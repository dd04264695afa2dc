//! Space allocation for files on the real disk, and durable directory creation.

use crate::disk::SYNC_STEP_BYTES;
use crate::disk::system::{DirectoryHandle, FileExt, syscall};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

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

/// The size of the writes that fill a new file. Larger writes would create large folios in the page
/// cache; see `docs/internals/wal-format.md`.
pub(super) const FILL_CHUNK_BYTES: usize = 64 << 10;

/// The smallest step in which a new file is zero-filled.
const ZERO_STEP_BYTES_MIN: u64 = SYNC_STEP_BYTES / 8;

/// Fills a file with zeroes in steps, and calls `sync` after each step.
///
/// A concurrent sync of the log has to wait for the current step, so steps should be small. But the
/// file must be ready before the log needs it, so each step is twice the amount that the log wrote
/// during the previous step. If the log wrote nothing, the step doubles instead, up to
/// [`SYNC_STEP_BYTES`]. `log_bytes` counts the bytes written by the log and its snapshots.
///
/// Once `is_urgent` is set, at most one more sync follows. The remaining zeroes are skipped if the
/// space is preallocated, and are otherwise written in one step.
pub(super) fn write_zeroes(
    file: &fs::File,
    bytes: u64,
    allocation: Allocation,
    is_urgent: &AtomicBool,
    log_bytes: &AtomicU64,
    mut sync: impl FnMut(&fs::File) -> io::Result<()>,
) -> io::Result<()> {
    const ZEROES: &[u8] = &[0; FILL_CHUNK_BYTES];

    let is_preallocated = allocation != Allocation::Unknown;
    let is_done = |offset| offset == bytes || (is_preallocated && is_urgent.load(Relaxed));

    let mut offset = 0;
    let mut step = ZERO_STEP_BYTES_MIN;
    loop {
        let end = bytes.min(offset + step);
        let log_bytes_before = log_bytes.load(Relaxed);
        while !is_done(offset) && (offset < end || is_urgent.load(Relaxed)) {
            let remaining = usize::try_from(bytes - offset).unwrap_or(usize::MAX);
            let chunk = &ZEROES[..remaining.min(ZEROES.len())];
            syscall(|| file.write_all_at(chunk, offset))?;
            offset += chunk.len() as u64;
        }

        sync(file)?;
        if is_done(offset) {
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
    syscall(|| builder.recursive(true).create(path))?;

    for parent in created.into_iter().filter_map(Path::parent) {
        sync(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
    }
    Ok(())
}

/// Syncs a directory, which makes the names of new and renamed files in it durable.
///
/// # Errors
/// If the directory is missing, or the disk fails. A file system without this call is no error.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    match DirectoryHandle::open(path).and_then(|directory| directory.sync()) {
        // The right to add a file need not include the right to open its directory.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        // A network share on Windows may lack the call.
        #[cfg(windows)]
        Err(error) if super::system::is_unsupported(&error) => Ok(()),
        result => result,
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
        let is_urgent = AtomicBool::new(false);
        write_zeroes(
            &file,
            steps.iter().sum(),
            Allocation::Allocated,
            &is_urgent,
            &log_bytes,
            sync,
        )
        .expect("written");
        assert_eq!(synced, steps);
        fs::remove_file(path).expect("there");
    }

    #[test]
    fn urgent_zero_fill_syncs_at_most_once_more() {
        let sizes_at_syncs = |allocation, is_urgent_at_start| {
            let file = tempfile::tempfile().expect("created");
            let is_urgent = AtomicBool::new(is_urgent_at_start);
            let mut sizes = Vec::new();
            let sync = |file: &fs::File| {
                is_urgent.store(true, Relaxed);
                file.metadata().map(|metadata| sizes.push(metadata.len()))
            };
            write_zeroes(&file, SYNC_STEP_BYTES, allocation, &is_urgent, &AtomicU64::new(0), sync)
                .expect("written");
            sizes
        };

        assert_eq!(sizes_at_syncs(Allocation::Allocated, true), [0]);
        assert_eq!(sizes_at_syncs(Allocation::Allocated, false), [ZERO_STEP_BYTES_MIN]);
        assert_eq!(sizes_at_syncs(Allocation::Unknown, true), [SYNC_STEP_BYTES]);
        assert_eq!(
            sizes_at_syncs(Allocation::Unknown, false),
            [ZERO_STEP_BYTES_MIN, SYNC_STEP_BYTES]
        );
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
