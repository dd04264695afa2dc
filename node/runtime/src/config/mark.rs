//! The mark `new-cluster`, the file by which a member tells a first start from a lost disk.
//!
//! `holm init` and `Config::init` write the mark into `data` in each member's directory. A member
//! that is configured by such a directory forms an empty cluster only while its storage has the
//! mark, and removes the mark once it knows a cluster. Nothing but an operator writes it again.
//!
//! The mark never exists twice for a member that can start, because the second one would outlive
//! the formation. All functions block.

use super::setup::{
    DATA, create_private_directory, parent_directory, sync_directory, write_private_file,
};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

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

/// Moves any mark out of `data` in the `member_directory`, and calls `write` to create it in the
/// member's storage. That may be the same directory. After a crash, another call completes the
/// move. A mark that can't be removed, as on a read-only mount, stays without effect.
///
/// # Errors
/// Fails on an I/O error. The member must then not start.
pub fn move_from(
    member_directory: &Path,
    write: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let data = member_directory.join(DATA);
    let moving = data.join(MOVING_MARK);

    // The rename proves that the original can be removed, before there is a second mark.
    if fs::rename(data.join(MARK), &moving).is_err() && !moving.exists() {
        return Ok(());
    }

    write()?;
    fs::remove_file(moving)?;
    sync_directory(&data)
}
