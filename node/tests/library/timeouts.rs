//! The builder's options for timeouts and priority, their announcement to the peers, and calls on
//! a thin link.

use crate::support::Counter;
use holm::members::MembershipError;
use holm::store::{Command, Store};
use holm::{Config, Node, OpenError};
use holm_runtime::handle::NodeInternals;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

#[tokio::test]
async fn peers_learn_timeouts_and_priorities() {
    let mut nodes = Vec::new();
    for mut config in Config::local_cluster(3).await.unwrap() {
        let node = u8::try_from(config.node).unwrap();
        config.election_ticks = 20 + u32::from(node);
        let builder = Node::builder(config).priority(10 * node).adaptive_timeouts(node != 3);
        nodes.push(builder.open(Counter(0)).await.unwrap());
    }
    let announced = || {
        let peers = nodes[0].timeouts().peers.into_iter();
        peers
            .filter_map(|peer| peer.priority.zip(peer.base_election_timeout_ms))
            .collect::<Vec<_>>()
    };
    let both_announced = async {
        while announced().len() < 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), both_announced).await.unwrap();
    assert_eq!(announced(), [(20, 220), (30, 230)]);
    let fixed = nodes[2].timeouts();
    assert_eq!((fixed.adaptive, fixed.election_timeout_ms, fixed.heartbeat_ms), (false, 230, 30));
    assert!(nodes[0].timeouts().adaptive);
}

#[tokio::test]
async fn priority_above_100_is_rejected() {
    let config = Config::local_cluster(1).await.unwrap().remove(0);
    let result = Node::builder(config).priority(101).open(Counter(0)).await;
    let Err(OpenError::Config(message)) = result else { panic!("the member must not start") };
    assert_eq!(message, "priority is 101; use 0 to 100");
}

/// Returns the address of a forwarder to `target` that carries about 32 kB/s in each direction.
async fn thin_link(target: String) -> String {
    async fn carry(mut source: OwnedReadHalf, mut sink: OwnedWriteHalf) -> std::io::Result<()> {
        let mut buffer = [0; 1_024];
        while let bytes @ 1.. = source.read(&mut buffer).await? {
            tokio::time::sleep(Duration::from_secs(bytes as u64) / 32_000).await;
            sink.write_all(&buffer[..bytes]).await?;
        }
        Ok(())
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let (Ok((near, _)), Ok(far)) =
            (listener.accept().await, TcpStream::connect(&target).await)
        {
            let (near, far) = (near.into_split(), far.into_split());
            tokio::spawn(carry(near.0, far.1));
            tokio::spawn(carry(far.0, near.1));
        }
    });
    address
}

#[tokio::test]
async fn calls_overtake_large_value_on_thin_link() {
    let configs = Config::local_cluster(2).await.unwrap();
    let (mut topology, mut nodes) = (configs[0].topology.clone(), Vec::new());
    for member in &mut topology.members {
        member.address = Some(thin_link(member.address.take().unwrap()).await);
    }
    for mut config in configs {
        // An election on a busy machine would end the transfer.
        (config.topology, config.election_ticks) = (topology.clone(), 60);
        nodes.push(Node::open(config, Store::default()).await.unwrap());
    }
    nodes[0].members().await.unwrap();
    nodes.sort_by_key(|node| node.status_now().leader != Some(node.id()));
    let [leader, follower] = &nodes[..] else { unreachable!() };
    let (last, value) = (leader.status_now().last, vec![7; 1_000_000].into());
    let calls = async {
        leader.status().wait_for(|status| status.last > last).await.unwrap();
        let timeout = Duration::from_secs(10);
        leader.remote_status(follower.id(), timeout).await.unwrap();
        follower.remote_status(leader.id(), timeout).await.unwrap();
        let refusal = follower.transfer(Some(9)).await.unwrap_err();
        assert!(matches!(refusal, MembershipError::Refused(_)), "{refusal}");
    };
    let put = Command::Put { key: "large".into(), value, expect: None };
    tokio::select! {
        result = leader.propose(put) => panic!("the value needs 30 s: {:?}", result.map(drop)),
        () = calls => (),
    }
}
