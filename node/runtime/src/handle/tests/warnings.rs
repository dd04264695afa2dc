//! Tests that a warning is logged once for each occurrence of its cause, in virtual time.

use crate::cluster::members::{Change, Promotion, StorageKind};
use crate::testing::{Cluster, Counter, Medium};
use holm_state::usage::LimitCause;
use holm_store::store::{Command, Store};
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::time::sleep;

/// The time for which each situation lasts. A warning could be repeated several times in it.
const PERIOD: Duration = Duration::from_secs(5);

/// Captures this thread's log. The returned function counts the occurrences of a text.
fn capture() -> impl Fn(&str) -> usize {
    let file = NamedTempFile::new().unwrap();
    let writer = std::sync::Arc::new(file.reopen().unwrap());
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
    let guard = crate::capture_log(subscriber);

    move |text| {
        let _capturing = &guard;
        std::fs::read_to_string(file.path()).unwrap().matches(text).count()
    }
}

#[tokio::test(start_paused = true)]
async fn store_at_80_percent_warns_once_until_it_shrinks() {
    let count = capture();
    let cluster = Cluster::<Store>::new(1).with_options(|_, node| node.store_bytes_max(1 << 20));
    let node = cluster.started().await.take(1);
    let put = Command::Put { key: "key".into(), value: vec![0; 10_000].into(), expect: None };
    let _ = node.propose(put).await.unwrap();
    sleep(PERIOD).await;

    let steps = [(79, 0, 0), (80, 1, 0), (75, 1, 0), (90, 1, 0), (74, 1, 1), (80, 2, 1)];
    for (percent, warnings, all_clears) in steps {
        let limit = node.report().store.unwrap().bytes * 100 / percent;
        node.handle.set_store_limits(limit, LimitCause::StoreBytesMax, None);
        sleep(PERIOD).await;

        assert_eq!(count("the store is "), warnings, "at {percent} %");
        assert_eq!(count("the store has room again"), all_clears, "at {percent} %");
    }
}

#[tokio::test(start_paused = true)]
async fn active_witness_warns_once_until_voter_returns() {
    let count = capture();
    let lines = || ["the witness stands in", "holds all writes again"].map(&count);
    let sites = Cluster::<Counter>::new(3).with_island("north", &[1]).with_island("south", &[2]);
    let cluster = sites.with_witness(3).started().await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    sleep(PERIOD).await;
    assert_eq!(lines(), [0, 0]);

    cluster.isolate(follower);
    let _ = cluster[leader].propose(1).await.unwrap();
    sleep(PERIOD).await;
    assert_eq!(lines(), [1, 0]);

    cluster.heal();
    sleep(2 * PERIOD).await;
    assert_eq!(lines(), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn memory_member_warns_if_added_as_one_with_disk() {
    let count = capture();
    let mut cluster = Cluster::<Counter>::start(3).await;

    for (id, storage, warnings) in [(4, StorageKind::Memory, 0), (5, StorageKind::Disk, 1)] {
        let mut new = cluster.open_new(id, Medium::Memory).await;
        new.storage = storage;
        let add = Change::Add { new, votes: Promotion::OnceCaughtUp };
        cluster[1].change_members(add, None).await.unwrap();
        sleep(PERIOD).await;

        assert_eq!(count("counts it as a copy on disk"), warnings, "added as {storage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn log_line_of_the_state_machine_names_its_member() {
    let count = capture();
    let cluster = Cluster::<Store>::start(2).await;

    // The store runs on this thread, and a read runs in the same span as `apply`.
    cluster[2].read(|_| tracing::warn!("odd")).await.unwrap();
    assert_eq!(count("WARN member{node=2}: holm_runtime::handle::tests::warnings: odd"), 1);
}
