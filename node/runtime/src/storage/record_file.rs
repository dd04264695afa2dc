//! A small file in the data directory that is replaced atomically, through `NAME.new`.
//!
//! ```text
//!  0         1                17
//! ┌─────────┬────────────────┬──────┐
//! │ version │ checksum       │ body │
//! │ u8 = 1  │ 16 bytes       │      │
//! └─────────┴────────────────┴──────┘
//! ```
//! The checksum also covers the member's id and incarnation.

use holm_raft_core::MemberId;
use holm_state::digest;
use holm_wal::{Disk, File};
use std::io::{self, ErrorKind};
use std::sync::Arc;

const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 16;

/// Returns the body that the member `me` saved last, or `None` if the file is missing or corrupt.
pub(crate) fn load(disk: &dyn Disk, name: &str, me: MemberId) -> io::Result<Option<Vec<u8>>> {
    // A save that was interrupted after its write has left the newer body.
    if let Some(file) = open_if_present(disk, &temporary_name(name))?
        && let Some(body) = read_body(&*file, me)?
    {
        return Ok(Some(body));
    }

    let Some(file) = open_if_present(disk, name)? else { return Ok(None) };
    let body = read_body(&*file, me)?;
    if body.is_none() {
        tracing::warn!(node = me.node.0, "the file `{name}` is corrupt, and will be replaced");
    }
    Ok(body)
}

fn open_if_present(disk: &dyn Disk, name: &str) -> io::Result<Option<Arc<dyn File>>> {
    match disk.open(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        file => file.map(Some),
    }
}

/// Returns the body, or `None` if the file is corrupt.
fn read_body(file: &dyn File, me: MemberId) -> io::Result<Option<Vec<u8>>> {
    let length = usize::try_from(file.len()).map_err(|_| ErrorKind::FileTooLarge)?;
    let bytes = file.copy(0, length)?;

    Ok(match bytes.strip_prefix(&[VERSION]).and_then(<[u8]>::split_first_chunk) {
        Some((stored, body)) if *stored == checksum(body, me) => Some(body.into()),
        _ => None,
    })
}

/// Durably replaces the file. Only one save of a file may run at a time.
pub(crate) fn save(disk: &dyn Disk, name: &str, me: MemberId, body: &[u8]) -> io::Result<()> {
    // The member may have loaded the body of an interrupted save, so a crash must not revert it.
    let temporary = temporary_name(name);
    if let Some(file) = open_if_present(disk, &temporary)?
        && let Some(earlier) = read_body(&*file, me)?
    {
        // After a failed sync, the page cache has bytes that no later sync would write.
        file.write(0, &[&encode(&earlier, me)])?;
        file.sync()?;
        disk.rename(&temporary, name)?;
        disk.sync_directory()?;
    }

    // The new body must be durable before it replaces the old one.
    remove_if_present(disk, &temporary)?;
    let bytes = encode(body, me);
    let file = disk.create_to_fill(&temporary, bytes.len() as u64)?;
    file.write(0, &[&bytes])?;
    file.sync()?;

    disk.rename(&temporary, name)?;
    disk.sync_directory()
}

/// Durably removes the file, and the body of an interrupted save.
pub(crate) fn remove(disk: &dyn Disk, name: &str) -> io::Result<()> {
    remove_if_present(disk, name)?;
    remove_if_present(disk, &temporary_name(name))?;
    disk.sync_directory()
}

pub(crate) fn remove_if_present(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn temporary_name(name: &str) -> String {
    format!("{name}.new")
}

fn encode(body: &[u8], me: MemberId) -> Vec<u8> {
    [&[VERSION][..], &checksum(body, me), body].concat()
}

fn checksum(body: &[u8], me: MemberId) -> [u8; CHECKSUM_BYTES] {
    let hash =
        digest::hash_parts(&[&me.node.0.to_le_bytes(), &me.incarnation.0.to_le_bytes(), body]);
    *hash.first_chunk().expect("32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_wal::SimDisk;

    #[test]
    fn save_after_failed_sync_survives_any_power_cut() {
        let me = MemberId::default();
        for operations in 0..12 {
            let device = SimDisk::new(operations, SimDisk::inline_runner());
            let disk = device.attach();
            save(&*disk, "file", me, b"first").unwrap();
            device.fail_syncs(1);
            save(&*disk, "file", me, b"second").unwrap_err();

            device.stop_after(device.operations() + operations);
            let is_saved = save(&*disk, "file", me, b"third").is_ok();
            device.power_cut();

            let body = load(&*device.attach(), "file", me).unwrap();
            let body = body.unwrap_or_else(|| panic!("lost after {operations} operations"));
            assert!(!is_saved || body == b"third");
        }
    }
}
