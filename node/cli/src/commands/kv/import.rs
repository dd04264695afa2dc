//! `holm kv import`: validates a whole export, then writes its keys in batches.

use super::export_file::Reader;
use super::write_request;
use crate::client::ClientRequest;
use crate::commands::client::send_request;
use crate::commands::input::Input;
use crate::commands::{ClientArgs, Failure, print};
use axum::http::Method;
use base64ct::{Base64, Encoding};
use holm_runtime::store::Put;
use holm_server::http::{CHANGED_KEYS_MAX, VALUE_BYTES_MAX};
use serde_json::{Map, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;

/// An upper bound on the JSON around one record in a request.
const RECORD_OVERHEAD_BYTES: usize = 128;
/// The most bytes that JSON needs to escape one byte, as in `\u001f`.
const ESCAPED_BYTES_MAX: usize = 6;

/// Imports the file at `path`, or standard input if `path` is `-`.
pub(super) async fn import(client_args: &ClientArgs, path: &Path) -> Result<(), Failure> {
    let hint = "specify a readable file, or - for standard input";
    let Input { name, file } = Input::open(path).map_err(|problem| format!("{problem}; {hint}"))?;
    let (file, total) =
        validate(file).map_err(|problem| format!("nothing was imported: {name}: {problem}"))?;

    let mut importer =
        Importer { client_args, batch: BTreeMap::new(), bytes: 0, added: 0, done: 0 };
    if let Err(Failure { code, message }) = importer.run(Reader::new(BufReader::new(file))).await {
        let progress = format!("the import stopped after {} of {total} records", importer.done);
        return Err(Failure {
            code,
            message: format!("{progress}, and can be repeated: {message}"),
        });
    }

    print(format!("imported {total} record{}\n", if total == 1 { "" } else { "s" }).as_bytes())
}

/// Checks all records of `input`. Returns a file from which they can be read again, and their
/// number. A pipe is copied to an unnamed temporary file.
fn validate(mut input: File) -> Result<(File, u64), String> {
    // On Windows, seeking in a pipe may succeed without an effect.
    let is_file = input.metadata().is_ok_and(|metadata| metadata.is_file());
    let start = input.stream_position().ok().filter(|_| is_file);
    let copy = start.is_none().then(tempfile::tempfile).transpose().map_err(|error| {
        format!("can't create a temporary file: {error}; set TMPDIR, or specify a file")
    })?;

    let mut reader = Reader::new(BufReader::new(Tee { input: &input, copy: copy.as_ref() }));
    let mut count = 0;
    while reader.next_record()?.is_some() {
        count += 1;
    }

    let mut file = copy.unwrap_or(input);
    file.seek(SeekFrom::Start(start.unwrap_or(0))).map_err(|error| error.to_string())?;
    Ok((file, count))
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

/// Collects records into transactions that are within the server's limits. Each request has its own
/// idempotency key, so a retry is never applied twice.
struct Importer<'a> {
    client_args: &'a ClientArgs,
    /// The latest unsent record of each key.
    batch: BTreeMap<String, Option<Put>>,
    /// An upper bound on the size of the batch's request body.
    bytes: usize,
    /// The number of records that were sent or added to the batch.
    added: u64,
    /// The number of records that are known to be committed.
    done: u64,
}

impl Importer<'_> {
    async fn run(&mut self, mut reader: Reader<BufReader<File>>) -> Result<(), Failure> {
        while let Some((key, put)) = reader.next_record()? {
            self.add(key, put).await?;
        }
        self.flush().await
    }

    /// Adds a write to the batch, or a deletion if `put` is `None`. Sends a full batch first.
    async fn add(&mut self, key: String, put: Option<Put>) -> Result<(), Failure> {
        let value_bytes = put.as_ref().map_or(0, |put| Base64::encoded_len(&put.value));
        let bytes = ESCAPED_BYTES_MAX * key.len() + value_bytes + RECORD_OVERHEAD_BYTES;
        if self.batch.len() == CHANGED_KEYS_MAX || self.bytes + bytes > VALUE_BYTES_MAX {
            self.flush().await?;
        }

        self.added += 1;
        match put {
            // In base64, this value exceeds the limit of a request body, so send it unencoded.
            Some(Put { value, ttl_ms }) if bytes > VALUE_BYTES_MAX => {
                let request = write_request(Method::PUT, &key, &[("ttl_ms", ttl_ms)], value);
                self.send(&request).await
            }
            put => {
                self.batch.insert(key, put);
                self.bytes += bytes;
                Ok(())
            }
        }
    }

    /// Sends the batch as one transaction.
    async fn flush(&mut self) -> Result<(), Failure> {
        if self.batch.is_empty() {
            return Ok(());
        }

        let mut put = Map::new();
        let mut delete = Vec::new();
        for (key, record) in std::mem::take(&mut self.batch) {
            match record {
                Some(Put { value, ttl_ms }) => {
                    put.insert(
                        key,
                        json!({ "value": Base64::encode_string(&value), "ttl_ms": ttl_ms }),
                    );
                }
                None => delete.push(key),
            }
        }
        self.bytes = 0;

        let body = json!({ "put": put, "delete": delete }).to_string();
        self.send(&ClientRequest::idempotent(Method::POST, "/v1/kv", body)).await
    }

    async fn send(&mut self, request: &ClientRequest) -> Result<(), Failure> {
        send_request(self.client_args, request).await?;
        self.done = self.added;
        Ok(())
    }
}
