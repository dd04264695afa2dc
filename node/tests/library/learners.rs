//! Members that join as learners: quorums, the first use of a feature, and store limits.

use holm::config::{KeyPair, Security, Start};
use holm::env::Environment;
use holm::join::join;
use holm::members::{Change, MemberRole};
use holm::store::{self, Store};
use holm::topology::{Island, Member, Topology};
use holm::{Config, Error, Node, ProposeOptions};
use holm_runtime::handle::NodeInternals;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The only voter of a cluster.
struct Hub {
    node: Node<Store>,
    address: String,
    security: Security,
}

/// A member that only dials, and whose storage survives a restart.
struct Edge {
    id: u64,
    topology: Topology,
    security: Security,
    env: Environment,
    _directory: tempfile::TempDir,
}

impl Hub {
    async fn start() -> Self {
        let mut config = Config::local_cluster(1).await.unwrap().remove(0);
        config.request_timeout = TIMEOUT;
        let address = config.topology.members[0].address.clone().unwrap();
        let security = config.security.clone();
        let builder = Node::builder(config).store_bytes_max(1 << 30);
        Self { node: builder.open(Store::default()).await.unwrap(), address, security }
    }

    async fn admit_learner(&self, id: Option<u64>) -> Edge {
        let ticket = self.node.invite_learner(id, TIMEOUT).await.unwrap();
        let mut member = Member::new(ticket.node, "edge", None);
        let mut security = self.security.clone();
        if let Security::Sealed { pair, .. } = &mut security {
            *pair = KeyPair::random();
            member.key = Some(pair.public());
        }
        let islands = vec![Island { name: "edge".into() }];
        let topology = Topology { islands, members: vec![member], links: Vec::new() };
        let mut config = Config::new("local", ticket.node, topology, security.clone());
        let directory = tempfile::tempdir().unwrap();
        let env = Environment::in_directory(directory.path()).unwrap();
        let addresses = std::slice::from_ref(&self.address);
        join(&mut config, &env, &ticket, addresses, TIMEOUT).await.unwrap();
        Edge { id: ticket.node, topology: config.topology, security, env, _directory: directory }
    }

    async fn roles(&self) -> Vec<MemberRole> {
        self.node.members().await.unwrap().members.iter().map(|member| member.standing).collect()
    }
}

impl Edge {
    async fn start(&self, store_bytes_max: u64) -> Node<Store> {
        let mut config =
            Config::new("local", self.id, self.topology.clone(), self.security.clone());
        (config.start, config.request_timeout) = (Start::Join, TIMEOUT);
        let builder = Node::builder(config).environment(self.env.clone());
        builder.store_bytes_max(store_bytes_max).open(Store::default()).await.unwrap()
    }
}

async fn change_keys(node: &Node<Store>) -> Result<(), Error> {
    let put = [("a".into(), store::Put { value: "1".into(), ttl_ms: None })].into();
    let change = store::Change { put, ..store::Change::default() };
    node.change_keys(&change, ProposeOptions::default()).await.map(drop)
}

#[tokio::test]
async fn offline_learners_block_nothing() {
    let hub = Hub::start().await;
    let (online, offline) = (hub.admit_learner(None).await, hub.admit_learner(None).await);
    assert_eq!(hub.roles().await, [MemberRole::Voter, MemberRole::Learner, MemberRole::Learner]);
    let online = online.start(1 << 30).await;
    online.read(|_| ()).await.unwrap();
    assert_eq!(change_keys(&online).await, Ok(()));
    let returned = offline.start(1 << 30).await;
    assert_eq!(returned.read(|store| store.key("a").is_some()).await, Ok(true));
}

#[tokio::test]
async fn learner_ticket_demotes_replaced_member() {
    let hub = Hub::start().await;
    let voter = hub.admit_learner(Some(2)).await;
    let voter = voter.start(1 << 30).await;
    voter.read(|_| ()).await.unwrap();
    hub.node.change_members(Change::Promote { node: 2 }, None).await.unwrap();
    hub.admit_learner(Some(2)).await;
    assert_eq!(hub.roles().await, [MemberRole::Voter, MemberRole::Learner]);
    // An open invitation keeps its id from being assigned again.
    hub.node.invite_learner(Some(3), TIMEOUT).await.unwrap();
    assert_eq!(hub.node.invite(None, TIMEOUT).await.unwrap().node, 4);
}

#[tokio::test]
async fn changed_limit_reaches_other_learner() {
    let hub = Hub::start().await;
    let (first, second) = (hub.admit_learner(None).await, hub.admit_learner(None).await);
    let (first, second) = (first.start(2_000).await, second.start(1 << 30).await);
    for limit in [2_000, 3_000] {
        first.set_store_bytes_max(limit);
        let has_learned = async {
            while second.store_usage().limit_bytes != Some(limit) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, has_learned).await.unwrap();
    }
}
