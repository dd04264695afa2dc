//! The first pass over the file of an import, which checks every record.

use super::{BUFFER_BYTES, Existing};
use crate::commands::kv::export_file::Reader;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};

/// What the validation finds out about a file.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) total: u64,
    /// The position of the last record of each key that may have several. Only for
    /// [`Existing::Keep`], which would otherwise keep the key's first record.
    pub(super) repeated: BTreeMap<String, u64>,
}

/// Checks all records of `input`, and returns a file from which they can be read again. A pipe is
/// copied to an unnamed temporary file.
pub(super) fn validate(mut input: File, existing: Existing) -> Result<(File, Survey), String> {
    // On Windows, seeking in a pipe may succeed without an effect.
    let is_file = input.metadata().is_ok_and(|metadata| metadata.is_file());
    let start = input.stream_position().ok().filter(|_| is_file);
    let copy = start.is_none().then(tempfile::tempfile).transpose().map_err(|error| {
        format!("can't create a temporary file: {error}; set TMPDIR, or specify a file")
    })?;

    let mut reader = Reader::new(BufReader::with_capacity(
        BUFFER_BYTES,
        Tee { input: &input, copy: copy.as_ref() },
    ));
    let mut survey = Survey::default();
    let mut highest_key = String::new();
    while let Some((key, _)) = reader.next_record()? {
        // An export is sorted, apart from the changes that were made meanwhile.
        if key > highest_key {
            highest_key = key;
        } else if existing == Existing::Keep {
            survey.repeated.insert(key, survey.total);
        }
        survey.total += 1;
    }

    let mut file = copy.unwrap_or(input);
    file.seek(SeekFrom::Start(start.unwrap_or(0))).map_err(|error| error.to_string())?;
    Ok((file, survey))
}

/// A reader that appends everything it reads to `copy`.
struct Tee<'a> {
    input: &'a File,
    copy: Option<&'a File>,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        if let Some(copy) = &mut self.copy {
            copy.write_all(&buffer[..length]).map_err(|error| {
                io::Error::other(format!("temporary file: {error}; set TMPDIR, or specify a file"))
            })?;
        }
        Ok(length)
    }
}
