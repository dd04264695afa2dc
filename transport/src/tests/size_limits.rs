//! Members whose frame and relay queue sizes differ.

use super::*;
use crate::Adaptation;
use crate::path::limits::SizeLimits;
use holm_raft_core::{Boot, RequestNumber};

const SMALL_FRAME_BYTES: usize = 4 << 10;
const LARGE_FRAME_BYTES: usize = 1 << 20;
const COMMAND_BYTES: usize = 900_000;

fn large_message(from: &Endpoint, to: MemberId) -> Message {
    let data = vec![7; COMMAND_BYTES].into();
    let body = Body::Propose { boot: Boot(1), number: RequestNumber(1), data };
    Message { body, ..from.message(to, 0) }
}

/// Starts member 1, which fills its frames and waits for member 2. Also returns its address.
async fn start_acceptor(frame_bytes_max: usize) -> (Endpoint, String) {
    let (listener, address) = bind_port().await;
    let mut config = config(member(1), Some(listener), vec![awaited_peer(2)]);
    config.limits.frame_bytes_max = frame_bytes_max;

    let end = Endpoint::start(config);
    end.transport.set_adaptation(Adaptation::Off);
    (end, address)
}

/// Sends member 2 a large message. Returns the size of its first frame, rounded up to KiB.
async fn first_frame_kibibytes(one: &Endpoint, two: &mut RawPeer) -> usize {
    one.transport.send(large_message(one, member(2))).expect("a link");
    two.next_non_routine().await.expect("a frame").body.len().div_ceil(1 << 10)
}

#[tokio::test(start_paused = true)]
async fn route_uses_limits_of_smallest_member() {
    for small in 1..=4 {
        let configure = |me, listener, peers| {
            let mut config = encrypted_config(me, listener, peers);
            config.limits.frame_bytes_max = LARGE_FRAME_BYTES;
            if me == member(small) {
                config.limits.frame_bytes_max = SMALL_FRAME_BYTES;
                config.limits.relay_queue_bytes_max = 64 << 10;
            }
            config
        };
        let mut ends = chain(configure).await;
        wait_until(|| (2..=4).all(|node| ends[0].peer(node).round_trip.is_some())).await;

        let message = large_message(&ends[0], member(4));
        ends[0].transport.send(message.clone()).expect("a route");
        assert!(ends[3].next().await == Inbound::Message(message), "member {small} is small");

        let received = ends[3].peer(1).received;
        assert!(received.bytes / received.frames < SMALL_FRAME_BYTES as u64, "{received:?}");
        let window = ends[0].transport.path_estimate(NodeId(4)).expect("a route").window_bytes;
        assert_eq!(window == 64 << 10, small != 4, "the destination's queue does not matter");
    }
}

#[tokio::test(start_paused = true)]
async fn link_uses_smaller_frame_limit() {
    let (mut one, address) = start_acceptor(512 << 10).await;
    for (frame_bytes, expected) in [(SMALL_FRAME_BYTES, 4), (LARGE_FRAME_BYTES, 512)] {
        let mut two = RawPeer::connect_insecure(&address, member(2), 7, one.me).await;
        one.expect_up(member(2)).await;

        let ping = SizeLimits { frame_bytes, relay_queue_bytes: 4 << 20 }.encode_ping(0);
        two.send(NodeId(2), NodeId(1), FrameKind::Ping, &ping.to_le_bytes()).await;
        assert_eq!(two.next_non_routine().await.expect("a pong").body, ping.to_le_bytes()[..]);
        assert_eq!(first_frame_kibibytes(&one, &mut two).await, expected);

        drop(two);
        one.expect_down(member(2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn larger_frame_before_first_ping_is_accepted() {
    let (mut one, address) = start_acceptor(SMALL_FRAME_BYTES).await;
    let mut two = RawPeer::connect_insecure(&address, member(2), 7, one.me).await;
    one.expect_up(member(2)).await;

    let note = Bytes::from(vec![7; 10 * SMALL_FRAME_BYTES]);
    two.send(NodeId(2), NodeId(1), FrameKind::Control, &note).await;
    assert!(one.next().await == Inbound::Note { from: member(2), note });
}
