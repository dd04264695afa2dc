//! The fuzz targets for the responses of proxies. The input is everything that the proxy sends. No
//! input may cause a panic, and:
//!
//! - the outcome does not depend on how the bytes are split into segments;
//! - a client reads no byte of the tunnel: it accepts the bytes that it has read by themselves, and
//!   rejects them without the last one;
//! - an error contains only printable text, and no password.

use super::{Proxy, Target};
use crate::network::Stream;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

pub(super) const PASSWORD: &str = "sesame";

/// Passes `data` to the HTTP CONNECT client as the response of a proxy.
///
/// # Panics
/// If the client violates one of its invariants.
pub fn fuzz_proxy_http(data: &[u8]) {
    check_response("http", data);
}

/// Passes `data` to the SOCKS5 client as the responses of a proxy.
///
/// # Panics
/// If the client violates one of its invariants.
pub fn fuzz_proxy_socks(data: &[u8]) {
    check_response("socks5", data);
}

/// Feeds `data` to the client for `scheme` as a proxy's response, with and without credentials.
/// Asserts that the outcome is independent of segmentation, that the client consumes exactly the
/// response, and that errors are safe to print. Returns whether a tunnel was opened.
pub(crate) fn check_response(scheme: &str, data: &[u8]) -> bool {
    let mut has_opened = false;
    for login in [String::new(), format!("user:{PASSWORD}@")] {
        let proxy = Proxy::new(&format!("{scheme}://{login}proxy.test")).expect("a valid URL");
        let outcome = run(&proxy, data, usize::MAX);
        assert_eq!(run(&proxy, data, 1), outcome, "segments of one byte");

        match outcome {
            Ok(tunnel) => {
                let response = data.strip_suffix(&tunnel[..]).expect("the tunnel is intact");
                assert_eq!(run(&proxy, response, usize::MAX), Ok(Vec::new()));
                assert!(run(&proxy, &response[..response.len() - 1], usize::MAX).is_err());
                has_opened = true;
            }
            Err(error) => assert!(!error.contains(PASSWORD) && !error.contains(char::is_control)),
        }
    }
    has_opened
}

/// Opens a tunnel through a proxy that sends `data` in segments of `segment_bytes`. Returns the
/// bytes that arrive through the tunnel, or the error message.
pub(super) fn run(proxy: &Proxy, data: &[u8], segment_bytes: usize) -> Result<Vec<u8>, String> {
    let reader = Box::new(Segments { data: data.to_vec(), position: 0, segment_bytes });
    let mut stream = Stream { reader, writer: Box::new(tokio::io::sink()), from: String::new() };
    let target = Target::parse("member.test:7600", None).expect("a valid address");

    let mut exchange = pin!(async {
        proxy.open_tunnel(&mut stream, &target).await.map_err(|error| error.to_string())?;
        let mut tunnel = Vec::new();
        stream.reader.read_to_end(&mut tunnel).await.expect("reading from memory succeeds");
        Ok(tunnel)
    });

    // All I/O is in memory, so no runtime is needed.
    loop {
        if let Poll::Ready(outcome) =
            exchange.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            return outcome;
        }
    }
}

/// A reader that returns at most `segment_bytes` per call.
struct Segments {
    data: Vec<u8>,
    position: usize,
    segment_bytes: usize,
}

impl AsyncRead for Segments {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let rest = &self.data[self.position..];
        let length = rest.len().min(self.segment_bytes).min(buffer.remaining());
        buffer.put_slice(&rest[..length]);
        self.position += length;
        Poll::Ready(Ok(()))
    }
}
