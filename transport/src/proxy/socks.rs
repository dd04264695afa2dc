//! The client side of SOCKS5 (RFC 1928), with password authentication (RFC 1929).
//!
//! ```text
//! client  │ 5 │ count │ methods
//! proxy   │ 5 │ method
//! client  │ 1 │ length │ user │ length │ password        only for method 2
//! proxy   │ 1 │ status                                   only for method 2
//! client  │ 5 │ 1 │ 0 │ address type │ address │ port
//! proxy   │ 5 │ reply │ 0 │ address type │ address │ port
//! ```

use super::{Credentials, Host, Target, TunnelError};
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use zeroize::Zeroizing;

const VERSION: u8 = 5;
const LOGIN_VERSION: u8 = 1;
const METHOD_NONE: u8 = 0;
const METHOD_PASSWORD: u8 = 2;
const NO_ACCEPTABLE_METHOD: u8 = 255;
const COMMAND_CONNECT: u8 = 1;
const ADDRESS_IPV4: u8 = 1;
const ADDRESS_NAME: u8 = 3;
const ADDRESS_IPV6: u8 = 4;
const SUCCESS: u8 = 0;
const RESERVED: u8 = 0;

/// Requests a tunnel to `target`, and reads the responses up to the tunnel's first byte.
pub(super) async fn connect(
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
    target: &Target,
    credentials: Option<&Credentials>,
) -> Result<(), TunnelError> {
    authenticate(reader, writer, credentials).await?;

    match exchange(reader, writer, &request(target)).await? {
        [VERSION, SUCCESS] => skip_bound_address(reader).await,
        [VERSION, reply] => Err(TunnelError::SocksReply(reply)),
        _ => Err(TunnelError::Malformed),
    }
}

/// Negotiates the authentication method, and sends the credentials if the proxy asks for them.
async fn authenticate(
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
    credentials: Option<&Credentials>,
) -> Result<(), TunnelError> {
    let methods: &[u8] =
        if credentials.is_some() { &[METHOD_NONE, METHOD_PASSWORD] } else { &[METHOD_NONE] };
    let greeting = [&[VERSION, length(methods)], methods].concat();

    match (exchange(reader, writer, &greeting).await?, credentials) {
        ([VERSION, METHOD_NONE], _) => Ok(()),
        ([VERSION, METHOD_PASSWORD], Some(Credentials { user, password })) => {
            let login = [&[LOGIN_VERSION, length(user)], &user[..], &[length(password)], password];
            // Only the status matters, so accept any version.
            let [_, status] = exchange(reader, writer, &Zeroizing::new(login.concat())).await?;
            if status == SUCCESS { Ok(()) } else { Err(TunnelError::SocksLogin(status)) }
        }
        ([VERSION, NO_ACCEPTABLE_METHOD | METHOD_PASSWORD], _) => Err(TunnelError::SocksMethod),
        _ => Err(TunnelError::Malformed),
    }
}

/// Sends a message, and returns the first two bytes of the response.
async fn exchange(
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> Result<[u8; 2], TunnelError> {
    writer.write_all(message).await?;
    writer.flush().await?;
    Ok(reader.read_u16().await?.to_be_bytes())
}

/// Encodes the CONNECT request (RFC 1928 §4).
fn request(target: &Target) -> Vec<u8> {
    let address = match &target.host {
        Host::Ip(IpAddr::V4(ip)) => [&[ADDRESS_IPV4][..], &ip.octets()].concat(),
        Host::Ip(IpAddr::V6(ip)) => [&[ADDRESS_IPV6][..], &ip.octets()].concat(),
        Host::Name(name) => [&[ADDRESS_NAME, length(name.as_bytes())], name.as_bytes()].concat(),
    };
    [&[VERSION, COMMAND_CONNECT, RESERVED][..], &address, &target.port.to_be_bytes()].concat()
}

/// Skips the rest of a successful reply: a reserved byte, and the proxy's own address and port.
async fn skip_bound_address(reader: &mut (impl AsyncRead + Unpin)) -> Result<(), TunnelError> {
    let address_bytes = match reader.read_u16().await?.to_be_bytes() {
        [_, ADDRESS_IPV4] => 4,
        [_, ADDRESS_IPV6] => 16,
        [_, ADDRESS_NAME] => usize::from(reader.read_u8().await?),
        _ => return Err(TunnelError::Malformed),
    };

    reader.read_exact(&mut vec![0; address_bytes + size_of::<u16>()]).await?;
    Ok(())
}

fn length(field: &[u8]) -> u8 {
    u8::try_from(field.len()).expect("names and credentials were limited to 255 bytes")
}

/// Returns the meaning of a reply code and a hint, to be appended to the code.
pub(super) const fn explain(reply: u8) -> &'static str {
    match reply {
        1 => " (general failure); check its log",
        2 => " (not allowed by its rules); allow the member's host and port",
        3 => " (network unreachable); check the member's address",
        4 => " (host unreachable); check that the proxy can resolve and reach the member",
        5 => " (connection refused); check that the member is running",
        6 => " (TTL expired); check that the proxy can reach the member",
        7 => " (command not supported); allow CONNECT",
        8 => " (address type not supported); give the member an IPv4 address",
        _ => "; check its log",
    }
}
