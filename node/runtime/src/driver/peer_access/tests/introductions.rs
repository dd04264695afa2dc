//! Members that don't know each other: which proofs admit one, and which don't.

use super::{CLUSTER, Nothing, Plan, configuration, member, pair, ring};
use crate::cluster::endorsement::{Chain, Credential, Party};
use crate::cluster::join_protocol::{JoinAnswer, Question, decode, encode};
use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::{Change, IncarnationNumber, NewMember, StorageKind, Votes};
use crate::config::edges::Edges;
use crate::node::Node;
use crate::storage::endorsements::Record;
use holm_raft_core::{Configuration, Index, Standing};
use holm_transport::{Caller, Epoch, Security, Tcp, Timing, ask};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// How long to wait for something that has to happen.
const STUCK: Duration = Duration::from_secs(60);

fn party(node: u64) -> Party {
    Party::new(member(node), pair(node).public())
}

/// The configuration of these members of the plan, all voters.
fn voters(plan: &Plan, nodes: &[u64]) -> Configuration {
    let all = configuration(&plan.topology, &vec![Standing::Voter; plan.topology.members.len()]);
    let members = all.members().map(|(member, _)| member.clone());
    Configuration::new(members.filter(|member| nodes.contains(&member.id.node.0)))
}

/// A chain for member 1 with a single endorsement.
fn chain(endorser: u64, subject: u64, index: u64) -> Chain {
    let at = (Epoch::FIRST, Index(index));
    Chain::direct(party(1)).extended(&pair(endorser), party(subject), at).unwrap()
}

async fn until<F: Future<Output = bool>>(mut is_done: impl FnMut() -> F) {
    let wait = async {
        while !is_done().await {
            // Below the limit of handshakes per second.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(STUCK, wait).await.expect("it happens");
}

/// Whether the member at `address` admits a caller that knows the secret, claims to be `node`, and
/// has the key of `key_of`.
async fn admits(address: &str, (node, key_of): (u64, u64), chain: Option<Chain>) -> bool {
    let credential = Credential {
        incarnation: member(node).incarnation.0,
        info: MemberInfo::default().encode().into(),
        epoch: Epoch::FIRST.0,
        index: u64::MAX,
        recipient: Some(member(1).incarnation.0),
        chain,
    };
    let question = encode(&Question::Credential(credential));
    let (cluster, security) =
        (CLUSTER.into(), Security::Sealed { pair: pair(key_of), ring: ring() });
    let caller = Caller { cluster, me: member(node), security, seed: [1; 32] };
    let timing = Timing { hello_timeout: STUCK, ..Timing::default() };
    let answered = ask(&Tcp, address, caller, &question, timing).await.expect("it answers");
    matches!(decode(&answered.answer).expect("an answer"), JoinAnswer::Credential(_))
}

#[tokio::test]
async fn isolated_member_admits_new_members_but_no_removed_member_or_holder_of_the_secret() {
    // Member 4 is removed now. Member 5 was removed long ago, and only the file still lists it.
    let (mut plan, edges) = (Plan::of(6).await, Edges::in_memory());
    let log = [voters(&plan, &[1, 2, 3, 4])];
    plan.topology.members.swap(3, 4);
    let first = plan.open_on(edges.clone(), 1, 4, &log).await;
    let others = [plan.open(2, 3, &log).await, plan.open(3, 3, &log).await];
    first.read_within(STUCK, |_| ()).await.unwrap();
    let removed_at = first.change_members(Change::Remove { node: 4 }, None).await.unwrap();
    let retired = || Record::load(&*edges.disk, member(1)).unwrap().retired.len();
    until(|| async { retired() == 2 }).await;
    for node in others.iter().chain([&first]) {
        node.shutdown().await;
    }

    // Member 1 returns alone, with a file that also lists the new member 6.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = &listener.local_addr().unwrap().to_string();
    plan.listeners[0] = Some(listener);
    let _first = Node::open_with(plan.config(1, 6), edges, Nothing).await.unwrap();
    until(|| admits(address, (6, 6), None)).await;
    for (why, caller, chain) in [
        ("removed, and in the file", (4, 4), None),
        ("removed, with its old chain", (4, 4), Some(chain(2, 4, 1))),
        ("removed long ago, and in the file", (5, 5), None),
        ("the secret alone", (7, 7), None),
        ("a member's id with another key", (2, 7), None),
        ("its own endorsement", (7, 7), Some(chain(7, 7, 99))),
        ("the endorsement of an unknown member", (7, 7), Some(chain(5, 7, 99))),
        ("another member's chain", (7, 8), Some(chain(2, 7, 99))),
    ] {
        assert!(!admits(address, caller, chain).await, "{why}");
    }
    assert!(admits(address, (7, 7), Some(chain(2, 7, removed_at.0 + 1))).await);
}

#[tokio::test]
async fn connector_whose_hub_was_replaced_finds_the_new_hub_at_the_old_address() {
    let (mut plan, edges) = (Plan::of(3).await, Edges::in_memory());
    // Member 1 only dials. Member 3 has replaced member 2, and answers only at the address of 2.
    plan.topology.members[0].address = None;
    plan.listeners.swap(1, 2);
    let log = [&[1, 2][..], &[1, 2, 3], &[1, 3]].map(|nodes| voters(&plan, nodes));
    let record = Record { chains: [(1, chain(2, 3, 2))].into(), index: 2, ..Record::default() };
    record.save_job(Arc::clone(&edges.disk), member(3))().unwrap();
    let _hub = plan.open_on(edges, 3, 3, &log).await;
    let connector = plan.open(1, 2, &log[..1]).await;
    connector.read_within(STUCK, |_| ()).await.expect("members 1 and 3 elect a leader");
}

#[tokio::test]
async fn member_behind_a_relay_that_was_offline_too_joins_the_majority() {
    let (mut plan, edges) = (Plan::of(5).await, Edges::in_memory());
    // Members 2 and 3 only dial. So member 2 can learn of 3 only from 1, whose log lacks 3 too.
    plan.topology.members[1].address = None;
    plan.topology.members[2].address = None;
    let log =
        [&[1, 2, 4, 5][..], &[1, 2, 3, 4, 5], &[1, 2, 3, 4]].map(|nodes| voters(&plan, nodes));
    let record = Record { chains: [(1, chain(4, 3, 2))].into(), index: 2, ..Record::default() };
    record.save_job(Arc::clone(&edges.disk), member(3))().unwrap();
    let _new = plan.open_on(edges, 3, 3, &log).await;
    let _relay = plan.open(1, 2, &log[..1]).await;
    let far = plan.open(2, 2, &log[..1]).await;
    far.read_within(STUCK, |_| ()).await.expect("members 1, 2 and 3 elect a leader");
}

#[tokio::test]
async fn new_member_on_accepting_the_log_has_stored_a_chain_for_an_offline_member() {
    let (mut plan, edges) = (Plan::of(4).await, Edges::in_memory());
    let log = [voters(&plan, &[1, 2, 3])];
    let awake = [plan.open(2, 3, &log).await, plan.open(3, 3, &log).await];
    awake[0].read_within(STUCK, |_| ()).await.unwrap();
    let joining = plan.open_on(edges.clone(), 4, 4, &[]).await;
    let new = NewMember {
        incarnation: IncarnationNumber(member(4).incarnation.0),
        member: plan.topology.members[3].clone(),
        storage: StorageKind::Disk,
    };
    let stored = async {
        joining.status().wait_for(|status| status.formed).await.unwrap();
        Record::load(&*edges.disk, member(4)).unwrap()
    };
    let add = awake[0].change_members(Change::Add { new, votes: Votes::OnceCaughtUp }, None);
    let (stored, added) = tokio::join!(tokio::time::timeout(STUCK, stored), add);
    added.unwrap();
    let chains = stored.expect("member 4 receives the log").chains;
    assert!(chains.get(&1).is_some_and(|chain| chain.leads_to(party(4))), "{chains:?}");
}
