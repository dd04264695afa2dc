//! Direct links: how they are established, deduplicated, replaced, detected as dead and closed, and
//! how they follow peers that move, restart, run twice or are removed.

use super::*;
use crate::link::connection::CLOSE_DUPLICATE;
use crate::network::connect_to;
use crate::{Accept, BoxFuture, DropReason, Listener, Network, Reachability};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;

/// Starts member 1, which dials, and member 2, which only listens, and waits until both are up.
async fn linked() -> (Endpoint, Endpoint, String) {
    let (mut acceptor, address) = listening().await;
    let mut dialler = Endpoint::start(config(member(1), None, vec![dialled_peer(2, &address)]));
    dialler.expect_link(&mut acceptor).await;
    (dialler, acceptor, address)
}

async fn listening() -> (Endpoint, String) {
    let (listener, address) = bind_port().await;
    (Endpoint::start(config(member(2), Some(listener), vec![awaited_peer(1)])), address)
}

#[tokio::test(start_paused = true)]
async fn one_connection_carries_both_directions() {
    let (mut dialler, mut acceptor, _) = linked().await;
    dialler.exchange_messages(&mut acceptor).await;
    let note = Bytes::from_static(b"a note");
    acceptor.transport.send_control(NodeId(1), note.clone()).expect("a link");
    assert_eq!(dialler.next().await, Inbound::Note { from: acceptor.me, note });
    let (outbound, back) = (&dialler.transport.peers()[0], &acceptor.transport.peers()[0]);
    assert_eq!((outbound.reached, back.reached), (Reachability::Direct, Reachability::Inbound));
    assert_eq!((outbound.member, back.member), (Some(acceptor.me), Some(dialler.me)));
    assert_eq!((outbound.duplicates, back.duplicates), (0, 0));
    assert!(outbound.lost.is_empty() && back.lost.is_empty());
}

#[tokio::test(start_paused = true)]
async fn three_members_reach_each_other() {
    let ports = [bind_port().await, bind_port().await, bind_port().await];
    let addresses: Vec<String> = ports.iter().map(|(_, address)| address.clone()).collect();
    let mut ends = Vec::new();
    for (node, (listener, _)) in (1..).zip(ports) {
        let peers = (1..).zip(&addresses).filter(|(peer, _)| *peer != node);
        let peers = peers.map(|(peer, address)| dialled_peer(peer, address)).collect();
        ends.push(Endpoint::start(config(member(node), Some(listener), peers)));
    }
    for end in &mut ends {
        let others: Vec<_> = (1..=3).map(member).filter(|other| *other != end.me).collect();
        end.expect_all_up(&others).await;
    }
    let [one, two, three] = &mut ends[..] else { panic!("three") };
    one.exchange_messages(two).await;
    two.exchange_messages(three).await;
    three.exchange_messages(one).await;
}

#[tokio::test(start_paused = true)]
async fn simultaneous_dials_keep_one_connection() {
    for _ in 0..20 {
        let ((listener, address_1), (other_listener, address_2)) =
            (bind_port().await, bind_port().await);
        let mut one =
            Endpoint::start(config(member(1), Some(listener), vec![dialled_peer(2, &address_2)]));
        let mut two = Endpoint::start(config(
            member(2),
            Some(other_listener),
            vec![dialled_peer(1, &address_1)],
        ));
        one.expect_link(&mut two).await;
        let mut settled = false;
        let mut sent = 0_u64;
        while !settled {
            assert!(sent < 100_000, "two connections stay, or the wrong one");
            // Send while the duplicate connection is being resolved. No `Down` event and no message
            // loss may occur.
            let numbers = sent..sent + 10;
            sent = numbers.end;
            for number in numbers.clone() {
                let note = Bytes::copy_from_slice(&number.to_le_bytes());
                one.transport.send_control(two.me.node, note.clone()).expect("up");
                two.transport.send_control(one.me.node, note).expect("up");
            }
            for (end, other) in [(&mut one, member(2)), (&mut two, member(1))] {
                let mut expected: BTreeSet<u64> = numbers.clone().collect();
                while !expected.is_empty() {
                    let Inbound::Note { from, note } = end.next().await else { panic!("a flap") };
                    assert_eq!(from, other);
                    let number = u64::from_le_bytes(note[..].try_into().expect("a number"));
                    assert!(expected.remove(&number), "{number} twice, or late");
                }
            }
            let (outbound, back) = (&one.transport.peers()[0], &two.transport.peers()[0]);
            settled = (outbound.reached, back.reached)
                == (Reachability::Direct, Reachability::Inbound)
                && outbound.duplicates + back.duplicates > 0;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn second_connection_replaces_without_flap() {
    let (mut acceptor, address) = listening().await;
    let (me, to) = (member(1), acceptor.me);
    let mut first = RawPeer::connect_insecure(&address, me, 7, to).await;
    acceptor.expect_up(me).await;
    let mut second = RawPeer::connect_insecure(&address, me, 7, to).await;
    let last = first.next_non_routine().await.expect("a close");
    assert_eq!((last.header.kind, &last.body[..]), (FrameKind::Close, &[CLOSE_DUPLICATE][..]));
    // Frames in flight on the first connection are still received, and new frames use the second.
    first.send(me.node, to.node, FrameKind::Control, b"late").await;
    let note = Bytes::from_static(b"late");
    assert_eq!(acceptor.next().await, Inbound::Note { from: me, note: note.clone() });
    acceptor.transport.send_control(me.node, note).expect("up");
    assert_eq!(second.next_non_routine().await.expect("a note").header.kind, FrameKind::Control);
    assert_eq!(acceptor.transport.peers()[0].duplicates, 1);
}

#[tokio::test(start_paused = true)]
async fn restarted_peer_goes_down_then_up() {
    let (mut acceptor, address) = listening().await;
    let (old, to) = (member(1), acceptor.me);
    let mut half_open = RawPeer::connect_insecure(&address, old, 7, to).await;
    acceptor.expect_up(old).await;
    let new = MemberId::new(old.node, Incarnation(9));
    let _raw = RawPeer::connect_insecure(&address, new, 8, to).await;
    acceptor.expect_down(old).await;
    acceptor.expect_up(new).await;
    assert_eq!(half_open.next_non_routine().await, None);
    let (stale, current) = (acceptor.message(old, 1), acceptor.message(new, 1));
    assert_eq!(acceptor.transport.send(stale.clone()), Err(DropReason::OtherIncarnation));
    assert_eq!(acceptor.transport.send(current.clone()), Ok(()));
    assert_eq!(acceptor.transport.peers()[0].lost[&DropReason::OtherIncarnation], 1);
}

#[tokio::test(start_paused = true)]
async fn new_incarnation_is_reconnected() {
    let (mut dialler, acceptor, address) = linked().await;
    let old = acceptor.me;
    acceptor.transport.shutdown().await;
    dialler.expect_down(old).await;
    let early = dialler.message(old, 1);
    assert_eq!(dialler.transport.send(early.clone()), Err(DropReason::NoLink));
    let listener = network().listen(&address).await.expect("shutdown has freed the port");
    let new = MemberId::new(old.node, Incarnation(9));
    let mut back = Endpoint::start(config(new, Some(listener), vec![awaited_peer(1)]));
    dialler.expect_up(new).await;
    back.expect_up(dialler.me).await;
    dialler.exchange_messages(&mut back).await;
}

/// Starts a member with a keepalive timeout of 100 ms, and connects a silent peer to it.
async fn start_with_short_timeout() -> (Endpoint, RawPeer) {
    let (listener, address) = bind_port().await;
    let mut config = config(member(2), Some(listener), vec![awaited_peer(1)]);
    config.timing.keepalive_interval = Duration::from_millis(10);
    config.timing.keepalive_timeout = Duration::from_millis(100);
    let mut acceptor = Endpoint::start(config);
    let raw = RawPeer::connect_insecure(&address, member(1), 7, acceptor.me).await;
    acceptor.expect_up(member(1)).await;
    (acceptor, raw)
}

#[tokio::test(start_paused = true)]
async fn silent_link_times_out() {
    let (mut acceptor, mut silent) = start_with_short_timeout().await;
    acceptor.expect_down(member(1)).await;
    let status = &acceptor.transport.peers()[0];
    assert_eq!(status.last_error.as_deref(), Some("nothing received for 100ms"));
    assert_eq!((status.reached, status.member), (Reachability::Not, None));
    while silent.next().await.is_some() {}
}

#[tokio::test(start_paused = true)]
async fn trickling_frame_times_out() {
    let (mut acceptor, mut raw) = start_with_short_timeout().await;
    // Act as if the length field was corrupted in transit, so that all following bytes count as
    // part of the frame.
    raw.send_bytes(&1000_u32.to_le_bytes()).await;
    let trickle = tokio::task::spawn(async move {
        let mut interval = tokio::time::interval(Duration::from_millis(20));
        while raw.stream.writer.write_all(&[0]).await.is_ok() {
            interval.tick().await;
        }
    });
    acceptor.expect_down(member(1)).await;
    trickle.abort();
    let error = acceptor.transport.peers()[0].last_error.clone().expect("why");
    assert!(error.starts_with("a frame of 1004 bytes took longer than 100ms"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn ping_is_echoed_and_pong_sets_round_trip() {
    let (mut acceptor, address) = listening().await;
    let (me, to) = (member(1).node, acceptor.me.node);
    let mut raw = RawPeer::connect_insecure(&address, member(1), 7, acceptor.me).await;
    acceptor.expect_up(member(1)).await;
    raw.send(me, to, FrameKind::Ping, &42_u64.to_le_bytes()).await;
    let pong = raw.next_non_routine().await.expect("a pong");
    assert_eq!((pong.header.kind, &pong.body[..]), (FrameKind::Pong, &42_u64.to_le_bytes()[..]));
    assert_eq!(acceptor.transport.peers()[0].round_trip, None);
    raw.send(me, to, FrameKind::Pong, &0_u64.to_le_bytes()).await;
    raw.send(me, to, FrameKind::Control, b"after").await;
    assert!(matches!(acceptor.next().await, Inbound::Note { .. }));
    assert!(acceptor.transport.peers()[0].round_trip.is_some());
}

#[tokio::test(start_paused = true)]
async fn silent_acceptor_is_redialled() {
    let (mut listener, address) = bind_port().await;
    let mut config = config(member(1), None, vec![dialled_peer(2, &address)]);
    config.timing.hello_timeout = Duration::from_millis(50);
    let end = Endpoint::start(config);
    let first = with_timeout(listener.accept()).await.expect("a dial");
    let second = with_timeout(listener.accept()).await.expect("another dial");
    let status = &end.transport.peers()[0];
    assert!(status.last_error.as_deref().unwrap_or_default().contains("did not respond"));
    assert!(status.dials_failed >= 1);
    drop((first, second));
}

#[tokio::test(start_paused = true)]
async fn full_queue_drops_only_excess_messages() {
    let (mut acceptor, address) = listening().await;
    let mut config = config(member(1), None, vec![dialled_peer(2, &address)]);
    config.limits.queue_frames_max = 3;
    let mut dialler = Endpoint::start(config);
    dialler.expect_link(&mut acceptor).await;
    // The test does not yield between the sends, so nothing is written meanwhile.
    let sent: Vec<_> =
        (0..5).map(|round| dialler.transport.send(dialler.message(acceptor.me, round))).collect();
    let full = Err(DropReason::QueueFull);
    assert_eq!(sent, [Ok(()), Ok(()), Ok(()), full, full]);
    for round in 0..3 {
        assert_eq!(acceptor.next().await, Inbound::Message(dialler.message(acceptor.me, round)));
    }
    assert_eq!(dialler.transport.peers()[0].lost[&DropReason::QueueFull], 2);
    dialler.exchange_messages(&mut acceptor).await;
}

#[tokio::test(start_paused = true)]
async fn full_inbound_channel_drops_and_counts() {
    let (listener, address) = bind_port().await;
    let mut config = config(member(2), Some(listener), vec![awaited_peer(1)]);
    config.limits.inbound_frames_max = 2;
    let mut acceptor = Endpoint::start(config);
    let (me, to) = (member(1), acceptor.me);
    let mut raw = RawPeer::connect_insecure(&address, me, 7, to).await;
    acceptor.expect_up(me).await;
    for _ in 0..5 {
        raw.send(me.node, to.node, FrameKind::Control, b"note").await;
    }
    // The pong proves that the control messages before it have been processed.
    raw.send(me.node, to.node, FrameKind::Ping, &[0; 8]).await;
    assert_eq!(raw.next_non_routine().await.expect("a pong").header.kind, FrameKind::Pong);
    assert_eq!(acceptor.transport.peers()[0].lost[&DropReason::InboundFull], 3);
    for _ in 0..2 {
        assert!(matches!(acceptor.next().await, Inbound::Note { .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_transport_stops_all_tasks() {
    let (mut dialler, acceptor, address) = linked().await;
    let Endpoint { me, transport, mut inbound } = acceptor;
    drop(transport);
    // The tasks hold the senders: when the channel closes, the last task has ended.
    assert_eq!(with_timeout(inbound.recv()).await, None);
    dialler.expect_down(me).await;
    network().listen(&address).await.expect("the listener is closed");
}

#[tokio::test]
async fn large_snapshot_chunk_arrives_intact() {
    let (mut acceptor, address) =
        start_on_tcp(config(member(2), None, vec![awaited_peer(1)])).await;
    let (mut dialler, _) =
        start_on_tcp(config(member(1), None, vec![dialled_peer(2, &address)])).await;
    dialler.expect_link(&mut acceptor).await;
    let data: Vec<u8> = (0..=u8::MAX).cycle().take(8 << 20).collect();
    let (length, data) = (9 << 20, Bytes::from(data));
    let meta = holm_raft_core::SnapshotMeta::default();
    let chunk = holm_raft_core::Chunk { meta, length, checksum: 7, offset: 1 << 20, data };
    let mut message = dialler.message(acceptor.me, 0);
    message.body = Body::Snapshot(chunk.into());
    dialler.transport.send(message.clone()).expect("a link");
    assert!(acceptor.next().await == Inbound::Message(message), "the snapshot changed");
}

#[tokio::test(start_paused = true)]
async fn moved_peer_is_found_at_fallback_address() {
    for configure in [config, encrypted_config] {
        let ((moved, new_address), (other, old_address)) = (bind_port().await, bind_port().await);
        let mut two = Endpoint::start(configure(member(2), Some(moved), vec![awaited_peer(1)]));
        let _three = Endpoint::start(configure(member(3), Some(other), vec![awaited_peer(1)]));
        let mut one =
            Endpoint::start(configure(member(1), None, vec![dialled_peer(2, &old_address)]));
        one.transport.set_fallback_addresses([(NodeId(2), new_address)].into());
        one.expect_link(&mut two).await;
        one.exchange_messages(&mut two).await;
    }
}

/// A network on which every name resolves to these addresses.
#[derive(Debug)]
struct FixedAddresses(Vec<SocketAddr>);

impl Network for FixedAddresses {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        self.dial_again(address, 0)
    }

    fn dial_again(&self, _: &str, failures: u64) -> BoxFuture<'_, Stream> {
        Box::pin(async move {
            let (reader, writer) = tokio::io::split(connect_to(self.0.clone(), failures).await?);
            Ok(Stream { reader: Box::new(reader), writer: Box::new(writer), from: String::new() })
        })
    }

    fn listen(&self, _: &str) -> BoxFuture<'_, Listener> {
        unreachable!("the listeners are bound")
    }
}

#[tokio::test]
async fn dial_skips_address_of_other_member() {
    let (mut two, right) = start_on_tcp(config(member(2), None, vec![awaited_peer(1)])).await;
    let (_three, wrong) = start_on_tcp(config(member(3), None, vec![awaited_peer(1)])).await;
    let named = [wrong, right].map(|address| address.parse().expect("a socket address"));
    let dialler = config(member(1), None, vec![dialled_peer(2, "two:7001")]);
    let mut one =
        Endpoint::start(Config { network: Arc::new(FixedAddresses(named.into())), ..dialler });
    one.expect_link(&mut two).await;
}

#[tokio::test(start_paused = true)]
async fn unreachable_new_address_keeps_connection() {
    let (mut dialler, mut acceptor, _) = linked().await;
    let (mut listener, address) = bind_port().await;
    dialler.transport.set_peers(vec![dialled_peer(2, &address)]).expect("valid peers");
    // Each dial fails, because the connection is closed at once.
    for _ in 0..2 {
        with_timeout(listener.accept()).await.expect("a dial");
    }
    dialler.exchange_messages(&mut acceptor).await;
}

#[tokio::test(start_paused = true)]
async fn other_process_at_new_address_takes_over() {
    let (mut dialler, old, _) = linked().await;
    let (listener, address) = bind_port().await;
    let replacement = MemberId::new(NodeId(2), Incarnation(7));
    let mut new = Endpoint::start(config(replacement, Some(listener), vec![awaited_peer(1)]));
    dialler.transport.set_peers(vec![dialled_peer(2, &address)]).expect("valid peers");
    dialler.expect_down(old.me).await;
    dialler.expect_link(&mut new).await;
    dialler.exchange_messages(&mut new).await;
}

#[tokio::test(start_paused = true)]
async fn removed_peer_goes_down_and_can_return() {
    let (mut acceptor, address) = listening().await;
    let mut dialler = Endpoint::start(config(member(1), None, vec![dialled_peer(2, &address)]));
    for _ in 0..3 {
        dialler.expect_link(&mut acceptor).await;
        dialler.transport.set_peers(Vec::new()).expect("valid peers");
        dialler.expect_down(acceptor.me).await;
        acceptor.expect_down(dialler.me).await;
        dialler.transport.set_peers(vec![dialled_peer(2, &address)]).expect("valid peers");
    }
}

#[tokio::test(start_paused = true)]
async fn cloned_process_is_refused_and_logged() {
    let (log, _guard) = Log::capture();
    let (mut acceptor, address) = listening().await;
    let (me, to) = (member(1), acceptor.me);
    let _first = RawPeer::connect_insecure(&address, me, 8, to).await;
    acceptor.expect_up(me).await;
    assert!(acceptor.transport.clone_counts().is_empty());
    // The second process looks like a normal restart at first.
    let _second = RawPeer::connect_insecure(&address, me, 7, to).await;
    acceptor.expect_down(me).await;
    acceptor.expect_up(me).await;
    assert!(acceptor.transport.clone_counts().is_empty());
    for times in 1..=3 {
        let (mut first, _) = RawPeer::connect_and_open(&address).await;
        first.send(me.node, to.node, FrameKind::Hello, &hello(CLUSTER, me.incarnation, 8)).await;
        assert_eq!(first.next().await, None, "it is not welcomed");
        assert_eq!(acceptor.transport.clone_counts(), [(me.node, times)].into());
    }
    assert_eq!(log.lines_with("member 1 runs twice"), 2, "at each doubling");
    let error = acceptor.peer(1).last_error.unwrap_or_default();
    assert!(error.contains("holm members replace 1"), "{error}");
    assert_eq!(acceptor.transport.clone_error(me.node), Some(error));
    // The same process wins regardless of which one connected first, because otherwise both could
    // vote.
    let (listener, address) = bind_port().await;
    let mut other = Endpoint::start(config(member(3), Some(listener), vec![awaited_peer(1)]));
    let mut raws = Vec::new();
    for start_id in [7, 8, 7] {
        raws.push(RawPeer::connect_insecure(&address, me, start_id, other.me).await);
        if raws.len() > 1 {
            other.expect_down(me).await;
        }
        other.expect_up(me).await;
    }
    let (mut second, _) = RawPeer::connect_and_open(&address).await;
    second.send(me.node, other.me.node, FrameKind::Hello, &hello(CLUSTER, me.incarnation, 8)).await;
    assert_eq!(second.next().await, None, "it is not welcomed");
}

/// A listener that fails with "too many open files" whenever no connection is waiting.
#[derive(Debug)]
struct Exhausted(Listener);

impl Accept for Exhausted {
    fn accept(&mut self) -> BoxFuture<'_, crate::Stream> {
        Box::pin(async {
            let mut accept = self.0.accept();
            let poll = poll_fn(|context| Poll::Ready(accept.as_mut().poll(context))).await;
            match poll {
                Poll::Ready(accepted) => accepted,
                Poll::Pending => Err(io::Error::from_raw_os_error(24)),
            }
        })
    }
}

#[tokio::test(start_paused = true)]
async fn handshakes_continue_while_accept_fails() {
    let (listener, address) = bind_port().await;
    let listener_config = encrypted_config(member(2), None, vec![awaited_peer(1)]);
    let listener: Listener = Box::new(Exhausted(listener));
    let mut listener_config = Config { listener: Some(listener), ..listener_config };
    let timeout = Duration::from_millis(200);
    (listener_config.timing.backoff_max, listener_config.timing.hello_timeout) = (timeout, timeout);
    let mut acceptor = Endpoint::start(listener_config);
    let mut dialler =
        Endpoint::start(encrypted_config(member(1), None, vec![dialled_peer(2, &address)]));
    dialler.expect_link(&mut acceptor).await;
    assert_eq!(acceptor.transport.refusal_counts(), [].into());
}
