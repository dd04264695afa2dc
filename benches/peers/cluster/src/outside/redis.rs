//! A minimal Redis client.

use crate::load::{Client, VALUE_BYTES, Workload, key};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A persistent connection.
pub(super) struct Connection {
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

    /// Sends the buffered command, and returns whether Redis responded with success.
    async fn exchange(&mut self) -> io::Result<bool> {
        self.stream.write_all(&self.request).await?;

        self.response.clear();
        loop {
            if self.stream.read_buf(&mut self.response).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            // Each response to these commands is a single line. A success starts with `+` (OK) or
            // `:` (an integer).
            if self.response.ends_with(b"\r\n") {
                return Ok(matches!(self.response.first(), Some(b'+' | b':')));
            }
        }
    }
}

impl Client for Connection {
    /// Sends `INCR bench` or `SET key value` in the Redis protocol (RESP), and returns whether the
    /// command succeeded. `number` selects the key.
    async fn send_request(&mut self, number: u64) -> bool {
        self.request.clear();
        // In RESP, `*N` starts a command of N words, and `$N` precedes a word of N bytes.
        match self.work {
            Workload::Add => self.request.extend(b"*2\r\n$4\r\nINCR\r\n$5\r\nbench\r\n"),
            Workload::Put => {
                self.request.extend(b"*3\r\n$3\r\nSET\r\n$7\r\n");
                self.request.extend(key(self.client, number).as_bytes());
                self.request.extend(b"\r\n$128\r\n");
                self.request.extend([7; VALUE_BYTES]);
                self.request.extend(b"\r\n");
            }
            // Reads from a single process are not comparable with linearizable reads from a
            // cluster.
            _ => return false,
        }

        self.exchange().await.unwrap_or(false)
    }
}
