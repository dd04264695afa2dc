//! Removes large files in steps. A file system that discards freed blocks holds up all syncs
//! meanwhile, for about half a millisecond a MiB.
//!
//! Only a file that this process has not mapped is truncated (see `mappings`).

use crate::disk::STEP_BYTES;
use crate::disk::mappings::Registration;
use crate::disk::system::identity;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Removes the name, and then frees the space. `sync_directory` is called before the first step,
/// and `sync` after each step.
pub(super) fn remove(
    path: &Path,
    sync_directory: impl FnOnce() -> io::Result<()>,
    mut sync: impl FnMut(&fs::File) -> io::Result<()>,
) -> io::Result<()> {
    let open = fs::File::options().write(true).open(path);
    let open = open.and_then(|file| Ok((identity(&file)?, file)));
    fs::remove_file(path)?;
    // If the file is not truncated here, closing it frees the space at once.
    let Ok((id, file)) = open else { return Ok(()) };
    let Ok(metadata) = file.metadata() else { return Ok(()) };
    if metadata.len() <= 2 * STEP_BYTES || metadata.nlink() > 0 {
        return Ok(());
    }
    // Dropped before `file`, whose inode number may be reused once it is closed.
    let Some(_reserved) = Registration::for_truncation(id) else { return Ok(()) };
    // Otherwise a crash could bring the name back, with only a part of the file. The kernel reports
    // a failed sync only once, so the error must reach the caller.
    sync_directory()?;
    let _ = (0..metadata.len().div_ceil(STEP_BYTES)).rev().try_for_each(|steps| {
        file.set_len(steps * STEP_BYTES)?;
        // With a journal, blocks are discarded when it is committed.
        sync(&file)
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::disk::real::RealDisk;
    use crate::disk::system::Calls;
    use std::path::PathBuf;

    const LARGE: u64 = 2 * STEP_BYTES + 1;

    fn folder(name: &str) -> PathBuf {
        std::env::temp_dir().join(format!("holm-wal-removal-{name}-{}", std::process::id()))
    }

    /// Removes the file, and returns its size after each step.
    fn steps(path: PathBuf) -> Vec<u64> {
        let mut sizes = Vec::new();
        let note = |file: &fs::File| file.metadata().map(|it| sizes.push(it.len()));
        remove(&path, || Ok(()), note).expect("removed");
        sizes
    }

    #[test]
    fn a_large_file_shrinks_in_steps_unless_it_is_open_or_has_another_name() {
        let folder = folder("steps");
        let disk = RealDisk::open(&folder).expect("made");
        let create = |name| disk.create_to_fill(name, LARGE).expect("created");
        drop((create("unused"), create("linked")));
        assert_eq!(steps(folder.join("unused")), [2 * STEP_BYTES, STEP_BYTES, 0]);
        fs::hard_link(folder.join("linked"), folder.join("link")).expect("linked");
        assert_eq!(steps(folder.join("linked")), []);
        let _open = create("open");
        assert_eq!(steps(folder.join("open")), []);
        assert_eq!(disk.list().expect("listed"), ["link"]);
        fs::remove_dir_all(folder).expect("there");
    }

    #[test]
    fn removal_while_mapped_bytes_outlive_their_disk_keeps_the_file_whole() {
        let folder = folder("mapped");
        let disk = RealDisk::open(&folder).expect("made");
        let file = disk.create_to_fill("mapped", LARGE).expect("created");
        let mapped = file.read(0, 9_000).expect("read");
        drop((file, disk));
        // The portable disk returns copies, which don't need the file.
        let is_copy = Calls::new() != Calls::Linux;
        assert_eq!(steps(folder.join("mapped")).is_empty(), !is_copy);
        assert_eq!(mapped, [0; 9_000][..]);
        fs::remove_dir_all(folder).expect("there");
    }

    #[test]
    fn removal_with_failed_directory_sync_fails_without_truncating() {
        let folder = folder("unsynced");
        let disk = RealDisk::open(&folder).expect("made");
        drop(disk.create_to_fill("large", LARGE).expect("created"));
        let reader = fs::File::open(folder.join("large")).expect("opened");
        let failed = remove(&folder.join("large"), || Err(io::Error::other("sync")), |_| Ok(()));
        assert_eq!(failed.expect_err("reported").to_string(), "sync");
        assert_eq!(reader.metadata().expect("open").len(), LARGE);
        fs::remove_dir_all(folder).expect("there");
    }
}
