//! The routes used by `holm courier export` and `import`. The routes transfer the chunks of a
//! bundle (the data exchanged with an air-gapped cluster) in postcard encoding. The CLI encrypts
//! and decrypts the bundle files, because members never hold the private key.

use super::{now_ms, propose_and_respond, read_epoch};
use crate::http::input::{BodyInput, PathInput, Query, TTL_MS_MAX};
use crate::http::store::counters::unexpected_reply;
use crate::http::store::transactions;
use crate::http::{App, KEY_BYTES_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX, input};
use crate::web::access::Grant;
use crate::web::response::{Problem, json_response};
use axum::body::{Body, HttpBody};
use axum::extract::{Extension, RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::{Buf, Bytes, BytesMut};
use holm_raft_core::Index;
use holm_runtime::courier::{
    CHUNK_BYTES_MAX, Contents, CourierError, History, Manifest, Step, StepReply,
};
use holm_runtime::store::remote::{Chunk, Delivery, RemoteReply, Request};
use holm_runtime::store::{Change, Key, Store, Versioned};
use holm_runtime::{Error, Node, ProposeOptions, ReadResult};
use holm_state::codec;
use holm_transport::PublicKey;
use hyper::body::Frame;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The maximum number of attempts to commit an export's checkpoint. An attempt fails if a
/// concurrent export for the same courier commits its checkpoint first.
const EXPORT_ATTEMPTS_MAX: usize = 32;
/// The longest wait of a chunk for those before it.
const TURN_WAIT_MAX: Duration = Duration::from_secs(5);
/// The size of the length that precedes each chunk of an export.
const LENGTH_BYTES: usize = size_of::<u32>();

/// Optional rollback checks that follow the first chunk of a bundle in an import request. An older
/// version rejects a request that contains them with status 400.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportChecks {
    /// The sender's latest checkpoints and unanswered requests, which reveal a rollback. `None` if
    /// the bundle was exported without a checkpoint.
    pub history: Option<History>,
    /// Whether a reset may replace the imported keys with a history that may be older.
    pub force: bool,
}

/// Handles `GET /v1/couriers/{name}/bundle`: streams the chunks of the next bundle (the export for
/// an air-gapped remote cluster), each prefixed with its length as a little-endian `u32`. With
/// `whole=true`, the bundle has all exported keys instead of only the changes. `from` is the public
/// key with which the client will authenticate the bundle.
pub(in crate::http) async fn export(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["whole", "from", "timeout_ms"])?;
    let node = app.store_with_timeout(query.timeout()?);
    let whole = query.flag("whole")?;
    let from = query.get("from").map(str::parse).transpose().map_err(|_| {
        Problem::bad_request("from is not a public key", "use the output of `holm courier key`")
    })?;

    let reservation = app.gate.budget.reserve_download().await?;
    let contents = contents_with_checkpoint(&node, &name, from).await?;
    let contents = if whole { contents.full() } else { contents };

    // Encode the chunks on a blocking thread, because `chunks` scans all exported keys. The task
    // ends early if the client disconnects, because sending then fails.
    let (sender, mut rest) = mpsc::channel(1);
    tokio::task::spawn_blocking(move || match contents.chunks(SystemTime::now()) {
        Ok(chunks) => {
            for chunk in chunks {
                sender.blocking_send(Ok(encode_frame(&chunk)))?;
            }
            Ok(())
        }
        Err(refusal) => sender.blocking_send(Err(refusal)),
    });

    // Wait for the first chunk, so that a refusal can still become an HTTP error status.
    let first = rest.recv().await.transpose()?;
    let content_type = [(CONTENT_TYPE, "application/octet-stream")];
    Ok(reservation.attach((content_type, Body::new(BundleBody { first, rest })).into_response()))
}

/// Returns the data for the next export (bundle) to the air-gapped remote cluster `name`, after
/// committing a checkpoint for that export. `from` is this cluster's public key, if known.
///
/// A checkpoint is a random id that is stored both in this cluster's replicated state and in the
/// bundle. If this cluster is later rolled back to an older copy of its data, the remote cluster
/// knows a checkpoint that this cluster has lost, which reveals the rollback.
async fn contents_with_checkpoint(
    node: &Node<Store>,
    name: &str,
    from: Option<PublicKey>,
) -> Result<Contents<Key, Versioned, Request, RemoteReply>, Problem> {
    // The epoch identifies this cluster's history, and changes with each recovery or restore.
    let epoch = read_epoch(node).await?;
    let read = async || {
        let name = name.to_owned();
        let contents = node.read(move |store| store.contents(&name, epoch)).await;
        // The first `?` is for a failed read, and the second for an unknown `name`.
        Ok::<_, Problem>(contents.map_err(|error| Problem::from_read_error(&error))??)
    };

    for _ in 0..EXPORT_ATTEMPTS_MAX {
        let mut contents = read().await?;
        if let Some(key) = from {
            contents = contents.with_sender(key);
        }

        // `checkpoint` adds the random id to `contents`, and returns the command that stores the id
        // in the replicated state. `node.courier` proposes that command.
        let command = contents.checkpoint(node.random());
        let applied = node.courier(&command, None, ProposeOptions::default()).await;
        match applied.map(|applied| applied.reply) {
            Ok(Ok(_)) => return Ok(contents),
            // A concurrent export committed its checkpoint first, so `contents` is outdated. Retry.
            Ok(Err(CourierError::ConcurrentPack)) => {}
            Ok(Err(refusal)) => return Err(refusal.into()),
            // A full disk must not prevent an export, so do without a checkpoint. Read again,
            // because `contents` already includes the uncommitted checkpoint.
            Err(Error::DiskFull) => {
                tracing::info!("courier {name}: exporting a bundle without a checkpoint");
                return read().await;
            }
            // For the client an export is a read, so even an unknown outcome is safe to retry.
            Err(error) => return Err(Problem::from_read_error(&error)),
        }
    }
    Err(Problem::unavailable("too many bundles are being exported for this courier", "try again"))
}

/// Handles `POST /v1/bundles/packed`: records that the client has written a full export to files.
/// The body is the bundle's manifest. If bundles travel one way only, later incremental exports
/// build on this one.
pub(in crate::http) async fn record_full_export(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
    body: BodyInput,
) -> Result<Response, Problem> {
    let node = app.store_with_timeout(input::parse_timeout(query.as_deref())?);
    let manifest: Manifest = decode_body(&input::read_body(body)?)?;
    grant.check_remote_cluster(&node, manifest.to).await?;

    // `Step::Packed` is the command that records the export. `None`: no idempotency key.
    propose_and_respond(&node, &Step::Packed(manifest), None).await
}

/// Handles `POST /v1/bundles/pieces`: validates one chunk of a bundle from an air-gapped remote
/// cluster, and proposes its import. The body is a `Delivery`, optionally followed by
/// `ImportChecks`.
pub(in crate::http) async fn import(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
    body: BodyInput,
) -> Result<Response, Problem> {
    let node = app.store_with_timeout(input::parse_timeout(query.as_deref())?);
    let body = input::read_body(body)?;
    let (delivery, ImportChecks { history, force }) =
        match postcard::take_from_bytes::<Delivery>(&body) {
            // No bytes follow the chunk, so the client sent no `ImportChecks`.
            Ok((delivery, [])) => (delivery, ImportChecks::default()),
            _ => decode_body(&body)?,
        };

    grant.check_remote_cluster(&node, delivery.from).await?;
    let chunk = &delivery.piece;
    if !is_within_limits(chunk) {
        let detail =
            "the bundle contains a key, value or request that exceeds the limits of the API";
        return Err(Problem::bad_request(detail, "check the program that exported it"));
    }

    // `TakeChecked` is the command that imports the chunk. `history` holds the ids of the sender's
    // recent exports, by which a rollback is detected. `epoch` identifies this cluster's own
    // history, and `force` is the `--force` flag of `holm courier import`.
    let epoch = read_epoch(&node).await?;
    wait_for_earlier_chunks(&node, &delivery).await;
    let command = Step::TakeChecked { epoch, delivery, history, force, now_ms: now_ms() };
    let applied = node.courier(&command, None, ProposeOptions::default()).await;
    match applied.map_err(|error| Problem::from_write_error(&error))?.reply? {
        StepReply::Taken(summary) => Ok(json_response(StatusCode::OK, &summary)),
        other => Err(unexpected_reply(&other)),
    }
}

/// Waits until it is this chunk's turn, because a client sends several at once. After the time
/// limit, the state machine refuses the chunk, and the client sends it again.
async fn wait_for_earlier_chunks(node: &Node<Store>, delivery: &Delivery) {
    let Delivery { bundle, number, .. } = *delivery;
    let is_early =
        move |store: &Store| store.couriers().next_chunk(bundle).is_some_and(|next| next < number);

    let deadline = Instant::now() + TURN_WAIT_MAX;
    let mut read = node.read_local(is_early).await;
    while let Ok(ReadResult { value: true, index, .. }) = read
        && let Some(time_left) = deadline.checked_duration_since(Instant::now())
    {
        read = node.with_request_timeout(time_left).read_from(Index(index.0 + 1), is_early).await;
    }
}

fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    codec::decode(body).map_err(|error| {
        Problem::bad_request(format!("invalid body: {error}"), "use `holm courier` of this version")
    })
}

/// Returns whether the keys, values and requests in an imported chunk respect the limits that apply
/// to this cluster's own clients.
fn is_within_limits(chunk: &Chunk) -> bool {
    let fits = |key: &str, value: Option<&Bytes>, ttl_ms: Option<u64>| {
        (1..=KEY_BYTES_MAX).contains(&key.len())
            && value.is_none_or(|value| value.len() <= VALUE_BYTES_MAX)
            && ttl_ms.is_none_or(|ttl| (1..=TTL_MS_MAX).contains(&ttl))
    };

    match chunk {
        Chunk::Keys(keys) => keys.iter().all(|entry| {
            let value = entry.value.as_ref();
            // An entry without a value is a deletion. `None`: imported keys have no TTL to check.
            fits(&entry.key, value.map(|versioned| &versioned.value), None)
                && value.is_none_or(|versioned| versioned.revision == entry.revision)
        }),
        // The ignored fields are the request's number and the id of the sender's history.
        Chunk::Requests(requests) => requests.iter().all(|(_, (_, request))| match request {
            Request::Write(write) => fits(&write.key, write.value.as_ref(), write.ttl_ms),
            Request::Change(Change { expect, put, delete }) => {
                expect.len() + put.len() + delete.len() <= transactions::KEYS_MAX
                    && put.iter().all(|(key, put)| fits(key, Some(&put.value), put.ttl_ms))
            }
            // Reject any other kind of request, because its size can't be checked here.
            _ => false,
        }),
        // The other kinds of chunk contain no keys or requests.
        _ => true,
    }
}

/// Encodes a chunk, prefixed with its length as a little-endian `u32`.
pub(in crate::http) fn encode_frame(chunk: &Chunk) -> Bytes {
    // The chunk is appended to a placeholder, which is then overwritten with the length.
    let mut bytes =
        codec::encode(chunk, vec![0; LENGTH_BYTES]).expect("made of strings and numbers");
    let length = u32::try_from(bytes.len() - LENGTH_BYTES).expect("chunks are bounded");
    bytes[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    bytes.into()
}

/// Removes and decodes the next length-prefixed chunk from `buffer`, which holds part of an
/// `export` response. Returns `None` if the chunk is still incomplete.
pub fn decode_frame(buffer: &mut BytesMut) -> Result<Option<Chunk>, String> {
    let Ok(length) = (&buffer[..]).try_get_u32_le() else { return Ok(None) };
    let length = length as usize;
    if length > CHUNK_BYTES_MAX {
        return Err("the response is not a bundle".to_owned());
    }
    if buffer.len() < LENGTH_BYTES + length {
        return Ok(None);
    }

    let frame = buffer.split_to(LENGTH_BYTES + length);
    codec::decode(&frame[LENGTH_BYTES..]).map(Some)
}

/// A streaming response body with backpressure: chunks are produced as the client reads them.
struct BundleBody {
    first: Option<Bytes>,
    rest: mpsc::Receiver<Result<Bytes, CourierError>>,
}

impl HttpBody for BundleBody {
    type Data = Bytes;
    type Error = CourierError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, CourierError>>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(Ok(Frame::data(first)))),
            None => self.rest.poll_recv(context).map_ok(Frame::data),
        }
    }
}
