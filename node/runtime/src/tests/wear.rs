//! Counts what a member writes to its disk in an hour of virtual time. `UPDATE=1` rewrites
//! `wear.csv`.

use crate::Node;
use crate::session::SessionOptions;
use crate::store::{Change, Put, Store};
use crate::testing::{Cluster, key_ring};
use std::future::pending;
use std::time::Duration;
use tokio::time::{interval, sleep, timeout};

const HEADER: &str = "load,log entries,syncs,KiB\n";
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

async fn put(node: &Node<Store>, ttl_ms: Option<u64>) {
    let put = [("key".to_owned(), Put { value: "value".into(), ttl_ms })].into();
    let _ =
        node.change_keys(&Change { put, ..Change::default() }, Default::default()).await.unwrap();
}

async fn repeat(period: Duration, work: impl AsyncFn()) {
    let mut timer = interval(period);
    loop {
        timer.tick().await;
        work().await;
    }
}

/// Returns the row for an hour that begins with `load`, with the counts of the busiest member.
async fn measure(name: &str, load: impl AsyncFnOnce(&Node<Store>)) -> String {
    // Rare heartbeats make the hour quick, and write nothing either way.
    let cluster = Cluster::<Store>::start_with(3, |config| {
        config.tick = Duration::from_millis(100);
        config.heartbeat_ticks = 50;
        config.election_ticks = 150;
        config.session_secrets = Some(key_ring());
    })
    .await;
    let node = &cluster[cluster.leader().await];

    // The first use of a feature and a leader's first minute have costs of their own.
    put(node, Some(1)).await;
    sleep(70 * SECOND).await;

    let totals = || {
        [1, 2, 3].map(|id| {
            let [syncs, bytes] = cluster.disk(id).wear();
            [cluster[id].status_now().last, syncs, bytes >> 10]
        })
    };
    let before = totals();
    let endless = async {
        load(node).await;
        pending::<()>().await;
    };
    timeout(HOUR, endless).await.unwrap_err();

    let after = totals();
    let highest = |column: usize| {
        after
            .iter()
            .zip(before)
            .map(|(after, before)| after[column] - before[column])
            .max()
            .unwrap()
    };
    format!("{name},{},{},{}\n", highest(0), highest(1), highest(2))
}

/// Measures on a new thread, because the clusters of one thread share a limit on virtual time.
fn count(name: &str, load: impl AsyncFnOnce(&Node<Store>) + Send) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| runtime.block_on(measure(name, load))).join().unwrap()
    })
}

#[test]
fn writes_per_hour_match_the_record() {
    let hold_lock = async |node: &Node<Store>| {
        let claim = node.claim("lock", 20 * SECOND).await.unwrap();
        sleep(5 * SECOND).await;
        repeat(5 * SECOND, async || claim.renew().await.unwrap()).await;
    };
    let renew_key =
        async |node: &Node<Store>| repeat(3 * SECOND, async || put(node, Some(10_000)).await).await;
    let use_sessions = async |node: &Node<Store>| {
        node.sessions(SessionOptions::new("app")).await.unwrap();
    };

    let table = [
        HEADER.to_owned(),
        count("idle", async |_| ()),
        count("one put", async |node| put(node, None).await),
        count("one key that expires after 55 s", async |node| put(node, Some(55_000)).await),
        count("user sessions", use_sessions),
        count("a lock of 20 s renewed every 5 s", hold_lock),
        count("a TTL of 10 s renewed every 3 s", renew_key),
    ]
    .concat();

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/wear.csv");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, &table).unwrap();
    }
    assert_eq!(table, std::fs::read_to_string(path).unwrap(), "if intended, rerun with UPDATE=1");
}
