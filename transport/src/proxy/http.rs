//! The client side of HTTP CONNECT (RFC 9110 §9.3.6), with Basic authentication (RFC 7617).

use super::{Credentials, Target, TunnelError};
use base64ct::{Base64, Encoding};
use holm_raft_core::bug;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use zeroize::Zeroizing;

/// The maximum size of the status lines and headers of a response, in bytes.
pub(super) const HEAD_BYTES_MAX: usize = 64 << 10;

/// Requests a tunnel to `target`, and reads the response up to the tunnel's first byte.
pub(super) async fn connect(
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
    target: &Target,
    credentials: Option<&Credentials>,
) -> Result<(), TunnelError> {
    writer.write_all(&request(target, credentials)).await?;
    writer.flush().await?;

    let mut head = Head { reader, remaining: HEAD_BYTES_MAX };
    loop {
        let status = head.read_status().await?;
        if !(100..300).contains(&status) {
            bug!(ProxyErrorTakenForTunnel => return Ok(()));
            return Err(TunnelError::HttpStatus(status));
        }

        // Skip the reason phrase and the headers. Whatever the headers say, there is no body.
        head.skip_line().await?;
        while head.skip_line().await? > 0 {}

        // A 1xx response precedes the final one.
        if status >= 200 {
            return Ok(());
        }
    }
}

/// Encodes the CONNECT request. Every buffer that holds the password is zeroized when dropped.
fn request(target: &Target, credentials: Option<&Credentials>) -> Zeroizing<Vec<u8>> {
    let start = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: holm\r\n");
    let Some(Credentials { user, password }) = credentials else {
        return [start.as_bytes(), b"\r\n"].concat().into();
    };

    let login = Zeroizing::new([&user[..], b":", password].concat());
    let mut buffer = Zeroizing::new(vec![0; Base64::encoded_len(&login)]);
    let encoded = Base64::encode(&login, &mut buffer).expect("the buffer has the encoded length");

    let header = b"Proxy-Authorization: Basic ";
    [start.as_bytes(), header, encoded.as_bytes(), b"\r\n\r\n"].concat().into()
}

/// A reader of a response's status line and headers.
struct Head<'a, R> {
    reader: &'a mut R,
    /// The number of bytes until the size limit is reached.
    remaining: usize,
}

impl<R: AsyncRead + Unpin> Head<'_, R> {
    async fn read_byte(&mut self) -> Result<u8, TunnelError> {
        self.remaining = self.remaining.checked_sub(1).ok_or(TunnelError::Malformed)?;
        Ok(self.reader.read_u8().await?)
    }

    /// Reads a status line up to the end of its code. Fails at the first unexpected byte, because a
    /// server with another protocol may send no more.
    async fn read_status(&mut self) -> Result<u16, TunnelError> {
        // In the pattern, `#` stands for a digit.
        let mut digits = 0;
        for expected in *b"HTTP/1.# ###" {
            match (expected, self.read_byte().await?) {
                (b'#', digit @ b'0'..=b'9') => digits = digits * 10 + u16::from(digit - b'0'),
                (_, byte) if byte == expected && byte != b'#' => {}
                _ => return Err(TunnelError::Malformed),
            }
        }

        // The first digit is the minor version.
        Ok(digits % 1_000)
    }

    /// Skips the rest of a line that ends with CRLF or LF. Returns its length without that ending.
    async fn skip_line(&mut self) -> Result<usize, TunnelError> {
        let mut length = 0;
        loop {
            match self.read_byte().await? {
                b'\n' => return Ok(length),
                b'\r' => {}
                _ => length += 1,
            }
        }
    }
}

/// Returns the meaning of an error status and a hint, to be appended to the status code.
pub(super) const fn explain(status: u16) -> &'static str {
    match status {
        401 | 407 => " (authentication required); check the credentials",
        403 => {
            " (forbidden); allow the member's host and port, as many proxies allow only port 443"
        }
        400 | 405 | 501 => "; check that it is a forward proxy that allows CONNECT",
        500..=599 => "; check that the proxy can resolve and reach the member",
        _ => "; check its log",
    }
}
