//! Tests which members may connect when their logs contain different configurations.

use super::{IndexedConfiguration, PeerAccess, VouchResult};
use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::{Change, IncarnationNumber, NewMember, Promotion, StorageKind};
use crate::cluster::topology::Topology;
use crate::config::Listen;
use crate::handle::Node;
use crate::health::status::Status;
use crate::messages::endorsement::{Chain, Credential, Party};
use crate::messages::join_protocol::{JoinRequest, JoinResponse, decode, encode};
use crate::storage::endorsements::EndorsementRecord;
use crate::storage::member_files::MemberFiles;
use crate::testing::{
    Cluster, Counter, TIMEOUT, is_connected, key_pair, key_ring, wait_for_status, wait_until,
};
use holm_raft_core as raft;
use holm_raft_core::{
    Configuration, Entry, EntryId, EntryKind, HardState, Incarnation, Index, LogTime, MemberId,
    MemberRole, NodeId, Term,
};
use holm_transport::{Caller, Epoch, Timing, request_as_non_member};
use holm_wal::{Batch, Identity, Options, Wal};
use std::sync::Arc;
use std::time::Duration;

fn member(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node * 100))
}

/// Builds a configuration of the first members of the topology, with the given roles.
fn configuration(topology: &Topology, roles: &[MemberRole]) -> Configuration {
    let member = |(node, role): (u64, &MemberRole)| {
        let info = MemberInfo::from(topology.member(node).unwrap()).encode();
        (raft::Member { id: member(node), info }, *role)
    };
    Configuration::with_roles((1..).zip(roles).map(member))
}

fn encrypted(members: u64) -> Cluster<Counter> {
    Cluster::new(members).encrypted()
}

/// Opens a member whose log has one entry for each of the given configurations, and whose topology
/// file lists the first `listed` members.
async fn open(
    cluster: &Cluster<Counter>,
    node: u64,
    listed: usize,
    log: &[Configuration],
) -> Node<Counter> {
    let (mut config, env) = (cluster.config(node), cluster.env(node));
    config.topology.members.truncate(listed);
    let cluster_id = holm_state::digest::digest(config.cluster.as_bytes());
    let identity = Identity { cluster: cluster_id, member: member(node) };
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
    Node::open_with(config, env, Counter(0)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn stale_member_follows_vouched_leader() {
    let cluster = encrypted(3);
    let before = configuration(&cluster.topology, &[MemberRole::Voter; 2]);
    // Member 3 joined while member 1 was offline, and is the only voter. Member 2 can vouch for
    // member 3 only after learning from it that the new configuration is committed.
    let roles = [MemberRole::Learner, MemberRole::Learner, MemberRole::Voter];
    let current = configuration(&cluster.topology, &roles);
    let offline = open(&cluster, 1, 2, std::slice::from_ref(&before)).await;
    let other = open(&cluster, 2, 2, &[before.clone(), current.clone()]).await;
    wait_for_status(&offline, |status| is_connected(status, 2)).await;
    let joined = open(&cluster, 3, 3, &[before, current]).await;
    let follows = |status: &Status| status.leader == Some(3) && status.applied > 2;
    for node in [&other, &joined, &offline] {
        wait_for_status(node, follows).await;
    }
    wait_for_status(&offline, |status| is_connected(status, 3)).await;
}

/// The access state of a member whose log has committed the configuration of members 1 to 3 at
/// index 4.
fn access(topology: &Topology) -> PeerAccess {
    let own = configuration(topology, &[MemberRole::Voter; 3]);
    let mut access = PeerAccess::new(own.clone());
    assert!(!access.update_from_log(&own, Index(4), &own), "nothing new");
    access
}

/// The ids of the nodes that may connect.
fn allowed_nodes(access: &PeerAccess) -> Vec<u64> {
    let ids = access.configurations().flat_map(Configuration::members);
    let nodes: std::collections::BTreeSet<_> = ids.map(|(member, _)| member.id.node.0).collect();
    nodes.into_iter().collect()
}

#[test]
fn newer_vouch_holds_until_log_catches_up() {
    let topology = encrypted(5).topology;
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
    assert!(access.update_from_log(&four, Index(4), &own), "appended");
    assert!(!access.update_from_log(&four, Index(9), &four), "committed");
    assert_eq!(
        allowed_nodes(&access),
        [1, 2, 3, 4, 5],
        "the second vouched configuration is still newer"
    );
    assert!(access.update_from_log(&five, Index(9), &four));
    assert!(access.update_from_log(&five, Index(12), &five));
    assert_eq!((allowed_nodes(&access), access.vouched), (vec![1, 2, 3, 4, 5], None));
}

#[test]
fn older_vouch_is_ignored() {
    let topology = encrypted(4).topology;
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

#[test]
fn vouch_overrides_uncommitted_config() {
    let topology = encrypted(5).topology;
    let mut access = access(&topology);
    let mut roles = [MemberRole::Voter; 5];
    let (four, five) = (&roles[..4], &roles[..]);
    let (four, five) = (configuration(&topology, four), configuration(&topology, five));
    let own = access.newest.clone();
    assert!(access.update_from_log(&five, Index(4), &own), "appended at 9, by a deposed leader");
    assert_eq!(access.vouch(Index(8), four.clone()), VouchResult::Newer);
    // Another configuration replaces the uncommitted one at the same index.
    roles[3] = MemberRole::Learner;
    let other = configuration(&topology, &roles[..4]);
    assert!(access.update_from_log(&other, Index(8), &four), "replaced at index 9");
    assert_eq!(allowed_nodes(&access), [1, 2, 3, 4]);
}

#[test]
fn vouch_with_changed_key_is_rejected() {
    let topology = encrypted(4).topology;
    let mut access = access(&topology);
    let mut forged = topology.clone();
    forged.members[1].key = Some(key_pair(9).public());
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
    replaced.members[1].key = Some(key_pair(9).public());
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

fn party(node: u64) -> Party {
    Party::new(member(node), key_pair(node).public())
}

/// Builds a configuration in which the given members of the test cluster are voters.
fn voters(cluster: &Cluster<Counter>, nodes: &[u64]) -> Configuration {
    let all =
        configuration(&cluster.topology, &vec![MemberRole::Voter; cluster.topology.members.len()]);
    let members = all.members().map(|(member, _)| member.clone());
    Configuration::new(members.filter(|member| nodes.contains(&member.id.node.0)))
}

/// A chain for member 1 with a single endorsement.
fn chain(endorser: u64, subject: u64, index: u64) -> Chain {
    Chain::direct(party(1))
        .extended(&key_pair(endorser), party(subject), Epoch::FIRST, Index(index))
        .unwrap()
}

/// Whether member 1 admits a caller that knows the cluster secret, claims to be `node`, and uses
/// the key pair of the node `key_owner`.
async fn admits(
    cluster: &Cluster<Counter>,
    (node, key_owner): (u64, u64),
    chain: Option<Chain>,
) -> bool {
    let credential = Credential {
        incarnation: member(node).incarnation.0,
        info: MemberInfo::default().encode().into(),
        epoch: Epoch::FIRST.0,
        index: u64::MAX,
        recipient: Some(member(1).incarnation.0),
        chain,
    };
    let request = encode(&JoinRequest::Credential(credential));
    let security = holm_transport::Security::Sealed { pair: key_pair(key_owner), ring: key_ring() };
    let caller = Caller { cluster: "local".into(), me: member(node), security, seed: [1; 32] };
    let (network, address) = (cluster.network.attach(node), cluster.address(1));
    // Stay below the limit on handshakes per second.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let response = request_as_non_member(&*network, &address, caller, &request, Timing::default());
    let response = response.await.expect("the member responds");
    matches!(decode(&response.answer).expect("a valid response"), JoinResponse::Credential(_))
}

#[tokio::test(start_paused = true)]
async fn isolated_member_admits_only_proven_peers() {
    // Member 4 is removed during the test. Member 5 was removed long ago, and only the file still
    // lists it.
    let mut cluster = encrypted(6);
    let log = [voters(&cluster, &[1, 2, 3, 4])];
    cluster.topology.members.swap(3, 4);
    let first = open(&cluster, 1, 4, &log).await;
    let others = [open(&cluster, 2, 3, &log).await, open(&cluster, 3, 3, &log).await];
    first.with_request_timeout(TIMEOUT).read(|_| ()).await.unwrap();
    let removed_at = first.change_members(Change::Remove { node: 4 }, None).await.unwrap();
    let retired =
        || MemberFiles::load(&*cluster.env(1).disk, member(1)).unwrap().endorsements.retired.len();
    wait_until(async || retired() == 2).await;
    for node in others.iter().chain([&first]) {
        node.shutdown().await;
    }

    // Member 1 returns alone, with a file that also lists the new member 6.
    cluster.open(1).await;
    wait_until(async || admits(&cluster, (6, 6), None).await).await;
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
        assert!(!admits(&cluster, caller, chain).await, "{reason}");
    }
    assert!(admits(&cluster, (7, 7), Some(chain(2, 7, removed_at.0 + 1))).await);
}

#[tokio::test(start_paused = true)]
async fn connector_finds_new_hub_at_old_address() {
    let mut cluster = encrypted(3);
    // Member 1 only dials. Member 3 has replaced member 2, and listens only at the address of
    // member 2.
    cluster.topology.members[0].address = None;
    let old_address = cluster.address(2);
    let cluster = cluster.configure(move |config| {
        config.listen = (config.node == 3).then(|| Listen::Address(old_address.clone()));
    });
    let log = [&[1, 2][..], &[1, 2, 3], &[1, 3]].map(|nodes| voters(&cluster, nodes));
    let record = EndorsementRecord {
        chains: [(1, chain(2, 3, 2))].into(),
        index: 2,
        ..EndorsementRecord::default()
    };
    record.save(&*cluster.env(3).disk, member(3)).unwrap();
    let _hub = open(&cluster, 3, 3, &log).await;
    let connector = open(&cluster, 1, 2, &log[..1]).await;
    let read = connector.with_request_timeout(TIMEOUT).read(|_| ()).await;
    read.expect("members 1 and 3 elect a leader");
}

#[tokio::test(start_paused = true)]
async fn stale_member_behind_stale_relay_rejoins() {
    let mut cluster = encrypted(5);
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
    record.save(&*cluster.env(3).disk, member(3)).unwrap();
    let _new = open(&cluster, 3, 3, &log).await;
    let _relay = open(&cluster, 1, 2, &log[..1]).await;
    let relayed = open(&cluster, 2, 2, &log[..1]).await;
    let read = relayed.with_request_timeout(TIMEOUT).read(|_| ()).await;
    read.expect("members 1, 2 and 3 elect a leader");
}

#[tokio::test(start_paused = true)]
async fn new_member_stores_chains_before_log() {
    let cluster = encrypted(4);
    let log = [voters(&cluster, &[1, 2, 3])];
    let online = [open(&cluster, 2, 3, &log).await, open(&cluster, 3, 3, &log).await];
    online[0].with_request_timeout(TIMEOUT).read(|_| ()).await.unwrap();
    let joining = open(&cluster, 4, 4, &[]).await;
    let new = NewMember {
        incarnation: IncarnationNumber(member(4).incarnation.0),
        member: cluster.topology.members[3].clone(),
        storage: StorageKind::Disk,
    };
    let stored = async {
        wait_for_status(&joining, |status| status.formed).await;
        MemberFiles::load(&*cluster.env(4).disk, member(4)).unwrap().endorsements
    };
    let add = online[0].change_members(Change::Add { new, votes: Promotion::OnceCaughtUp }, None);
    let (stored, added) = tokio::join!(stored, add);
    added.unwrap();
    let chains = stored.chains;
    assert!(chains.get(&1).is_some_and(|chain| chain.leads_to(party(4))), "{chains:?}");
}

#[test]
fn report_older_than_confirmed_configuration_is_ignored() {
    let topology = encrypted(3).config(1).topology;
    let voters = |count| configuration(&topology, &vec![MemberRole::Voter; count]);
    // A power failure has lost the commit index, and the report arrives before the first tick.
    let mut access = PeerAccess::new(voters(3));
    assert_eq!(access.vouch(Index(5), voters(1)), VouchResult::Newer);
    access.confirmed = IndexedConfiguration { index: Index(7), configuration: voters(2) };
    assert!(access.update_from_log(&voters(3), Index(1), &voters(1)));
    assert_eq!(access.vouch(Index(6), voters(1)), VouchResult::Known);
    assert_eq!(access.configurations().next(), Some(&voters(3)));
}
