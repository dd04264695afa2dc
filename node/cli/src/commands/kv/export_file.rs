//! The file format of `holm kv export` and `holm kv import`: JSON Lines, in ASCII.
//!
//! ```text
//! {"holm_export":1}                                            the header, with the version
//! {"key":"a","revision":7,"value":"MQ==","ttl_ms":29000}       a record, as in `kv list -o json`
//! {"key":"a","revision":9,"removed":true}                      replaces earlier records of the key
//! {"records":2,"revision":9}                                   the trailer
//! ```
//!
//! A header requires a trailer, which reveals a truncated file. A file may omit both.

use base64::prelude::{BASE64_STANDARD, Engine};
use holm_runtime::store::Put;
use holm_server::http::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use holm_server::json::from_json_text;
use holm_server::units::TTL_MAX;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::fmt::Write;
use std::io::{BufRead, Read};
use std::time::Duration;

const VERSION: u64 = 1;
/// The maximum length of a line. The largest value fits even as escaped text.
const LINE_BYTES_MAX: usize = 16 * VALUE_BYTES_MAX;

const RECORD_HINT: &str = "expected one JSON object per line, as `holm kv export` or `jq -c` \
                           prints them, with key and value (base64) or text";
const TRUNCATED_HINT: &str = "copy or export the file again, or, if it was edited on purpose, \
                              remove its holm_export and records lines";

/// A key with its value, or with `None` if the key was deleted.
pub(super) type Record = (String, Option<Put>);

/// Any line of a file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    holm_export: Option<u64>,
    records: Option<u64>,
    key: Option<String>,
    value: Option<String>,
    text: Option<String>,
    ttl_ms: Option<u64>,
    #[serde(default)]
    removed: bool,
    #[serde(rename = "revision")]
    _revision: Option<IgnoredAny>,
}

pub(super) fn header_line() -> String {
    to_line(&json!({ "holm_export": VERSION }))
}

pub(super) fn trailer_line(records: usize, revision: u64) -> String {
    to_line(&json!({ "records": records, "revision": revision }))
}

/// Formats one line, as [`to_lines`] does.
pub(in crate::commands) fn to_line(value: &impl Serialize) -> String {
    to_lines([value])
}

/// Formats one line for each value. Non-ASCII characters are escaped, because Windows PowerShell
/// would decode them with the console's code page when it redirects the output.
pub(super) fn to_lines(values: impl IntoIterator<Item: Serialize>) -> String {
    let json = json_lines(values);
    if json.is_ascii() {
        return json;
    }

    let mut lines = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit).ok().filter(u8::is_ascii) {
            Some(byte) => lines.push(byte.into()),
            None => write!(lines, "\\u{unit:04x}").expect("a String can grow"),
        }
    }
    lines
}

/// Formats values as JSON Lines.
pub(super) fn json_lines(values: impl IntoIterator<Item: Serialize>) -> String {
    let mut json = Vec::new();
    for value in values {
        serde_json::to_writer(&mut json, &value).expect("strings and numbers are serializable");
        json.push(b'\n');
    }
    String::from_utf8(json).expect("JSON is UTF-8")
}

/// Returns whether `input` begins like an export, or like the output of `holm kv list -o json`.
pub(super) fn is_export(input: &[u8]) -> bool {
    let mut reader = Reader::new(input);
    let line = reader.next_line().ok().flatten();
    line.is_some_and(|line| line.holm_export.is_some() || line.key.is_some())
}

/// Reads and validates the records of a file, one line at a time. Errors never contain a value.
pub(super) struct Reader<R> {
    input: holm_text::Reader<R>,
    line_number: u64,
    is_empty: bool,
    /// The number of records since the header, while its trailer is still expected.
    records_since_header: Option<u64>,
}

impl<R: BufRead> Reader<R> {
    pub(super) fn new(input: R) -> Self {
        let input = holm_text::Reader::new(input);
        Self { input, line_number: 0, is_empty: true, records_since_header: None }
    }

    /// Returns the next record, or `None` at the end of a complete file.
    pub(super) fn next_record(&mut self) -> Result<Option<Record>, String> {
        match self.read_record() {
            Ok(None) if self.records_since_header.is_some() => {
                Err(format!("the export is truncated: its last line is missing; {TRUNCATED_HINT}"))
            }
            // This is what a redirection leaves behind if the command before it fails.
            Ok(None) if self.is_empty => {
                Err("the input is empty; check that the export succeeded".to_owned())
            }
            result => result.map_err(|problem| format!("line {}: {problem}", self.line_number)),
        }
    }

    /// Returns the next record, and checks any header or trailer before it.
    fn read_record(&mut self) -> Result<Option<Record>, String> {
        while let Some(line) = self.next_line()? {
            self.is_empty = false;
            match (line.holm_export, line.records, self.records_since_header) {
                // A record.
                (None, None, count) => {
                    self.records_since_header = count.map(|count| count + 1);
                    return line.into_record().map(Some);
                }
                // A header.
                (Some(VERSION), _, None) => self.records_since_header = Some(0),
                (Some(version), _, None) => {
                    return Err(format!("the export has format version {version}; upgrade holm"));
                }
                // A trailer with the right number of records.
                (None, records, count) if records == count => self.records_since_header = None,
                _ => {
                    return Err(format!("the export has missing or added lines; {TRUNCATED_HINT}"));
                }
            }
        }
        Ok(None)
    }

    /// Parses the next line that is not blank.
    fn next_line(&mut self) -> Result<Option<Line>, String> {
        loop {
            self.line_number += 1;
            let text = self.read_line()?;
            if text.is_empty() {
                return Ok(None);
            }
            if text.trim().is_empty() {
                continue;
            }

            // serde would also accept an array of the fields.
            let is_object = text.trim_start().starts_with('{');
            let line = if is_object { from_json_text(&text) } else { Err("not an object".into()) };
            return line.map(Some).map_err(|problem| {
                if self.records_since_header.is_some() && !text.ends_with('\n') {
                    return format!("the export is truncated; {TRUNCATED_HINT}");
                }
                // The position refers to this line alone, so it would be misleading.
                let problem =
                    problem.rsplit_once(" at line ").map_or(&*problem, |(start, _)| start);
                format!("{problem}; {RECORD_HINT}")
            });
        }
    }

    /// Reads the text up to and including the next line feed.
    fn read_line(&mut self) -> Result<String, String> {
        let mut line = Vec::new();
        let mut input = (&mut self.input).take(LINE_BYTES_MAX as u64 + 1);
        input.read_until(b'\n', &mut line).map_err(|error| format!("cannot be read: {error}"))?;

        if line.len() > LINE_BYTES_MAX {
            return Err(format!("the line exceeds {LINE_BYTES_MAX} bytes; {RECORD_HINT}"));
        }
        Ok(String::from_utf8(line).expect("the decoder yields UTF-8"))
    }
}

impl Line {
    /// Converts the line into a record that is within the server's limits.
    fn into_record(self) -> Result<Record, String> {
        let key = self.key.ok_or_else(|| format!("key is missing; {RECORD_HINT}"))?;
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return Err(format!("the key has {} bytes; use 1 to {KEY_BYTES_MAX}", key.len()));
        }

        let value = match (self.value, self.text, self.removed) {
            (None, None, true) => return Ok((key, None)),
            (None, Some(text), false) => text.into_bytes(),
            (Some(value), None, false) => BASE64_STANDARD
                .decode(&value)
                .map_err(|_| "value is not valid padded base64; use text for plain text")?,
            _ => {
                return Err(format!("`{key}` needs one of value, text and removed; {RECORD_HINT}"));
            }
        };

        if value.len() > VALUE_BYTES_MAX {
            let length = value.len();
            return Err(format!("the value has {length} bytes; use at most {VALUE_BYTES_MAX}"));
        }
        if self.ttl_ms.is_some_and(|ttl| ttl == 0 || Duration::from_millis(ttl) > TTL_MAX) {
            return Err(format!("ttl_ms is out of range; use 1 to {}", TTL_MAX.as_millis()));
        }
        Ok((key, Some(Put { value: value.into(), ttl_ms: self.ttl_ms })))
    }
}

/// The part of the fuzz target `server_inputs` for exports. Checks that the size of the read buffer
/// does not matter, and that the records of a valid export survive a round trip.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz(data: &[u8]) -> bool {
    const BUFFER_BYTES: usize = 4_096;

    let read = |bytes: &[u8], buffer_bytes| {
        let mut reader = Reader::new(std::io::BufReader::with_capacity(buffer_bytes, bytes));
        std::iter::from_fn(|| reader.next_record().transpose()).collect::<Result<Vec<_>, _>>()
    };
    let records = read(data, BUFFER_BYTES);
    assert_eq!(read(data, 1), records);
    let Ok(records) = records else { return false };

    let to_json = |(key, put): &Record| match put {
        Some(Put { value, ttl_ms }) => {
            json!({ "key": key, "value": BASE64_STANDARD.encode(value), "ttl_ms": ttl_ms })
        }
        None => json!({ "key": key, "removed": true }),
    };
    let lines: String = records.iter().map(|record| to_line(&to_json(record))).collect();
    let export = [header_line(), lines, trailer_line(records.len(), 0)].concat();
    assert!(is_export(export.as_bytes()));
    assert_eq!(read(export.as_bytes(), BUFFER_BYTES), Ok(records));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "é🦀";

    fn read(input: &[u8]) -> Result<Vec<Record>, String> {
        let mut reader = Reader::new(input);
        std::iter::from_fn(|| reader.next_record().transpose()).collect()
    }

    fn export() -> String {
        let written = to_line(&json!({ "key": KEY, "revision": 1, "value": "/wA=", "ttl_ms": 5 }));
        let removed = to_line(&json!({ "key": "b", "revision": 2, "removed": true }));
        header_line() + &written + &removed + &trailer_line(2, 2)
    }

    #[test]
    fn encodings_yield_the_same_records() {
        let put = Put { value: vec![0xff, 0].into(), ttl_ms: Some(5) };
        let records = vec![(KEY.to_owned(), Some(put)), ("b".to_owned(), None)];
        let unescaped = export().replace(r"\u00e9\ud83e\udd80", KEY);
        assert!(export().is_ascii() && unescaped.contains(KEY));
        let windows = format!("\u{feff}{}\r\n", unescaped.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [export().trim_end().as_bytes(), unescaped.as_bytes(), &utf16] {
            assert_eq!(read(bytes).as_ref(), Ok(&records), "{bytes:?}");
            assert!(is_export(bytes));
        }

        let error = read(b"\n{\"key\":\"caf\xe9\",\"text\":\"\"}").unwrap_err();
        assert!(
            error.starts_with("line 2: ") && error.contains("save the file as UTF-8"),
            "{error}"
        );
    }

    #[test]
    fn incomplete_export_is_rejected() {
        let export = export();
        for length in 0..export.trim_end().len() {
            assert!(read(&export.as_bytes()[..length]).is_err(), "{length}");
        }
        for index in 0..4 {
            let mut lines: Vec<_> = export.lines().collect();
            lines.remove(index);
            assert!(read(lines.join("\n").as_bytes()).is_err(), "{lines:?}");
        }
        assert_eq!(read(export.repeat(2).as_bytes()).map(|records| records.len()), Ok(4));
    }

    #[test]
    fn errors_name_line_but_not_value() {
        for (line, cause) in [
            (r#"{"key":"a","value":"secret!"}"#, "base64"),
            (r#"{"key":"a","text":"x","ttl_ms":"secret"}"#, "invalid type"),
            (r#"{"key":"a","text":"secret","ttl_ms":0}"#, "out of range"),
            (r#"{"key":"a","text":"secret","ttl":5}"#, "unknown field `ttl`"),
            (r#"{"key":"","text":"secret"}"#, "0 bytes"),
            (r#"{"key":"a"}"#, "needs one of"),
            (r#""secret""#, "not an object"),
            (r#"{"holm_export":2}"#, "version 2"),
        ] {
            let error = read(format!("\r\n{line}\n").as_bytes()).expect_err(line);
            assert!(error.starts_with("line 2: ") && error.contains(cause), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
