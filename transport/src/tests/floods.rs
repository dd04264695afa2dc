//! Connection floods and slow handshakes from unknown peers. They must stay within the resource
//! limits, and must not affect the links between members.

use super::flood_listener::FloodListener;
use super::*;
use crate::RefusalReason;
use crate::config::TIMEOUT_FACTOR_MAX;
use crate::memory_network::stream;
use crate::network::{BoxFuture, Listener, Network};
use std::sync::atomic::Ordering;
use tokio::io::{AsyncWrite, duplex};
use tokio::time::Instant;

/// The total number of idle connections in a flood.
const FLOOD_CONNECTIONS: usize = 10_000;

/// Starts members 1 and 2 with an encrypted link over the in-memory listener of member 2.
async fn connected_pair() -> (Endpoint, Endpoint, FloodListener) {
    let network = FloodListener::default();
    let two = encrypted_config(member(2), None, vec![awaited_peer(1)]);
    let two = Config { listener: Some(Box::new(network.clone())), ..two };
    let mut two = Endpoint::start(two);
    let one = encrypted_config(member(1), None, vec![dialled_peer(2, "the door")]);
    let mut one = Endpoint::start(Config { network: Arc::new(network.clone()), ..one });
    one.expect_link(&mut two).await;
    (one, two, network)
}

/// Returns the memory that a flood may cost a member, in bytes: the read buffers of pending
/// handshakes, some overhead per connection and per tracked address, and the member's own links.
fn bytes_max(limits: &Limits) -> u64 {
    let connections = limits.handshakes_max * ((64 << 10) + (4 << 10));
    let addresses = 1024 * 256;
    u64::try_from(connections + addresses + (512 << 10)).expect("a few megabytes")
}

/// Returns the maximum number of log lines for `refused` refusals of one kind.
fn lines_max(refused: u64) -> usize {
    usize::try_from(refused.checked_ilog2().map_or(0, |doublings| doublings + 1)).expect("few")
}

#[test]
fn half_open_flood_has_bounded_memory() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().expect("a runtime");
    let (log, _guard) = Log::capture();
    let (mut one, mut two, network) = runtime.block_on(connected_pair());
    let limits = Limits::default();
    let before = network.0.live.load(Ordering::SeqCst);
    assert_eq!(before, 0);
    let held = allocation_counter::measure(|| {
        runtime.block_on(async {
            for _ in 0..10 {
                network.0.flood(FLOOD_CONNECTIONS / 10).await;
                assert!(network.0.live.load(Ordering::SeqCst) <= limits.handshakes_max);
                one.exchange_messages(&mut two).await;
            }
        });
    });
    assert!(held.bytes_max <= bytes_max(&limits), "{} bytes at a time", held.bytes_max);
    assert!(network.0.live.load(Ordering::SeqCst) > 0, "some handshakes are pending");
    runtime.block_on(async {
        tokio::time::sleep(Timing::default().hello_timeout * TIMEOUT_FACTOR_MAX).await;
        wait_until(|| network.0.live.load(Ordering::SeqCst) == 0).await;
        one.exchange_messages(&mut two).await;
    });
    let refused = two.transport.refusal_counts();
    assert_eq!(
        refused.keys().collect::<Vec<_>>(),
        [&RefusalReason::Silent, &RefusalReason::Crowded]
    );
    assert_eq!(refused.values().sum::<u64>(), 10_000, "{refused:?}");
    for (reason, total) in refused {
        let lines = log.lines_with(&format!("reason={:?}", reason.name()));
        assert!((1..=lines_max(total)).contains(&lines), "{lines} lines for {total}");
    }
    assert!(one.inbound.is_empty() && two.inbound.is_empty(), "no peer went up or down");
}

#[tokio::test]
async fn tcp_flood_leaves_link_intact() {
    // Open few connections at a time, so that the test runs with a limit of 256 open files.
    const WAVE: usize = 40;
    let (mut two, address) =
        start_on_tcp(encrypted_config(member(2), None, vec![awaited_peer(1)])).await;
    let (mut one, _) =
        start_on_tcp(encrypted_config(member(1), None, vec![dialled_peer(2, &address)])).await;
    one.expect_link(&mut two).await;
    let refused = |two: &Endpoint| {
        let refused = two.transport.refusal_counts();
        assert!(
            refused
                .keys()
                .all(|reason| matches!(reason, RefusalReason::Crowded | RefusalReason::Silent))
        );
        usize::try_from(refused.values().sum::<u64>()).expect("few")
    };
    let per_address_max = Limits::default().handshakes_per_address_max;
    for wave in 1..=FLOOD_CONNECTIONS / WAVE {
        let mut connections = Vec::new();
        for _ in 0..WAVE {
            connections.push(Tcp.dial(&address).await.expect("a listener"));
        }
        wait_until(|| refused(&two) >= wave * WAVE - per_address_max).await;
        one.exchange_messages(&mut two).await;
    }
    wait_until(|| refused(&two) >= FLOOD_CONNECTIONS).await;
    one.exchange_messages(&mut two).await;
    assert!(one.inbound.is_empty() && two.inbound.is_empty(), "no peer went up or down");
}

/// Writes `bytes` one byte at a time, with long pauses.
async fn drip(mut to: impl AsyncWrite + Unpin, bytes: Vec<u8>) {
    let mut interval = tokio::time::interval(Duration::from_millis(500));
    for byte in bytes {
        interval.tick().await;
        if to.write_all(&[byte]).await.is_err() {
            return;
        }
    }
}

/// The point in the handshake at which a dialler becomes slow.
#[derive(Clone, Copy, Debug)]
enum SlowAt {
    FirstMessage,
    /// The dialler knows the secret, and becomes slow only at the third message.
    ThirdMessage,
}

/// Runs a handshake that becomes slow at the point `slow_at`. Returns the time until the member
/// closed the connection.
async fn slow_handshake(network: &FloodListener, slow_at: SlowAt, number: u64) -> Duration {
    let three = member(3);
    let started_at = Instant::now();
    let mut raw = network.connect(&format!("203.0.113.{number}"));
    let opening = raw.opening().await;
    let (channel, mut random) =
        (Channel::Direct(opening.challenge), SecureRng::new([5; 32].into()));
    let introduction = Introduction {
        node: three.node,
        incarnation: three.incarnation,
        start_id: number,
        epoch: Epoch::FIRST,
    };
    let (initiator, first) =
        Initiator::begin(&credentials(three), channel, introduction, NodeId(2), &mut random);
    let bytes = match slow_at {
        SlowAt::FirstMessage => {
            raw.encode_frame(Header::new(FrameKind::Hello, three.node, NodeId(2)), &first)
        }
        SlowAt::ThirdMessage => {
            raw.send(three.node, NodeId(2), FrameKind::Hello, &first).await;
            let second = raw.next().await.expect("a second message");
            let (third, _) = initiator.finish(&second.body).expect("genuine");
            raw.encode_frame(Header::new(FrameKind::Hello, three.node, NodeId(2)), &third)
        }
    };
    let RawPeer { stream: Stream { mut reader, writer, .. }, .. } = raw;
    let dripping = tokio::task::spawn(drip(writer, bytes));
    let end = with_timeout(reader.read(&mut [0; 64])).await.unwrap_or(0);
    assert_eq!(end, 0, "closed without a response");
    dripping.abort();
    started_at.elapsed()
}

#[tokio::test(start_paused = true)]
async fn slow_handshake_ends_at_hello_timeout() {
    let (mut one, mut two, network) = connected_pair().await;
    for (number, slow_at) in (1..).zip([SlowAt::FirstMessage, SlowAt::ThirdMessage]) {
        let duration = slow_handshake(&network, slow_at, number).await;
        let timeout = Timing::default().hello_timeout * TIMEOUT_FACTOR_MAX;
        let tick = Duration::from_millis(2);
        assert!(
            duration >= timeout && duration <= timeout + tick,
            "{slow_at:?}: kept for {duration:?}"
        );
        assert_eq!(two.transport.refusal_counts(), [(RefusalReason::Silent, number)].into());
        one.exchange_messages(&mut two).await;
    }
    assert!(one.inbound.is_empty() && two.inbound.is_empty(), "no peer went up or down");
}

#[tokio::test(start_paused = true)]
async fn member_connects_despite_slow_handshakes() {
    let (mut one, mut two, network) = connected_pair().await;
    let count = u64::try_from(Limits::default().handshakes_max).expect("few");
    let slow: Vec<_> = (0..count)
        .map(|number| {
            let network = network.clone();
            tokio::task::spawn(async move {
                slow_handshake(&network, SlowAt::FirstMessage, number).await
            })
        })
        .collect();
    one.exchange_messages(&mut two).await;
    one.transport.shutdown().await;
    two.expect_down(member(1)).await;
    let one = encrypted_config(member(1), None, vec![dialled_peer(2, "the door")]);
    let mut one = Endpoint::start(Config { network: Arc::new(network), seed: [3; 32], ..one });
    one.expect_link(&mut two).await;
    assert_eq!(
        two.transport.refusal_counts(),
        [(RefusalReason::Crowded, 1)].into(),
        "while the slow handshakes are pending"
    );
    one.exchange_messages(&mut two).await;
    for slow in slow {
        slow.await.expect("the slow handshake ends");
    }
}

/// A network on which every dialled peer responds very slowly. It reports each dial on its channel.
#[derive(Debug)]
struct Dripping(tokio::sync::mpsc::UnboundedSender<()>);

impl Network for Dripping {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        self.0.send(()).expect("the test waits");
        let (local, remote) = duplex(1024);
        let mut opening = BytesMut::new();
        let challenge = crate::secure::handshake::Challenge([1; 16]);
        Opening { security: LinkSecurity::Encrypted, challenge }.encode(&mut opening);
        let bytes =
            RawPeer::encode_plain(Header::new(FrameKind::Hello, NodeId(2), NodeId(0)), &opening);
        tokio::task::spawn(drip(remote, bytes.to_vec()));
        let local = stream(local, address);
        Box::pin(async move { Ok(local) })
    }

    fn listen(&self, _: &str) -> BoxFuture<'_, Listener> {
        Box::pin(async { Err(std::io::ErrorKind::Unsupported.into()) })
    }
}

#[tokio::test(start_paused = true)]
async fn slow_listener_times_out_and_is_redialled() {
    let (sender, mut dials) = tokio::sync::mpsc::unbounded_channel();
    let one = encrypted_config(member(1), None, vec![dialled_peer(2, "slow")]);
    let one = Endpoint::start(Config { network: Arc::new(Dripping(sender)), ..one });
    let started_at = Instant::now();
    for _ in 0..4 {
        with_timeout(dials.recv()).await.expect("the member redials");
    }
    let peer = one.peer(2);
    assert_eq!(peer.dials_failed, 3);
    assert_eq!(peer.last_error.as_deref(), Some("slow did not respond within 4s"));
    assert!(started_at.elapsed() >= (1 + 2 + 4) * Timing::default().hello_timeout);
    assert!(one.inbound.is_empty());
}

#[tokio::test(start_paused = true)]
async fn refusals_are_counted_and_rate_logged() {
    let (log, _guard) = Log::capture();
    let (listener, address) = bind_port().await;
    let mut two = encrypted_config(member(2), Some(listener), vec![awaited_peer(1)]);
    two.limits.handshakes_per_second = std::num::NonZeroU32::MAX;
    let two = Endpoint::start(two);
    let first = |member: MemberId, cluster: &str, number: u8, opening: Opening| {
        let mut credentials = credentials(member);
        (credentials.cluster, credentials.ring) =
            (cluster.to_owned(), KeyRing::from_secret(secret(number)));
        let introduction = Introduction {
            node: member.node,
            incarnation: member.incarnation,
            start_id: 1,
            epoch: Epoch::FIRST,
        };
        let (channel, mut random) =
            (Channel::Direct(opening.challenge), SecureRng::new([5; 32].into()));
        Initiator::begin(&credentials, channel, introduction, NodeId(2), &mut random).1
    };
    type FirstMessageFn<'a> = &'a dyn Fn(Opening) -> Bytes;
    let cases: [(RefusalReason, FirstMessageFn<'_>); 4] = [
        (RefusalReason::Garbage, &|_| Bytes::from_static(b"garbage")),
        (RefusalReason::Cluster, &|opening| first(member(1), "other", 1, opening)),
        (RefusalReason::Secret, &|opening| first(member(1), CLUSTER, 2, opening)),
        (RefusalReason::Version, &|opening| {
            let mut other = first(member(1), CLUSTER, 1, opening).to_vec();
            other[8] = 9;
            other.into()
        }),
    ];
    for (reason, first_message) in cases {
        for times in 1..=20 {
            let (mut raw, opening) = RawPeer::connect_and_open(&address).await;
            raw.send(NodeId(1), NodeId(2), FrameKind::Hello, &first_message(opening)).await;
            assert_eq!(raw.next().await, None, "closed without a response");
            assert_eq!(two.transport.refusal_counts()[&reason], times, "{reason:?}");
        }
        // Refusals are logged at the counts 1, 2, 4, 8 and 16.
        assert_eq!(log.lines_with(&format!("reason={:?}", reason.name())), 5, "{reason:?}");
    }
    assert_eq!(two.transport.refusal_counts().values().sum::<u64>(), 80);
    assert!(two.inbound.is_empty(), "nothing else happened");
}
