//! The baseline for opening a log: the least work that verifies all of its bytes.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

const CHUNK_BYTES: usize = 256 << 10;

/// Reads all segments in `directory` in chunks of 256 KiB, and computes their checksums.
/// Returns the XOR of the checksums.
///
/// # Errors
/// If the directory or a segment can't be read.
pub fn checksum_files(directory: &Path) -> io::Result<u32> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut checksums = 0;

    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with("segment-") {
            continue;
        }

        let mut file = File::open(entry.path())?;
        let mut hasher = crc32fast::Hasher::new();
        loop {
            let count = file.read(&mut buffer)?;
            if count == 0 {
                break;
            }
            hasher.update(&buffer[..count]);
        }
        checksums ^= std::hint::black_box(hasher.finalize());
    }
    Ok(checksums)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_covers_whole_segments_only() {
        let directory = tempfile::tempdir().expect("a directory");
        let segment = vec![7; 600 << 10];
        fs::write(directory.path().join("segment-1"), &segment).expect("written");
        fs::write(directory.path().join("committed"), "other").expect("written");
        assert_eq!(checksum_files(directory.path()).expect("read"), crc32fast::hash(&segment));
    }
}
