//! Removes large files in steps. While a file system discards freed blocks, it stalls all syncs,
//! for about half a millisecond per MiB.
//!
//! Only a file that this process has not mapped is truncated (see `mappings`).

use crate::disk::SYNC_STEP_BYTES;
use crate::disk::mappings::Registration;
use crate::disk::system::{DirectoryHandle, OpenMode, file_status, syscall};
use std::fs;
use std::io;

/// A file up to this size is freed at once.
const SMALL_FILE_BYTES_MAX: u64 = 2 * SYNC_STEP_BYTES;

/// Unlinks the file, then frees the space of a large file by truncating it step by step. Calls
/// `sync_directory` before the first step, and `sync` after each step. A file that is still mapped
/// or has another hard link is not truncated.
pub(super) fn remove(
    directory: &DirectoryHandle,
    name: &str,
    sync_directory: impl FnOnce() -> io::Result<()>,
    mut sync: impl FnMut(&fs::File) -> io::Result<()>,
) -> io::Result<()> {
    let open_result = directory.open_file(name, OpenMode::Existing);
    directory.unlink(name)?;

    // If the file is not truncated here, closing it frees all its space at once.
    let Ok(file) = open_result else { return Ok(()) };
    let Ok(status) = file_status(&file) else { return Ok(()) };
    if status.len <= SMALL_FILE_BYTES_MAX || status.link_count > 0 {
        return Ok(());
    }

    // Dropped before `file`, whose inode number may be reused once the file is closed.
    let Some(_reserved) = Registration::for_truncation(status.id) else { return Ok(()) };

    // Without a directory sync, a crash could restore the name with only a part of the file. The
    // kernel reports a failed sync only once, so the error must reach the caller.
    sync_directory()?;

    // Sync each step, because a journaling file system discards blocks when the journal is
    // committed. After an error, closing the file frees the rest.
    for steps_left in (0..status.len.div_ceil(SYNC_STEP_BYTES)).rev() {
        let result = syscall(|| file.set_len(steps_left * SYNC_STEP_BYTES));
        if result.and_then(|()| sync(&file)).is_err() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::disk::real::RealDisk;
    use crate::disk::system::Platform;
    use std::path::{Path, PathBuf};

    const LARGE: u64 = 2 * SYNC_STEP_BYTES + 1;

    fn directory(name: &str) -> PathBuf {
        std::env::temp_dir().join(format!("holm-wal-removal-{name}-{}", std::process::id()))
    }

    /// Removes the file, and returns its size after each truncation step.
    fn sizes_during_removal(directory: &Path, name: &str) -> Vec<u64> {
        let mut sizes = Vec::new();
        let record_size =
            |file: &fs::File| file.metadata().map(|metadata| sizes.push(metadata.len()));
        let handle = DirectoryHandle::open(directory).expect("opened");
        remove(&handle, name, || Ok(()), record_size).expect("removed");
        sizes
    }

    #[test]
    fn large_unused_file_shrinks_in_steps() {
        let directory = directory("steps");
        let disk = RealDisk::open(&directory).expect("made");
        let create = |name| disk.create_to_fill(name, LARGE).expect("created");
        drop((create("unused"), create("linked")));
        assert_eq!(
            sizes_during_removal(&directory, "unused"),
            [2 * SYNC_STEP_BYTES, SYNC_STEP_BYTES, 0]
        );
        fs::hard_link(directory.join("linked"), directory.join("link")).expect("linked");
        assert_eq!(sizes_during_removal(&directory, "linked"), []);
        let _open = create("open");
        assert_eq!(sizes_during_removal(&directory, "open"), []);
        assert_eq!(disk.list().expect("listed"), ["link"]);
        fs::remove_dir_all(directory).expect("there");
    }

    #[test]
    fn mapped_file_is_not_truncated() {
        let directory = directory("mapped");
        let disk = RealDisk::open(&directory).expect("made");
        let file = disk.create_to_fill("mapped", LARGE).expect("created");
        let mapped = file.read(0, 9_000).expect("read");
        drop((file, disk));
        // The portable disk returns copies, which don't need the file.
        let is_copy = Platform::new() != Platform::Linux;
        assert_eq!(sizes_during_removal(&directory, "mapped").is_empty(), !is_copy);
        assert_eq!(mapped, [0; 9_000][..]);
        fs::remove_dir_all(directory).expect("there");
    }

    #[test]
    fn failed_directory_sync_skips_truncation() {
        let directory = directory("unsynced");
        let disk = RealDisk::open(&directory).expect("made");
        drop(disk.create_to_fill("large", LARGE).expect("created"));
        let reader = fs::File::open(directory.join("large")).expect("opened");
        let handle = DirectoryHandle::open(&directory).expect("opened");
        let failed = remove(&handle, "large", || Err(io::Error::other("sync")), |_| Ok(()));
        assert_eq!(failed.expect_err("reported").to_string(), "sync");
        assert_eq!(reader.metadata().expect("open").len(), LARGE);
        fs::remove_dir_all(directory).expect("there");
    }
}
