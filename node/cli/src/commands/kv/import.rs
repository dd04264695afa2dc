//! `holm kv import`: validates a whole export, then writes its keys in batches.

use super::existing::find_existing;
use super::export_file::Reader;
use super::write_request;
use crate::client::ClientRequest;
use crate::commands::client::{NOT_HOLM_ERROR, check_status};
use crate::commands::courier::pluralize;
use crate::commands::fence::Fence;
use crate::commands::input::Input;
use crate::commands::{ClientArgs, Failure, print};
use axum::http::Method;
use base64ct::{Base64, Encoding};
use holm_runtime::store::Put;
use holm_server::http::{CHANGED_KEYS_MAX, VALUE_BYTES_MAX};
use serde::Deserialize;
use serde_json::{Map, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;

/// An upper bound on the JSON around one record in a request.
const RECORD_OVERHEAD_BYTES: usize = 128;
/// The most bytes that JSON needs to escape one byte, as in `\u001f`.
const ESCAPED_BYTES_MAX: usize = 6;

/// What an import does to a key that the cluster has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Overwrite,
    Keep,
}

/// Imports the file at `path`, or standard input if `path` is `-`.
pub(super) async fn import(
    client_args: &ClientArgs,
    fence: &Fence,
    path: &Path,
    existing: Existing,
) -> Result<(), Failure> {
    let hint = "specify a readable file, or - for standard input";
    let Input { name, file } = Input::open(path).map_err(|problem| format!("{problem}; {hint}"))?;
    let (file, Survey { total, repeated }) = validate(file, existing)
        .map_err(|problem| format!("nothing was imported: {name}: {problem}"))?;

    let mut importer = Importer {
        client_args,
        fence,
        existing,
        batch: BTreeMap::new(),
        bytes: 0,
        added: 0,
        done: 0,
        sent: 0,
        kept: 0,
    };
    let reader = Reader::new(BufReader::new(file));
    if let Err(Failure { code, message }) = importer.run(reader, &repeated).await {
        let progress = format!("the import stopped after {} of {total} records", importer.done);
        return Err(Failure {
            code,
            message: format!("{progress}, and can be repeated: {message}"),
        });
    }

    let summary = match existing {
        Existing::Overwrite => pluralize(total, "record"),
        Existing::Keep => {
            let Importer { sent, kept, .. } = importer;
            format!("{}, and kept {kept} that existed", pluralize(sent - kept, "key"))
        }
    };
    print(format!("imported {summary}\n").as_bytes())
}

/// What the validation finds out about a file.
#[derive(Default)]
struct Survey {
    total: u64,
    /// The position of the last record of each key that may have several. Only for
    /// [`Existing::Keep`], which would otherwise keep the key's first record.
    repeated: BTreeMap<String, u64>,
}

/// Checks all records of `input`, and returns a file from which they can be read again. A pipe is
/// copied to an unnamed temporary file.
fn validate(mut input: File, existing: Existing) -> Result<(File, Survey), String> {
    // On Windows, seeking in a pipe may succeed without an effect.
    let is_file = input.metadata().is_ok_and(|metadata| metadata.is_file());
    let start = input.stream_position().ok().filter(|_| is_file);
    let copy = start.is_none().then(tempfile::tempfile).transpose().map_err(|error| {
        format!("can't create a temporary file: {error}; set TMPDIR, or specify a file")
    })?;

    let mut reader = Reader::new(BufReader::new(Tee { input: &input, copy: copy.as_ref() }));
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

/// Collects records into transactions that are within the server's limits. A retry of one is never
/// applied twice.
struct Importer<'a> {
    client_args: &'a ClientArgs,
    fence: &'a Fence,
    existing: Existing,
    /// The latest unsent record of each key.
    batch: BTreeMap<String, Option<Put>>,
    /// An upper bound on the size of the batch's request body.
    bytes: usize,
    /// The number of records that were sent or added to the batch.
    added: u64,
    /// The number of records that are known to be committed.
    done: u64,
    /// The number of records that were not skipped.
    sent: u64,
    /// How many of those have found an existing key, and left it unchanged.
    kept: u64,
}

impl Importer<'_> {
    async fn run(
        &mut self,
        mut reader: Reader<BufReader<File>>,
        repeated: &BTreeMap<String, u64>,
    ) -> Result<(), Failure> {
        while let Some((key, put)) = reader.next_record()? {
            let is_replaced = repeated.get(&key).is_some_and(|last| *last > self.added);
            if self.existing == Existing::Keep && (is_replaced || put.is_none()) {
                self.added += 1;
            } else {
                self.add(key, put).await?;
            }
        }
        self.flush().await
    }

    /// Adds a write to the batch, or a deletion if `put` is `None`. Sends a full batch first.
    async fn add(&mut self, key: String, put: Option<Put>) -> Result<(), Failure> {
        let value_bytes = put.as_ref().map_or(0, |put| Base64::encoded_len(&put.value));

        // The expected revision repeats the key, and counts towards both limits.
        let key_copies = if self.existing == Existing::Keep { 2 } else { 1 };
        let bytes =
            key_copies * ESCAPED_BYTES_MAX * key.len() + value_bytes + RECORD_OVERHEAD_BYTES;
        let is_full = key_copies * (self.batch.len() + 1) > CHANGED_KEYS_MAX;
        if is_full || self.bytes + bytes > VALUE_BYTES_MAX {
            self.flush().await?;
        }

        self.added += 1;
        self.sent += 1;
        match put {
            // In base64, this value exceeds the limit of a request body, so send it unencoded.
            Some(Put { value, ttl_ms }) if bytes > VALUE_BYTES_MAX => {
                let expect = (self.existing == Existing::Keep).then_some(0);
                let params = [("expect", expect), ("ttl_ms", ttl_ms)];
                let request = write_request(Method::PUT, &key, &params, value);
                if !self.find_kept(&[&key]).await?.is_empty() || self.send(request).await?.is_some()
                {
                    self.kept += 1;
                }
                self.done = self.added;
                Ok(())
            }
            put => {
                self.batch.insert(key, put);
                self.bytes += bytes;
                Ok(())
            }
        }
    }

    /// Returns those of the sorted `keys` that must be kept. Even a write that has no effect is
    /// logged on every member, so these are not sent.
    async fn find_kept(&self, keys: &[&str]) -> Result<BTreeSet<String>, Failure> {
        match self.existing {
            Existing::Overwrite => Ok(BTreeSet::new()),
            Existing::Keep => find_existing(self.client_args, keys).await,
        }
    }

    /// Sends the batch as one transaction, without the keys that must be kept.
    async fn flush(&mut self) -> Result<(), Failure> {
        let keys: Vec<_> = self.batch.keys().map(String::as_str).collect();
        let kept = self.find_kept(&keys).await?;
        self.batch.retain(|key, _| !kept.contains(key));
        self.kept += kept.len() as u64;

        // A client may create a key meanwhile, which causes a conflict.
        while !self.batch.is_empty() {
            let request = ClientRequest::idempotent(Method::POST, "/v1/kv", self.encode_batch());
            let Some(Conflict { keys }) = self.send(request).await? else { break };

            let count = self.batch.len();
            self.batch.retain(|key, _| !keys.contains_key(key));
            if self.batch.len() == count {
                return Err(NOT_HOLM_ERROR.into());
            }
            self.kept += (count - self.batch.len()) as u64;
        }

        self.batch.clear();
        self.bytes = 0;
        self.done = self.added;
        Ok(())
    }

    fn encode_batch(&self) -> String {
        let mut put = Map::new();
        let mut delete = Vec::new();
        for (key, record) in &self.batch {
            match record {
                Some(Put { value, ttl_ms }) => {
                    let value = Base64::encode_string(value);
                    put.insert(key.clone(), json!({ "value": value, "ttl_ms": ttl_ms }));
                }
                None => delete.push(key),
            }
        }

        // The revision 0 requires that a key does not exist.
        let new_keys = self.batch.keys().filter(|_| self.existing == Existing::Keep);
        let expect: BTreeMap<_, _> = new_keys.map(|key| (key, 0)).collect();
        json!({ "expect": expect, "put": put, "delete": delete }).to_string()
    }

    /// Sends a write. Returns the conflict if an existing key has prevented it.
    async fn send(&self, request: ClientRequest) -> Result<Option<Conflict>, Failure> {
        if self.existing == Existing::Overwrite {
            self.fence.send(self.client_args, request).await?;
            return Ok(None);
        }

        // With idempotency keys, the conflicts of a large import would fill the retry cache.
        let response = self.client_args.send_idempotent(self.fence.apply(request)).await?;
        self.fence.check(&response)?;
        if response.problem().is_some_and(|problem| problem.error == "conflict") {
            return Ok(Some(response.json().ok_or(NOT_HOLM_ERROR)?));
        }
        check_status(response)?;
        Ok(None)
    }
}

/// The response to a write whose expected revisions do not match.
#[derive(Deserialize)]
struct Conflict {
    /// The revision of each such key of a transaction.
    #[serde(default)]
    keys: BTreeMap<String, u64>,
}
