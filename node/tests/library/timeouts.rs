//! The builder's options for timeouts and priority, and their announcement to the peers.

use crate::support::Counter;
use holm::{Config, Node, OpenError};
use std::time::Duration;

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
