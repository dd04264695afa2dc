//! Three real processes with logs on disk. Clients increment a counter through every member while
//! leaders are killed and a member is down. Afterwards the counter equals the number of increments
//! on every member, also after all members are killed and restarted.
//!
//! Both thread layouts of the server, whatever the number of cores. With `HOLM_THREAD_LAYOUT` set,
//! the other tests run their members in that layout.

use crate::support::{Clients, TestCluster, request};
use holm::config::Start;
use holm::server::client::ClientRequest;

fn check_everywhere(cluster: &TestCluster, expected: i64) {
    for id in cluster.ids() {
        assert_eq!(cluster.hits(id), expected, "member {id}");
        let local = cluster.json(id, &request("GET /v1/counters/hits?consistency=local"));
        assert_eq!(local["value"], expected, "member {id}");
    }
}

#[test]
fn increments_apply_once_despite_kills() {
    let mut cluster = TestCluster::start(3, "snapshot_entries = 20");
    let clients = Clients::start(&cluster);
    for _ in 0..3 {
        let leader = cluster.leader();
        cluster.kill(leader);
        clients.wait_for_progress();
        cluster.restart(leader);
        cluster.hits(leader);
    }
    // A follower is down while the log is compacted beyond its last entry.
    let leader = cluster.leader();
    cluster.kill(leader % 3 + 1);
    let commit = cluster.status(leader).commit;
    cluster.wait_for_status(leader, |status| status.snapshot > commit + 50);
    cluster.restart(leader % 3 + 1);
    let expected = clients.stop();
    check_everywhere(&cluster, expected);

    cluster.kill_all();
    cluster.launch_all(Start::Join);
    check_everywhere(&cluster, expected);

    // The idempotency keys are still cached: a late retry gets its first response and is not
    // applied again.
    let late = Clients::increment(0, 0);
    assert!((1..expected).contains(&cluster.json(1, &late)["value"].as_i64().unwrap()));
    assert_eq!(cluster.send(1, &ClientRequest::add("hits", 2, late.key)).status, 422);
    check_everywhere(&cluster, expected);
}

#[test]
fn thread_layout_selects_http_thread() {
    for (layout, thread) in [("shared", "holm-member"), ("separate", "main")] {
        let mut cluster = TestCluster::new(1, &format!("thread_layout = '{layout}'"));
        cluster.prelude = "unset HOLM_THREAD_LAYOUT; export HOLM_LOG=debug".into();
        let cluster = cluster.bootstrap();
        // The first two bypass the router.
        for line in ["PUT /v1/kv/key", "GET /v1/kv/key", "GET /v1/kv"] {
            assert_eq!(cluster.send(1, &request(line)).status, 200, "{layout}: {line}");
        }
        cluster.wait_for_log(1, &format!("accepting HTTP on thread {thread}"));
    }
}
