//! Reads text files as editors save them. UTF-8 is accepted with or without a byte-order mark, and
//! other encodings produce an error that names the likely encoding.

use crate::cluster::topology::FileError;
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
/// Fails if the file cannot be read, exceeds [`FILE_BYTES_MAX`] or is not UTF-8.
pub fn read(path: &Path) -> Result<String, FileError> {
    let bytes = File::open(path).and_then(|file| read_at_most(&file, FILE_BYTES_MAX));
    let bytes = bytes.map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => "let the user that runs holm read it",
            _ => "specify a readable TOML file",
        };
        FileError::new("", format!("cannot be read: {error}"), hint).in_file(path)
    })?;

    decode(&bytes).map(str::to_owned).map_err(|(line, problem)| {
        let error = FileError::new("", problem, ENCODING_HINT).in_file(path);
        FileError { line, ..error }
    })
}

/// Decodes the bytes of a file as UTF-8, skipping a byte-order mark.
///
/// # Errors
/// Returns the line of the first invalid byte, if known, and a message that names the likely
/// encoding.
pub fn decode(bytes: &[u8]) -> Result<&str, (Option<usize>, &'static str)> {
    // The first two patterns are the UTF-16 byte-order marks. UTF-16 without a byte-order mark has
    // a zero byte beside each ASCII character, and keys and certificates in DER have some too.
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") || bytes.contains(&0) {
        return Err((None, "is not in UTF-8, but binary or in UTF-16"));
    }

    let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    std::str::from_utf8(text).map_err(|error| {
        let valid_prefix = &text[..error.valid_up_to()];
        let line = valid_prefix.iter().filter(|byte| **byte == b'\n').count() + 1;
        (Some(line), "is not in UTF-8, but perhaps in a Windows code page")
    })
}

/// The hint for a file that is not UTF-8.
pub const ENCODING_HINT: &str = "save the file as UTF-8";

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

    #[test]
    fn decode_skips_bom_and_names_encodings() {
        assert_eq!(decode(b"\xef\xbb\xbfa = 1"), Ok("a = 1"));
        assert_eq!(decode("a = \"é\"".as_bytes()), Ok("a = \"é\""));
        for utf16 in [&b"\xff\xfea\0"[..], b"\xfe\xff\0a", b"a\0\n\0", b"\0a\0\n"] {
            assert!(
                decode(utf16).is_err_and(|(_, problem)| problem.contains("UTF-16")),
                "{utf16:?}"
            );
        }
        let (line, problem) = decode(b"a = 1\nb = \"caf\xe9\"\n").expect_err("a code page");
        assert!(line == Some(2) && problem.contains("code page"), "{problem}");
    }
}
