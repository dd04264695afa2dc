//! Members without a direct link reach each other through relays, on both insecure and encrypted
//! links.

use super::*;
use crate::{DropReason, Reachability};

type Configure = fn(MemberId, Option<Listener>, Vec<Peer>) -> Config;

const BOTH: [Configure; 2] = [config, encrypted_config];

/// Starts a hub, member 2, and the spokes 1 and 3, which only dial the hub. `adjust` modifies the
/// hub's configuration.
async fn hub_and_spokes(configure: Configure, adjust: fn(&mut Config)) -> [Endpoint; 3] {
    let (listener, address) = bind_port().await;
    let mut hub = configure(member(2), Some(listener), vec![awaited_peer(1), awaited_peer(3)]);
    adjust(&mut hub);
    let hub = Endpoint::start(hub);
    let spoke = |me, other| {
        let peers = vec![dialled_peer(2, &address), awaited_peer(other)];
        Endpoint::start(configure(member(me), None, peers))
    };
    [spoke(1, 3), hub, spoke(3, 1)]
}

#[tokio::test(start_paused = true)]
async fn dial_only_spokes_talk_through_hub() {
    for configure in BOTH {
        let [mut one, mut hub, mut three] = hub_and_spokes(configure, |_| ()).await;
        one.expect_all_up(&[hub.me, three.me]).await;
        three.expect_all_up(&[hub.me, one.me]).await;
        hub.expect_all_up(&[one.me, three.me]).await;
        one.exchange_messages(&mut three).await;
        one.exchange_messages(&mut hub).await;
        assert_eq!(one.peer(3).reached, Reachability::Via(NodeId(2)));
        assert_eq!(three.peer(1).reached, Reachability::Via(NodeId(2)));
        assert_eq!(hub.peer(1).reached, Reachability::Inbound);
        // The counters include three messages in each direction, and pings.
        for status in [one.peer(3), three.peer(1)] {
            assert!(status.sent.frames >= 3 && status.received.frames >= 3, "{status:?}");
            assert!(status.sent.bytes > 3 * 32 && status.received.bytes > 3 * 32, "{status:?}");
        }
        let note = Bytes::from_static(b"a note");
        one.transport.send_control(NodeId(3), note.clone()).expect("a route");
        assert_eq!(three.next().await, Inbound::Note { from: one.me, note });
        let links = |node: u64| {
            let matrix = three.transport.link_matrix();
            matrix.into_iter().find(|row| row.node == NodeId(node)).expect("known").links
        };
        assert_eq!(links(2), [NodeId(1), NodeId(3)].into());
        assert_eq!((links(1), links(3)), ([NodeId(2)].into(), [NodeId(2)].into()));
    }
}

#[tokio::test(start_paused = true)]
async fn fragmented_message_crosses_two_relays() {
    for configure in BOTH {
        let mut ends = chain(configure).await;
        let [one, .., four] = &mut ends[..] else { panic!("four") };
        assert_eq!(one.peer(4).reached, Reachability::Via(NodeId(2)));
        let data: Bytes = (0..=u8::MAX).cycle().take(3 << 20).collect();
        let (boot, number) = (holm_raft_core::Boot(1), holm_raft_core::RequestNumber(1));
        let mut message = one.message(four.me, 0);
        message.body = Body::Propose { boot, number, data };
        one.transport.send(message.clone()).expect("a route");
        assert!(four.next().await == Inbound::Message(message), "the message changed");
        four.exchange_messages(one).await;
    }
}

/// Spawns a proxy that forwards one connection to `address` until its task is aborted.
fn proxy(mut listener: Listener, address: String) -> tokio::task::JoinHandle<()> {
    tokio::task::spawn(async move {
        let (dialler, upstream) = intercept(&mut listener, &address).await;
        drop(listener);
        let [mut near, mut far] =
            [dialler, upstream].map(|it| tokio::io::join(it.reader, it.writer));
        let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
    })
}

#[tokio::test(start_paused = true)]
async fn direct_to_relay_failover_does_not_flap() {
    for configure in BOTH {
        let ((hub_port, hub_address), (port_3, address_3)) = (bind_port().await, bind_port().await);
        let mut hub = Endpoint::start(configure(
            member(2),
            Some(hub_port),
            vec![awaited_peer(1), awaited_peer(3)],
        ));
        let peers = vec![dialled_peer(2, &hub_address), awaited_peer(3)];
        let mut one = Endpoint::start(configure(member(1), None, peers));
        let peers = vec![dialled_peer(2, &hub_address), awaited_peer(1)];
        let mut three = Endpoint::start(configure(member(3), Some(port_3), peers));
        one.expect_all_up(&[hub.me, three.me]).await;
        three.expect_all_up(&[hub.me, one.me]).await;
        hub.expect_all_up(&[one.me, three.me]).await;
        let (proxy_port, proxy_address) = bind_port().await;
        let proxy = proxy(proxy_port, address_3);
        let peers = vec![dialled_peer(2, &hub_address), dialled_peer(3, &proxy_address)];
        one.transport.set_peers(peers).expect("valid peers");
        let routes =
            |one: &Endpoint, three: &Endpoint| [one.peer(3).reached, three.peer(1).reached];
        wait_until(|| routes(&one, &three) == [Reachability::Direct, Reachability::Inbound]).await;
        one.exchange_messages(&mut three).await;
        proxy.abort();
        wait_until(|| routes(&one, &three) == [Reachability::Via(NodeId(2)); 2]).await;
        one.exchange_messages(&mut three).await;
    }
}

#[tokio::test(start_paused = true)]
async fn relaying_off_provides_no_route() {
    let off = |config: &mut Config| config.relaying = Relaying::Off;
    let [mut one, mut hub, mut three] = hub_and_spokes(config, off).await;
    one.expect_up(hub.me).await;
    three.expect_up(hub.me).await;
    hub.expect_all_up(&[one.me, three.me]).await;
    // A message on the same connection proves that the records before it have been processed.
    for spoke in [&mut one, &mut three] {
        while spoke.transport.link_matrix().iter().all(|row| row.links.len() < 2) {
            hub.exchange_messages(spoke).await;
        }
    }
    let message = one.message(three.me, 1);
    assert_eq!(one.transport.send(message.clone()), Err(DropReason::NoLink));
    assert_eq!(one.peer(3).reached, Reachability::Not);
}

#[tokio::test(start_paused = true)]
async fn relay_shutdown_takes_its_routes_down() {
    for configure in BOTH {
        let [mut one, hub, mut three] = hub_and_spokes(configure, |_| ()).await;
        one.expect_all_up(&[hub.me, three.me]).await;
        three.expect_all_up(&[hub.me, one.me]).await;
        let gone = [hub.me, three.me];
        hub.transport.shutdown().await;
        let mut downs = vec![one.next().await, one.next().await];
        downs.sort_by_key(|down| format!("{down:?}"));
        assert_eq!(downs, gone.map(|peer| Inbound::Down { peer }));
        let message = one.message(three.me, 1);
        assert_eq!(one.transport.send(message.clone()), Err(DropReason::NoLink));
    }
}
