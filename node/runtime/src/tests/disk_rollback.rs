//! Tests of a member whose disk was rolled back to an older copy.

use crate::handle::NodeInternals;
use crate::health::error_cause::ErrorCause;
use crate::testing::{Cluster, Counter, Medium, TIMEOUT, copy_directory, wait_for_status};
use crate::{Config, Status, Stop};
use std::fs;
use tokio::time::timeout;

/// Stops member 3, and copies its storage to `older`. Then restarts it, writes more entries, waits
/// until the others know that it has stored them, and rolls it back. `newest` has the lost storage.
async fn roll_back_third(cluster: &mut Cluster<Counter>) {
    let [log, older, newest] = ["log", "older", "newest"].map(|name| cluster.path(3, name));
    cluster[3].shutdown().await;
    copy_directory(&log, &older);
    // Neither a restart nor entries written during the downtime count as a rollback.
    let _ = cluster[1].propose(1).await.unwrap();
    cluster.open(3).await;
    let mut last = None;
    for _ in 0..20 {
        last = Some(cluster[1].propose(1).await.unwrap().index.0);
    }
    let third_has_matched = |status: &Status| {
        status.members.iter().any(|member| member.node == 3 && member.matched >= last)
    };
    for id in [1, 2] {
        assert_eq!(rollback_error(&wait_for_status(&cluster[id], third_has_matched).await), None);
    }
    cluster[3].shutdown().await;
    fs::rename(&log, newest).unwrap();
    fs::rename(older, &log).unwrap();
}

/// Returns the error with which a member refuses the rolled-back third member, if any.
fn rollback_error(status: &Status) -> Option<&String> {
    let third = status.members.iter().find(|member| member.node == 3)?;
    third.last_error.as_ref().filter(|error| error.contains("`holm members replace 3`"))
}

#[tokio::test(start_paused = true)]
async fn rolled_back_member_stops_and_is_reported() {
    let mut cluster = Cluster::on(Medium::Files, 3).started().await;
    roll_back_third(&mut cluster).await;

    let rolled_back = cluster.open(3).await;
    for id in [1, 2] {
        let reported = wait_for_status(&cluster[id], |it| rollback_error(it).is_some()).await;
        assert_eq!(reported.refused.get("older_copy"), Some(&1), "{reported:?}");
        assert_eq!(cluster[id].report().cause(3), Some(ErrorCause::RolledBack));
    }
    let remote = cluster[1].handle().peer_report(2, TIMEOUT).await.unwrap();
    assert_eq!(remote.cause(3), Some(ErrorCause::RolledBack));

    let Stop::Disk(why) = rolled_back.stopped().await else { panic!("expected a disk error") };
    assert!(why.contains("has lost data that it acknowledged"), "{why}");
    assert!(cluster[2].propose(1).await.is_ok(), "the other members continue");
}

#[tokio::test(start_paused = true)]
async fn newest_disk_is_accepted_after_leader_change() {
    let mut cluster = Cluster::on(Medium::Files, 3).started().await;
    cluster[1].transfer(Some(1)).await.unwrap();
    roll_back_third(&mut cluster).await;
    let rolled_back = cluster.open(3).await;
    assert!(matches!(rolled_back.stopped().await, Stop::Disk(_)));

    // The next leader reports the progress of all members, then stops.
    cluster[2].transfer(Some(2)).await.unwrap();
    let has_progress = |status: &Status| {
        status.leader == Some(2) && status.members.iter().any(|member| member.matched.is_some())
    };
    wait_for_status(&cluster[1], has_progress).await;
    cluster[2].shutdown().await;
    wait_for_status(&cluster[1], |status| status.leader.is_none()).await;
    copy_directory(&cluster.path(3, "newest"), &cluster.path(3, "log"));
    cluster.open(3).await;
    let _ = cluster[1].propose(1).await.expect("two of three are a majority");
}

#[tokio::test(start_paused = true)]
async fn follower_stops_rolled_back_member_permanently() {
    // The first member never becomes leader.
    let delay_first = |it: &mut Config| it.election_ticks = if it.node == 1 { 100_000 } else { 15 };
    let mut cluster = Cluster::on(Medium::Files, 3).configure(delay_first).started().await;
    cluster[2].transfer(Some(2)).await.unwrap();
    roll_back_third(&mut cluster).await;

    // Dropping the handle stops the leader immediately, without a leadership transfer.
    let mut ended = cluster.take(2).status();
    while ended.changed().await.is_ok() {}
    let rolled_back = cluster.open(3).await;
    wait_for_status(&cluster[1], |status| rollback_error(status).is_some()).await;
    assert!(matches!(rolled_back.stopped().await, Stop::Disk(_)));

    // No member remembers the rollback any more.
    cluster[1].shutdown().await;
    let restarted = cluster.open(3).await;
    let stop = timeout(TIMEOUT, restarted.stopped()).await.expect("the member stops again");
    assert!(stop.to_string().contains("the file `rolled-back`"), "{stop}");
}
