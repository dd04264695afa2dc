//! What `holm courier pack` and `take` exchange with a member: the pieces of bundles, in postcard
//! and without a seal, because members never hold the courier's key.

use super::{change, epoch};
use crate::server::http::counters::unexpected;
use crate::server::http::input::{self, BodyInput, PathInput, Query, TTL_MS_MAX};
use crate::server::http::{App, KEY_BYTES_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX, apply};
use crate::web::answer::{Problem, json_answer};
use axum::body::{Body, HttpBody};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::{Buf, Bytes, BytesMut};
use holm_runtime::courier::{Contents, Done, History, PIECE_BYTES_MAX, Refusal, Step};
use holm_runtime::state::codec;
use holm_runtime::store::remote::{Answer, Delivery, Piece, Request};
use holm_runtime::store::{Change, Key, Store, Versioned};
use holm_runtime::{Error, Node, ProposeOptions};
use hyper::body::Frame;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::SystemTime;
use tokio::sync::mpsc;

/// How often a pack is attempted while others for the same courier commit their checkpoints first.
const PACK_ATTEMPTS_MAX: usize = 32;

/// What may follow the first piece of a bundle in a request. Version 0.1.1 refuses it with `400`.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::server) struct Checks {
    pub(in crate::server) history: Option<History>,
    pub(in crate::server) force: bool,
}

/// `GET /v1/couriers/{name}/bundle`: the pieces, each after its length as a little-endian `u32`.
pub(in crate::server::http) async fn pack(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let name = input::name(path, NAME_BYTES_MAX)?;
    let query = Query::parse(query.as_deref(), &["whole", "timeout_ms"])?;
    let (node, whole) = (app.waiting(query.timeout()?), query.flag("whole")?);
    let contents = contents_with_checkpoint(&node, &name).await?;
    let contents = if whole { contents.whole() } else { contents };
    let (sender, mut rest) = mpsc::channel(1);
    // It ends early if the client has gone.
    tokio::task::spawn_blocking(move || match contents.pieces(SystemTime::now()) {
        Ok(mut pieces) => pieces.try_for_each(|piece| sender.blocking_send(Ok(framed(&piece)))),
        Err(refusal) => sender.blocking_send(Err(refusal)),
    });
    let first = rest.recv().await.transpose()?;
    let octets = [(CONTENT_TYPE, "application/octet-stream")];
    Ok((octets, Body::new(BundleBody { first, rest })).into_response())
}

/// Reads the contents of the next bundle, and commits its checkpoint.
async fn contents_with_checkpoint(
    node: &Node<Store>,
    name: &str,
) -> Result<Contents<Key, Versioned, Request, Answer>, Problem> {
    let epoch = epoch(node).await?;
    let read = async || {
        let name = name.to_owned();
        let contents = node.read(move |store| store.contents(&name, epoch)).await;
        Ok::<_, Problem>(contents.map_err(|error| Problem::of_read(&error))??)
    };
    for _ in 0..PACK_ATTEMPTS_MAX {
        let mut contents = read().await?;
        let step = contents.checkpoint(node.random());
        match node.courier(&step, ProposeOptions::default()).await.map(|applied| applied.reply) {
            Ok(Ok(_)) => return Ok(contents),
            Ok(Err(Refusal::ConcurrentPack)) => {}
            Ok(Err(refusal)) => return Err(refusal.into()),
            // No checkpoint can be written now. A bundle without one is like those of 0.1.1.
            Err(Error::OldMember { .. } | Error::DiskFull) => return read().await,
            Err(error) => return Err(Problem::of_read(&error)),
        }
    }
    Err(Problem::unavailable("too many bundles are being packed for this courier", "try again"))
}

/// `POST /v1/bundles/packed`: the client has stored the whole bundle with this manifest.
pub(in crate::server::http) async fn packed(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    body: BodyInput,
) -> Result<Response, Problem> {
    let node = app.waiting(Query::parse(query.as_deref(), &["timeout_ms"])?.timeout()?);
    change(&node, &Step::Packed(decoded(&input::value(body)?)?), None).await
}

/// `POST /v1/bundles/pieces`: takes one piece.
pub(in crate::server::http) async fn take(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    body: BodyInput,
) -> Result<Response, Problem> {
    let node = app.waiting(Query::parse(query.as_deref(), &["timeout_ms"])?.timeout()?);
    let body = input::value(body)?;
    let (delivery, Checks { history, force }) = match postcard::take_from_bytes::<Delivery>(&body) {
        Ok((delivery, [])) => (delivery, Checks::default()),
        _ => decoded(&body)?,
    };
    if !is_within_limits(&delivery.piece) {
        let detail = "the bundle has a key, value or request that no client could have written";
        return Err(Problem::bad_request(detail, "check the program that has packed it"));
    }
    let step = Step::TakeChecked { epoch: epoch(&node).await?, delivery, history, force };
    // A piece may be repeated, so an unknown outcome means no more than "try again".
    let applied = node.courier(&step, ProposeOptions::default()).await;
    match applied.map_err(|error| Problem::of_read(&error))?.reply? {
        Done::Taken(taken) => Ok(json_answer(StatusCode::OK, &taken)),
        other => Err(unexpected(&other)),
    }
}

fn decoded<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    codec::decode(body).map_err(|why| {
        Problem::bad_request(format!("the body: {why}"), "use `holm courier` of this version")
    })
}

/// Whether the other side keeps to the limits of this side's clients.
fn is_within_limits(piece: &Piece) -> bool {
    let fits = |key: &str, value: Option<&Bytes>, ttl_ms: Option<u64>| {
        (1..=KEY_BYTES_MAX).contains(&key.len())
            && value.is_none_or(|value| value.len() <= VALUE_BYTES_MAX)
            && ttl_ms.is_none_or(|ttl| (1..=TTL_MS_MAX).contains(&ttl))
    };
    match piece {
        Piece::Keys(keys) => keys.iter().all(|given| {
            let value = given.value.as_ref();
            fits(&given.key, value.map(|it| &it.value), None)
                && value.is_none_or(|it| it.revision == given.revision)
        }),
        Piece::Requests(requests) => requests.iter().all(|(_, (_, request))| match request {
            Request::Write(write) => fits(&write.key, write.value.as_ref(), write.ttl_ms),
            Request::Change(Change { expect, put, delete }) => {
                expect.len() + put.len() + delete.len() <= apply::KEYS_MAX
                    && put.iter().all(|(key, put)| fits(key, Some(&put.value), put.ttl_ms))
            }
            _ => false,
        }),
        _ => true,
    }
}

fn framed(piece: &Piece) -> Bytes {
    let mut bytes = codec::encode(piece, vec![0; 4]).expect("made of strings and numbers");
    let length = u32::try_from(bytes.len() - 4).expect("pieces are bounded");
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    bytes.into()
}

/// Removes the next piece from what has arrived of [`pack`]'s answer, if it is all there.
pub(in crate::server) fn unframed(arrived: &mut BytesMut) -> Result<Option<Piece>, String> {
    let Ok(length) = (&arrived[..]).try_get_u32_le() else { return Ok(None) };
    let length = length as usize;
    if length > PIECE_BYTES_MAX {
        return Err("the answer is not a bundle".to_owned());
    }
    let is_there = arrived.len() >= 4 + length;
    is_there.then(|| codec::decode(&arrived.split_to(4 + length)[4..])).transpose()
}

/// A body whose pieces are made as fast as the client reads them.
struct BundleBody {
    first: Option<Bytes>,
    rest: mpsc::Receiver<Result<Bytes, Refusal>>,
}

impl HttpBody for BundleBody {
    type Data = Bytes;
    type Error = Refusal;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Refusal>>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(Ok(Frame::data(first)))),
            None => self.rest.poll_recv(context).map_ok(Frame::data),
        }
    }
}
