//! Tests which members may connect when their logs contain different configurations.

use super::{PeerAccess, VouchResult};
use crate::cluster::endorsement::{Chain, Credential, Party};
use crate::cluster::join_protocol::{JoinRequest, JoinResponse, decode, encode};
use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::{Change, IncarnationNumber, NewMember, Promotion, StorageKind};
use crate::cluster::status::Status;
use crate::cluster::topology::{Island, Member, Topology};
use crate::config::environment::Environment;
use crate::config::security::Security;
use crate::config::{Config, Listen};
use crate::handle::Node;
use crate::storage::endorsements::EndorsementRecord;
use holm_raft_core as raft;
use holm_raft_core::{
    Configuration, Entry, EntryId, EntryKind, HardState, Incarnation, Index, LogTime, MemberId,
    MemberRole, NodeId, Term,
};
use holm_state::machine::StateMachine;
use holm_transport::{Caller, Epoch, KeyPair, KeyRing, Secret, Tcp, Timing, request_as_non_member};
use holm_wal::{Batch, Identity, Options, Wal};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// A state without any data.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct EmptyState;

impl StateMachine for EmptyState {
    type Command = ();
    type Reply = ();
    type Snapshot = Self;

    fn apply(&mut self, (): ()) {}

    fn snapshot(&self) -> Self {
        Self
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

const CLUSTER: &str = "away";

fn member(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node * 100))
}

fn pair(node: u64) -> KeyPair {
    let byte = u8::try_from(node).unwrap();
    KeyPair::generate(&mut |bytes| bytes.fill(byte))
}

fn ring() -> KeyRing {
    KeyRing::from_secret(Secret::generate(&mut |bytes| bytes.fill(7)))
}

/// Builds a configuration of the first members of the topology, with the given roles.
fn configuration(topology: &Topology, roles: &[MemberRole]) -> Configuration {
    let member = |(node, role): (u64, &MemberRole)| {
        let info = MemberInfo::from(topology.member(node).unwrap()).encode();
        (raft::Member { id: member(node), info }, *role)
    };
    Configuration::with_roles((1..).zip(roles).map(member))
}

/// The topology of a test cluster, and the listeners of the members that are not opened yet.
struct TestCluster {
    topology: Topology,
    listeners: Vec<Option<TcpListener>>,
}

impl TestCluster {
    async fn new(members: u64) -> Self {
        let island = Island { name: "here".into() };
        let mut topology = Topology { islands: vec![island], ..Topology::default() };
        let mut listeners = Vec::new();
        for node in 1..=members {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let mut member = Member::new(node, "here", Some(address));
            member.key = Some(pair(node).public());
            topology.members.push(member);
            listeners.push(Some(listener));
        }
        Self { topology, listeners }
    }

    /// Opens a member whose log has one entry for each of the given configurations, and whose
    /// topology file lists the first `listed_members` members.
    async fn open(
        &mut self,
        node: u64,
        listed_members: usize,
        log: &[Configuration],
    ) -> Node<EmptyState> {
        self.open_on(Environment::in_memory(), node, listed_members, log).await
    }

    fn config(&mut self, node: u64, listed_members: usize) -> Config {
        let mut topology = self.topology.clone();
        topology.members.truncate(listed_members);
        let security = Security::Sealed { pair: pair(node), ring: ring() };
        let mut config = Config::new(CLUSTER, node, topology, security);
        let listener = self.listeners[usize::try_from(node).unwrap() - 1].take().unwrap();
        let has_address = self.topology.member(node).is_some_and(|own| own.address.is_some());
        config.listen = has_address.then(|| Listen::Bound(Box::new(listener)));
        config
    }

    async fn open_on(
        &mut self,
        env: Environment,
        node: u64,
        listed_members: usize,
        log: &[Configuration],
    ) -> Node<EmptyState> {
        let cluster_id = holm_state::digest::digest(CLUSTER.as_bytes());
        let identity = Identity { cluster: cluster_id, member: member(node) };
        let config = self.config(node, listed_members);
        let options = Options { segment_bytes: config.segment_bytes };
        let mut wal = Wal::create(Arc::clone(&env.disk), options, identity).unwrap();
        let entry = |(index, configuration): (u64, &Configuration)| Entry {
            id: EntryId::new(Term(1), Index(index)),
            time: LogTime(0),
            kind: EntryKind::Configuration,
            data: configuration.encode(),
        };
        let entries: Vec<_> = (1..).zip(log).map(entry).collect();
        let hard_state = Some(HardState { term: Term(1), ..HardState::default() });
        wal.append(&Batch { hard_state, entries: &entries, ..Batch::default() }).unwrap();
        wal.sync().unwrap();
        drop(wal);
        Node::open_with(config, env, EmptyState).await.unwrap()
    }
}

fn is_connected_to(status: &Status, node: u64) -> bool {
    status.members.iter().any(|member| member.node == node && member.reached != "not connected")
}

#[tokio::test]
async fn stale_member_follows_vouched_leader() {
    let mut cluster = TestCluster::new(3).await;
    let before = configuration(&cluster.topology, &[MemberRole::Voter; 2]);
    // Member 3 joined while member 1 was offline, and is the only voter. Member 2 can vouch for
    // member 3 only after learning from it that the new configuration is committed.
    let roles = [MemberRole::Learner, MemberRole::Learner, MemberRole::Voter];
    let current = configuration(&cluster.topology, &roles);
    let offline = cluster.open(1, 2, std::slice::from_ref(&before)).await;
    let other = cluster.open(2, 2, &[before.clone(), current.clone()]).await;
    let mut status = offline.status();
    status.wait_for(|status| is_connected_to(status, 2)).await.unwrap();
    let joined = cluster.open(3, 3, &[before, current]).await;
    let follows = |status: &Status| status.leader == Some(3) && status.applied > 2;
    tokio::time::timeout(Duration::from_secs(60), async {
        for node in [&other, &joined, &offline] {
            node.status().wait_for(follows).await.unwrap();
        }
        status.wait_for(|status| is_connected_to(status, 3)).await.unwrap();
    })
    .await
    .expect("the stale member follows the leader that it did not know");
}

/// The access state of a member whose log has committed the configuration of members 1 to 3 at
/// index 4.
fn access(topology: &Topology) -> PeerAccess {
    let own = configuration(topology, &[MemberRole::Voter; 3]);
    let mut access = PeerAccess::new(own.clone());
    assert!(!access.update_from_log(&own, (Index(4), &own)), "nothing new");
    access
}

/// The ids of the nodes that may connect.
fn allowed_nodes(access: &PeerAccess) -> Vec<u64> {
    let ids = access.configurations().flat_map(Configuration::members);
    let nodes: std::collections::BTreeSet<_> = ids.map(|(member, _)| member.id.node.0).collect();
    nodes.into_iter().collect()
}

#[tokio::test]
async fn newer_vouch_holds_until_log_catches_up() {
    let topology = TestCluster::new(5).await.topology;
    let mut access = access(&topology);
    let own = access.newest.clone();
    let [four, five] =
        [4, 5].map(|count| configuration(&topology, &[MemberRole::Voter; 5][..count]));
    assert_eq!(access.vouch(Index(9), four.clone()), VouchResult::Newer);
    assert_eq!(allowed_nodes(&access), [1, 2, 3, 4]);
    assert_eq!(access.vouch(Index(12), five.clone()), VouchResult::Newer);
    assert_eq!(
        access.vouch(Index(9), four.clone()),
        VouchResult::Known,
        "older than the last vouched configuration"
    );
    assert_eq!(allowed_nodes(&access), [1, 2, 3, 4, 5]);
    // The log catches up, first to the older configuration and then to the newer one.
    assert!(access.update_from_log(&four, (Index(4), &own)), "appended");
    assert!(!access.update_from_log(&four, (Index(9), &four)), "committed");
    assert_eq!(
        allowed_nodes(&access),
        [1, 2, 3, 4, 5],
        "the second vouched configuration is still newer"
    );
    assert!(access.update_from_log(&five, (Index(9), &four)));
    assert!(access.update_from_log(&five, (Index(12), &five)));
    assert_eq!((allowed_nodes(&access), access.vouched), (vec![1, 2, 3, 4, 5], None));
}

#[tokio::test]
async fn older_vouch_is_ignored() {
    let topology = TestCluster::new(4).await.topology;
    let mut access = access(&topology);
    let four = configuration(&topology, &[MemberRole::Voter; 4]);
    for index in [0, 3, 4] {
        assert_eq!(
            access.vouch(Index(index), four.clone()),
            VouchResult::Known,
            "committed at {index}"
        );
    }
    assert_eq!(allowed_nodes(&access), [1, 2, 3]);
    // After a restart, the member does not know yet how much of its log is committed.
    let own = configuration(&topology, &[MemberRole::Voter; 3]);
    let mut restarted = PeerAccess::new(own.clone());
    assert_eq!(
        restarted.vouch(Index(4), own),
        VouchResult::Known,
        "the log has this configuration"
    );
    let mut unformed = PeerAccess::default();
    assert_eq!(
        unformed.vouch(Index(9), four),
        VouchResult::Newer,
        "the topology file may be even older"
    );
}

#[tokio::test]
async fn vouch_overrides_uncommitted_config() {
    let topology = TestCluster::new(5).await.topology;
    let mut access = access(&topology);
    let mut roles = [MemberRole::Voter; 5];
    let (four, five) = (&roles[..4], &roles[..]);
    let (four, five) = (configuration(&topology, four), configuration(&topology, five));
    let own = access.newest.clone();
    assert!(access.update_from_log(&five, (Index(4), &own)), "appended at 9, by a deposed leader");
    assert_eq!(access.vouch(Index(8), four.clone()), VouchResult::Newer);
    // Another configuration replaces the uncommitted one at the same index.
    roles[3] = MemberRole::Learner;
    let other = configuration(&topology, &roles[..4]);
    assert!(access.update_from_log(&other, (Index(8), &four)), "replaced at index 9");
    assert_eq!(allowed_nodes(&access), [1, 2, 3, 4]);
}

#[tokio::test]
async fn vouch_with_changed_key_is_rejected() {
    let topology = TestCluster::new(4).await.topology;
    let mut access = access(&topology);
    let mut forged = topology.clone();
    forged.members[1].key = Some(pair(9).public());
    let all = [MemberRole::Voter; 4];
    let forged_configuration = configuration(&forged, &all);
    assert_eq!(access.vouch(Index(9), forged_configuration), VouchResult::Forged(member(2)));
    forged.members[1].key = None;
    assert_eq!(
        access.vouch(Index(9), configuration(&forged, &all)),
        VouchResult::Forged(member(2))
    );
    assert_eq!(allowed_nodes(&access), [1, 2, 3]);

    // A member that has lost its disk returns as a new incarnation, which may have a different key.
    let mut replaced = topology.clone();
    replaced.members[1].key = Some(pair(9).public());
    let members = configuration(&replaced, &all).members().cloned().collect::<Vec<_>>();
    let replacement = members.into_iter().map(|(member, role)| {
        let node = member.id.node;
        let id = MemberId::new(node, Incarnation(node.0 * 100 + u64::from(node == NodeId(2))));
        (raft::Member { id, ..member }, role)
    });
    let replacement = Configuration::with_roles(replacement);
    assert_eq!(access.vouch(Index(9), replacement), VouchResult::Newer);
    assert_eq!(allowed_nodes(&access), [1, 2, 3, 4]);
}

/// The timeout for events that must eventually happen.
const TIMEOUT: Duration = Duration::from_secs(60);

fn party(node: u64) -> Party {
    Party::new(member(node), pair(node).public())
}

/// Builds a configuration in which the given members of the test cluster are voters.
fn voters(cluster: &TestCluster, nodes: &[u64]) -> Configuration {
    let all =
        configuration(&cluster.topology, &vec![MemberRole::Voter; cluster.topology.members.len()]);
    let members = all.members().map(|(member, _)| member.clone());
    Configuration::new(members.filter(|member| nodes.contains(&member.id.node.0)))
}

/// A chain for member 1 with a single endorsement.
fn chain(endorser: u64, subject: u64, index: u64) -> Chain {
    let position = (Epoch::FIRST, Index(index));
    Chain::direct(party(1)).extended(&pair(endorser), party(subject), position).unwrap()
}

async fn wait_until<F: Future<Output = bool>>(mut is_done: impl FnMut() -> F) {
    let wait = async {
        while !is_done().await {
            // Stay below the limit on handshakes per second.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect("the condition holds before the timeout");
}

/// Whether the member at `address` admits a caller that knows the cluster secret, claims to be
/// `node`, and uses the key pair of the node `key_owner`.
async fn admits(address: &str, (node, key_owner): (u64, u64), chain: Option<Chain>) -> bool {
    let credential = Credential {
        incarnation: member(node).incarnation.0,
        info: MemberInfo::default().encode().into(),
        epoch: Epoch::FIRST.0,
        index: u64::MAX,
        recipient: Some(member(1).incarnation.0),
        chain,
    };
    let request = encode(&JoinRequest::Credential(credential));
    let (cluster_name, security) =
        (CLUSTER.into(), holm_transport::Security::Sealed { pair: pair(key_owner), ring: ring() });
    let caller = Caller { cluster: cluster_name, me: member(node), security, seed: [1; 32] };
    let timing = Timing { hello_timeout: TIMEOUT, ..Timing::default() };
    let response = request_as_non_member(&Tcp, address, caller, &request, timing)
        .await
        .expect("the member responds");
    matches!(decode(&response.answer).expect("a valid response"), JoinResponse::Credential(_))
}

#[tokio::test]
async fn isolated_member_admits_only_proven_peers() {
    // Member 4 is removed during the test. Member 5 was removed long ago, and only the file still
    // lists it.
    let (mut cluster, env) = (TestCluster::new(6).await, Environment::in_memory());
    let log = [voters(&cluster, &[1, 2, 3, 4])];
    cluster.topology.members.swap(3, 4);
    let first = cluster.open_on(env.clone(), 1, 4, &log).await;
    let others = [cluster.open(2, 3, &log).await, cluster.open(3, 3, &log).await];
    first.read_within(TIMEOUT, |_| ()).await.unwrap();
    let removed_at = first.change_members(Change::Remove { node: 4 }, None).await.unwrap();
    let retired = || EndorsementRecord::load(&*env.disk, member(1)).unwrap().retired.len();
    wait_until(|| async { retired() == 2 }).await;
    for node in others.iter().chain([&first]) {
        node.shutdown().await;
    }

    // Member 1 returns alone, with a file that also lists the new member 6.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = &listener.local_addr().unwrap().to_string();
    cluster.listeners[0] = Some(listener);
    let _first = Node::open_with(cluster.config(1, 6), env, EmptyState).await.unwrap();
    wait_until(|| admits(address, (6, 6), None)).await;
    for (reason, caller, chain) in [
        ("removed, and in the file", (4, 4), None),
        ("removed, with its old chain", (4, 4), Some(chain(2, 4, 1))),
        ("removed long ago, and in the file", (5, 5), None),
        ("the secret alone", (7, 7), None),
        ("a member's id with another key", (2, 7), None),
        ("its own endorsement", (7, 7), Some(chain(7, 7, 99))),
        ("the endorsement of an unknown member", (7, 7), Some(chain(5, 7, 99))),
        ("another member's chain", (7, 8), Some(chain(2, 7, 99))),
    ] {
        assert!(!admits(address, caller, chain).await, "{reason}");
    }
    assert!(admits(address, (7, 7), Some(chain(2, 7, removed_at.0 + 1))).await);
}

#[tokio::test]
async fn connector_finds_new_hub_at_old_address() {
    let (mut cluster, env) = (TestCluster::new(3).await, Environment::in_memory());
    // Member 1 only dials. Member 3 has replaced member 2, and listens only at the address of
    // member 2.
    cluster.topology.members[0].address = None;
    cluster.listeners.swap(1, 2);
    let log = [&[1, 2][..], &[1, 2, 3], &[1, 3]].map(|nodes| voters(&cluster, nodes));
    let record = EndorsementRecord {
        chains: [(1, chain(2, 3, 2))].into(),
        index: 2,
        ..EndorsementRecord::default()
    };
    record.save_job(Arc::clone(&env.disk), member(3))().unwrap();
    let _hub = cluster.open_on(env, 3, 3, &log).await;
    let connector = cluster.open(1, 2, &log[..1]).await;
    connector.read_within(TIMEOUT, |_| ()).await.expect("members 1 and 3 elect a leader");
}

#[tokio::test]
async fn stale_member_behind_stale_relay_rejoins() {
    let (mut cluster, env) = (TestCluster::new(5).await, Environment::in_memory());
    // Members 2 and 3 only dial. Member 2 can therefore learn of member 3 only from member 1, whose
    // log lacks member 3 too.
    cluster.topology.members[1].address = None;
    cluster.topology.members[2].address = None;
    let log =
        [&[1, 2, 4, 5][..], &[1, 2, 3, 4, 5], &[1, 2, 3, 4]].map(|nodes| voters(&cluster, nodes));
    let record = EndorsementRecord {
        chains: [(1, chain(4, 3, 2))].into(),
        index: 2,
        ..EndorsementRecord::default()
    };
    record.save_job(Arc::clone(&env.disk), member(3))().unwrap();
    let _new = cluster.open_on(env, 3, 3, &log).await;
    let _relay = cluster.open(1, 2, &log[..1]).await;
    let relayed = cluster.open(2, 2, &log[..1]).await;
    relayed.read_within(TIMEOUT, |_| ()).await.expect("members 1, 2 and 3 elect a leader");
}

#[tokio::test]
async fn new_member_stores_chains_before_log() {
    let (mut cluster, env) = (TestCluster::new(4).await, Environment::in_memory());
    let log = [voters(&cluster, &[1, 2, 3])];
    let online = [cluster.open(2, 3, &log).await, cluster.open(3, 3, &log).await];
    online[0].read_within(TIMEOUT, |_| ()).await.unwrap();
    let joining = cluster.open_on(env.clone(), 4, 4, &[]).await;
    let new = NewMember {
        incarnation: IncarnationNumber(member(4).incarnation.0),
        member: cluster.topology.members[3].clone(),
        storage: StorageKind::Disk,
    };
    let stored = async {
        joining.status().wait_for(|status| status.formed).await.unwrap();
        EndorsementRecord::load(&*env.disk, member(4)).unwrap()
    };
    let add = online[0].change_members(Change::Add { new, votes: Promotion::OnceCaughtUp }, None);
    let (stored, added) = tokio::join!(tokio::time::timeout(TIMEOUT, stored), add);
    added.unwrap();
    let chains = stored.expect("member 4 receives the log").chains;
    assert!(chains.get(&1).is_some_and(|chain| chain.leads_to(party(4))), "{chains:?}");
}
