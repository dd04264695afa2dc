//! The mark `new-cluster`, the file by which a member tells a first start from a lost disk.
//!
//! `holm init` and `Config::init` write the mark into `mark` in each member's directory, and the
//! first start moves it into the storage. A member that is configured by such a directory forms an
//! empty cluster only while its storage has the mark, and removes the mark once it knows a cluster.
//! Nothing but an operator writes it again.
//!
//! The mark never exists twice for a member that can start, because the second one would outlive
//! the formation. All functions block.

use super::setup::{
    DATA, create_private_directory, parent_directory, sync_directory, write_private_file,
};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// The subdirectory in which a member's mark waits for the first start. In `data`, a volume could
/// hide the mark, which would reappear once that volume is missing.
pub const MARK_DIRECTORY: &str = "mark";
/// The name of the mark.
pub const MARK: &str = "new-cluster";
/// The name of a mark that is being moved to another directory.
pub const MOVING_MARK: &str = "new-cluster.moving";

/// Durably writes the mark into `data_dir`, which is created if necessary. Takes no lock, so the
/// member may be running.
///
/// # Errors
/// Fails on an I/O error.
pub fn write(data_dir: &Path) -> io::Result<()> {
    create_private_directory(data_dir)?;
    sync_directory(parent_directory(data_dir))?;

    match write_private_file(&data_dir.join(MARK), "") {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => sync_directory(data_dir),
    }
}

/// Moves any mark out of the `member_directory`, and calls `write` to create it in the member's
/// storage. After a crash, another call completes the move. A mark that can't be removed, as on a
/// read-only mount, stays without effect.
///
/// # Errors
/// Fails on an I/O error. The member must then not start.
pub fn move_from(member_directory: &Path, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
    // `data` has the mark if it was the storage at an earlier start, or still is.
    for name in [MARK_DIRECTORY, DATA] {
        let directory = member_directory.join(name);
        let moving = directory.join(MOVING_MARK);

        // The rename proves that the original can be removed, before there is a second mark.
        if fs::rename(directory.join(MARK), &moving).is_ok() || moving.exists() {
            write()?;
            fs::remove_file(moving)?;
            sync_directory(&directory)?;
        }
    }

    // An empty directory is harmless, so it may stay, as a mount point must.
    let _ = fs::remove_dir(member_directory.join(MARK_DIRECTORY));
    Ok(())
}
