//! The interface to the network: [`Network`] opens connections and listens for them. [`Tcp`] is the
//! real one; a simulator passes one with faults.

use crate::frame::{FrameKind, Head};
#[cfg(not(madsim))]
use crate::race;
use bytes::Bytes;
use holm_raft_core::NodeId;
use std::fmt;
use std::future::Future;
use std::io;
#[cfg(not(madsim))]
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// The future that a network operation returns.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// Opens connections and listens for them. Dropping both halves of a connection ends it.
pub trait Network: fmt::Debug + Send + Sync {
    /// Connects to `host:port`. The name is resolved each time. Dropping the future cancels it.
    fn dial(&self, address: &str) -> Answer<'_, Stream>;

    /// The same after `failed` attempts without a successful handshake. One of several addresses of
    /// a name may belong to something else, so each attempt should begin with the next one. By
    /// default this is [`dial`](Self::dial).
    fn dial_again(&self, address: &str, _failed: u64) -> Answer<'_, Stream> {
        self.dial(address)
    }

    /// Listens on `host:port`. The error is [`io::ErrorKind::NotFound`] if the name has no address
    /// yet: then it is worth trying again.
    fn listen(&self, address: &str) -> Answer<'_, Listener>;

    /// Called for each frame that this member relays: `on` sends it. By default it is sent once and
    /// at once. A simulator can drop, repeat, delay or alter it here, which it could not do to an
    /// encrypted connection without ending it.
    fn pass_on(&self, frame: Transit, on: &mut dyn FnMut(Transit)) {
        on(frame);
    }
}

/// A frame on its way from one member to another, at a relay.
#[derive(Clone, Debug)]
pub struct Transit {
    /// The neighbour that sent it to the relay.
    pub(crate) from: NodeId,
    pub(crate) head: Head,
    /// Its content, as encrypted by its source.
    pub body: Bytes,
}

impl Transit {
    /// The neighbour that sent it to the relay.
    #[must_use]
    pub const fn from(&self) -> NodeId {
        self.from
    }

    /// The member that created it.
    #[must_use]
    pub const fn source(&self) -> NodeId {
        self.head.source
    }

    /// The member that it is for.
    #[must_use]
    pub const fn destination(&self) -> NodeId {
        self.head.destination
    }

    /// Whether it is part of the handshake between the two members, whose messages may be repeated.
    #[must_use]
    pub fn is_greeting(&self) -> bool {
        self.head.kind == FrameKind::Greeting
    }
}

/// Accepts connections.
pub trait Accept: fmt::Debug + Send {
    /// The next connection. Dropping the future loses none.
    fn accept(&mut self) -> Answer<'_, Stream>;
}

/// A bound address.
pub type Listener = Box<dyn Accept>;

/// One connection: a stream of bytes each way.
pub struct Stream {
    /// Reads from the other end.
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    /// Writes to the other end.
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
    /// The other end's address without its port, for limits and the log.
    pub from: String,
}

/// The network of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

impl Tcp {
    /// The most bytes that wait in the socket's send buffer. Urgent frames can't overtake those, so
    /// it must be small.
    pub const UNSENT_BYTES_MAX: u32 = 128 << 10;

    /// The network of the operating system, as `Config` takes it.
    #[must_use]
    pub fn shared() -> Arc<dyn Network> {
        Arc::new(Self)
    }

    fn stream(stream: TcpStream, from: String) -> io::Result<Stream> {
        stream.set_nodelay(true)?;
        bound_unsent(&stream)?;
        let (reader, writer) = tokio::io::split(stream);
        Ok(Stream { reader: Box::new(reader), writer: Box::new(writer), from })
    }
}

#[cfg(not(madsim))]
async fn connect(address: &str, failed: u64) -> io::Result<TcpStream> {
    let found = tokio::net::lookup_host(address).await?;
    connect_to(found.collect(), failed).await
}

/// Connects to the first address of a name that answers: some may be dead, such as IPv6 addresses
/// behind a router without IPv6. After a failure it begins with the next one.
#[cfg(not(madsim))]
pub(crate) async fn connect_to(mut found: Vec<SocketAddr>, failed: u64) -> io::Result<TcpStream> {
    let first = usize::try_from(failed).unwrap_or(0) % found.len().max(1);
    found.rotate_left(first);
    race::first_to_answer(found.into_iter().map(TcpStream::connect)).await
}

#[cfg(not(madsim))]
async fn bind(address: &str) -> io::Result<TcpListener> {
    let found = tokio::net::lookup_host(address).await.map_err(|error| match error.kind() {
        // Not a valid name: waiting would not help.
        io::ErrorKind::InvalidInput => error,
        _ => io::Error::new(io::ErrorKind::NotFound, error),
    });
    let found: Vec<_> = found?.collect();
    TcpListener::bind(&found[..]).await
}

/// A simulated name has one address.
#[cfg(madsim)]
async fn connect(address: &str, _failed: u64) -> io::Result<TcpStream> {
    TcpStream::connect(address).await
}

#[cfg(madsim)]
async fn bind(address: &str) -> io::Result<TcpListener> {
    TcpListener::bind(address).await
}

#[cfg(all(not(madsim), target_os = "linux"))]
fn bound_unsent(stream: &TcpStream) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(Tcp::UNSENT_BYTES_MAX)
}

/// Other systems only limit all bytes that the other end has not acknowledged. That also limits how
/// much is sent in a round trip.
#[cfg(all(not(madsim), not(target_os = "linux")))]
fn bound_unsent(stream: &TcpStream) -> io::Result<()> {
    socket2::SockRef::from(stream).set_send_buffer_size(Tcp::UNSENT_BYTES_MAX as usize)
}

/// A simulated socket sends everything when it is flushed.
#[cfg(madsim)]
fn bound_unsent(_stream: &TcpStream) -> io::Result<()> {
    Ok(())
}

impl Network for Tcp {
    fn dial(&self, address: &str) -> Answer<'_, Stream> {
        self.dial_again(address, 0)
    }

    fn dial_again(&self, address: &str, failed: u64) -> Answer<'_, Stream> {
        let address = address.to_owned();
        Box::pin(async move {
            let stream = connect(&address, failed).await?;
            let from = stream.peer_addr()?.ip().to_string();
            Self::stream(stream, from)
        })
    }

    fn listen(&self, address: &str) -> Answer<'_, Listener> {
        let address = address.to_owned();
        Box::pin(async move {
            let listener: Listener = Box::new(bind(&address).await?);
            Ok(listener)
        })
    }
}

impl Accept for TcpListener {
    fn accept(&mut self) -> Answer<'_, Stream> {
        Box::pin(async move {
            let (stream, address) = TcpListener::accept(self).await?;
            Tcp::stream(stream, address.ip().to_string())
        })
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("from", &self.from).finish_non_exhaustive()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_without_an_address_is_not_found_and_what_is_no_name_is_wrong() {
        // No name below `invalid` ever has one (RFC 6761).
        for (address, kind) in [
            ("nobody.invalid:7001", io::ErrorKind::NotFound),
            ("127.0.0.1", io::ErrorKind::InvalidInput),
        ] {
            let refused = Tcp.listen(address).await.err().map(|error| error.kind());
            assert_eq!(refused, Some(kind), "{address}");
        }
    }
}
