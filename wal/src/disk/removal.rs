//! Removes large files in steps. A file system that discards freed blocks holds up all syncs
//! meanwhile, for about half a millisecond a MiB.
//!
//! Only a file that nobody can read any more is cut short. So each open file has a shared lock
//! (`flock`), which Linux keeps until the file is closed and unmapped.

use crate::disk::STEP_BYTES;
use crate::disk::space::sync_directory;
use std::fs::{self, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Keeps the file whole if it is removed while it is open or mapped.
pub(super) fn protect(file: &fs::File) -> io::Result<()> {
    match file.try_lock_shared() {
        Err(error @ TryLockError::WouldBlock) => Err(error.into()),
        // Where locks don't work, `shrink` gets none either.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

/// Removes the name, and then frees the space. `sync` is called after each step.
pub(super) fn remove(path: &Path, sync: impl FnMut(&fs::File) -> io::Result<()>) -> io::Result<()> {
    let file = fs::File::options().write(true).open(path);
    fs::remove_file(path)?;
    // After an error, closing the file frees the rest at once.
    let _ = file.and_then(|file| shrink(&file, path, sync));
    Ok(())
}

fn shrink(
    file: &fs::File,
    path: &Path,
    mut sync: impl FnMut(&fs::File) -> io::Result<()>,
) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.len() <= 2 * STEP_BYTES || metadata.nlink() > 0 {
        return Ok(());
    }
    file.try_lock()?;
    // Otherwise a crash could bring the name back, with only a part of the file.
    sync_directory(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    for steps in (0..metadata.len().div_ceil(STEP_BYTES)).rev() {
        file.set_len(steps * STEP_BYTES)?;
        // With a journal, blocks are discarded when it is committed.
        sync(file)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::disk::real::RealDisk;
    use crate::disk::system::Calls;

    #[test]
    fn a_large_file_shrinks_in_steps_unless_it_is_open_mapped_or_has_another_name() {
        let folder = std::env::temp_dir().join(format!("holm-wal-removal-{}", std::process::id()));
        let disk = RealDisk::open(&folder).expect("made");
        let create = |name| disk.create_to_fill(name, 2 * STEP_BYTES + 1).expect("created");
        let steps = |name| {
            let mut sizes = Vec::new();
            let note = |file: &fs::File| file.metadata().map(|it| sizes.push(it.len()));
            remove(&folder.join(name), note).expect("removed");
            sizes
        };
        drop((create("unused"), create("linked")));
        assert_eq!(steps("unused"), [2 * STEP_BYTES, STEP_BYTES, 0]);
        fs::hard_link(folder.join("linked"), folder.join("link")).expect("linked");
        assert_eq!(steps("linked"), []);
        // The portable disk neither locks nor shrinks files.
        if Calls::new() == Calls::Linux {
            let (_open, mapped) = (create("open"), create("mapped").read(0, 9_000).expect("read"));
            assert_eq!((steps("open"), steps("mapped")), (vec![], vec![]));
            assert_eq!(mapped, [0; 9_000][..]);
        }
        assert_eq!(disk.list().expect("listed"), ["link"]);
        fs::remove_dir_all(folder).expect("there");
    }
}
