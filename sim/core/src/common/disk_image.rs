//! Copies the files of simulated disks.

use bytes::Bytes;
use holm_wal::SimDisk;
use std::io;

/// Reads the names and contents of all files on a disk.
pub fn copy_files(disk: &SimDisk) -> io::Result<Vec<(String, Bytes)>> {
    let disk = disk.attach();
    let read = |name: String| {
        let file = disk.open(&name)?;
        Ok((name, file.copy(0, usize::try_from(file.len()).expect("the file is small"))?))
    };
    disk.list()?.into_iter().map(read).collect()
}

/// Creates files with the given names and contents on a disk.
pub fn restore_files(disk: &SimDisk, files: &[(String, Bytes)]) -> io::Result<()> {
    let disk = disk.attach();
    for (name, bytes) in files {
        let file = disk.create(name, bytes.len() as u64)?;
        file.write(0, &[bytes])?;
        file.sync()?;
    }
    disk.sync_directory()
}
