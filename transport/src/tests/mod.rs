//! Tests of the whole transport in virtual time, and their helpers: `Endpoint` is a transport with
//! its receiver, `RawPeer` is a peer that can send arbitrary bytes, and `Log` captures log lines.

mod corpora;
mod encrypted;
mod flood_listener;
mod floods;
mod golden;
mod hostile;
mod hostile_relay;
mod islands;
mod links;
mod non_members;
mod size_limits;
mod slow_links;

use crate::epoch::Epoch;
use crate::keys::{KeyPair, KeyRing, Secret};
use crate::network::{Listener, Network, Stream, Tcp};
use crate::secure::handshake::{Channel, Credentials, Initiator, Introduction};
use crate::secure::primitives::SecureRng;
use crate::wire::decoder::FrameDecoder;
use crate::wire::encoder::FrameEncoder;
use crate::wire::frame::{Frame, FrameKind, Header};
use crate::wire::hello::{Hello, LinkSecurity, Opening};
use crate::{Config, Dial, Inbound, Limits, Peer, Relaying, Security, Timing, Transport};
use bytes::{BufMut, Bytes, BytesMut};
use holm_raft_core::{Body, Incarnation, MemberId, Message, NodeId, Term};
use std::cell::Cell;
use std::fmt::{Debug, Write};
use std::future::Future;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc::Receiver;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

const CLUSTER: &str = "islands";
const TIMEOUT: Duration = Duration::from_secs(60);

fn member(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node * 100))
}

thread_local! {
    /// The in-memory network of the test on this thread.
    static NETWORK: Arc<dyn Network> = crate::memory_network::MemoryNetwork::default().attach(0);
    static NEXT_PORT: Cell<u16> = const { Cell::new(1) };
}

fn network() -> Arc<dyn Network> {
    NETWORK.with(Arc::clone)
}

/// Binds a free port of the in-memory network, and returns the listener and its address.
async fn bind_port() -> (Listener, String) {
    let address = format!("memory:{}", NEXT_PORT.replace(NEXT_PORT.get() + 1));
    (network().listen(&address).await.expect("a free port"), address)
}

/// Accepts a connection for a proxy, and connects to `address`. Returns both streams.
async fn intercept(listener: &mut Listener, address: &str) -> (Stream, Stream) {
    let dialler = listener.accept().await.expect("a dial");
    (dialler, network().dial(address).await.expect("a listener"))
}

/// Starts a member on a loopback socket. A pause of a loaded machine does not end its links.
async fn start_on_tcp(mut config: Config) -> (Endpoint, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    config.listener = Some(Box::new(listener));
    config.network = Arc::new(Tcp);
    (config.timing.connect_timeout, config.timing.hello_timeout) = (TIMEOUT, TIMEOUT);
    config.timing.keepalive_timeout = TIMEOUT;
    (Endpoint::start(config), address)
}

/// Returns the fixed key pair of member `node`.
fn key_pair(node: u64) -> KeyPair {
    let byte = u8::try_from(node).expect("few members");
    KeyPair::generate(&mut |bytes| bytes.fill(byte))
}

fn secret(number: u8) -> Secret {
    Secret::generate(&mut |bytes| bytes.fill(number))
}

fn ring(secrets: &[u8]) -> KeyRing {
    let lines: Vec<_> = secrets.iter().map(|number| secret(*number).reveal()).collect();
    let text: String = lines.iter().map(|line| format!("{}\n", line.as_str())).collect();
    text.parse().expect("1 to 8 secrets")
}

fn encrypted(node: u64, secrets: &[u8]) -> Security {
    Security::Sealed { pair: key_pair(node), ring: ring(secrets) }
}

fn dialled_peer(node: u64, address: &str) -> Peer {
    Peer { address: Some(address.to_owned()), dial: Dial::Dial, ..awaited_peer(node) }
}

fn awaited_peer(node: u64) -> Peer {
    let key = Some(key_pair(node).public());
    Peer { node: NodeId(node), address: None, dial: Dial::Wait, key }
}

fn config(me: MemberId, listener: Option<Listener>, peers: Vec<Peer>) -> Config {
    let mut seed = [0; 32];
    seed[..8].copy_from_slice(&me.incarnation.0.to_le_bytes());
    let network = network();
    Config { listener, peers, network, ..Config::new(CLUSTER, me, seed, Security::Insecure) }
}

fn encrypted_config(me: MemberId, listener: Option<Listener>, peers: Vec<Peer>) -> Config {
    Config { security: encrypted(me.node.0, &[1]), ..config(me, listener, peers) }
}

/// Awaits `future`, and fails the test after 60 s instead of hanging.
async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("the test timed out")
}

async fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "the condition never holds");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Starts four members whose links form a chain, and waits until all reach each other.
async fn chain(
    configure: impl Fn(MemberId, Option<Listener>, Vec<Peer>) -> Config,
) -> Vec<Endpoint> {
    let (mut ends, mut previous) = (Vec::new(), String::new());
    for node in 1..=4 {
        let (listener, address) = bind_port().await;
        let peer = |other| {
            if other + 1 == node { dialled_peer(other, &previous) } else { awaited_peer(other) }
        };
        let peers = (1..=4).filter(|other| *other != node).map(peer).collect();
        ends.push(Endpoint::start(configure(member(node), Some(listener), peers)));
        previous = address;
    }
    for end in &mut ends {
        let others: Vec<_> = (1..=4).map(member).filter(|other| *other != end.me).collect();
        end.expect_all_up(&others).await;
    }
    ends
}

/// A running transport with the receiver of its events.
struct Endpoint {
    me: MemberId,
    transport: Transport,
    inbound: Receiver<Inbound>,
}

impl Endpoint {
    fn start(config: Config) -> Self {
        LazyLock::force(&IDLE_SUBSCRIBERS);
        let me = config.me;
        let (transport, inbound) = Transport::start(config).expect("a valid configuration");
        Self { me, transport, inbound }
    }

    async fn next(&mut self) -> Inbound {
        with_timeout(self.inbound.recv()).await.expect("running")
    }

    async fn expect_up(&mut self, peer: MemberId) {
        assert_eq!(self.next().await, Inbound::Up { peer });
    }

    /// Waits until the two members have reported each other as up.
    async fn expect_link(&mut self, other: &mut Self) {
        self.expect_up(other.me).await;
        other.expect_up(self.me).await;
    }

    async fn expect_down(&mut self, peer: MemberId) {
        assert_eq!(self.next().await, Inbound::Down { peer });
    }

    /// Waits until all of `peers` are up, in any order.
    async fn expect_all_up(&mut self, peers: &[MemberId]) {
        let mut missing = peers.to_vec();
        while !missing.is_empty() {
            let Inbound::Up { peer } = self.next().await else { panic!("a flap") };
            let index = missing.iter().position(|other| *other == peer).expect("each once");
            missing.remove(index);
        }
    }

    fn message(&self, to: MemberId, round: u64) -> Message {
        let body = Body::HeartbeatAck { round };
        Message { from: self.me, to, term: Term(1), body }
    }

    /// Checks that the two members can exchange messages in both directions.
    async fn exchange_messages(&mut self, other: &mut Endpoint) {
        for round in 1..=3 {
            let request = self.message(other.me, round);
            self.transport.send(request.clone()).expect("a link");
            assert_eq!(other.next().await, Inbound::Message(request));
            let back = other.message(self.me, round);
            other.transport.send(back.clone()).expect("a link");
            assert_eq!(self.next().await, Inbound::Message(back));
        }
    }

    fn peer(&self, node: u64) -> crate::PeerStatus {
        let mut peers = self.transport.peers().into_iter();
        peers.find(|peer| peer.node == NodeId(node)).expect("a peer")
    }
}

/// Returns the handshake credentials with which a `RawPeer` acts as member `me`.
fn credentials(me: MemberId) -> Credentials {
    let (ring, key_pair) = (KeyRing::from_secret(secret(1)), key_pair(me.node.0));
    Credentials { cluster: CLUSTER.to_owned(), features: 0, ring, pair: key_pair }
}

/// With fewer than two subscribers, `tracing` caches whether a log statement is enabled from the
/// first thread that reaches it, and uses that result for all threads. These two idle subscribers
/// make it consult every subscriber.
static IDLE_SUBSCRIBERS: LazyLock<[Dispatch; 2]> =
    LazyLock::new(|| [(); 2].map(|()| Dispatch::new(NoSubscriber::new())));

/// Captures the log lines of the current thread, except for those at the trace level.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    /// Starts capturing, until the returned guard is dropped.
    fn capture() -> (Self, tracing::subscriber::DefaultGuard) {
        LazyLock::force(&IDLE_SUBSCRIBERS);
        let log = Self::default();
        (log.clone(), tracing::subscriber::set_default(log))
    }

    /// Returns the number of captured lines that contain `text`.
    fn lines_with(&self, text: &str) -> usize {
        self.0.lock().expect("whole").iter().filter(|line| line.contains(text)).count()
    }
}

#[test]
fn log_captures_line_seen_by_other_thread() {
    let log_line = || tracing::warn!("the same line");
    let (log, _guard) = Log::capture();
    std::thread::spawn(log_line).join().expect("it only logs");
    log_line();
    assert_eq!(log.lines_with("the same line"), 1);
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::DEBUG
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(String::new());
        event.record(&mut line);
        self.0.lock().expect("whole").push(line.0);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// A log line, formatted as its fields in order.
struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, "{field}={value:?} ").expect("writing to a string succeeds");
    }
}

/// A scripted peer that can send arbitrary frames and bytes.
struct RawPeer {
    stream: Stream,
    decoder: FrameDecoder,
    encoder: FrameEncoder,
}

impl RawPeer {
    async fn connect(address: &str) -> Self {
        Self::from_stream(network().dial(address).await.expect("a listener"))
    }

    fn from_stream(stream: Stream) -> Self {
        Self { stream, decoder: FrameDecoder::new(1 << 20), encoder: FrameEncoder::default() }
    }

    /// Connects to `address`, and receives the acceptor's opening.
    async fn connect_and_open(address: &str) -> (Self, Opening) {
        let mut raw = Self::connect(address).await;
        let opening = raw.opening().await;
        (raw, opening)
    }

    async fn opening(&mut self) -> Opening {
        let frame = self.next().await.expect("an opening");
        assert_eq!(frame.header.kind, FrameKind::Hello);
        Opening::decode(&frame.body).expect("Holm's")
    }

    /// Connects to `address`, and completes an insecure handshake as `from` with `to`.
    async fn connect_insecure(address: &str, from: MemberId, start_id: u64, to: MemberId) -> Self {
        Self::connect(address).await.insecure_handshake(from, start_id, to).await
    }

    async fn insecure_handshake(mut self, from: MemberId, start_id: u64, to: MemberId) -> Self {
        assert_eq!(self.opening().await.security, LinkSecurity::Insecure);
        self.send(
            from.node,
            to.node,
            FrameKind::Hello,
            &hello(CLUSTER, from.incarnation, start_id),
        )
        .await;
        let frame = self.next().await.expect("a welcome");
        assert_eq!(frame.header, Header::new(FrameKind::Welcome, to.node, from.node));
        self
    }

    /// Connects to `address`, and completes a Noise handshake as `from` with `to`.
    async fn connect_encrypted(address: &str, from: MemberId, start_id: u64, to: MemberId) -> Self {
        let (mut raw, opening) = Self::connect_and_open(address).await;
        assert_eq!(opening.security, LinkSecurity::Encrypted);
        let credentials = credentials(from);
        let introduction = Introduction {
            node: from.node,
            incarnation: from.incarnation,
            start_id,
            epoch: Epoch::FIRST,
        };
        let mut seed = [9; 32];
        seed[..8].copy_from_slice(&start_id.to_le_bytes());
        let (channel, mut random) =
            (Channel::Direct(opening.challenge), SecureRng::new(seed.into()));
        let (initiator, first) =
            Initiator::begin(&credentials, channel, introduction, to.node, &mut random);
        raw.send(from.node, to.node, FrameKind::Hello, &first).await;
        let second = raw.next().await.expect("a second message");
        let (third, established) = initiator.finish(&second.body).expect("genuine");
        raw.send(from.node, to.node, FrameKind::Hello, &third).await;
        raw.decoder.enable_decryption(established.decryptor);
        raw.encoder.enable_encryption(established.encryptor);
        let frame = raw.next().await.expect("a welcome");
        assert_eq!(frame.header, Header::new(FrameKind::Welcome, to.node, from.node));
        raw
    }

    async fn send(&mut self, from: NodeId, to: NodeId, kind: FrameKind, body: &[u8]) {
        self.send_frame(Header::new(kind, from, to), body).await;
    }

    async fn send_frame(&mut self, header: Header, body: &[u8]) {
        let bytes = self.encode_frame(header, body);
        self.send_bytes(&bytes).await;
    }

    /// Encodes this connection's next frame, encrypted if the connection is, without sending it.
    fn encode_frame(&mut self, header: Header, body: &[u8]) -> Vec<u8> {
        self.encoder.encode_frame(header, |sink| sink.fields().put_slice(body));
        let mut bytes = Vec::new();
        bytes.put(self.encoder.unwritten());
        self.encoder.clear(0);
        bytes
    }

    async fn send_bytes(&mut self, bytes: &[u8]) {
        with_timeout(self.stream.writer.write_all(bytes)).await.expect("connected");
    }

    /// Returns the next frame, or `None` once the other end has closed the connection.
    async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.decoder.next_frame().expect("whole frames") {
                return Some(frame);
            }
            // Treat a connection reset like a normal close.
            let read = self.stream.reader.read_buf(self.decoder.buffer());
            if with_timeout(read).await.unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    /// Returns the next frame that is neither a ping nor a link-state record.
    async fn next_non_routine(&mut self) -> Option<Frame> {
        loop {
            let frame = self.next().await;
            let is_routine =
                |frame: &Frame| matches!(frame.header.kind, FrameKind::Ping | FrameKind::LinkState);
            if !frame.as_ref().is_some_and(is_routine) {
                return frame;
            }
        }
    }

    /// Encodes one unencrypted frame.
    fn encode_plain(header: Header, body: &[u8]) -> BytesMut {
        let mut out = FrameEncoder::default();
        out.encode_frame(header, |sink| sink.fields().put_slice(body));
        let mut bytes = BytesMut::new();
        bytes.put(out.unwritten());
        bytes
    }
}

fn hello(cluster: &str, incarnation: Incarnation, start_id: u64) -> Bytes {
    let mut out = BytesMut::new();
    Hello { incarnation, start_id, cluster: cluster.to_owned(), epoch: 0 }.encode(&mut out);
    out.freeze()
}
