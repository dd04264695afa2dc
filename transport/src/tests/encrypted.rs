//! Authentication and encryption: which secrets, keys and epochs are accepted, and that a man in
//! the middle cannot alter, replay or inject frames.

use super::*;
use crate::{DropReason, Error, Reachability, RefusalReason};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Starts member 2, which listens, with the given secrets.
async fn listening(secrets: &[u8]) -> (Endpoint, String) {
    let (listener, address) = bind_port().await;
    let two = config(member(2), Some(listener), vec![awaited_peer(1)]);
    (Endpoint::start(Config { security: encrypted(2, secrets), ..two }), address)
}

fn dialling(address: &str, secrets: &[u8]) -> Config {
    let one = config(member(1), None, vec![dialled_peer(2, address)]);
    Config { security: encrypted(1, secrets), ..one }
}

/// Waits until `two` has refused a connection for `reason`, and checks that neither member has
/// reported a peer as up.
async fn expect_refusal(two: &mut Endpoint, one: &mut Endpoint, reason: RefusalReason) {
    wait_until(|| two.transport.refusal_counts().contains_key(&reason)).await;
    assert!(one.inbound.is_empty() && two.inbound.is_empty(), "a peer is up");
}

#[tokio::test(start_paused = true)]
async fn members_with_secret_and_keys_connect() {
    let (mut two, address) = listening(&[1]).await;
    let mut one = Endpoint::start(dialling(&address, &[1]));
    one.expect_link(&mut two).await;
    one.exchange_messages(&mut two).await;
    assert_eq!(
        (one.peer(2).reached, two.peer(1).reached),
        (Reachability::Direct, Reachability::Inbound)
    );
    assert!(one.peer(2).lost.is_empty() && two.peer(1).lost.is_empty());
}

/// Returns the number of failed dials in the minute that follows five others.
async fn dials_in_sixth_minute(one: &Endpoint) -> u64 {
    tokio::time::sleep(Duration::from_mins(5)).await;
    let before = one.peer(2).dials_failed;
    tokio::time::sleep(Duration::from_mins(1)).await;
    one.peer(2).dials_failed - before
}

#[tokio::test(start_paused = true)]
async fn refused_dialler_slows_down_to_once_a_minute() {
    let (_two, address) = listening(&[1]).await;
    let other_secret = dialling(&address, &[2]);
    let unknown_peer = encrypted_config(member(3), None, vec![dialled_peer(2, &address)]);
    for config in [other_secret, unknown_peer] {
        assert_eq!(dials_in_sixth_minute(&Endpoint::start(config)).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn forwarder_to_stopped_peer_is_no_refusal() {
    let (mut listener, address) = bind_port().await;
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let one = Endpoint::start(dialling(&address, &[1]));
    assert!(dials_in_sixth_minute(&one).await >= 60);
}

#[tokio::test(start_paused = true)]
async fn new_key_closes_connection() {
    let (two, address) = listening(&[1]).await;
    let mut one = Endpoint::start(dialling(&address, &[1]));
    one.expect_up(two.me).await;
    let peer = Peer { key: Some(key_pair(9).public()), ..dialled_peer(2, &address) };
    one.transport.set_peers(vec![peer]).expect("valid peers");
    one.expect_down(two.me).await;
}

#[tokio::test(start_paused = true)]
async fn adjacent_rotation_steps_connect() {
    // Each pair is one step of a rotation: the new secret is added, moved to the front, and left
    // alone in the ring.
    for (first, second) in [(&[1][..], &[1, 2][..]), (&[1, 2], &[2, 1]), (&[2, 1], &[2])] {
        for (mine, other) in [(first, second), (second, first)] {
            let (mut two, address) = listening(other).await;
            let mut one = Endpoint::start(dialling(&address, mine));
            one.expect_link(&mut two).await;
            one.exchange_messages(&mut two).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn live_rotation_keeps_links_and_sessions() {
    let (listener, address) = bind_port().await;
    let hub = encrypted_config(member(2), Some(listener), vec![awaited_peer(1), awaited_peer(3)]);
    let spoke = |node, other, secrets: &[u8], seed| {
        let peers = vec![dialled_peer(2, &address), awaited_peer(other)];
        let (security, seed) = (encrypted(node, secrets), [seed; 32]);
        Endpoint::start(Config { security, seed, ..encrypted_config(member(node), None, peers) })
    };
    let mut hub = Endpoint::start(hub);
    let (mut one, mut three) = (spoke(1, 3, &[1], 1), spoke(3, 1, &[1], 3));
    one.expect_all_up(&[hub.me, three.me]).await;
    three.expect_all_up(&[hub.me, one.me]).await;
    hub.expect_all_up(&[one.me, three.me]).await;
    for secrets in [&[1, 2][..], &[2, 1], &[2]] {
        for end in [&one, &hub, &three] {
            end.transport.set_key_ring(ring(secrets)).expect("sealed");
        }
        one.exchange_messages(&mut hub).await;
        one.exchange_messages(&mut three).await;
    }
    three.transport.shutdown().await;
    one.expect_down(three.me).await;
    hub.expect_down(three.me).await;

    let mut three = spoke(3, 1, &[1], 4);
    expect_refusal(&mut hub, &mut three, RefusalReason::Secret).await;
    three.transport.set_key_ring(ring(&[2])).expect("sealed");
    three.expect_all_up(&[hub.me, one.me]).await;
    hub.expect_up(three.me).await;
    hub.exchange_messages(&mut three).await;
    // Member 1 may briefly have reported the earlier process of member 3 as up.
    let note = Bytes::from_static(b"through the hub");
    three.transport.send_control(NodeId(1), note.clone()).expect("a way");
    while one.next().await != (Inbound::Note { from: three.me, note: note.clone() }) {}
}

#[tokio::test(start_paused = true)]
async fn insecure_transport_rejects_key_ring() {
    let one = Endpoint::start(config(member(1), None, vec![awaited_peer(2)]));
    assert_eq!(one.transport.set_key_ring(ring(&[1])), Err(Error::Insecure));
}

#[tokio::test(start_paused = true)]
async fn wrong_secret_is_refused() {
    let (mut two, address) = listening(&[1]).await;
    let mut one = Endpoint::start(dialling(&address, &[2]));
    expect_refusal(&mut two, &mut one, RefusalReason::Secret).await;
}

#[tokio::test(start_paused = true)]
async fn wrong_cluster_is_refused() {
    let (mut two, address) = listening(&[1]).await;
    let other = Config { cluster: "other".to_owned(), ..dialling(&address, &[1]) };
    let mut one = Endpoint::start(other);
    expect_refusal(&mut two, &mut one, RefusalReason::Cluster).await;
}

#[tokio::test(start_paused = true)]
async fn wrong_key_is_refused() {
    let (mut two, address) = listening(&[1]).await;
    let stolen = Config { security: encrypted(3, &[1]), ..dialling(&address, &[1]) };
    let mut one = Endpoint::start(stolen);
    expect_refusal(&mut two, &mut one, RefusalReason::Key).await;
}

#[tokio::test(start_paused = true)]
async fn unknown_member_is_refused() {
    let (mut two, address) = listening(&[1]).await;
    let four = config(member(4), None, vec![dialled_peer(2, &address)]);
    let mut four = Endpoint::start(Config { security: encrypted(4, &[1]), ..four });
    expect_refusal(&mut two, &mut four, RefusalReason::Stranger).await;
}

#[tokio::test(start_paused = true)]
async fn wrong_member_at_address_is_refused() {
    // Member 3 listens at the address of member 2. It knows the secret, but has another id and key.
    let (listener, address) = bind_port().await;
    let three = config(member(3), Some(listener), vec![awaited_peer(1)]);
    let three = Endpoint::start(Config { security: encrypted(3, &[1]), ..three });
    let one = Endpoint::start(dialling(&address, &[1]));
    wait_until(|| one.peer(2).dials_failed > 0).await;
    assert!(three.transport.refusal_counts().contains_key(&RefusalReason::Destination));
    assert!(one.inbound.is_empty() && three.inbound.is_empty());
}

#[tokio::test(start_paused = true)]
async fn encrypted_and_insecure_refuse_each_other() {
    let (_two, address) = listening(&[1]).await;
    let insecure = Config { security: Security::Insecure, ..dialling(&address, &[1]) };
    let (listener, insecure_address) = bind_port().await;
    let _other = Endpoint::start(config(member(2), Some(listener), vec![awaited_peer(1)]));
    for config in [insecure, dialling(&insecure_address, &[1])] {
        let one = Endpoint::start(config);
        wait_until(|| one.transport.refusal_counts().contains_key(&RefusalReason::Security)).await;
        let error = one.peer(2).last_error.expect("an error");
        assert!(error.contains("insecure = true"), "{error}");
    }
}

/// Alters the bytes that the dialler sends, given the connection's number and the bytes' offset in
/// the stream.
type Tamper = fn(connection: usize, offset: usize, bytes: &mut Vec<u8>);

/// Starts a man-in-the-middle proxy to `address`. Returns the proxy's address and its connection
/// counter.
async fn start_proxy(address: String, tamper: Tamper) -> (String, Arc<AtomicUsize>) {
    let (mut listener, proxy_address) = bind_port().await;
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&connections);
    tokio::task::spawn(async move {
        loop {
            let (dialler, upstream) = intercept(&mut listener, &address).await;
            let number = counter.fetch_add(1, Ordering::SeqCst);
            let (mut from, mut back) = (dialler.reader, dialler.writer);
            let (mut responses, mut to) = (upstream.reader, upstream.writer);
            tokio::task::spawn(async move {
                let _ = tokio::io::copy(&mut responses, &mut back).await;
                let _ = back.shutdown().await;
            });
            tokio::task::spawn(async move {
                let (mut offset, mut buffer) = (0, [0; 4096]);
                while let Ok(read @ 1..) = from.read(&mut buffer).await {
                    let mut bytes = buffer[..read].to_vec();
                    tamper(number, offset, &mut bytes);
                    offset += read;
                    if to.write_all(&bytes).await.is_err() {
                        break;
                    }
                }
                let _ = to.shutdown().await;
            });
        }
    });
    (proxy_address, connections)
}

#[tokio::test(start_paused = true)]
async fn tampering_closes_only_that_connection() {
    let (mut two, address) = listening(&[1]).await;
    // Alter the first connection long after its handshake, and leave later connections intact.
    let (proxy_address, connections) = start_proxy(address, |connection, offset, bytes| {
        let target = 4000_usize;
        if connection == 0 && offset <= target && target < offset + bytes.len() {
            bytes[target - offset] ^= 1;
        }
    })
    .await;
    let mut one = Endpoint::start(dialling(&proxy_address, &[1]));
    one.expect_link(&mut two).await;
    let note = Bytes::from(vec![7; 8000]);
    one.transport.send_control(two.me.node, note.clone()).expect("up");
    two.expect_down(one.me).await;
    assert_eq!(two.peer(1).lost[&DropReason::Tampered], 1);
    two.expect_up(one.me).await;
    one.expect_down(two.me).await;
    one.expect_up(two.me).await;
    one.exchange_messages(&mut two).await;
    assert!(connections.load(Ordering::SeqCst) >= 2);
}

#[tokio::test(start_paused = true)]
async fn replayed_session_is_refused() {
    let (two, address) = listening(&[1]).await;
    // A proxy that records everything that an honest dialler sends.
    let (mut listener, recorder) = bind_port().await;
    let upstream = address.clone();
    let recording = tokio::task::spawn(async move {
        let (dialler, upstream) = intercept(&mut listener, &upstream).await;
        let (mut from, mut back) = (dialler.reader, dialler.writer);
        let (mut responses, mut to) = (upstream.reader, upstream.writer);
        tokio::task::spawn(async move { tokio::io::copy(&mut responses, &mut back).await });
        let (mut recorded, mut buffer) = (Vec::new(), [0; 4096]);
        while let Ok(read @ 1..) = from.read(&mut buffer).await {
            recorded.extend_from_slice(&buffer[..read]);
            to.write_all(&buffer[..read]).await.expect("open");
        }
        to.shutdown().await.expect("open");
        recorded
    });
    let mut two = two;
    let mut one = Endpoint::start(dialling(&recorder, &[1]));
    one.expect_link(&mut two).await;
    for _ in 0..8 {
        one.transport.send_control(two.me.node, Bytes::from_static(&[1; 64])).expect("up");
        assert!(matches!(two.next().await, Inbound::Note { .. }));
    }
    one.transport.shutdown().await;
    let recorded = with_timeout(recording).await.expect("recorded");
    two.expect_down(member(1)).await;
    let (mut raw, _) = RawPeer::connect_and_open(&address).await;
    raw.send_bytes(&recorded).await;
    assert_eq!(raw.next().await, None, "closed without a response");
    assert_eq!(two.transport.refusal_counts()[&RefusalReason::Secret], 1);
    assert!(two.inbound.is_empty(), "nothing else happened");
}

const ONE: Epoch = Epoch(0x0001_1234_5678_9abc);
const OTHER: Epoch = Epoch(0x0001_4321_5678_9abc);

/// Starts two members in the given epochs. The second member dials the first.
async fn start_pair(epochs: [Epoch; 2], security: fn(u64) -> Security) -> [Endpoint; 2] {
    let (listener, address) = bind_port().await;
    let [first, second] = epochs;
    let listener_config = config(member(1), Some(listener), vec![awaited_peer(2)]);
    let dialler_config = config(member(2), None, vec![dialled_peer(1, &address)]);
    [
        Endpoint::start(Config { epoch: first, security: security(1), ..listener_config }),
        Endpoint::start(Config { epoch: second, security: security(2), ..dialler_config }),
    ]
}

const SECURITY_MODES: [fn(u64) -> Security; 2] =
    [|_| Security::Insecure, |node| encrypted(node, &[1])];

#[tokio::test(start_paused = true)]
async fn different_epochs_are_refused() {
    for security in SECURITY_MODES {
        for epochs in [[ONE, Epoch::FIRST], [Epoch::FIRST, ONE], [ONE, OTHER]] {
            let [mut first, mut second] = start_pair(epochs, security).await;
            expect_refusal(&mut first, &mut second, RefusalReason::Epoch).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn equal_or_unassigned_epochs_connect() {
    for security in SECURITY_MODES {
        for epochs in [[ONE, ONE], [ONE, Epoch::UNASSIGNED], [Epoch::UNASSIGNED, Epoch::FIRST]] {
            let [mut first, mut second] = start_pair(epochs, security).await;
            first.expect_link(&mut second).await;
            first.exchange_messages(&mut second).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn member_connects_after_epoch_change() {
    for security in SECURITY_MODES {
        let [mut first, mut second] = start_pair([ONE, Epoch::FIRST], security).await;
        expect_refusal(&mut first, &mut second, RefusalReason::Epoch).await;
        second.transport.change_epoch(ONE);
        second.expect_link(&mut first).await;
    }
}
