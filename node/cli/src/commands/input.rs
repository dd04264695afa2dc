//! Reads a command's input from a file or from standard input.

use super::Failure;
use holm_runtime::config::text::read_at_most;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

/// Reads the file at `path`, or standard input if `path` is `-`. Refuses a file of more than
/// `bytes_max` bytes before reading it, and a pipe as soon as it exceeds the limit.
pub(super) fn read_limited(path: &Path, bytes_max: usize) -> Result<Vec<u8>, Failure> {
    let (name, file) = if path == Path::new("-") {
        ("standard input".to_owned(), io::stdin().as_fd().try_clone_to_owned().map(File::from))
    } else {
        (path.display().to_string(), File::open(path))
    };
    let bytes = file.and_then(|file| read_at_most(&file, bytes_max as u64));
    Ok(bytes.map_err(|error| format!("{name} cannot be read: {error}"))?)
}
