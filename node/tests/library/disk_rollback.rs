//! Tests of a member whose disk was rolled back to an older copy.

use crate::support::Counter;
use holm::config::{Listen, Start, Storage};
use holm::status::Status;
use holm::{Config, Node, Stop};
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

async fn open(config: &mut Config, directory: &Path) -> Node<Counter> {
    let again = Config::new("local", config.node, config.topology.clone(), config.security.clone());
    let address = again.topology.member(again.node).unwrap().address.clone();
    let next = Config {
        storage: Storage::Disk(directory.join(again.node.to_string())),
        listen: address.map(Listen::Address),
        request_timeout: LONG_TIMEOUT,
        election_ticks: 100,
        start: Start::Join,
        ..again
    };
    let mut current = std::mem::replace(config, next);
    current.storage = config.storage.clone();
    current.request_timeout = LONG_TIMEOUT;
    Node::open(current, Counter::default()).await.unwrap()
}

/// Opens three members, and also returns the configurations for their next start.
async fn open_three(
    directory: &Path,
    adapt: impl Fn(&mut Config),
) -> (Vec<Config>, Vec<Node<Counter>>) {
    let mut configs = Config::local_cluster(3).await.unwrap();
    let mut nodes = Vec::new();
    for config in &mut configs {
        // A leadership transfer is aborted after two election timeouts, which must be long enough
        // for a busy machine.
        config.election_ticks = 100;
        adapt(config);
        nodes.push(open(config, directory).await);
    }
    (configs, nodes)
}

/// Writes entries that an earlier disk copy lacks, and waits until `nodes` know that the third
/// member has stored those entries.
async fn outdate_copy(nodes: &[Node<Counter>]) {
    let mut last = None;
    for _ in 0..20 {
        last = Some(nodes[0].propose(1).await.unwrap().index.0);
    }
    let third_has_matched = |status: &Status| {
        status.members.iter().any(|member| member.node == 3 && member.matched >= last)
    };
    for node in nodes {
        node.status().wait_for(third_has_matched).await.unwrap();
        assert_eq!(rollback_error(&node.status().borrow()), None);
    }
}

/// Returns the error with which a member refuses the rolled-back third member, if any.
fn rollback_error(status: &Status) -> Option<&String> {
    let third = status.members.iter().find(|member| member.node == 3)?;
    third.last_error.as_ref().filter(|error| error.contains("`holm members replace 3`"))
}

#[tokio::test]
async fn rolled_back_member_stops_and_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let (third, older) = (directory.path().join("3"), directory.path().join("older"));
    let (mut configs, mut nodes) = open_three(directory.path(), |_| ()).await;
    nodes[0].propose(1).await.unwrap();
    nodes.pop().expect("three").shutdown().await;
    copy(&third, &older);
    // Neither a restart nor entries written during the downtime count as a rollback.
    nodes[0].propose(1).await.unwrap();
    let restarted = open(&mut configs[2], directory.path()).await;
    outdate_copy(&nodes).await;
    restarted.shutdown().await;
    fs::remove_dir_all(&third).unwrap();
    fs::rename(&older, &third).unwrap();

    let rolled_back = open(&mut configs[2], directory.path()).await;
    for node in &nodes {
        let mut status = node.status();
        let reported = status.wait_for(|status| rollback_error(status).is_some());
        let reported = timeout(LONG_TIMEOUT, reported)
            .await
            .expect("the rollback is detected")
            .unwrap()
            .clone();
        assert_eq!(reported.refused.get("older_copy"), Some(&1), "{reported:?}");
    }
    let Stop::Disk(why) = rolled_back.stopped().await else { panic!("expected a disk error") };
    assert!(why.contains("has lost data that it acknowledged"), "{why}");
    assert!(nodes[1].propose(1).await.is_ok(), "the other members continue");
}

#[tokio::test]
async fn newest_disk_is_accepted_after_leader_change() {
    let directory = tempfile::tempdir().unwrap();
    let [third, older, newest] = ["3", "older", "newest"].map(|name| directory.path().join(name));
    let (mut configs, mut nodes) = open_three(directory.path(), |_| ()).await;
    nodes[0].transfer(Some(1)).await.unwrap();
    nodes.pop().expect("three").shutdown().await;
    copy(&third, &older);
    let restarted = open(&mut configs[2], directory.path()).await;
    outdate_copy(&nodes).await;
    restarted.shutdown().await;
    fs::rename(&third, &newest).unwrap();
    fs::rename(&older, &third).unwrap();
    let rolled_back = open(&mut configs[2], directory.path()).await;
    assert!(matches!(rolled_back.stopped().await, Stop::Disk(_)));

    // The next leader reports the progress of all members, then stops.
    nodes[1].transfer(Some(2)).await.unwrap();
    let has_progress = |status: &Status| {
        status.leader == Some(2) && status.members.iter().any(|member| member.matched.is_some())
    };
    nodes[0].status().wait_for(has_progress).await.unwrap();
    nodes.pop().expect("two").shutdown().await;
    nodes[0].status().wait_for(|status| status.leader.is_none()).await.unwrap();
    fs::remove_dir_all(&third).unwrap();
    fs::rename(&newest, &third).unwrap();
    let _restarted = open(&mut configs[2], directory.path()).await;
    nodes[0].propose(1).await.expect("two of three are a majority");
}

#[tokio::test]
async fn follower_stops_rolled_back_member_permanently() {
    let directory = tempfile::tempdir().unwrap();
    let (third, older) = (directory.path().join("3"), directory.path().join("older"));
    // The first member never becomes leader.
    let delay_first_member = |config: &mut Config| {
        config.election_ticks = if config.node == 1 { 100_000 } else { config.election_ticks };
    };
    let (mut configs, mut nodes) = open_three(directory.path(), delay_first_member).await;
    nodes[1].transfer(Some(2)).await.unwrap();
    nodes.pop().expect("three").shutdown().await;
    copy(&third, &older);
    let restarted = open(&mut configs[2], directory.path()).await;
    outdate_copy(&nodes).await;
    restarted.shutdown().await;
    fs::remove_dir_all(&third).unwrap();
    fs::rename(&older, &third).unwrap();

    // Dropping the handle stops the leader immediately, without a leadership transfer.
    let mut ended = nodes.pop().expect("two").status();
    while ended.changed().await.is_ok() {}
    let rolled_back = open(&mut configs[2], directory.path()).await;
    nodes[0].status().wait_for(|status| rollback_error(status).is_some()).await.unwrap();
    assert!(matches!(rolled_back.stopped().await, Stop::Disk(_)));

    // No member remembers the rollback any more.
    nodes.pop().expect("one").shutdown().await;
    let restarted = open(&mut configs[2], directory.path()).await;
    let stop = timeout(LONG_TIMEOUT, restarted.stopped()).await.expect("the member stops again");
    assert!(stop.to_string().contains("the file `rolled-back`"), "{stop}");
}
