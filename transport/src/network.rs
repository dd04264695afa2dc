//! The network abstraction. A [`Network`] opens connections and listens for them. [`Tcp`] is the
//! real network, and a simulator substitutes one that injects faults.

pub(crate) mod cloning;
#[cfg(not(madsim))]
pub(crate) mod lookup;
#[cfg(not(madsim))]
mod race;

use crate::listen::bind;
use crate::wire::frame::{FrameKind, Header};
use bytes::Bytes;
use holm_raft_core::NodeId;
use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// The boxed future that a [`Network`] or a listener returns. It resolves to an [`io::Result`].
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// The network that a transport uses to open and accept connections.
///
/// [`Tcp`] is the default. Implement this trait to run a cluster over another byte stream, or to
/// inject faults in tests. Dropping both halves of a [`Stream`] must close the connection.
pub trait Network: fmt::Debug + Send + Sync {
    /// Connects to `address` (`host:port`), resolving the name on every call. Dropping the future
    /// cancels the attempt.
    ///
    /// The address is a member's, from the topology. Its host can be any name that this network
    /// knows.
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream>;

    /// Like [`dial`](Self::dial), but also receives the number of earlier failed attempts. If a
    /// name resolves to several addresses, one of them may accept connections but belong to another
    /// service. An implementation should therefore use the failure count to start each attempt at a
    /// different address. The default implementation ignores the count and calls `dial`.
    fn dial_again(&self, address: &str, _failures: u64) -> BoxFuture<'_, Stream> {
        self.dial(address)
    }

    /// Listens on `address` (`host:port`). Fails with [`io::ErrorKind::NotFound`] if the name does
    /// not resolve yet, in which case the caller may retry.
    ///
    /// A member without an address never calls this method.
    fn listen(&self, address: &str) -> BoxFuture<'_, Listener>;

    /// Returns whether `listen` understands the host `*`. Otherwise it gets the member's own name.
    #[doc(hidden)]
    fn accepts_wildcard_host(&self) -> bool {
        false
    }

    /// Returns the URL of the proxy through which `address` is dialled, for error messages.
    fn proxy_for(&self, _address: &str) -> Option<String> {
        None
    }

    /// Receives the addresses of the members on this member's island, before any of them is dialled
    /// and whenever they may have changed. A [`Proxy`](crate::Proxy) is bypassed for these
    /// addresses. The default implementation ignores them.
    fn set_island_addresses(&self, _addresses: &BTreeSet<String>) {}

    /// A hook that is called for each frame that this member relays. Calling `forward` sends a
    /// frame to the next hop, and the default implementation calls `forward` exactly once. A
    /// simulator can drop, duplicate, delay or alter single frames here. The same faults in the
    /// byte stream would break an encrypted connection.
    fn pass_on(&self, frame: RelayedFrame, forward: &mut dyn FnMut(RelayedFrame)) {
        forward(frame);
    }
}

/// A frame that this member is relaying from one member to another. See [`Network::pass_on`].
#[derive(Clone, Debug)]
pub struct RelayedFrame {
    /// The neighbour from which the relay received the frame.
    pub(crate) from: NodeId,
    pub(crate) header: Header,
    /// The frame's body, as encrypted by its source.
    pub body: Bytes,
}

impl RelayedFrame {
    /// Returns the neighbour from which the relay received the frame.
    #[must_use]
    pub const fn from(&self) -> NodeId {
        self.from
    }

    /// Returns the member that created the frame.
    #[must_use]
    pub const fn source(&self) -> NodeId {
        self.header.source
    }

    /// Returns the member that the frame is addressed to.
    #[must_use]
    pub const fn destination(&self) -> NodeId {
        self.header.destination
    }

    /// Returns whether the frame belongs to the handshake between its source and destination.
    /// Handshake messages may be retransmitted.
    #[must_use]
    pub fn is_handshake(&self) -> bool {
        self.header.kind == FrameKind::RelayHandshake
    }
}

/// A source of incoming connections, such as a TCP listener.
pub trait Accept: fmt::Debug + Send {
    /// Waits for the next connection. The future must be cancel-safe: dropping it loses no
    /// connection.
    ///
    /// Run TLS handshakes in their own tasks, so that a silent peer delays no other.
    fn accept(&mut self) -> BoxFuture<'_, Stream>;

    /// Returns a second listener for the same connections, for a clone of a member's configuration.
    ///
    /// # Errors
    /// By default, fails with [`io::ErrorKind::Unsupported`].
    fn try_clone_listener(&self) -> io::Result<Listener> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the reason if this listener only stands in for a clone that has failed.
    #[doc(hidden)]
    fn clone_failure(&self) -> Option<&io::Error> {
        None
    }
}

/// A boxed listener that is bound to an address.
pub type Listener = Box<dyn Accept>;

/// One connection: a byte stream in each direction, as from `tokio::io::split`.
pub struct Stream {
    /// Reads from the other end.
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    /// Writes to the other end.
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
    /// The remote address without its port, used for per-address limits and in the log.
    pub from: String,
}

/// The operating system's TCP network.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

impl Tcp {
    /// The maximum number of unsent bytes in a socket's send buffer. The limit is small because
    /// urgent frames cannot overtake bytes that are already in that buffer.
    pub const UNSENT_BYTES_MAX: u32 = 128 << 10;

    /// Returns the TCP network as the trait object that [`Config::network`](crate::Config::network)
    /// requires.
    #[must_use]
    pub fn shared() -> Arc<dyn Network> {
        Arc::new(Self)
    }

    /// Disables Nagle's algorithm, limits the send buffer, and splits the socket into its two
    /// halves.
    fn stream(stream: TcpStream, remote: SocketAddr) -> io::Result<Stream> {
        stream.set_nodelay(true)?;
        limit_unsent_bytes(&stream)?;

        // A listener on all interfaces sees IPv4 peers as `::ffff:a.b.c.d`.
        let from = remote.ip().to_canonical().to_string();
        let (reader, writer) = tokio::io::split(stream);
        Ok(Stream { reader: Box::new(reader), writer: Box::new(writer), from })
    }
}

#[cfg(not(madsim))]
async fn connect(address: &str, failures: u64) -> io::Result<TcpStream> {
    connect_to(lookup::lookup(address).await?, failures).await
}

/// Connects to whichever of `addresses` accepts first. Some addresses may be unreachable, such as
/// IPv6 addresses behind a router without IPv6. The list is rotated by the number of earlier
/// `failures`, so that each attempt starts with another address.
#[cfg(not(madsim))]
pub(crate) async fn connect_to(
    mut addresses: Vec<SocketAddr>,
    failures: u64,
) -> io::Result<TcpStream> {
    let first = usize::try_from(failures).unwrap_or(0) % addresses.len().max(1);
    addresses.rotate_left(first);
    race::first_success(addresses.into_iter().map(TcpStream::connect)).await
}

/// Connects in the simulator, where a name has only one address.
#[cfg(madsim)]
async fn connect(address: &str, _failures: u64) -> io::Result<TcpStream> {
    TcpStream::connect(address).await
}

#[cfg(all(not(madsim), target_os = "linux"))]
fn limit_unsent_bytes(stream: &TcpStream) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(Tcp::UNSENT_BYTES_MAX)
}

/// Limits the size of the socket's send buffer. Unlike Linux, other systems cannot limit only the
/// unsent bytes. The buffer also holds bytes that are sent but unacknowledged, so this limit also
/// caps the bytes sent per round trip.
#[cfg(all(not(madsim), not(target_os = "linux")))]
fn limit_unsent_bytes(stream: &TcpStream) -> io::Result<()> {
    socket2::SockRef::from(stream).set_send_buffer_size(Tcp::UNSENT_BYTES_MAX as usize)
}

/// Does nothing, because a simulated socket sends all its bytes when it is flushed.
#[cfg(madsim)]
fn limit_unsent_bytes(_stream: &TcpStream) -> io::Result<()> {
    Ok(())
}

impl Network for Tcp {
    fn accepts_wildcard_host(&self) -> bool {
        true
    }

    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        self.dial_again(address, 0)
    }

    fn dial_again(&self, address: &str, failures: u64) -> BoxFuture<'_, Stream> {
        let address = address.to_owned();
        Box::pin(async move {
            let stream = connect(&address, failures).await?;
            let remote = stream.peer_addr()?;
            Self::stream(stream, remote)
        })
    }

    fn listen(&self, address: &str) -> BoxFuture<'_, Listener> {
        let address = address.to_owned();
        Box::pin(async move {
            let listener: Listener = Box::new(bind(&address).await?);
            Ok(listener)
        })
    }
}

impl Accept for TcpListener {
    #[cfg(not(madsim))]
    fn try_clone_listener(&self) -> io::Result<Listener> {
        let socket = socket2::SockRef::from(self).try_clone()?;
        Ok(Box::new(cloning::SharedSocket::new(socket.into())))
    }

    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        Box::pin(async move {
            let (stream, address) = TcpListener::accept(self).await?;
            Tcp::stream(stream, address)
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
    async fn ipv4_peer_of_wildcard_listener_has_ipv4_address() {
        let mut listener = bind("*:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let _dialled = Tcp.dial(&format!("127.0.0.1:{port}")).await.unwrap();
        assert_eq!(Accept::accept(&mut listener).await.unwrap().from, "127.0.0.1");
    }

    #[tokio::test]
    async fn listen_distinguishes_unresolved_and_invalid() {
        // Names under `.invalid` never resolve (RFC 6761).
        for (address, kind) in [
            ("missing.invalid:7001", io::ErrorKind::NotFound),
            ("127.0.0.1", io::ErrorKind::InvalidInput),
        ] {
            let error_kind = Tcp.listen(address).await.err().map(|error| error.kind());
            assert_eq!(error_kind, Some(kind), "{address}");
        }
    }
}
