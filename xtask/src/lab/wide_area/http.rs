//! A minimal blocking HTTP/1.1 client. Unlike the `holm` command, it never retries and starts no
//! process, so it can measure single requests, and it also works with etcd.

use serde_json::Value;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// A persistent connection.
pub(super) struct Connection(BufReader<TcpStream>);

impl Connection {
    /// Connects to `address`. `timeout` limits each later wait for response bytes.
    pub(super) fn open(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a request such as `GET /v1/status`, and returns the JSON of the response, or `null`
    /// for any other body. Fails unless the status is 200.
    pub(super) fn request(&mut self, request: &str, body: &[u8]) -> io::Result<Value> {
        let head =
            format!("{request} HTTP/1.1\r\nHost: lab\r\nContent-Length: {}\r\n\r\n", body.len());
        self.0.get_mut().write_all(&[head.as_bytes(), body].concat())?;

        let status = self.line()?;
        let mut length = 0;
        while let Some((name, value)) = self.line()?.split_once(':') {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse().map_err(io::Error::other)?;
            }
        }

        let mut body = vec![0; length];
        self.0.read_exact(&mut body)?;

        if !status.starts_with("HTTP/1.1 200") {
            let body = String::from_utf8_lossy(&body);
            return Err(io::Error::other(format!("{request}: {} {body}", status.trim())));
        }
        Ok(serde_json::from_slice(&body).unwrap_or_default())
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.0.read_line(&mut line)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(line),
        }
    }
}
