//! Tests of two sites that meet only at a witness. `misbehaving` replaces the witness by a script.

mod misbehaving;

use crate::cluster::members::{
    Change, IncarnationNumber, Member as ListedMember, MemberRole, Members, MembershipError,
    NewMember, Promotion, Refusal, StorageKind,
};
use crate::cluster::topology::Member;
use crate::config::Config;
use crate::config::security::Security;
use crate::driver::CallError;
use crate::handle::RpcError;
use crate::handle::join::join;
use crate::testing::{
    Cluster, Medium, TIMEOUT, is_connected, readmit, wait_for_links, wait_for_status, wait_until,
};
use crate::{
    Environment, Error, Node, ProposeOptions, ReadOptions, RecoverError, Stop, WitnessState,
    restore,
};
use holm_raft_core::{Entry, EntryId, EntryKind, Index};
use holm_store::store::{Command, Store};
use holm_wal::{Batch, Options, Wal};
use std::path::{Path, PathBuf};
use std::time::Duration;

const WITNESS: u64 = 3;
/// The text that all keys, values, ticket payloads and idempotency keys contain.
const MARKER: &str = "CONFIDENTIAL";

/// Prepares members 1 and 2, which only dial, and the witness. All store their logs in files.
fn two_sites() -> Cluster<Store> {
    let mut sites = Cluster::on(Medium::Files, 3).with_witness(WITNESS);
    (1..=2).for_each(|id| sites.member(id).address = None);
    sites.with_island("north", &[1]).with_island("south", &[2])
}

async fn open_all(sites: &mut Cluster<Store>) -> [Node<Store>; 3] {
    [sites.open(1).await, sites.open(2).await, sites.open(WITNESS).await]
}

/// Opens the log of a stopped member.
fn open_log(sites: &Cluster<Store>, id: u64) -> Wal {
    let options = Options { segment_bytes: sites.config(id).segment_bytes };
    Wal::open(sites.env(id).disk, options).unwrap().0
}

async fn until_state(node: &Node<Store>, state: WitnessState, redundant: bool) {
    let expected = Some((WITNESS, state, Some(redundant)));
    let state = || node.report().witness.map(|it| (it.node, it.state, it.redundant));
    wait_until(async || state() == expected).await;
}

fn key(number: u64) -> String {
    format!("{MARKER} key {number}")
}

/// Writes a key and issues a ticket, with the marker in every part. Returns the write's index.
async fn write(node: &Node<Store>, number: u64) -> u64 {
    node.tickets(MARKER).issue(TIMEOUT, MARKER.as_bytes()).await.unwrap();
    let put = Command::Put { key: key(number), value: MARKER.into(), expect: None };
    let options = ProposeOptions { key: Some(key(number).into()), timeout: None };
    node.propose_with(put, options).await.unwrap().index.0
}

async fn has_key(node: &Node<Store>, number: u64) -> bool {
    node.read(move |store| store.get(&key(number)).is_some()).await.unwrap()
}

fn find(bytes: &[u8], text: &str) -> Option<usize> {
    // Most of a log segment is empty.
    let is_used = |page: &[u8]| page != [0; 4096];
    let used = bytes.chunks(4096).rposition(is_used).map_or(0, |page| (page + 1) * 4096);
    bytes[..used.min(bytes.len())].windows(text.len()).position(|it| it == text.as_bytes())
}

fn files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

/// Whether a file has the marker, or is a snapshot with a state. A state is compressed.
fn holds_data(directory: &Path) -> bool {
    let env = Environment::in_directory(directory).unwrap();
    let (_, snapshot, _) = holm_wal::Snapshots::open(env.disk).unwrap();
    snapshot.is_some_and(|snapshot| snapshot.data.len() > 1)
        || files(directory).iter().any(|(_, bytes)| find(bytes, MARKER).is_some())
}

fn refusal<T: std::fmt::Debug>(result: Result<T, MembershipError>) -> Refusal {
    match result {
        Err(MembershipError::Refused(refusal)) => refusal,
        other => panic!("not a refusal: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn either_site_can_fail_and_witness_stores_no_data() {
    let mut sites = two_sites();
    let [north, south, witness] = open_all(&mut sites).await;
    write(&north, 1).await;
    until_state(&witness, WitnessState::Standby, true).await;

    south.shutdown().await;
    write(&north, 2).await;
    until_state(&north, WitnessState::Active, false).await;
    let south = sites.open(2).await;
    until_state(&south, WitnessState::Standby, true).await;

    north.shutdown().await;
    write(&south, 3).await;
    until_state(&witness, WitnessState::Active, false).await;
    assert!(has_key(&south, 1).await && has_key(&south, 2).await);
    assert!(!south.status_now().refused.contains_key("witness"), "the witness follows the rules");
    south.shutdown().await;
    witness.shutdown().await;
    assert_eq!([2, WITNESS].map(|node| holds_data(&sites.path(node, "log"))), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn lost_site_is_removed_and_witness_keeps_relaying() {
    let mut sites = two_sites();
    let [north, south, _witness] = open_all(&mut sites).await;
    until_state(&north, WitnessState::Standby, true).await;
    let remove = async |node| north.change_members(Change::Remove { node }, None).await;
    assert!(refusal(remove(2).await).to_string().ends_with("demote the witness first"));
    south.shutdown().await;
    write(&north, 1).await;
    wait_for_status(&north, |status| !is_connected(status, 2)).await;
    remove(2).await.unwrap();
    until_state(&north, WitnessState::Standby, false).await;
    let roles = north.members().await.unwrap().members.into_iter().map(|it| (it.node, it.standing));
    assert!(roles.eq([(1, MemberRole::Voter), (WITNESS, MemberRole::Learner)]));
    remove(WITNESS).await.unwrap();
    write(&north, 2).await;
}

#[tokio::test(start_paused = true)]
async fn wiped_witness_gets_snapshot_without_data() {
    let mut sites = two_sites();
    let [north, south, witness] = open_all(&mut sites).await;
    write(&north, 1).await;
    for node in [&north, &south] {
        assert!(node.snapshot().await.unwrap().complete);
    }
    witness.shutdown().await;
    sites.wipe(WITNESS);
    sites = sites.configure(|config| config.snapshot_entries = 8);
    let witness = sites.open(WITNESS).await;
    readmit(&north, WITNESS).await;
    let installed = wait_for_status(&witness, |it| it.snapshot > 0).await.snapshot;

    // The witness also compacts its own log, and restarts from its own snapshot.
    for number in 2..8 {
        write(&south, number).await;
    }
    wait_for_status(&witness, |status| status.snapshot > installed).await;
    witness.shutdown().await;
    assert!(!holds_data(&sites.path(WITNESS, "log")));
    // A proposal without a key times out if it is lost with its route, unless the leader changes.
    wait_for_status(&north, |status| !is_connected(status, 2)).await;
    let witness = sites.open(WITNESS).await;
    wait_for_links(&north).await;
    let index = write(&north, 8).await;
    wait_for_status(&witness, |status| status.applied >= index).await;
}

#[tokio::test(start_paused = true)]
async fn witness_has_no_part_in_data_operations() {
    let mut sites = two_sites();
    let [north, _south, witness] = open_all(&mut sites).await;
    write(&north, 1).await;
    let delete = Command::Delete { key: key(1), expect: None };
    let errors = [
        witness.propose(delete).await.err(),
        witness.read(|_| ()).await.err(),
        witness.read_local(|_| ()).await.err(),
        witness.watch(|_| Some(())).err(),
        witness.backup(ReadOptions::default()).await.err(),
        witness.lead().await.err(),
    ];
    assert_eq!(errors, [const { Some(Error::Witness) }; 6]);
    let removal = witness.change_members(Change::Remove { node: 2 }, None).await;
    assert_eq!(removal, Err(Error::Witness.into()));

    let _calls = (witness.serve_calls().await, north.serve_calls().await);
    for (from, to) in [(&north, WITNESS), (&witness, 1)] {
        let response = from.call(to, MARKER.into(), Duration::from_secs(5)).await;
        assert_eq!(response, Err(RpcError::Refused(CallError::Unserved)));
    }
    assert_eq!(refusal(north.transfer(Some(WITNESS)).await), Refusal::Witness { node: WITNESS });
    let verification = north.verify().await.unwrap();
    assert!(verification.all_match() && verification.members.len() == 2, "{verification:?}");
    wait_until(async || north.placement().index().0 > 0).await;
    assert_eq!(north.placement().members().iter().map(|it| it.id).collect::<Vec<_>>(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn cloud_member_is_replaced_by_witness() {
    let mut sites = two_sites();
    sites.topology.members[2].weight = 1;
    let [north, south, _cloud] = open_all(&mut sites).await;
    write(&north, 1).await;
    let new = |member: &Member| NewMember {
        incarnation: IncarnationNumber(0),
        member: member.clone(),
        storage: StorageKind::Disk,
    };
    let conversion = Change::Replace { new: new(&sites.topology.members[2].clone().witness()) };
    let result = north.change_members(conversion, None).await;
    assert_eq!(refusal(result), Refusal::KindFixed { node: 3 });

    // The witness dials no member, and its incarnation is not known in advance.
    let member = sites.add_machine(4, Medium::Files).clone().witness();
    sites = sites.with_witness(4);
    let witness = sites.open(4).await;
    let add = Change::Add { new: new(&member), votes: Promotion::OnceCaughtUp };
    let added = north.change_members(add, None).await.unwrap();
    let is_voting = |it: &ListedMember| it.is_witness() && it.standing == MemberRole::Voter;
    wait_until(async || north.members().await.unwrap().members.iter().any(is_voting)).await;
    // Neither a retry nor a repetition replaces the incarnation that the leader has adopted.
    let replace = || Change::Replace { new: new(&member) };
    let index = north.handle.retry_change_members(replace(), <_>::default(), added).await.unwrap();
    assert_eq!(north.change_members(replace(), None).await.unwrap(), index);
    assert!(north.members().await.unwrap().members.iter().any(is_voting));
    let conversion = Change::Replace { new: new(&Member { weight: 1, ..member }) };
    assert_eq!(
        refusal(north.change_members(conversion, None).await),
        Refusal::KindFixed { node: 4 }
    );
    north.change_members(Change::Remove { node: 3 }, None).await.unwrap();

    let is_done = |members: Members| {
        members
            .members
            .iter()
            .map(|it| (it.node, it.standing))
            .eq([1, 2, 4].map(|id| (id, MemberRole::Voter)))
    };
    wait_until(async || south.members().await.is_ok_and(is_done)).await;
    wait_until(async || south.report().witness.is_some_and(|it| it.redundant == Some(true))).await;
    north.shutdown().await;
    write(&south, 2).await;
    witness.shutdown().await;
    assert!(!holds_data(&sites.path(4, "log")));
}

#[tokio::test(start_paused = true)]
async fn recovery_is_possible_only_behind_witness() {
    let mut sites = two_sites();
    let [north, south, witness] = open_all(&mut sites).await;
    write(&north, 1).await;
    assert!(has_key(&south, 1).await);
    south.shutdown().await;
    write(&north, 2).await;
    north.shutdown().await;

    let needless = sites.plan_recovery(1, &[1, 2, WITNESS]).await.err();
    assert!(matches!(needless, Some(RecoverError::Quorum { .. })), "{needless:?}");
    let recovery = sites.plan_recovery(2, &[1, 2, WITNESS]).await.unwrap();
    recovery.execute().await.unwrap();
    witness.shutdown().await;
    let useless = sites.plan_recovery(WITNESS, &[1, 2, WITNESS]).await.err();
    assert!(matches!(useless, Some(RecoverError::Witness { node: WITNESS })), "{useless:?}");

    let south = sites.open(2).await;
    assert_eq!((has_key(&south, 1).await, has_key(&south, 2).await), (true, false));
    assert_eq!(south.report().witness.map(|status| status.node), Some(WITNESS));
}

#[tokio::test(start_paused = true)]
async fn longer_log_of_earlier_term_is_behind_witness() {
    let mut sites = two_sites();
    let [north, south, witness] = open_all(&mut sites).await;
    write(&north, 1).await;
    assert!(has_key(&south, 1).await);
    north.shutdown().await;
    // The restart begins a term that north has not seen.
    south.shutdown().await;
    let south = sites.open(2).await;
    write(&south, 2).await;
    south.shutdown().await;

    // An isolated leader appends such entries.
    let mut wal = open_log(&sites, 1);
    let Entry { id: last, time, .. } = wal.entry(wal.last().index).unwrap();
    let noop = |offset| {
        let id = EntryId::new(last.term, Index(last.index.0 + offset));
        Entry { id, time, kind: EntryKind::Noop, data: <_>::default() }
    };
    let entries: Vec<_> = (1..=1_000).map(noop).collect();
    wal.append(&Batch { entries: &entries, ..Batch::default() }).unwrap();
    wal.sync().unwrap();
    let end = wal.last().index;
    drop(wal);

    let recovery = sites.plan_recovery(1, &[1, 2, WITNESS]).await.unwrap();
    assert_eq!(recovery.summary().last, end);
    assert!(witness.status_now().last < end.0);
}

#[tokio::test(start_paused = true)]
async fn restore_gives_witness_no_data() {
    let mut old = two_sites();
    let [north, _south, _witness] = open_all(&mut old).await;
    write(&north, 1).await;
    let backup = north.backup(ReadOptions::default()).await.unwrap();

    let mut sites = two_sites();
    let too_few = || [1, 2].map(|id| (sites.config(id), sites.env(id)));
    let error = restore(&backup, "local", &too_few()).await.unwrap_err();
    assert!(error.to_string().contains("the topology also has members 3,"), "{error}");
    sites.restore(&backup).await.unwrap();
    let (north, witness) = (sites.open(1).await, sites.open(WITNESS).await);
    assert!(has_key(&north, 1).await);
    witness.shutdown().await;
    assert!(!holds_data(&sites.path(WITNESS, "log")));
}

#[tokio::test(start_paused = true)]
async fn member_of_another_kind_stops() {
    let mut sites = two_sites();
    let [north, _south, witness] = open_all(&mut sites).await;
    let index = write(&north, 1).await;
    wait_for_status(&witness, |status| status.applied >= index).await;
    witness.shutdown().await;
    sites.topology.members[2].weight = 1;
    let error = sites.builder(WITNESS).open(Store::default()).await.err().unwrap();
    assert!(error.to_string().contains("is the cluster's witness"), "{error}");

    // The operator adds a witness as a data member.
    let mut sites = two_sites();
    sites.topology.members[2].weight = 1;
    let [north, _south, _cloud] = open_all(&mut sites).await;
    write(&north, 1).await;
    let member = sites.add_machine(4, Medium::Files).clone();
    sites = sites.with_witness(4);
    let witness = sites.open(4).await;
    let incarnation = witness.status_now().incarnation;
    let new = NewMember { incarnation, member, storage: StorageKind::Disk };
    north.change_members(Change::Add { new, votes: Promotion::OnceCaughtUp }, None).await.unwrap();
    let stop = witness.stopped().await;
    assert!(matches!(&stop, Stop::Refused(why) if why.contains("is a data member")), "{stop}");
    assert!(!holds_data(&sites.path(4, "log")));

    // No configuration in this log says that the log is a witness's.
    sites.topology.members[3].weight = 1;
    let error = sites.builder(4).open(Store::default()).await.err().unwrap();
    assert!(error.to_string().contains("this storage belongs to a witness"), "{error}");
}

/// Joins a new machine without an address through the witness, and waits until it votes. Returns
/// its default island.
async fn join_through_witness(sites: &mut Cluster<Store>, id: u64) -> String {
    let ticket = sites[1].invite(Some(id), TIMEOUT).await.unwrap();
    sites.add_machine(id, Medium::Files).address = None;
    let (mut config, addresses) = (sites.config(id), [sites.address(WITNESS)]);
    config.topology.members.last_mut().unwrap().island.clear();
    join(&mut config, &sites.env(id), &ticket, &addresses, TIMEOUT).await.unwrap();
    let node = sites.open(id).await;
    let is_voter = |it: &ListedMember| it.node == id && it.standing == MemberRole::Voter;
    wait_until(async || node.members().await.is_ok_and(|it| it.members.iter().any(is_voter))).await;
    config.topology.member(id).unwrap().island.clone()
}

#[tokio::test(start_paused = true)]
async fn returning_site_admits_new_member_through_witness() {
    for has_endorsements in [true, false] {
        let mut sites = two_sites().started().await;
        sites.stop([2]).await;
        write(&sites[1], 1).await;
        assert_eq!(join_through_witness(&mut sites, 4).await, "island-4");
        sites.stop([1, 4]).await;
        if !has_endorsements {
            sites.env(4).disk.remove("endorsements").unwrap();
        }
        sites.open(4).await;
        // South has only one of the two proofs: the endorsements, or its topology file.
        sites.topology.members.retain(|member| member.id != 4 || !has_endorsements);
        assert!(has_key(&sites.open(2).await.with_request_timeout(TIMEOUT), 1).await);
    }
}

#[tokio::test(start_paused = true)]
async fn rebuilt_site_and_removed_member_reach_cluster_through_witness() {
    let mut sites = two_sites().started().await;
    sites.stop([2]).await;
    write(&sites[1], 1).await;
    assert_eq!(join_through_witness(&mut sites, 2).await, "south");

    join_through_witness(&mut sites, 4).await;
    sites.stop([4]).await;
    sites[1].change_members(Change::Remove { node: 4 }, None).await.unwrap();
    // Outlast the grace period, in which a removed member may still connect.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let stop = tokio::time::timeout(TIMEOUT, sites.open(4).await.stopped()).await;
    assert!(matches!(stop, Ok(Stop::Removed(_))), "{stop:?}");
}

#[test]
fn witness_needs_encrypted_links() {
    let config = Config { security: Security::Insecure, ..two_sites().config(1) };
    assert!(config.check().unwrap_err().contains("use encrypted links"));
}

#[tokio::test(start_paused = true)]
async fn keyed_proposal_survives_short_disconnection() {
    let mut sites = two_sites().started().await;
    sites[1].transfer(Some(2)).await.unwrap();
    write(&sites[1], 1).await;
    let term = sites[1].status_now().term;
    sites.restart(WITNESS).await;
    let put = Command::Put { key: key(2), value: MARKER.into(), expect: None };
    let options = ProposeOptions { key: Some("key".into()), timeout: Some(TIMEOUT) };
    let _ = sites[1].propose_with(put, options).await.unwrap();
    assert_eq!(sites[1].status_now().term, term);
}
