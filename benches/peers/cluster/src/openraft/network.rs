//! Sends openraft's messages over TCP. Each pair of members has one connection per purpose, with
//! one request in flight. A frame is a length followed by postcard data.

use super::Types;
use ::openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use ::openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use ::openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse, VoteRequest,
    VoteResponse,
};
use ::openraft::type_config::alias::{LogIdOf, SnapshotOf, VoteOf};
use ::openraft::{BasicNode, OptionalSend};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

const READ_BUFFER_BYTES: usize = 64 << 10;
/// The size of a frame's length prefix.
const LENGTH_BYTES: usize = size_of::<u32>();

/// Makes openraft's `AppendError` serializable.
#[derive(Serialize, Deserialize)]
pub(crate) struct Rejection(#[serde(with = "AppendErrorFields")] pub(crate) AppendError<Types>);

#[derive(Serialize, Deserialize)]
#[serde(remote = "AppendError<Types>")]
enum AppendErrorFields {
    Conflict {
        log_id: LogIdOf<Types>,
        #[serde(skip)]
        hint: Option<ConflictHint<Types>>,
    },
    HigherVote(VoteOf<Types>),
}

/// A request between members.
#[derive(Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
}

/// A TCP connection that carries length-prefixed frames.
pub(crate) struct Framed {
    stream: BufReader<TcpStream>,
    buffer: Vec<u8>,
}

impl Framed {
    pub(crate) fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::with_capacity(READ_BUFFER_BYTES, stream), buffer: Vec::new() })
    }

    /// Sends `value` as one frame: its length as a little-endian u32, then its postcard encoding.
    pub(crate) async fn write(&mut self, value: &impl Serialize) -> io::Result<()> {
        self.buffer.clear();
        // Reserve space for the length, which is known only after encoding.
        self.buffer.extend([0; LENGTH_BYTES]);
        let buffer = std::mem::take(&mut self.buffer);
        self.buffer = postcard::to_extend(value, buffer).map_err(io::Error::other)?;

        let length = u32::try_from(self.buffer.len() - LENGTH_BYTES).map_err(io::Error::other)?;
        self.buffer[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        self.stream.get_mut().write_all(&self.buffer).await
    }

    pub(crate) async fn read<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = self.stream.read_u32_le().await?;
        self.buffer.resize(usize::try_from(length).map_err(io::Error::other)?, 0);
        self.stream.read_exact(&mut self.buffer).await?;
        postcard::from_bytes(&self.buffer).map_err(io::Error::other)
    }
}

pub(crate) struct Network;

/// The connection to another member.
pub(crate) struct PeerConnection {
    address: String,
    framed: Option<Framed>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = PeerConnection;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> PeerConnection {
        PeerConnection { address: node.addr.clone(), framed: None }
    }
}

impl PeerConnection {
    /// Sends a request to the peer and returns its response. After an error, drops the connection
    /// so that the next request reconnects.
    async fn send_request<T: DeserializeOwned>(
        &mut self,
        request: &PeerRequest,
    ) -> Result<T, RPCError<Types>> {
        let response = self.try_send_request(request).await;
        response.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    /// Connects to the peer if necessary, sends the request, and reads the response.
    async fn try_send_request<T: DeserializeOwned>(
        &mut self,
        request: &PeerRequest,
    ) -> io::Result<T> {
        // If openraft cancels the call, the connection closes, and no other call gets its response.
        let mut framed = match self.framed.take() {
            Some(framed) => framed,
            None => Framed::new(TcpStream::connect(&self.address).await?)?,
        };
        framed.write(request).await?;
        let response = framed.read().await?;

        self.framed = Some(framed);
        Ok(response)
    }
}

impl RaftNetworkV2<Types> for PeerConnection {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let response: Result<_, Rejection> = self.send_request(&PeerRequest::Append(rpc)).await?;
        Ok(response.map_err(|rejection| rejection.0))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.send_request(&PeerRequest::Vote(rpc)).await
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Err(StreamingError::Unreachable(Unreachable::from_string("there are no snapshots")))
    }
}
