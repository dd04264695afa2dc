//! Reads a command's input from a file or from standard input.

use super::Failure;
use holm_runtime::config::text::read_at_most;
use std::fs::File;
use std::io;
use std::path::Path;

/// An open file or standard input.
pub(super) struct Input {
    /// What messages call the input.
    pub(super) name: String,
    pub(super) file: File,
}

impl Input {
    /// Opens the file at `path`, or standard input if `path` is `-`.
    pub(super) fn open(path: &Path) -> Result<Self, String> {
        let name = name_of(path);
        let file = if path == Path::new("-") { standard_input() } else { File::open(path) };
        let file = file.map_err(|error| unreadable(&name, &error))?;
        Ok(Self { name, file })
    }
}

/// Returns what messages call the input at `path`.
pub(super) fn name_of(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

/// Reads the file at `path`, or standard input if `path` is `-`. Refuses a file of more than
/// `bytes_max` bytes before reading it, and a pipe as soon as it exceeds the limit.
pub(super) fn read_limited(path: &Path, bytes_max: usize) -> Result<Vec<u8>, Failure> {
    let Input { name, file } = Input::open(path)?;
    let bytes = read_at_most(&file, bytes_max as u64);
    Ok(bytes.map_err(|error| unreadable(&name, &error))?)
}

/// Returns standard input as a file, so that a redirected file has a size and can be read twice.
fn standard_input() -> io::Result<File> {
    #[cfg(unix)]
    let copy = std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned();
    #[cfg(windows)]
    let copy = std::os::windows::io::AsHandle::as_handle(&io::stdin()).try_clone_to_owned();
    copy.map(File::from)
}

fn unreadable(name: &str, error: &io::Error) -> String {
    format!("{name} cannot be read: {error}")
}
