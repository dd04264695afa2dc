//! Tests of members that have the usual directories, but a custom network and disk.

use crate::join::JoinOptions;
use crate::testing::{Cluster, Counter, TIMEOUT};
use crate::{Config, NodeBuilder, topology::Topology};

#[tokio::test]
async fn member_joins_and_restarts_with_custom_network_and_disk() {
    let machines = Cluster::<Counter>::new(2);
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join("cluster").join(name);
    Config::init(path(""), "local", Topology::from_addresses(["hub.test"])).unwrap();

    let env = machines.env(1);
    let builder = NodeBuilder::from_dir(path("node1")).unwrap().network(env.network).disk(env.disk);
    let founder = builder.form_at_once_if_new().open(Counter::default()).await.unwrap();
    let _ = founder.propose(5).await.unwrap();
    let ticket = founder.invite(None, TIMEOUT).await.unwrap();

    for _ in ["join", "restart"] {
        let env = machines.env(2);
        let options = JoinOptions::new(["hub.test"]).with_secret_file(path("node1/secrets"));
        let options = options.with_network(env.network).with_disk(env.disk).with_http("127.0.0.9");
        let builder = NodeBuilder::join(path("node2"), &ticket, options).await.unwrap();

        let node = builder.open(Counter::default()).await.unwrap();
        assert_eq!(node.with_request_timeout(TIMEOUT).read(|counter| counter.0).await, Ok(5));
        node.shutdown().await;
    }

    assert!(!path("node2/data").exists());
    let settings = std::fs::read_to_string(path("node2/holm.toml")).unwrap();
    assert!(settings.contains(r#"http = "127.0.0.9:7680""#), "{settings}");
}
