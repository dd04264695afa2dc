//! Reads files of a limited size.

use crate::cluster::topology::FileError;
use holm_text::NotText;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The maximum size of a configuration, topology or certificate file, in bytes.
pub const FILE_BYTES_MAX: u64 = 16 << 20;

/// Reads all of `file`, which may be a pipe or a device.
///
/// # Errors
/// Fails with [`ErrorKind::FileTooLarge`] beyond `bytes_max` bytes. An oversized regular file is
/// not read at all.
pub fn read_at_most(file: &File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let too_large = || {
        let problem = format!("it is too large: the limit is {bytes_max} bytes");
        io::Error::new(ErrorKind::FileTooLarge, problem)
    };
    let length = file.metadata()?.len();
    if length > bytes_max {
        return Err(too_large());
    }

    // With the exact capacity, no copy of a secret is left behind by a reallocation.
    let mut bytes = Vec::with_capacity(usize::try_from(length).map_err(|_| too_large())?);

    // A pipe or a device reports no length, so read one extra byte to detect an excess.
    let length = file.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if length as u64 > bytes_max { Err(too_large()) } else { Ok(bytes) }
}

/// Reads the text of a TOML file.
///
/// # Errors
/// Fails if the file cannot be read, exceeds [`FILE_BYTES_MAX`] or is not text.
pub fn read(path: &Path) -> Result<String, FileError> {
    let bytes = File::open(path).and_then(|file| read_at_most(&file, FILE_BYTES_MAX));
    let bytes = bytes.map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => "let the user that runs holm read it",
            _ => "specify a readable TOML file",
        };
        FileError::new("", format!("cannot be read: {error}"), hint).in_file(path)
    })?;

    holm_text::decode(&bytes).map_err(|NotText { line }| {
        let error = FileError::new("", NotText::PROBLEM, NotText::HINT).in_file(path);
        FileError { line: Some(line), ..error }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_input_is_refused() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(5).unwrap();
        assert_eq!(read_at_most(&file, 4).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_at_most(&file, 5).unwrap(), [0; 5], "the refusal has read nothing");
        #[cfg(unix)]
        assert!(read(Path::new("/dev/zero")).unwrap_err().problem.contains("too large"));
    }
}
