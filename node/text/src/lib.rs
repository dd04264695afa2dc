//! Decodes text as editors and shells save it: in UTF-8, or in UTF-16 with a byte-order mark.
//! Anything else is an error, and no character is ever replaced.
//!
//! This crate is internal. Depend on `holm`, which re-exports the public API.
#![forbid(unsafe_code)]

use encoding_rs::{Decoder, DecoderResult, UTF_8};
use std::io::{self, BufRead, ErrorKind, Read};
use std::path::Path;
use std::{fmt, fs, mem};
use zeroize::Zeroizing;

/// Decodes a whole input, and drops its byte-order mark. The result is the only copy of the text,
/// so that the caller can wipe a secret.
///
/// # Errors
/// Fails if the input is malformed or has another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let mut text = Zeroizing::new(String::new());
    match decode_chunk(&mut UTF_8.new_decoder(), bytes, Chunk::Last, &mut text) {
        Some(()) => Ok(mem::take(&mut text)),
        None => Err(NotText { line: text.matches('\n').count() + 1 }),
    }
}

/// Reads and [decodes](decode) a file.
///
/// # Errors
/// Fails if the file cannot be read or decoded.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&fs::read(path)?).map_err(invalid_data)
}

/// The input is malformed, or has another encoding.
#[derive(Debug, PartialEq, Eq)]
pub struct NotText {
    /// The first line that can't be decoded, counted from 1.
    pub line: usize,
}

impl NotText {
    /// The message, without the line.
    pub const PROBLEM: &str = "the text is neither UTF-8 nor UTF-16 with a byte-order mark";
    /// The remedy.
    pub const HINT: &str = "save the file as UTF-8, with no byte-order mark after its start";
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, Self::PROBLEM)
    }
}

/// Decodes an input of any size, and yields UTF-8. Returns all valid text before it fails.
pub struct Reader<R> {
    input: R,
    decoder: Decoder,
    /// The text of the latest chunk, of which `position` bytes have been consumed.
    text: String,
    position: usize,
    is_at_end: bool,
    has_failed: bool,
}

impl<R> Reader<R> {
    /// Decodes `input`, one buffer at a time.
    pub fn new(input: R) -> Self {
        Self {
            input,
            decoder: UTF_8.new_decoder(),
            text: String::new(),
            position: 0,
            is_at_end: false,
            has_failed: false,
        }
    }
}

impl<R: BufRead> BufRead for Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        // A chunk that holds only part of a character yields no text.
        while self.position == self.text.len() {
            if self.has_failed {
                return Err(invalid_data(NotText::PROBLEM));
            }
            if self.is_at_end {
                break;
            }

            let bytes = self.input.fill_buf()?;
            let length = bytes.len();
            self.is_at_end = bytes.is_empty();

            let chunk = if self.is_at_end { Chunk::Last } else { Chunk::Partial };
            self.position = 0;
            self.has_failed =
                decode_chunk(&mut self.decoder, bytes, chunk, &mut self.text).is_none();
            self.input.consume(length);
        }
        Ok(&self.text.as_bytes()[self.position..])
    }

    fn consume(&mut self, length: usize) {
        self.position += length;
    }
}

impl<R: BufRead> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

/// Whether more input may follow a chunk.
#[derive(PartialEq)]
enum Chunk {
    Partial,
    Last,
}

/// Replaces `text` with the text of `bytes`. On failure, `text` has the part before the error.
fn decode_chunk(
    decoder: &mut Decoder,
    bytes: &[u8],
    chunk: Chunk,
    text: &mut String,
) -> Option<()> {
    // The decoder never enlarges `text`, so no reallocation leaves a copy of a secret behind.
    text.clear();
    text.reserve(decoder.max_utf8_buffer_length_without_replacement(bytes.len())?);
    let (result, _) =
        decoder.decode_to_string_without_replacement(bytes, text, chunk == Chunk::Last);

    // No text file contains NUL, but binary files and other encodings often decode to it. In
    // concatenated files, an invisible mark would make a parser skip or misread its line.
    let inner_mark = text.find("\n\u{feff}").map(|line_end| line_end + 1);
    if let Some(position) = text.find('\0').into_iter().chain(inner_mark).min() {
        text.truncate(position);
        return None;
    }
    (result == DecoderResult::InputEmpty).then_some(())
}

fn invalid_data(problem: impl fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{problem}; {}", NotText::HINT))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In UTF-16, the second line contains the bytes of a line feed across two characters.
    const TEXT: &str = "é🦀\u{fffd}\r\n\u{a41}\u{100}\u{a41}\u{feff}\n";

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    /// Returns the text that a [`Reader`] yields, and whether it has then failed.
    fn stream(bytes: &[u8], chunk_bytes: usize) -> (String, bool) {
        let mut text = String::new();
        let mut reader = Reader::new(io::BufReader::with_capacity(chunk_bytes, bytes));
        let has_failed = reader.read_to_string(&mut text).is_err();
        (text, has_failed)
    }

    #[test]
    fn supported_encodings_give_the_same_text() {
        for text in [TEXT, "", "a"] {
            let marked = format!("\u{feff}{text}");
            let little_endian = utf16(&marked, u16::to_le_bytes);
            let big_endian = utf16(&marked, u16::to_be_bytes);

            for bytes in [text.as_bytes(), marked.as_bytes(), &little_endian, &big_endian] {
                assert_eq!(decode(bytes).as_deref(), Ok(text), "{bytes:?}");
                for chunk_bytes in 1..=bytes.len() {
                    assert_eq!(stream(bytes, chunk_bytes), (text.to_owned(), false), "{bytes:?}");
                }
            }
        }
    }

    #[test]
    fn mark_of_concatenated_file_is_refused() {
        let bytes = "\u{feff}a\n\u{feff}b\n".as_bytes();
        assert_eq!(decode(bytes), Err(NotText { line: 2 }));
        assert_eq!(stream(bytes, bytes.len()), ("a\n".to_owned(), true));
    }

    #[test]
    fn other_input_fails_after_its_valid_text() {
        for (kind, bytes, valid, line) in [
            ("Windows-1252", &b"a\ncaf\xe9\n"[..], "a\ncaf", 2),
            ("truncated UTF-8", b"a\n\n\xf0\x9f", "a\n\n", 3),
            ("truncated mark", b"\xef\xbb", "", 1),
            ("truncated UTF-16", b"\xff\xfea\0\n\0b", "a\n", 2),
            ("unpaired surrogate", b"\xfe\xff\0a\xd8\x3e\0b", "a", 1),
            ("UTF-16 without a mark", b"a\0\n\0", "a", 1),
            ("UTF-32", b"\xff\xfe\0\0a\0\0\0", "", 1),
        ] {
            assert_eq!(decode(bytes), Err(NotText { line }), "{kind}");
            for chunk_bytes in 1..=bytes.len() {
                assert_eq!(stream(bytes, chunk_bytes), (valid.to_owned(), true), "{kind}");
            }
        }
    }
}
