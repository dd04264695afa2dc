//! A minimal client for Holm's HTTP API. It sends each request in one write, and parses only the
//! status and the length of the response.

use crate::load::{Client, STALENESS_MAX, VALUE_BYTES, Workload, key};
use crate::subject::TOKEN;
use std::fmt::Arguments;
use std::io::{self, Read, Write as _};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const OK: u16 = 200;
const NOT_FOUND: u16 = 404;
/// The blank line that ends the head of a response.
const HEAD_END: &[u8] = b"\r\n\r\n";
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// A persistent connection.
pub(crate) struct Connection {
    stream: TcpStream,
    work: Workload,
    client: usize,
    request: Vec<u8>,
    response: Vec<u8>,
}

impl Connection {
    pub(super) fn new(stream: TcpStream, work: Workload, client: usize) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self { stream, work, client, request: Vec::new(), response: Vec::new() })
    }

    /// Opens a connection that is not part of a load.
    pub(crate) async fn open(port: u16) -> io::Result<Self> {
        Self::new(TcpStream::connect(("127.0.0.1", port)).await?, Workload::Read, 0)
    }

    /// Sends a request and returns the body of the response. Fails unless the status is 200.
    pub(crate) async fn round_trip(&mut self, request: &[u8]) -> io::Result<&[u8]> {
        request.clone_into(&mut self.request);
        let status = self.exchange().await?;
        if status != OK {
            return Err(io::Error::other(String::from_utf8_lossy(&self.response).into_owned()));
        }

        let end = head_length(&self.response).unwrap_or(0);
        Ok(&self.response[end + HEAD_END.len()..])
    }

    /// Sends a request without waiting for the response.
    pub(crate) async fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.stream.write_all(request).await
    }

    /// Encodes the load's request with sequence number `number` into the request buffer.
    fn write_request(&mut self, number: u64) {
        let request = &mut self.request;
        request.clear();

        let key = key(self.client, number);
        match self.work {
            Workload::Add => {
                encode(request, format_args!("POST /v1/counters/bench?add=1"), "", b"")
            }
            Workload::Put => {
                encode(request, format_args!("PUT /v1/kv/{key}"), "", &[7; VALUE_BYTES])
            }
            Workload::Read => encode(request, format_args!("GET /v1/kv/{key}"), "", b""),
            Workload::Bounded => {
                let ms = STALENESS_MAX.as_millis();
                encode(request, format_args!("GET /v1/kv/{key}?max_staleness_ms={ms}"), "", b"");
            }
            Workload::Put16 | Workload::Batch16 | Workload::Batch128 | Workload::Change128 => {
                let text = "v".repeat(self.work.value().len());
                let put = |key| format!("\"{key}\":{{\"text\":\"{text}\"}}");
                let puts: Vec<_> = self.work.keys(self.client, number).map(put).collect();
                let body = format!("{{\"put\":{{{}}}}}", puts.join(","));
                *request = crate::data::request("POST", "/v1/kv", &body);
            }
        }
    }

    /// Sends the buffered request, reads the whole response, and returns its status code.
    async fn exchange(&mut self) -> io::Result<u16> {
        self.stream.write_all(&self.request).await?;

        self.response.clear();
        loop {
            if self.stream.read_buf(&mut self.response).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some(status) = complete_status(&self.response) {
                return Ok(status);
            }
        }
    }
}

impl Client for Connection {
    async fn send_request(&mut self, number: u64) -> bool {
        self.write_request(number);
        // A 404 is the correct response for a key that was never written.
        let is_read = matches!(self.work, Workload::Read | Workload::Bounded);
        self.exchange().await.is_ok_and(|status| status == OK || status == NOT_FOUND && is_read)
    }
}

/// Appends a request to `buffer`. `target` is the method and the path, and `lines` are further
/// header lines.
pub(crate) fn encode(buffer: &mut Vec<u8>, target: Arguments<'_>, lines: &str, body: &[u8]) {
    let length = body.len();
    let head = format_args!("{target} HTTP/1.1\r\nHost: b\r\nAuthorization: Bearer {TOKEN}\r\n");
    write!(buffer, "{head}{lines}Content-Length: {length}\r\n\r\n").expect("a vector grows");
    buffer.extend(body);
}

/// Returns the position of [`HEAD_END`], or `None` if the head is still incomplete.
fn head_length(response: &[u8]) -> Option<usize> {
    response.windows(HEAD_END.len()).position(|window| window == HEAD_END)
}

/// Returns the status code of a response, or `None` if the response is still incomplete.
fn complete_status(response: &[u8]) -> Option<u16> {
    let end = head_length(response)?;
    let head = std::str::from_utf8(&response[..end]).ok()?;
    let length = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse().ok())?
    });

    let body_bytes = response.len() - end - HEAD_END.len();
    if body_bytes < length.unwrap_or(0_usize) {
        return None;
    }

    // The status code is bytes 9 to 11 of the status line, as in `HTTP/1.1 200 OK`.
    head.get(9..12)?.parse().ok()
}

/// Sends one GET request on a new connection, and returns the whole response.
fn get_once(port: u16, path: &str) -> io::Result<String> {
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(STATUS_TIMEOUT))?;
    stream.write_all(&crate::data::request_with("GET", path, "Connection: close\r\n", ""))?;

    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Fetches a numeric field, such as `leader`, from the status of the member at this port.
pub(crate) fn status(port: u16, field: &str) -> Option<u64> {
    let response = get_once(port, "/v1/status").ok()?;
    let (_, rest) = response.split_once(&format!("\"{field}\":"))?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}
