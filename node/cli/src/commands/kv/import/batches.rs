//! Divides the records of an import into batches. The division depends only on the file, so a
//! repeated import sends the same requests with the same idempotency keys.

use super::Existing;
use crate::commands::kv::export_file::{Reader, Record};
use holm_runtime::store::Put;
use std::collections::BTreeMap;
use std::io::BufRead;

/// An upper bound on the JSON around one record in a request.
const RECORD_OVERHEAD_BYTES: usize = 128;
/// The most bytes that JSON needs to escape one byte, as in `\u001f`.
const ESCAPED_BYTES_MAX: usize = 6;

/// Consecutive records of a file.
#[derive(Default)]
pub(super) struct Batch {
    /// The latest record of each key, or `None` for a deletion.
    pub(super) records: BTreeMap<String, Option<Put>>,
    /// The sum of [`encoded_bytes_max`] for the records.
    pub(super) bytes: usize,
    /// The number of the file's records up to the end of this batch.
    pub(super) end: u64,
}

/// The most keys and bytes in a batch. A larger record gets a batch of its own.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) keys: usize,
    pub(super) bytes: usize,
}

pub(super) struct Batches<R> {
    reader: Reader<R>,
    existing: Existing,
    /// See [`Survey::repeated`](super::Survey::repeated).
    repeated: BTreeMap<String, u64>,
    /// The number of records that were skipped or put into a batch.
    position: u64,
    /// The record that did not fit into the previous batch.
    pending: Option<Record>,
}

impl<R: BufRead> Batches<R> {
    pub(super) fn new(input: R, existing: Existing, repeated: BTreeMap<String, u64>) -> Self {
        Self { reader: Reader::new(input), existing, repeated, position: 0, pending: None }
    }

    /// Returns the next batch, or `None` at the end of the file.
    pub(super) fn next(&mut self, limits: Limits) -> Result<Option<Batch>, String> {
        let mut batch = Batch::default();
        while let Some((key, put)) = self.next_record()? {
            let bytes = encoded_bytes_max(&key, put.as_ref(), self.existing);
            let is_full = batch.records.len() == limits.keys || batch.bytes + bytes > limits.bytes;
            if is_full && !batch.records.is_empty() {
                self.pending = Some((key, put));
                break;
            }

            batch.records.insert(key, put);
            batch.bytes += bytes;
            self.position += 1;
        }

        batch.end = self.position;
        Ok((!batch.records.is_empty()).then_some(batch))
    }

    /// Returns the next record that must be written.
    fn next_record(&mut self) -> Result<Option<Record>, String> {
        if let Some(record) = self.pending.take() {
            return Ok(Some(record));
        }

        while let Some((key, put)) = self.reader.next_record()? {
            let is_replaced = self.repeated.get(&key).is_some_and(|last| *last > self.position);
            if self.existing == Existing::Overwrite || put.is_some() && !is_replaced {
                return Ok(Some((key, put)));
            }
            self.position += 1;
        }
        Ok(None)
    }
}

/// Returns an upper bound on the size of a record in the body of a transaction.
pub(super) fn encoded_bytes_max(key: &str, put: Option<&Put>, existing: Existing) -> usize {
    let value_bytes = put.and_then(|put| base64::encoded_len(put.value.len(), true)).unwrap_or(0);
    existing.key_copies() * ESCAPED_BYTES_MAX * key.len() + value_bytes + RECORD_OVERHEAD_BYTES
}
