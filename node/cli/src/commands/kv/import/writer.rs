//! Writes the batches of an import to the cluster. A retry of a request is never applied twice.

use super::Existing;
use super::batches::{Batch, Limits, encoded_bytes_max};
use crate::client::ClientRequest;
use crate::commands::client::{NOT_HOLM_ERROR, check_outcome, check_status};
use crate::commands::fence::Fence;
use crate::commands::kv::existing::find_existing;
use crate::commands::kv::write_request;
use crate::commands::window::Window;
use crate::commands::{ClientArgs, Failure};
use axum::http::Method;
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::future::{Either, join_all};
use holm_runtime::store::Put;
use holm_runtime::store::page::PAGE_KEYS_MAX;
use holm_server::http::{CHANGED_KEYS_MAX, VALUE_BYTES_MAX};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The size of a request with several records. It takes four seconds at 256 kbit/s, for which other
/// clients' writes may have to wait.
const REQUEST_BYTES_MAX: usize = 128 << 10;

/// A key with its new value, or with `None` for a deletion.
type Write<'a> = (&'a str, Option<&'a Put>);

pub(super) struct Writer<'a> {
    client_args: &'a ClientArgs,
    fence: &'a Fence,
    existing: Existing,
    writes: Window,
    /// The searches for existing keys, whose speed says nothing about that of the writes.
    lookups: Window,
}

/// The numbers of keys that were written, and that existed and were left unchanged.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) written: usize,
    pub(super) kept: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(client_args: &'a ClientArgs, fence: &'a Fence, existing: Existing) -> Self {
        Self { client_args, fence, existing, writes: Window::default(), lookups: Window::default() }
    }

    /// Returns the size of a batch: one write, or else one search for existing keys.
    pub(super) const fn batch_limits(&self) -> Limits {
        match self.existing {
            Existing::Overwrite => Limits { keys: CHANGED_KEYS_MAX, bytes: REQUEST_BYTES_MAX },
            Existing::Keep => Limits { keys: PAGE_KEYS_MAX, bytes: VALUE_BYTES_MAX },
        }
    }

    /// Returns the future that writes a batch. The order of the calls determines the idempotency
    /// keys.
    pub(super) fn write(
        &self,
        batch: Batch,
    ) -> impl Future<Output = Result<Counts, Failure>> + use<'_, 'a> {
        if self.existing == Existing::Keep {
            return Either::Left(self.create_missing(batch));
        }

        let request = self.client_args.with_write_key(self.encode(&writes_of(&batch)));
        let counts = Counts { written: batch.records.len(), kept: 0 };
        Either::Right(self.client_args.send_through(&self.writes, request.body.len(), async move {
            let response = self.client_args.send_with_own_key(&request).await?;
            self.fence.check(&response)?;
            check_outcome(response)?;
            Ok(counts)
        }))
    }

    /// Writes the keys of a batch that do not exist.
    async fn create_missing(&self, batch: Batch) -> Result<Counts, Failure> {
        // Even a write that has no effect is logged on every member, so these are not sent.
        let keys: Vec<_> = batch.records.keys().map(String::as_str).collect();
        let existing = find_existing(self.client_args, &self.lookups, &keys).await?;
        let mut missing = writes_of(&batch);
        missing.retain(|(key, _)| !existing.contains(*key));

        // Each request is awaited even if another fails, so that none is in flight at the exit.
        let results = join_all(divide(missing).into_iter().map(|writes| self.create(writes))).await;
        let written: usize = results.into_iter().sum::<Result<_, _>>()?;
        Ok(Counts { written, kept: keys.len() - written })
    }

    /// Creates keys in one transaction, without those that a client has created meanwhile. Returns
    /// the number of keys that were written.
    async fn create(&self, mut writes: Vec<Write<'_>>) -> Result<usize, Failure> {
        while !writes.is_empty() {
            let request = self.encode(&writes);
            let bytes = request.body.len();
            let conflict =
                self.client_args.send_through(&self.writes, bytes, self.send_creation(request));
            let Some(Conflict { keys }) = conflict.await? else { break };

            // The conflict of a single `PUT` names no key.
            let count = writes.len();
            writes.retain(|(key, _)| count > 1 && !keys.contains_key(*key));
            if writes.len() == count {
                return Err(NOT_HOLM_ERROR.into());
            }
        }
        Ok(writes.len())
    }

    /// Sends a write that expects no key to exist. Returns the conflict if one does.
    async fn send_creation(&self, request: ClientRequest) -> Result<Option<Conflict>, Failure> {
        // With idempotency keys, the conflicts of a large import would fill the retry cache.
        let response = self.client_args.send_idempotent(request).await?;
        self.fence.check(&response)?;
        if response.problem().is_some_and(|problem| problem.error == "conflict") {
            return Ok(Some(response.json().ok_or(NOT_HOLM_ERROR)?));
        }
        check_status(response)?;
        Ok(None)
    }

    fn encode(&self, writes: &[Write<'_>]) -> ClientRequest {
        // The revision 0 requires that a key does not exist.
        let expect = (self.existing == Existing::Keep).then_some(0);

        let request = match *writes {
            // In base64, this value exceeds the limit of a request body, so send it unencoded.
            [(key, Some(put))]
                if encoded_bytes_max(key, Some(put), self.existing) > VALUE_BYTES_MAX =>
            {
                let params = [("expect", expect), ("ttl_ms", put.ttl_ms)];
                write_request(Method::PUT, key, &params, put.value.clone())
            }
            _ => ClientRequest::idempotent(
                Method::POST,
                "/v1/kv",
                encode_transaction(writes, expect),
            ),
        };
        self.fence.apply(request)
    }
}

fn writes_of(batch: &Batch) -> Vec<Write<'_>> {
    batch.records.iter().map(|(key, put)| (key.as_str(), put.as_ref())).collect()
}

/// Divides writes that expect a revision into transactions.
fn divide(writes: Vec<Write<'_>>) -> Vec<Vec<Write<'_>>> {
    const KEYS_MAX: usize = CHANGED_KEYS_MAX / Existing::Keep.key_copies();

    let mut transactions: Vec<Vec<_>> = Vec::new();
    let mut total_bytes = 0;
    for (key, put) in writes {
        let bytes = encoded_bytes_max(key, put, Existing::Keep);
        total_bytes += bytes;
        match transactions.last_mut() {
            Some(last) if last.len() < KEYS_MAX && total_bytes <= REQUEST_BYTES_MAX => {
                last.push((key, put));
            }
            _ => {
                transactions.push(vec![(key, put)]);
                total_bytes = bytes;
            }
        }
    }
    transactions
}

fn encode_transaction(writes: &[Write<'_>], expect: Option<u64>) -> Vec<u8> {
    let mut transaction = Transaction::default();
    for &(key, put) in writes {
        transaction.expect.extend(expect.map(|revision| (key, revision)));
        match put {
            Some(Put { value, ttl_ms }) => {
                let value = BASE64_STANDARD.encode(value);
                transaction.put.insert(key, EncodedPut { value, ttl_ms: *ttl_ms });
            }
            None => transaction.delete.push(key),
        }
    }
    serde_json::to_vec(&transaction).expect("strings and numbers are serializable")
}

/// The body of `POST /v1/kv`.
#[derive(Default, Serialize)]
struct Transaction<'a> {
    expect: BTreeMap<&'a str, u64>,
    put: BTreeMap<&'a str, EncodedPut>,
    delete: Vec<&'a str>,
}

#[derive(Serialize)]
struct EncodedPut {
    value: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
}

/// The response to a write whose expected revisions do not match.
#[derive(Deserialize)]
struct Conflict {
    /// The revision of each such key of a transaction.
    #[serde(default)]
    keys: BTreeMap<String, u64>,
}
