//! A minimal etcd client, which implements just enough gRPC over HTTP/2 for the benchmarks.

use crate::load::{Client, VALUE_BYTES, Workload, key};
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{Method, Request};
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

/// A gRPC frame starts with a compression flag and the message's length as a u32.
const GRPC_HEADER_BYTES: usize = 5;
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);
/// The low bits of a protobuf tag are the wire type, and the other bits are the field number.
const WIRE_TYPE_BITS: u32 = 3;
const WIRE_TYPE_MASK: u64 = (1 << WIRE_TYPE_BITS) - 1;
const LENGTH_DELIMITED: u8 = 2;
const VARINT_BYTES_MAX: usize = 10;

/// A persistent connection.
pub(crate) struct Connection {
    requests: SendRequest<Bytes>,
    work: Workload,
    client: usize,
}

impl Connection {
    pub(super) async fn new(stream: TcpStream, work: Workload, client: usize) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let (requests, connection) =
            h2::client::handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        Ok(Self { requests, work, client })
    }

    /// Makes a unary gRPC call, and returns the response body including its five-byte frame header.
    async fn call(&mut self, method: &str, message: &[u8]) -> Result<Bytes, h2::Error> {
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("http://127.0.0.1/etcdserverpb.{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("a valid request");
        let mut requests = self.requests.clone().ready().await?;
        let (response, mut body) = requests.send_request(request, false)?;

        // The gRPC frame header is a compression flag (0: none) and the message length as a u32.
        let mut frame = BytesMut::with_capacity(GRPC_HEADER_BYTES + message.len());
        frame.put_u8(0);
        frame.put_u32(u32::try_from(message.len()).expect("short"));
        frame.put_slice(message);
        body.send_data(frame.freeze(), true)?;

        let mut body = response.await?.into_body();
        let mut response_bytes = BytesMut::new();
        while let Some(data) = body.data().await {
            let data = data?;
            body.flow_control().release_capacity(data.len())?;
            response_bytes.put(data);
        }
        body.trailers().await?;
        Ok(response_bytes.freeze())
    }
}

impl Connection {
    /// Opens a connection that is not part of a load.
    pub(crate) async fn open(port: u16) -> io::Result<Self> {
        Self::new(TcpStream::connect(("127.0.0.1", port)).await?, Workload::Read, 0).await
    }

    /// Writes one byte to each of these keys in a single transaction.
    pub(crate) async fn put_in_transaction(&mut self, keys: &[String]) -> io::Result<()> {
        self.put_all(keys.iter().map(|key| (&**key, &b"v"[..]))).await
    }

    /// Writes keys with their values in a single transaction.
    pub(crate) async fn put_all<'a>(
        &mut self,
        puts: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) -> io::Result<()> {
        let mut message = Vec::new();
        for (key, value) in puts {
            // In a `PutRequest`, field 1 is the key and field 2 is the value.
            let mut put = Vec::new();
            put_bytes(&mut put, 1, key.as_bytes());
            put_bytes(&mut put, 2, value);

            // Wrap the put in a `RequestOp` (field 2, `request_put`), and add that to the
            // `TxnRequest` (field 2, `success`).
            let mut operation = Vec::new();
            put_bytes(&mut operation, 2, &put);
            put_bytes(&mut message, 2, &operation);
        }

        self.call("KV/Txn", &message).await.map(drop).map_err(io::Error::other)
    }

    /// Fetches all keys with this prefix, and returns their number.
    pub(crate) async fn list(&mut self, prefix: &str) -> io::Result<usize> {
        let mut message = Vec::new();
        // In a `RangeRequest`, field 1 is the first key and field 2 is the end of the range.
        put_bytes(&mut message, 1, prefix.as_bytes());
        put_bytes(&mut message, 2, &prefix_end(prefix));
        let response = self.call("KV/Range", &message).await.map_err(io::Error::other)?;

        // Field 2 of a `RangeResponse` occurs once per key.
        let parsed = fields(response.get(GRPC_HEADER_BYTES..).unwrap_or_default());
        Ok(parsed.iter().filter(|field| field.number == 2).count())
    }

    /// Opens a gRPC stream that watches one key.
    pub(crate) async fn watch(self, key: &str) -> io::Result<Watch> {
        // The key is field 1 of a `WatchCreateRequest`, which is field 1 of a `WatchRequest`.
        let mut create = Vec::new();
        put_bytes(&mut create, 1, key.as_bytes());
        let mut message = Vec::new();
        put_bytes(&mut message, 1, &create);

        let request = Request::builder()
            .method(Method::POST)
            .uri("http://127.0.0.1/etcdserverpb.Watch/Watch")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("a valid request");
        let mut requests = self.requests.ready().await.map_err(io::Error::other)?;
        let sent = requests.send_request(request, false).map_err(io::Error::other)?;
        let (response, mut request_stream) = sent;

        // The gRPC frame header is a compression flag (0: none) and the message length as a u32.
        let mut frame = BytesMut::new();
        frame.put_u8(0);
        frame.put_u32(u32::try_from(message.len()).expect("short"));
        frame.put_slice(&message);
        request_stream.send_data(frame.freeze(), false).map_err(io::Error::other)?;

        let responses = response.await.map_err(io::Error::other)?.into_body();
        Ok(Watch { responses, _request_stream: request_stream })
    }
}

/// A watch stream, which is cancelled when it is dropped.
pub(crate) struct Watch {
    responses: h2::RecvStream,
    _request_stream: h2::SendStream<Bytes>,
}

impl Watch {
    /// Waits for the next message. Messages are short enough to arrive in one HTTP/2 frame.
    pub(crate) async fn next(&mut self) -> io::Result<()> {
        let data = self.responses.data().await.ok_or(io::ErrorKind::UnexpectedEof)?;
        let data = data.map_err(io::Error::other)?;
        self.responses.flow_control().release_capacity(data.len()).map_err(io::Error::other)
    }
}

/// Returns the exclusive end of the range of keys that have this prefix.
fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

impl Client for Connection {
    /// Sends one put or range request to etcd, and returns whether it succeeded. `number` selects
    /// the key.
    async fn send_request(&mut self, number: u64) -> bool {
        let key = key(self.client, number);
        let mut message = Vec::new();
        // Protobuf field 1 is the key in both requests, and field 2 is the value of a put.
        put_bytes(&mut message, 1, key.as_bytes());

        let response = match self.work {
            Workload::Put => {
                put_bytes(&mut message, 2, &[7; VALUE_BYTES]);
                self.call("KV/Put", &message).await
            }
            // Range requests are linearizable by default.
            Workload::Read => self.call("KV/Range", &message).await,
            // etcd has no counters, and its batches are not measured.
            _ => return false,
        };

        // An error response has no message.
        response.is_ok_and(|response| response.len() > GRPC_HEADER_BYTES)
    }
}

/// Appends a length-delimited protobuf field.
fn put_bytes(message: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    message.push(field << WIRE_TYPE_BITS | LENGTH_DELIMITED);
    put_varint(message, bytes.len());
    message.extend(bytes);
}

/// Appends a protobuf varint: seven bits per byte, with the top bit set in all but the last byte.
fn put_varint(message: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        message.push(u8::try_from(number & 0x7f).expect("seven bits") | 0x80);
        number >>= 7;
    }
    message.push(u8::try_from(number).expect("seven bits"));
}

/// Whether the member at this port is the leader.
pub(crate) fn leads(port: u16) -> bool {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return false;
    };

    let status = async {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
        let mut connection = Connection::new(stream, Workload::Read, 0).await.ok()?;
        let response = connection.call("Maintenance/Status", &[]).await.ok()?;

        // After the five-byte gRPC header comes a `StatusResponse`. Field 1 is its header, whose
        // field 2 is the member's own id, and field 4 is the leader's id.
        let status = fields(response.get(GRPC_HEADER_BYTES..)?);
        let header = status.iter().find(|field| field.number == 1)?.bytes;
        let member_id = fields(header).iter().find(|field| field.number == 2)?.value;
        let leader = status.iter().find(|field| field.number == 4)?.value;
        Some(member_id == leader)
    };

    let timed = async { tokio::time::timeout(STATUS_TIMEOUT, status).await };
    runtime.block_on(timed).ok().flatten().unwrap_or(false)
}

/// One field of a protobuf message.
struct Field<'a> {
    number: u64,
    /// The value of a varint field, or the length of `bytes`.
    value: u64,
    /// Empty for a varint field.
    bytes: &'a [u8],
}

/// Parses a protobuf message. Only varint and length-delimited fields are supported.
fn fields(mut message: &[u8]) -> Vec<Field<'_>> {
    let mut parsed = Vec::new();
    while let Some((tag, rest)) = varint(message) {
        let Some((value, rest)) = varint(rest) else { break };
        message = rest;

        let mut bytes: &[u8] = &[];
        if tag & WIRE_TYPE_MASK == u64::from(LENGTH_DELIMITED) {
            let length = usize::try_from(value).unwrap_or(usize::MAX);
            let Some((field_bytes, rest)) = message.split_at_checked(length) else { break };
            bytes = field_bytes;
            message = rest;
        }
        parsed.push(Field { number: tag >> WIRE_TYPE_BITS, value, bytes });
    }
    parsed
}

/// Decodes a protobuf varint, and returns it with the remaining bytes.
fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for (position, byte) in bytes.iter().enumerate().take(VARINT_BYTES_MAX) {
        value |= u64::from(byte & 0x7f) << (7 * position);
        if byte & 0x80 == 0 {
            return Some((value, &bytes[position + 1..]));
        }
    }
    None
}
