//! The space of files on the real disk, and making directories.

use crate::disk::STEP_BYTES;
use crate::disk::system::{FileExt, open_directory, sync_names};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// What the file system guarantees about a file's space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Space {
    /// Every write goes to allocated space.
    Allocated,
    /// Only the first write to each block does. Later ones need new space.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux tells"))]
    CopiedOnWrite,
    /// Nothing: the file system can't allocate (ext2, ext3, NFS before version 4.2), or this is not
    /// Linux.
    Unknown,
}

/// The shortest step of zeroes.
const STEP_BYTES_MIN: u64 = STEP_BYTES / 8;

/// Fills a file with zeroes, and calls `sync` after each step.
///
/// The log's syncs wait for a step, so steps are short while it writes little. They have twice the
/// bytes that the log wrote during the step before, so that the file is ready when the log needs
/// it. While the log is idle, they grow to [`STEP_BYTES`]. `written` counts the bytes of the log
/// and its snapshots.
pub(super) fn write_zeroes(
    file: &fs::File,
    bytes: u64,
    written: &AtomicU64,
    mut sync: impl FnMut(&fs::File) -> io::Result<()>,
) -> io::Result<()> {
    // Not more at a time: see "large folios" in `docs/wal-format.md`.
    const ZEROES: &[u8] = &[0; 64 << 10];
    let (mut at, mut step) = (0, STEP_BYTES_MIN);
    loop {
        let (end, before) = (bytes.min(at + step), written.load(Relaxed));
        while at < end {
            let rest = usize::try_from(bytes - at).unwrap_or(usize::MAX);
            let piece = &ZEROES[..rest.min(ZEROES.len())];
            file.write_all_at(piece, at)?;
            at += piece.len() as u64;
        }
        sync(file)?;
        if at == bytes {
            return Ok(());
        }
        let meanwhile = written.load(Relaxed) - before;
        step =
            (2 * if meanwhile == 0 { step } else { meanwhile }).clamp(STEP_BYTES_MIN, STEP_BYTES);
    }
}

/// Makes a directory and its missing parents. `sync` is called for the parent of each new one, to
/// make its name durable.
pub(super) fn make_directory(
    path: &Path,
    mut sync: impl FnMut(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let absent = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let made: Vec<&Path> = path.ancestors().take_while(absent).collect();
    fs::create_dir_all(path)?;
    for parent in made.into_iter().filter_map(Path::parent) {
        sync(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
    }
    Ok(())
}

/// Makes the names in a directory durable.
pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    match open_directory(path) {
        Ok(directory) => sync_names(&directory),
        // A directory that may be written to but not read can't be synced.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeroes_are_synced_in_steps_that_follow_what_the_log_writes() {
        let path = std::env::temp_dir().join(format!("holm-wal-zeroes-{}", std::process::id()));
        let (file, mut synced) = (fs::File::create(&path).expect("made"), Vec::new());
        let (written, mut log_kib) = (AtomicU64::new(5), [0, 0, 0, 0, 1, 200, 9_000].into_iter());
        let sync = |file: &fs::File| {
            written.fetch_add(log_kib.next().unwrap_or(0) << 10, Relaxed);
            file.metadata().map(|metadata| synced.push(metadata.len() - synced.iter().sum::<u64>()))
        };
        let steps = [256, 512, 1024, 2048, 2048, 256, 448, 2048, 7].map(|kib| kib << 10);
        write_zeroes(&file, steps.iter().sum(), &written, sync).expect("written");
        assert_eq!(synced, steps);
        fs::remove_file(path).expect("there");
    }

    #[test]
    fn directory_sync_without_an_open_directory_fails() {
        let missing = std::env::temp_dir().join(format!("holm-wal-none-{}", std::process::id()));
        assert_eq!(sync_directory(&missing).expect_err("missing").kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn the_parent_of_each_directory_that_was_made_is_synced() {
        let top = std::env::temp_dir().join(format!("holm-wal-made-{}", std::process::id()));
        let synced = |path: &Path| {
            let mut synced = Vec::new();
            let sync = |path: &Path| {
                synced.push(path.to_owned());
                sync_directory(path)
            };
            make_directory(path, sync).expect("made");
            synced
        };
        let path = top.join("a/b");
        assert_eq!(synced(&path), [top.join("a"), top.clone(), std::env::temp_dir()]);
        assert_eq!(synced(&path), Vec::<std::path::PathBuf>::new(), "it was there");
        fs::remove_dir_all(top).expect("removed");
    }
}
