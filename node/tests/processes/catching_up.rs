//! A follower that was down catches up: from the log if that goes back far enough, otherwise from a
//! streamed snapshot, which continues where it was if links are cut.

use crate::looking::{STUCK, until};
use axum::http::{Method, StatusCode};
use holm::Status;
use holm::server::client::Ask;
use holm::server::cluster::{Cluster, Gate, Plan, Way, free_ports};
use holm::topology::{Island, Link, Member, Topology};
use std::collections::BTreeMap;
use std::path::Path;

/// The member that is down.
const SLEEPER: u64 = 3;
/// The values don't compress, so the snapshot is as large as all of them.
const VALUES: u64 = 24;
const VALUE_BYTES: usize = 512 << 10;
const STATE_BYTES: u64 = VALUES * VALUE_BYTES as u64;

/// A snapshot is taken after this many entries, and as many before it stay in the log.
const SNAPSHOT_ENTRIES: u64 = 10;

/// Random bytes that don't compress, different for each number (Marsaglia's xorshift).
fn value(number: u64) -> Vec<u8> {
    let mut state = number + 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..VALUE_BYTES / 8).flat_map(|_| next()).collect()
}

async fn put(cluster: &Cluster, path: String, body: Vec<u8>) {
    let ask = Ask { method: Method::PUT, key: Some(path.clone()), path, body: body.into() };
    let all = cluster.endpoints();
    let answer = cluster.client().ask_until_answered(&all[..2], &ask, STUCK).await.unwrap();
    assert_eq!(answer.status, StatusCode::OK, "{answer:?}");
}

/// Members 1 and 2 dial member 3 through a gate; it dials nobody.
async fn start(gate: &Gate, listens: String, settings: &str) -> Cluster {
    let ports = free_ports(2).unwrap();
    let address = |id: u64| match id {
        SLEEPER => gate.address().to_owned(),
        _ => format!("127.0.0.1:{}", ports[usize::try_from(id).unwrap() - 1]),
    };
    let island = |id: u64| format!("island-{id}");
    let link = |to| Link { from: island(SLEEPER), to: island(to), dial: false };
    let topology = Topology {
        islands: (1..=3).map(|id| Island { name: island(id) }).collect(),
        members: (1..=3).map(|id| Member::new(id, island(id), Some(address(id)))).collect(),
        links: vec![link(1), link(2)],
    };
    let listens = BTreeMap::from([(SLEEPER, listens)]);
    let plan = Plan { topology, listens, settings: settings.into() };
    Cluster::start_as(Path::new(env!("CARGO_BIN_EXE_holm")), plan, STUCK).await.unwrap()
}

/// How many bytes a member has received since it started. What a relay passes on counts as received
/// from the relay and from the sender, so this is the most from one of them.
fn received(status: &Status) -> u64 {
    status.members.iter().map(|member| member.received_bytes).max().unwrap_or(0)
}

fn reaches_nobody(status: &Status) -> Option<()> {
    let mut others = status.members.iter().filter(|member| member.node != SLEEPER);
    others.all(|member| member.reached == "not connected").then_some(())
}

async fn holds(cluster: &Cluster, path: &str, expected: &[u8]) {
    let ask = Ask::get(format!("{path}?consistency=local"));
    let answer = cluster.ask(SLEEPER, &ask, STUCK).await.unwrap();
    assert_eq!((answer.status, &answer.body[..]), (StatusCode::OK, expected), "{path}");
}

/// Stops one member and writes this many values, again and again until the logs of the others begin
/// after its last entry. Returns the commit index, and the bytes of the entries after a snapshot.
async fn outgrow_the_log(cluster: &mut Cluster, values: u64) -> (u64, u64) {
    put(cluster, "/v1/kv/first".into(), b"1".to_vec()).await;
    cluster.kill(SLEEPER).unwrap();
    let outgrown = values + SNAPSHOT_ENTRIES;
    for number in (0..values).cycle() {
        put(cluster, format!("/v1/kv/key-{number}"), value(number)).await;
        // Either of them may lead when the member comes back.
        let [one, two] = [cluster.status(1).await.unwrap(), cluster.status(2).await.unwrap()];
        let (commit, snapshot) = (one.commit.max(two.commit), one.snapshot.min(two.snapshot));
        if snapshot > outgrown {
            return (commit, (commit - snapshot) * VALUE_BYTES as u64);
        }
    }
    unreachable!("it goes on until then")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_at_a_low_rate_is_sent_once() {
    let port = free_ports(1).unwrap()[0];
    let listens = format!("127.0.0.1:{port}");
    let gate = Gate::to(listens.clone(), Way::Open).await.unwrap();
    // A chunk of 256 KiB is sent every 250 ms, which is longer than an election time-out.
    let settings = "snapshot_entries = 10\nsnapshot_bytes_per_second = 1048576";
    let mut cluster = start(&gate, listens, settings).await;
    let values = 6;
    let (commit, later) = outgrow_the_log(&mut cluster, values).await;
    cluster.restart(SLEEPER).unwrap();
    let status = cluster.caught_up(SLEEPER, commit, STUCK).await.unwrap();
    let (received, state) = (received(&status), values * VALUE_BYTES as u64);
    // If a direct link replaces a relayed one, the pieces under way arrive out of order.
    let under_way = 4 * (256 << 10);
    let most = state * 13 / 10 + under_way + later;
    assert!(received < most, "{received} bytes for a state of {state}");
    assert!(status.snapshot > values, "it has installed the leader's: {}", status.snapshot);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_streamed_snapshot_that_is_cut_twice_in_mid_stream_goes_on_where_it_was() {
    let port = free_ports(1).unwrap()[0];
    let listens = format!("127.0.0.1:{port}");
    let gate = Gate::to(listens.clone(), Way::Open).await.unwrap();
    // The whole snapshot takes three seconds, with at most one MiB on the way.
    let settings = "snapshot_entries = 10\nsnapshot_bytes_per_second = 4194304";
    let mut cluster = start(&gate, listens, settings).await;
    let (commit, later) = outgrow_the_log(&mut cluster, VALUES).await;
    cluster.restart(SLEEPER).unwrap();
    // The first cut is silent, the second breaks the connections.
    for (part, cut) in [(4, Way::Silent), (7, Way::Shut)] {
        let wanted = STATE_BYTES * part / 10;
        let far = |status: &Status| (received(status) >= wanted).then_some(status.applied);
        let applied = until(&cluster, SLEEPER, far).await;
        assert!(applied < VALUES, "it is cut in mid-stream: {applied} are applied");
        gate.turn(cut);
        until(&cluster, SLEEPER, reaches_nobody).await;
        let files = cluster.files_of(SLEEPER).unwrap();
        assert!(files.iter().any(|(name, _)| name.starts_with("receiving-")), "{files:?}");
        gate.turn(Way::Open);
    }
    let status = cluster.caught_up(SLEEPER, commit, STUCK).await.unwrap();
    // If it started again each time, this would be 1.7 times the size of the state.
    let received = received(&status);
    let most = STATE_BYTES * 14 / 10 + later;
    assert!(received < most, "{received} bytes for a state of {STATE_BYTES}, and {later} later");
    assert!(status.snapshot > VALUES, "it has installed the leader's: {}", status.snapshot);
    for number in 0..VALUES {
        holds(&cluster, &format!("/v1/kv/key-{number}"), &value(number)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_trails_by_less_than_a_snapshot_s_distance_is_sent_entries_alone() {
    let port = free_ports(1).unwrap()[0];
    let listens = format!("127.0.0.1:{port}");
    let gate = Gate::to(listens.clone(), Way::Open).await.unwrap();
    let mut cluster = start(&gate, listens, "snapshot_entries = 40").await;
    // After the second snapshot, the log is compacted up to the first.
    for number in 0..100 {
        put(&cluster, format!("/v1/kv/key-{number}"), b"1".to_vec()).await;
    }
    let commit = cluster.status(1).await.unwrap().commit;
    let status = cluster.caught_up(SLEEPER, commit, STUCK).await.unwrap();
    cluster.kill(SLEEPER).unwrap();
    let slept_at = status.applied;
    // The others take one or two snapshots meanwhile.
    for number in 0..39 {
        put(&cluster, format!("/v1/kv/later-{number}"), b"2".to_vec()).await;
    }
    let leader = cluster.leader(STUCK).await.unwrap();
    let taken = |status: &Status| (status.snapshot > slept_at).then_some(status.commit);
    let commit = until(&cluster, leader, taken).await;
    cluster.restart(SLEEPER).unwrap();
    cluster.caught_up(SLEEPER, commit, STUCK).await.unwrap();
    holds(&cluster, "/v1/kv/later-38", b"2").await;
    let log = std::fs::read_to_string(cluster.folder().join(format!("node{SLEEPER}.log"))).unwrap();
    assert!(!log.contains("installing the leader's snapshot"), "{log}");
}
