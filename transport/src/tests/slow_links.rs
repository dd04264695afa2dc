//! Long and thin links, slow name lookups, and idle traffic. The tests run in virtual time, on an
//! in-memory network whose buffers are unlimited, like those of a proxy.

use super::*;
use crate::memory_network::{MemoryNetwork, Shape};
use crate::{Adaptation, Caller, request_as_non_member};
use std::collections::BTreeMap;
use tokio::time::{Instant, sleep, timeout};

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

const LAN: Shape = Shape::LAN;
const THIN: Shape =
    Shape { round_trip: Duration::from_millis(60), bytes_per_second: 32_000, ..LAN };
const SATELLITE: Shape =
    Shape { round_trip: Duration::from_millis(600), bytes_per_second: 12_500_000, ..LAN };

/// A hub, member 1, and the spokes 2, 3 and so on, which dial the hub.
struct Star {
    /// The members, by their node ids.
    ends: BTreeMap<u64, Endpoint>,
    network: MemoryNetwork,
}

impl Star {
    async fn start(
        shapes: &[Shape],
        configure: fn(MemberId, Option<Listener>, Vec<Peer>) -> Config,
    ) -> Self {
        let nodes = 1..=shapes.len() as u64 + 1;
        let peers = |me| {
            let others = nodes.clone().filter(|node| *node != me);
            let peer = |node| if node == 1 { dialled_peer(1, "hub") } else { awaited_peer(node) };
            configure(member(me), None, others.map(peer).collect())
        };
        let network = MemoryNetwork::default();
        let listener = Some(network.attach(1).listen("hub").await.expect("a free address"));
        let mut ends = BTreeMap::from([(1, Endpoint::start(Config { listener, ..peers(1) }))]);
        for (node, shape) in (2..).zip(shapes) {
            network.set_shape(node, *shape);
            let config = Config { network: network.attach(node), ..peers(node) };
            ends.insert(node, Endpoint::start(config));
        }
        Self { ends, network }
    }

    /// Starts the members with encrypted links, and waits until all have reached each other.
    async fn connected(shapes: &[Shape]) -> Self {
        let mut star = Self::start(shapes, encrypted_config).await;
        star.expect_all_up().await;
        star
    }

    async fn expect_all_up(&mut self) {
        let members: Vec<_> = self.ends.values().map(|end| end.me).collect();
        for end in self.ends.values_mut() {
            let others: Vec<_> = members.iter().copied().filter(|other| *other != end.me).collect();
            end.expect_all_up(&others).await;
        }
    }

    fn end(&mut self, node: u64) -> &mut Endpoint {
        self.ends.get_mut(&node).expect("a member")
    }

    fn send_data(&mut self, from: u64, to: u64, bytes: usize) {
        let (boot, number) = (holm_raft_core::Boot(1), holm_raft_core::RequestNumber(1));
        let body = Body::Propose { boot, number, data: vec![7; bytes].into() };
        let message = Message { body, ..self.end(from).message(member(to), 0) };
        self.end(from).transport.send(message).expect("a route");
    }

    /// Sends a message of `bytes` bytes, and a heartbeat every 100 ms until the message arrives.
    /// Returns the duration of the transfer, and the highest latency of a heartbeat.
    async fn transfer(&mut self, from: u64, to: u64, bytes: usize) -> (Duration, Duration) {
        let (started_at, mut latency) = (Instant::now(), Duration::ZERO);
        self.send_data(from, to, bytes);
        for round in 0.. {
            assert!(round < 3_000, "the message did not arrive");
            let heartbeat = self.end(from).message(member(to), round);
            self.end(from).transport.send(heartbeat).expect("a route");
            let sent_at = |round: u64| started_at + MILLI * 100 * round.try_into().unwrap();
            let inbound = &mut self.end(to).inbound;
            while let Ok(event) = tokio::time::timeout_at(sent_at(round + 1), inbound.recv()).await
            {
                match event {
                    Some(Inbound::Message(Message {
                        body: Body::HeartbeatAck { round }, ..
                    })) => {
                        latency = latency.max(sent_at(round).elapsed());
                    }
                    Some(Inbound::Message(_)) => {
                        // Heartbeats that are still in flight have waited this long so far.
                        return (started_at.elapsed(), latency.max(self.settle(to, sent_at).await));
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
        unreachable!("the rounds are limited")
    }

    /// Receives the remaining heartbeats at member `to`, and returns their highest latency.
    async fn settle(&mut self, to: u64, sent_at: impl Fn(u64) -> Instant) -> Duration {
        let mut latency = Duration::ZERO;
        while let Ok(event) = timeout(SECOND * 3, self.end(to).inbound.recv()).await {
            let Some(Inbound::Message(Message { body: Body::HeartbeatAck { round }, .. })) = event
            else {
                panic!("{event:?}")
            };
            latency = latency.max(sent_at(round).elapsed());
        }
        latency
    }
}

#[tokio::test(start_paused = true)]
async fn long_links_connect_and_are_measured() {
    for round_trip in [SATELLITE.round_trip, SECOND * 2] {
        let mut star = Star::connected(&[Shape { round_trip, ..LAN }; 2]).await;
        sleep(SECOND * 60).await;
        for (peer, expected) in [(1, round_trip), (3, round_trip * 2)] {
            let measured = star.end(2).transport.round_trip(NodeId(peer)).expect("reachable");
            assert!(measured.abs_diff(expected) < MILLI * 10, "{measured:?} to {peer}");
        }
        assert!(star.ends.values().all(|end| end.inbound.is_empty()), "no peer went down");
    }
}

#[tokio::test(start_paused = true)]
async fn small_window_fills_thin_link() {
    for round_trip in (40..=100).step_by(4).map(Duration::from_millis) {
        let mut star = Star::connected(&[Shape { round_trip, ..THIN }]).await;
        let (time, _) = star.transfer(2, 1, 64_000).await;
        assert!(time < SECOND * 2 * 13 / 10, "{time:?} at a round trip of {round_trip:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_lookup_connects_unless_disabled() {
    let slow = [Shape { lookup: SECOND * 5, ..LAN }];
    Star::connected(&slow).await;
    let mut star = Star::start(&slow, config).await;
    star.end(2).transport.set_adaptation(Adaptation::Off);
    assert!(timeout(SECOND * 60, star.end(2).inbound.recv()).await.is_err());
    let error = star.end(2).peer(1).last_error.expect("a failed dial");
    assert_eq!(error, "resolving and connecting to hub took longer than 1s");
}

#[tokio::test(start_paused = true)]
async fn new_address_loses_no_message_on_long_link() {
    let mut star = Star::connected(&[SATELLITE]).await;
    star.network.add_alias("moved", "hub");
    star.ends[&2].transport.set_peers(vec![dialled_peer(1, "moved")]).expect("valid peers");
    // Messages are in flight in both directions during the whole change of connections.
    let (rounds, directions) = (0..100, [(1, 2), (2, 1)]);
    for round in rounds.clone() {
        for (from, to) in directions {
            let sender = &star.ends[&from];
            sender.transport.send(sender.message(member(to), round)).expect("a link");
        }
        sleep(50 * MILLI).await;
    }
    for (from, to) in directions {
        for round in rounds.clone() {
            let message = Inbound::Message(star.ends[&from].message(member(to), round));
            assert_eq!(star.end(to).next().await, message);
        }
    }
    assert_eq!(star.ends[&1].peer(2).duplicates, 1, "the connection was replaced");
}

#[tokio::test(start_paused = true)]
async fn end_of_partition_is_noticed_quickly() {
    let mut star = Star::start(&[Shape { lookup: SECOND * 3_600, ..LAN }], config).await;
    sleep(SECOND * 100).await;
    star.network.set_shape(2, LAN);
    timeout(MILLI * 2_100, star.expect_all_up()).await.expect("one timeout and one backoff");
}

#[tokio::test(start_paused = true)]
async fn non_member_request_crosses_slow_link() {
    let mut star = Star::start(&[Shape { round_trip: SECOND * 2, ..LAN }], encrypted_config).await;
    let network = star.network.attach(2);
    let mut requests = star.end(1).transport.accept_non_member_requests();
    tokio::task::spawn(async move {
        let request = requests.recv().await.expect("a request");
        request.reply.send(request.question).expect("the caller waits");
    });
    let (cluster, security) = (CLUSTER.to_owned(), encrypted(9, &[1]));
    let caller = Caller { cluster, me: member(9), security, seed: [9; 32] };
    let request = |failures| {
        let timing = Timing::default().after_failures(failures);
        request_as_non_member(&*network, "hub", caller.clone(), b"echo", timing)
    };
    assert_eq!(request(0).await.expect_err("too slow").why, "connecting timed out after 1s");
    assert_eq!(request(2).await.expect("a response").answer, b"echo"[..]);
}

#[tokio::test(start_paused = true)]
async fn heartbeats_overtake_data_on_thin_link() {
    // Directly, through a relay in front of the thin link, and through a relay behind it.
    for (from, to) in [(1, 3), (2, 3), (3, 2)] {
        let mut star = Star::connected(&[LAN, THIN]).await;
        let (duration, latency) = star.transfer(from, to, 320_000).await;
        assert!(duration < SECOND * 13, "{from} to {to}: 10 s of data took {duration:?}");
        assert!(latency < MILLI * 250, "{from} to {to}: a heartbeat took {latency:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn window_fills_long_fast_link() {
    let shape = Shape { bytes_per_second: 1_250_000, ..SATELLITE };
    let mut star = Star::start(&[shape], config).await;
    star.expect_all_up().await;
    let (duration, _) = star.transfer(1, 2, 25_000_000).await;
    assert!(duration < SECOND * 25, "20 s of data took {duration:?}");
    let estimate = star.end(1).transport.path_estimate(NodeId(2)).expect("reachable");
    let rate = estimate.bytes_per_second.expect("measured");
    assert!(
        rate.abs_diff(1_250_000) < 250_000 && estimate.window_bytes > 1_500_000,
        "{estimate:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn window_keeps_up_with_slow_start() {
    let mut shape = Shape { bytes_per_second: 20_000, ..SATELLITE };
    let mut star = Star::start(&[shape], config).await;
    star.expect_all_up().await;
    let network = star.network.clone();
    tokio::task::spawn(async move {
        // The rate grows by about 60 % in each round trip, to 5 MB/s after 7 s.
        for _ in 0..72 {
            sleep(MILLI * 100).await;
            shape.bytes_per_second += shape.bytes_per_second / 25 * 2;
            network.set_shape(2, shape);
        }
    });
    let (duration, _) = star.transfer(1, 2, 10_000_000).await;
    assert!(duration < SECOND * 11, "{duration:?}");
}

#[tokio::test(start_paused = true)]
async fn window_recovers_after_route_lengthens() {
    let mut star = Star::connected(&[THIN]).await;
    let network = star.network.clone();
    tokio::task::spawn(async move {
        sleep(SECOND * 2).await;
        network.set_shape(2, Shape { round_trip: SATELLITE.round_trip, ..THIN });
    });
    let (duration, _) = star.transfer(1, 2, 1_000_000).await;
    assert!(duration < SECOND * 50, "31 s of data took {duration:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_destination_does_not_block_others() {
    let mut star = Star::connected(&[LAN, THIN, LAN]).await;
    star.send_data(2, 3, 1_000_000);
    let (duration, _) = star.transfer(2, 4, 1_000_000).await;
    assert!(duration < SECOND, "{duration:?}");
    let urgent = Bytes::from_static(b"urgent");
    star.end(2).transport.send_urgent_control(NodeId(3), urgent.clone()).expect("a route");
    assert_eq!(star.end(3).next().await, Inbound::Note { from: member(2), note: urgent });
    sleep(SECOND).await;
    let progress = |star: &mut Star| {
        let [sender, receiver] = [(2, 3), (3, 2)].map(|(me, peer)| {
            star.end(me).transport.path_estimate(NodeId(peer)).expect("reachable")
        });
        (sender.is_sending, receiver.is_receiving)
    };
    assert_eq!(progress(&mut star), (true, true));
    assert!(matches!(star.end(3).next().await, Inbound::Message(_)));
    sleep(SECOND).await;
    assert_eq!(progress(&mut star), (false, false));
}

#[tokio::test(start_paused = true)]
async fn idle_spoke_receives_few_bytes() {
    let mut star = Star::start(&[LAN; 24], config).await;
    star.expect_all_up().await;
    sleep(SECOND * 15).await;
    let before = star.network.received_bytes(2);
    sleep(SECOND * 100).await;
    let bytes_per_second = (star.network.received_bytes(2) - before) / 100;
    assert!(bytes_per_second < 250, "{bytes_per_second}");
    assert!(star.ends.values().all(|end| end.inbound.is_empty()), "no peer went down");
}

#[tokio::test(start_paused = true)]
async fn snapshot_and_control_messages_share_thin_route() {
    let mut star = Star::connected(&[THIN, LAN]).await;
    let meta = holm_raft_core::SnapshotMeta::default();
    let data = vec![7; 10_000].into();
    let chunk = holm_raft_core::Chunk { meta, length: 10_000, checksum: 7, offset: 0, data };
    let chunk = Message { body: Body::Snapshot(chunk.into()), ..star.end(2).message(member(3), 0) };

    let sender = &star.end(2).transport;
    for _ in 0..100 {
        sender.send_control(NodeId(3), vec![7; 1_000].into()).expect("a route");
        sender.send(chunk.clone()).expect("a route");
    }

    let mut chunks = 0;
    for _ in 0..55 {
        if let Inbound::Message(_) = star.end(3).next().await {
            chunks += 1;
        }
    }
    assert_eq!(chunks, 5, "a chunk is as large as ten control messages");
}

#[tokio::test(start_paused = true)]
async fn backlog_marks_only_its_route_as_congested() {
    let mut star = Star::connected(&[LAN, THIN, LAN]).await;
    let congestion = |star: &Star| {
        let estimate = |peer| star.ends[&2].transport.path_estimate(NodeId(peer));
        [3, 4].map(|peer| estimate(peer).expect("reachable").is_congested)
    };

    for _ in 0..100 {
        star.send_data(2, 3, 1_000);
        star.send_data(2, 4, 1_000);
    }
    sleep(SECOND).await;
    assert_eq!(congestion(&star), [true, false]);

    for _ in 0..100 {
        star.end(3).next().await;
    }
    assert_eq!(congestion(&star), [true, false], "the queue has only just emptied");

    sleep(SECOND * 5).await;
    assert_eq!(congestion(&star), [false, false]);
}
