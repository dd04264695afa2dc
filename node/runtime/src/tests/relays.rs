//! Tests of encrypted clusters on partially connected networks: a chain of islands, a link that
//! moves between relays, and two islands whose direct link fails.

use crate::testing::{Cluster, Counter, MemoryNetwork, wait_for_status};
use crate::topology::Link;
use crate::{Node, ProposeOptions, Status};
use std::cell::Cell;
use std::collections::BTreeSet;

/// Prepares members on separate islands. Only the first member of a link may dial the second.
fn with_links(members: u64, links: &[(u64, u64)]) -> Cluster<Counter> {
    let mut cluster = Cluster::new(members).encrypted();
    cluster.topology.islands.clear();
    for from in 1..=members {
        cluster = cluster.with_island(&from.to_string(), &[from]);
        let closed = (1..=members).filter(|to| from != *to && !links.contains(&(from, *to)));
        let link = |to: u64| Link { from: from.to_string(), to: to.to_string(), dial: false };
        cluster.topology.links.extend(closed.map(link));
    }
    cluster
}

async fn wait_for_routes(cluster: &Cluster<Counter>, routes: &[(u64, u64, &str)]) {
    for (from, to, route) in routes {
        let has_route = |status: &Status| {
            status.members.iter().any(|it| it.node == *to && it.reached == *route)
        };
        wait_for_status(&cluster[*from], has_route).await;
    }
}

/// Increments the counter to `sum` in one call, although a link can fail with it in flight.
async fn increment_to(node: &Node<Counter>, sum: i64) {
    let options = ProposeOptions { key: Some(sum.to_string().into()), timeout: None };
    assert_eq!(node.propose_with(1, options).await.unwrap().reply, sum);
}

/// Waits for `routes` while a client of the member `id` keeps incrementing the counter. Checks that
/// each increment applies once on all members.
async fn write_until_routes(cluster: &Cluster<Counter>, id: u64, routes: &[(u64, u64, &str)]) {
    let has_routes = Cell::new(false);
    let wait = async {
        wait_for_routes(cluster, routes).await;
        has_routes.set(true);
    };
    let write = async {
        let mut remaining = 5;
        let mut sum = cluster[id].read_local(|counter| counter.0).await.unwrap().value;
        while remaining > 0 {
            sum += 1;
            increment_to(&cluster[id], sum).await;
            remaining -= u8::from(has_routes.get());
        }
        sum
    };
    let (sum, ()) = tokio::join!(write, wait);
    for node in cluster.nodes() {
        assert_eq!(node.read(|counter| counter.0).await, Ok(sum), "member {}", node.id());
    }
}

#[tokio::test(start_paused = true)]
async fn chain_of_islands_commits_from_both_ends() {
    let mut cluster = with_links(4, &[(1, 2), (2, 3), (3, 4)]).started().await;
    write_until_routes(&cluster, 1, &[(1, 3, "via 2"), (1, 4, "via 2"), (2, 4, "via 3")]).await;
    write_until_routes(&cluster, 4, &[(3, 1, "via 2"), (4, 1, "via 3"), (4, 2, "via 3")]).await;
    // Each member knows all links, and no others.
    for node in cluster.nodes() {
        for row in wait_for_status(node, |status| status.links.len() == 4).await.links {
            let neighbours = (1..=4).filter(|id| row.node.abs_diff(*id) == 1);
            assert_eq!(BTreeSet::from_iter(row.links), neighbours.collect(), "at {}", node.id());
        }
    }
    cluster.kill(1);
    let sum = cluster[4].client().propose(1).await.unwrap().reply;
    assert_eq!(cluster.restart(1).await.client().propose(1).await.unwrap().reply, sum + 1);
}

#[tokio::test(start_paused = true)]
async fn relay_change_loses_no_increment() {
    let cluster = with_links(4, &[(2, 1), (3, 1), (4, 2), (4, 3)]).started().await;
    for (old, new) in [(3, 2), (2, 3), (3, 2), (2, 3)] {
        cluster.heal();
        cluster.network.reset(4, old);
        let via = format!("via {new}");
        write_until_routes(&cluster, 4, &[(4, 1, &via), (4, old, &via)]).await;
    }
}

/// Fails the link between the leader and a follower twice, while the follower forwards writes.
async fn check_link_failure_is_masked(fail: fn(&MemoryNetwork, u64, u64)) {
    // The election timeout exceeds the two seconds in which a silent link is detected.
    let cluster = with_links(3, &[(1, 2), (1, 3), (2, 3)]).configure(|it| it.election_ticks = 500);
    let cluster = cluster.started().await;
    cluster[1].transfer(Some(1)).await.unwrap();
    let linked = [(1, 2, "direct"), (2, 1, "inbound"), (1, 3, "direct"), (2, 3, "direct")];
    write_until_routes(&cluster, 2, &linked).await;
    let elections = || {
        [1, 2, 3].map(|id| cluster[id].status_now()).map(|it| (it.term, it.leader, it.elections))
    };
    let before = elections();
    for _ in 0..2 {
        fail(&cluster.network, 1, 2);
        write_until_routes(&cluster, 2, &[(1, 2, "via 3"), (2, 1, "via 3")]).await;
        cluster.heal();
        write_until_routes(&cluster, 2, &linked).await;
    }
    assert_eq!(elections(), before);
}

#[tokio::test(start_paused = true)]
async fn closed_link_causes_no_election() {
    check_link_failure_is_masked(MemoryNetwork::reset).await;
}

#[tokio::test(start_paused = true)]
async fn silent_link_causes_no_election() {
    check_link_failure_is_masked(MemoryNetwork::cut).await;
}
