//! Misbehaving peers, on insecure and on encrypted links: garbage, replays, forged senders and
//! floods of records. The frame is dropped or the connection closed, and other peers are
//! unaffected.

use super::*;
use crate::relay::record;
use crate::wire::message;
use crate::{DropReason, Error, RefusalReason};
use std::collections::BTreeSet;

/// Starts member 2, which listens, and an honest member 1 that connects to it. Member 2 also
/// accepts member 3. Returns both members and the address of member 2.
async fn honest_pair() -> (Endpoint, Endpoint, String) {
    let (listener, address) = bind_port().await;
    let peers = vec![awaited_peer(1), awaited_peer(3)];
    let mut config_2 = config(member(2), Some(listener), peers);
    config_2.limits.frame_bytes_max = 64 << 10;
    config_2.limits.note_bytes_max = 1 << 10;
    let mut two = Endpoint::start(config_2);
    let mut one = Endpoint::start(config(member(1), None, vec![dialled_peer(2, &address)]));
    one.expect_link(&mut two).await;
    (one, two, address)
}

#[tokio::test(start_paused = true)]
async fn invalid_first_frame_is_refused_by_reason() {
    let (mut one, mut two, address) = honest_pair().await;
    let (three, to) = (member(3), two.me.node);
    let valid_hello = hello(CLUSTER, three.incarnation, 7);
    let frame = |from: u64, to, kind, body: &[u8]| {
        RawPeer::encode_plain(Header::new(kind, NodeId(from), to), body)
    };
    let with_crc = |mut bytes: BytesMut, offset: usize, value: u8| {
        bytes[offset] = value;
        let crc = crc32fast::hash(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    };
    let other_cluster = hello("other", three.incarnation, 7);
    let cases = [
        (RefusalReason::Garbage, BytesMut::from(&b"GET / HTTP/1.1\r\nHost: holm\r\n\r\n"[..])),
        (RefusalReason::Garbage, BytesMut::from(&[0xff; 64][..])),
        (RefusalReason::Garbage, BytesMut::from(&[0; 64][..])),
        (RefusalReason::Garbage, frame(3, to, FrameKind::Control, b"no hello")),
        (RefusalReason::Garbage, frame(3, to, FrameKind::Hello, b"holmpeer")),
        (RefusalReason::Cluster, frame(3, to, FrameKind::Hello, &other_cluster)),
        (RefusalReason::Destination, frame(3, NodeId(5), FrameKind::Hello, &valid_hello)),
        (RefusalReason::Stranger, frame(4, to, FrameKind::Hello, &valid_hello)),
        (RefusalReason::Stranger, frame(2, to, FrameKind::Hello, &valid_hello)),
        (RefusalReason::Version, with_crc(frame(3, to, FrameKind::Hello, &valid_hello), 8, 9)),
        (RefusalReason::Version, with_crc(frame(3, to, FrameKind::Hello, &valid_hello), 36 + 8, 9)),
    ];
    for (reason, bytes) in cases {
        let before = two.transport.refusal_counts().get(&reason).copied().unwrap_or_default();
        let (mut raw, _) = RawPeer::connect_and_open(&address).await;
        raw.send_bytes(&bytes).await;
        assert_eq!(raw.next().await, None, "closed without a response");
        assert_eq!(two.transport.refusal_counts()[&reason], before + 1, "{reason:?}");
    }
    assert_eq!(two.transport.refusal_counts().values().sum::<u64>(), 11);
    one.exchange_messages(&mut two).await;
    assert!(two.inbound.is_empty(), "nothing else happened");
}

#[tokio::test(start_paused = true)]
async fn dialler_of_other_cluster_is_refused() {
    let (listener, address) = bind_port().await;
    let two = Endpoint::start(config(member(2), Some(listener), vec![awaited_peer(1)]));
    let mut other = config(member(1), None, vec![dialled_peer(2, &address)]);
    other.cluster = "other".to_owned();
    let one = Endpoint::start(other);
    wait_until(|| one.transport.peers()[0].dials_failed > 0).await;
    let error = one.transport.peers()[0].last_error.clone().expect("an error");
    assert!(error.contains("see the peer's log"), "{error}");
    assert!(two.transport.refusal_counts()[&RefusalReason::Cluster] >= 1);
    assert!(one.inbound.is_empty() && two.inbound.is_empty());
}

#[tokio::test(start_paused = true)]
async fn oversized_frame_closes_only_its_link() {
    let (mut one, mut two, address) = honest_pair().await;
    let mut raw = RawPeer::connect_insecure(&address, member(3), 7, two.me).await;
    two.expect_up(member(3)).await;
    raw.send_bytes(&u32::MAX.to_le_bytes()).await;
    two.expect_down(member(3)).await;
    let status = &two.transport.peers()[1];
    assert_eq!(status.lost[&DropReason::Malformed], 1);
    assert!(status.last_error.as_deref().is_some_and(|error| error.contains("above the limit")));
    one.exchange_messages(&mut two).await;
}

#[tokio::test(start_paused = true)]
async fn spoofed_source_or_destination_is_dropped() {
    let (one, mut two, address) = honest_pair().await;
    let (three, to) = (member(3), two.me);
    let mut raw = RawPeer::connect_insecure(&address, three, 7, to).await;
    two.expect_up(three).await;
    let body = |from: MemberId, to: MemberId| {
        let mut out = BytesMut::new();
        let body = Body::HeartbeatAck { round: 1 };
        message::encode(&Message { from, to, term: Term(1), body }, &mut out);
        out
    };
    let earlier = MemberId::new(three.node, Incarnation(1));
    let earlier_to = MemberId::new(to.node, Incarnation(1));
    raw.send(one.me.node, to.node, FrameKind::Message, &body(one.me, to)).await;
    raw.send(one.me.node, to.node, FrameKind::Control, b"as another").await;
    raw.send(three.node, one.me.node, FrameKind::Control, b"to another").await;
    raw.send(three.node, one.me.node, FrameKind::Message, &body(three, one.me)).await;
    raw.send(three.node, to.node, FrameKind::Message, &body(earlier, to)).await;
    raw.send(three.node, to.node, FrameKind::Message, &body(three, earlier_to)).await;
    raw.send(three.node, to.node, FrameKind::Message, b"no message").await;
    raw.send(three.node, to.node, FrameKind::Ping, b"short").await;
    raw.send(three.node, to.node, FrameKind::Control, &[0; 1025]).await;
    raw.send(three.node, to.node, FrameKind::Message, &body(three, to)).await;
    let Inbound::Message(message) = two.next().await else { panic!("a message") };
    assert_eq!((message.from, message.to), (three, to), "only the last was right");
    let lost = &two.transport.peers()[1].lost;
    assert_eq!(lost[&DropReason::Misaddressed], 6);
    assert_eq!(lost[&DropReason::Malformed], 2);
    assert_eq!(lost[&DropReason::TooLong], 1);
}

#[tokio::test(start_paused = true)]
async fn second_hello_closes_connection() {
    let (_one, mut two, address) = honest_pair().await;
    let three = member(3);
    let mut raw = RawPeer::connect_insecure(&address, three, 7, two.me).await;
    two.expect_up(three).await;
    let second_hello = hello(CLUSTER, three.incarnation, 8);
    raw.send(three.node, two.me.node, FrameKind::Hello, &second_hello).await;
    two.expect_down(three).await;
}

#[tokio::test(start_paused = true)]
async fn idle_connections_evict_oldest_handshake() {
    let (listener, address) = bind_port().await;
    let mut config_2 = config(member(2), Some(listener), vec![awaited_peer(1)]);
    (config_2.limits.handshakes_max, config_2.limits.handshakes_per_address_max) = (2, 2);
    let mut two = Endpoint::start(config_2);
    let (mut first, _) = RawPeer::connect_and_open(&address).await;
    let _second = RawPeer::connect(&address).await;
    let _third = RawPeer::connect(&address).await;
    assert_eq!(first.next().await, None);
    assert_eq!(two.transport.refusal_counts()[&RefusalReason::Crowded], 1);
    let mut one = Endpoint::start(config(member(1), None, vec![dialled_peer(2, &address)]));
    one.expect_link(&mut two).await;
    one.exchange_messages(&mut two).await;
}

#[tokio::test(start_paused = true)]
async fn silent_connection_times_out() {
    let (listener, address) = bind_port().await;
    let mut config_2 = config(member(2), Some(listener), vec![awaited_peer(1)]);
    config_2.timing.hello_timeout = Duration::from_millis(20);
    let two = Endpoint::start(config_2);
    let (mut slow, _) = RawPeer::connect_and_open(&address).await;
    slow.send_bytes(&[60, 0]).await;
    assert_eq!(slow.next().await, None);
    assert_eq!(two.transport.refusal_counts()[&RefusalReason::Silent], 1);
}

#[tokio::test(start_paused = true)]
async fn invalid_config_is_rejected_with_hint() {
    let refused = |invalidate: fn(&mut Config)| {
        let mut config = config(member(1), None, vec![awaited_peer(2)]);
        invalidate(&mut config);
        Transport::start(config).expect_err("invalid")
    };
    assert_eq!(refused(|c| c.cluster.clear()), Error::Cluster { bytes: 0 });
    assert_eq!(refused(|c| c.cluster = "x".repeat(65)), Error::Cluster { bytes: 65 });
    assert_eq!(refused(|c| c.me = member(2)), Error::Myself { node: NodeId(2) });
    assert_eq!(refused(|c| c.peers.push(awaited_peer(2))), Error::Twice { node: NodeId(2) });
    assert_eq!(refused(|c| c.peers[0].dial = Dial::Dial), Error::NoAddress { node: NodeId(2) });
    let error = refused(|c| c.limits.queue_bytes_max = 1).to_string();
    assert!(error.starts_with("queue_bytes_max is 1; use at least message_bytes_max"), "{error}");
    let error = refused(|c| c.timing.keepalive_timeout = c.timing.keepalive_interval).to_string();
    assert_eq!(error, "keepalive_timeout is 500ms; use more than keepalive_interval");
}

/// Starts member 2, which listens, and an honest member 1 that connects to it, with encrypted
/// links. Member 2 also accepts member 3. Returns both members and the address of member 2.
async fn encrypted_honest_pair() -> (Endpoint, Endpoint, String) {
    let (listener, address) = bind_port().await;
    let mut two =
        encrypted_config(member(2), Some(listener), vec![awaited_peer(1), awaited_peer(3)]);
    two.limits.frame_bytes_max = 64 << 10;
    let mut two = Endpoint::start(two);
    let mut one =
        Endpoint::start(encrypted_config(member(1), None, vec![dialled_peer(2, &address)]));
    one.expect_link(&mut two).await;
    (one, two, address)
}

fn control_header(from: MemberId) -> Header {
    Header::new(FrameKind::Control, from.node, NodeId(2))
}

/// Produces the bytes that the hostile member sends after its handshake.
type Attack = fn(&mut RawPeer) -> Vec<u8>;

#[tokio::test(start_paused = true)]
async fn bad_encrypted_frame_closes_only_its_link() {
    let (log, _guard) = Log::capture();
    let (mut one, mut two, address) = encrypted_honest_pair().await;
    let three = member(3);
    let cases: [(&str, DropReason, Attack); 8] = [
        ("u32::MAX as a length", DropReason::Malformed, |_| u32::MAX.to_le_bytes().to_vec()),
        ("a length of nothing", DropReason::Malformed, |_| vec![0; 4]),
        ("a length just too long", DropReason::Malformed, |_| {
            (16_u32 << 20).to_le_bytes().to_vec()
        }),
        ("garbage", DropReason::Tampered, |_| [&60_u32.to_le_bytes()[..], &[0xa5; 60]].concat()),
        ("a checked frame", DropReason::Tampered, |_| {
            RawPeer::encode_plain(control_header(member(3)), &[7; 64]).to_vec()
        }),
        ("a frame twice", DropReason::Tampered, |raw| {
            let frame = raw.encode_frame(control_header(member(3)), b"once");
            [&frame[..], &frame].concat()
        }),
        ("a frame left out", DropReason::Tampered, |raw| {
            raw.encode_frame(control_header(member(3)), b"left out");
            raw.encode_frame(control_header(member(3)), b"after it")
        }),
        ("a changed bit", DropReason::Tampered, |raw| {
            let mut frame = raw.encode_frame(control_header(member(3)), b"changed");
            frame[40] ^= 1;
            frame
        }),
    ];
    let (mut malformed, mut tampered) = (0, 0);
    for (start_id, (name, reason, attack)) in (1..).zip(cases) {
        let mut raw = RawPeer::connect_encrypted(&address, three, start_id, two.me).await;
        two.expect_up(three).await;
        let bytes = attack(&mut raw);
        raw.send_bytes(&bytes).await;
        if name == "a frame twice" {
            let note = Bytes::from_static(b"once");
            assert_eq!(two.next().await, Inbound::Note { from: three, note });
        }
        two.expect_down(three).await;
        malformed += u64::from(reason == DropReason::Malformed);
        tampered += u64::from(reason == DropReason::Tampered);
        let lost = two.peer(3).lost;
        let found =
            [DropReason::Malformed, DropReason::Tampered].map(|error| lost.get(&error).copied());
        assert_eq!(found.map(Option::unwrap_or_default), [malformed, tampered], "{name}");
        assert!(
            two.peer(3).last_error.is_some_and(|error| error.contains("the peer sent")),
            "{name}"
        );
        one.exchange_messages(&mut two).await;
    }
    // Drops are logged at the counts 1 and 2 (malformed), and 1, 2 and 4 (tampered).
    assert_eq!(log.lines_with("reason=\"malformed\""), 2);
    assert_eq!(log.lines_with("reason=\"tampered\""), 3);
    assert!(one.inbound.is_empty() && two.inbound.is_empty(), "no other peer went up or down");
}

#[tokio::test(start_paused = true)]
async fn invalid_frames_are_dropped_and_logged() {
    let (log, _guard) = Log::capture();
    let (_one, mut two, address) = encrypted_honest_pair().await;
    let three = member(3);
    let mut raw = RawPeer::connect_encrypted(&address, three, 1, two.me).await;
    two.expect_up(three).await;
    for _ in 0..20 {
        raw.send(NodeId(1), NodeId(2), FrameKind::Control, b"as another").await;
        raw.send(three.node, NodeId(2), FrameKind::Ping, b"no number").await;
        raw.send(three.node, NodeId(2), FrameKind::Message, b"nothing that is a message").await;
        raw.send(three.node, NodeId(2), FrameKind::LinkState, b"no record").await;
    }
    raw.send(three.node, NodeId(2), FrameKind::Control, b"the last").await;
    let note = Bytes::from_static(b"the last");
    assert_eq!(two.next().await, Inbound::Note { from: three, note });
    let lost = two.peer(3).lost;
    assert_eq!((lost[&DropReason::Misaddressed], lost[&DropReason::Malformed]), (20, 60));
    for (reason, lines) in [("misaddressed", 5), ("malformed", 6)] {
        assert_eq!(log.lines_with(&format!("reason={reason:?}")), lines, "{reason}");
    }
    for each in ["malformed message", "a record"] {
        assert_eq!(log.lines_with(each), 0, "a line for each of them");
    }
}

#[tokio::test(start_paused = true)]
async fn member_cannot_forge_relayed_frames() {
    let (mut one, mut two, address) = encrypted_honest_pair().await;
    let three = member(3);
    let mut raw = RawPeer::connect_encrypted(&address, three, 1, two.me).await;
    two.expect_up(three).await;
    // Member 3 pretends to relay frames from member 1, but does not have member 1's session keys.
    let body = [&[7; 16][..], &[FrameKind::Control.code(), 0], b"as another", &[0; 16]].concat();
    for source in [1, 2, 3, 9] {
        raw.send(NodeId(source), NodeId(2), FrameKind::Relayed, &body).await;
        raw.send(NodeId(source), NodeId(2), FrameKind::RelayHandshake, &body).await;
    }
    // Member 3 also sends frames to be relayed, with forged or nonexistent members.
    for (source, destination) in [(9, 1), (3, 9), (2, 1)] {
        raw.send(NodeId(source), NodeId(destination), FrameKind::Relayed, &body).await;
    }
    raw.send(three.node, NodeId(2), FrameKind::Control, b"the last").await;
    let note = Bytes::from_static(b"the last");
    assert_eq!(two.next().await, Inbound::Note { from: three, note }, "nothing else came");
    assert_eq!(two.peer(1).lost, [(DropReason::NoSession, 1)].into());
    // No session with member 3 exists either. Members 2 and 9 are invalid sources, which accounts
    // for two relayed frames and two handshake frames. The last three frames have no hops left.
    let lost = two.peer(3).lost;
    assert_eq!((lost[&DropReason::NoSession], lost[&DropReason::Misaddressed]), (1, 4));
    assert_eq!(lost[&DropReason::HopsUsedUp], 3);
    one.exchange_messages(&mut two).await;
}

#[tokio::test(start_paused = true)]
async fn replay_into_later_connection_fails() {
    // The number of bytes that the dialler sends during its handshake: two unencrypted frames.
    const HANDSHAKE: usize = 36 + 100 + 36 + 112;
    let (listener, address) = bind_port().await;
    let mut two =
        Endpoint::start(encrypted_config(member(2), Some(listener), vec![awaited_peer(1)]));
    let (mut proxy, proxy_address) = bind_port().await;
    // A proxy that records the first connection, and replays it inside the second.
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    tokio::task::spawn(async move {
        let mut recorded = Vec::new();
        for connection in 0.. {
            let (dialler, upstream) = intercept(&mut proxy, &address).await;
            let (mut from, mut back) = (dialler.reader, dialler.writer);
            let (mut responses, mut to) = (upstream.reader, upstream.writer);
            tokio::task::spawn(async move { tokio::io::copy(&mut responses, &mut back).await });
            let (mut forwarded, mut buffer) = (0, [0; HANDSHAKE]);
            while forwarded < HANDSHAKE {
                let read = from.read(&mut buffer[forwarded..]).await.expect("a handshake");
                to.write_all(&buffer[forwarded..forwarded + read]).await.expect("open");
                forwarded += read;
            }
            if connection == 1 {
                to.write_all(&recorded).await.expect("open");
            }
            let mut buffer = [0; 4096];
            loop {
                let read = tokio::select! {
                    read = from.read(&mut buffer) => read.unwrap_or(0),
                    _ = &mut stopped, if connection == 0 => 0,
                };
                recorded.extend_from_slice(&buffer[..read]);
                if read == 0 || to.write_all(&buffer[..read]).await.is_err() {
                    break;
                }
            }
            let _ = to.shutdown().await;
        }
    });
    let mut one =
        Endpoint::start(encrypted_config(member(1), None, vec![dialled_peer(2, &proxy_address)]));
    one.expect_link(&mut two).await;
    let note = Bytes::from(vec![5; 512]);
    for _ in 0..8 {
        one.transport.send_control(two.me.node, note.clone()).expect("up");
        assert_eq!(two.next().await, Inbound::Note { from: one.me, note: note.clone() });
    }
    stop.send(()).expect("it is at work");
    // The first connection ends normally, the second ends on the replayed bytes, and the third is
    // untouched.
    for lost in [0, 1] {
        two.expect_down(one.me).await;
        assert_eq!(two.peer(1).lost.get(&DropReason::Tampered).copied().unwrap_or_default(), lost);
        two.expect_up(one.me).await;
    }
    assert!(two.inbound.is_empty(), "no message was delivered twice");
}

#[tokio::test(start_paused = true)]
async fn record_flood_is_bounded() {
    let (mut one, mut two, address) = encrypted_honest_pair().await;
    let three = member(3);
    let mut raw = RawPeer::connect_encrypted(&address, three, 1, two.me).await;
    two.expect_up(three).await;
    let sent_before = one.peer(2).received.frames;
    let mut bytes = Vec::new();
    for number in 0..5000 {
        let record = |node: u64, other: u64| {
            let mut out = BytesMut::new();
            let neighbours: BTreeSet<_> = [NodeId(2), NodeId(20 + other)].into();
            let (node, incarnation) = (NodeId(node), Incarnation(node * 100));
            let (start_id, relaying, age) = (1, Relaying::On, record::Age(0));
            record::LinkStateRecord {
                node,
                incarnation,
                start_id,
                sequence: number,
                relaying,
                neighbours,
                age,
            }
            .encode(&mut out);
            out
        };
        let route = Header::new(FrameKind::LinkState, three.node, NodeId(2));
        // Send records about the hostile member itself, about member 1, and about nonexistent
        // members.
        for node in [3, 1, 1000 + number] {
            bytes.extend(raw.encode_frame(route, &record(node, number % 3)));
        }
    }
    bytes.extend(raw.encode_frame(control_header(three), b"the last"));
    let sending = async {
        raw.send_bytes(&bytes).await;
        // Read the responses, so that member 2 never blocks on this connection.
        while let Some(frame) = raw.next().await {
            assert_ne!(frame.header.kind, FrameKind::Close);
        }
    };
    tokio::select! {
        () = sending => panic!("the connection ended"),
        next = two.next() => {
            let note = Bytes::from_static(b"the last");
            assert_eq!(next, Inbound::Note { from: three, note });
        }
    }
    assert_eq!(two.peer(3).lost[&DropReason::Misaddressed], 5000);
    let rows: Vec<_> = two.transport.link_matrix().into_iter().map(|row| row.node).collect();
    assert_eq!(rows, [1, 2, 3].map(NodeId), "one record a member");
    one.exchange_messages(&mut two).await;
    // Member 2 rate-limits forwarding, so member 1 receives far fewer than ten thousand records.
    let received = one.peer(2).received.frames - sent_before;
    assert!(received < 2000, "{received} frames");
    assert!(one.inbound.is_empty() && two.inbound.is_empty());
}

#[tokio::test(start_paused = true)]
async fn relaying_stops_at_hop_limit() {
    // The links form the chain 1, 2, 3, 4, so frames from 1 to 4 need two relays.
    for (hops_max, arrives) in [(2, true), (1, false)] {
        let configure = |me, listener, peers| {
            let mut config = config(me, listener, peers);
            config.limits.hops_max = Some(hops_max);
            config
        };
        let mut ends = chain(configure).await;
        let [one, two, three, four] = &mut ends[..] else { panic!("four") };
        one.exchange_messages(three).await;
        let message = one.message(four.me, 1);
        one.transport.send(message.clone()).expect("a route");
        if arrives {
            assert_eq!(four.next().await, Inbound::Message(message));
            continue;
        }
        wait_until(|| three.peer(2).lost.contains_key(&DropReason::HopsUsedUp)).await;
        assert!(
            !two.peer(1).lost.contains_key(&DropReason::HopsUsedUp),
            "the first relay passed it on"
        );
        assert!(four.inbound.is_empty());
    }
}
