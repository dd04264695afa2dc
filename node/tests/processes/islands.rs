//! Real processes with encrypted links on partially connected networks: a hub with spokes, a chain
//! of islands, a link that moves between relays, and two islands whose direct link fails.
//!
//! Thousands of unauthenticated connections to a member's peer port, while the cluster serves
//! clients.

use crate::polling::{WAIT_TIMEOUT, wait_until};
use axum::http::StatusCode;
use holm::server::client::{Client, ClientRequest, Endpoint, random_key};
use holm::server::cluster::{Cluster, Plan, Proxy, ProxyMode, free_ports};
use holm::status::Status;
use holm::topology::{Island, Link, Member, Topology};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The timeout for one attempt of a client.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest time that a retrying client may wait for a response, whichever link is cut. A dead
/// link is detected within 2 seconds; the rest is a margin for busy machines.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// An election timeout long enough for a member to detect a dead link (2 seconds) before it
/// campaigns.
const SLOW_ELECTIONS: &str = "election_timeout_ms = 5000\nheartbeat_ms = 100";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hub_and_spokes_form_cluster() {
    let hub = 2;
    let ports = free_ports(1).unwrap();
    let address = |id| (id == hub).then(|| loopback(ports[0]));
    let mut cluster = start(topology(3, address, |_, _| true), BTreeMap::new(), "").await;
    let expected = [(1, 3, "via 2"), (3, 1, "via 2"), (1, 2, "direct"), (2, 3, "inbound")];
    wait_for_routes(&cluster, &expected).await;
    let mut sum = increments(&cluster, &[1, 2, 3], 5).await;
    check_link_reports(&cluster).await;

    // After its restart, the hub votes for the first spoke that campaigns. This may take a few
    // rounds.
    while cluster.leader(WAIT_TIMEOUT).await.unwrap() == hub {
        cluster.kill(hub).unwrap();
        cluster.restart(hub).unwrap();
    }
    wait_for_routes(&cluster, &expected).await;
    sum += increments(&cluster, &[1, 2, 3], 5).await;

    // Without the hub, no spoke reaches another.
    cluster.kill(hub).unwrap();
    wait_for_routes(&cluster, &[(1, 3, "not connected"), (3, 1, "not connected")]).await;
    let isolated_request = ClientRequest::add("hits", 1, Some(random_key()));
    let response = cluster.send(1, &isolated_request, 10 * ATTEMPT_TIMEOUT).await.unwrap();
    assert!(response.is_retryable(), "{response:?}");
    cluster.restart(hub).unwrap();
    increment(cluster.client(), cluster.endpoint(1), &isolated_request, WAIT_TIMEOUT).await;
    sum += 1 + increments(&cluster, &[1, 2, 3], 5).await;
    check_everywhere(&mut cluster, sum).await;
}

/// Checks that `holm status` and `/metrics` of a spoke show a direct link to the hub, and the other
/// spoke as relayed through the hub.
async fn check_link_reports(cluster: &Cluster) {
    let status = |form: &str| {
        let mut holm = Command::new(env!("CARGO_BIN_EXE_holm"));
        holm.args(["status", "--verbose", "--output", form, "--endpoint"]);
        holm.arg(cluster.endpoint(1).to_string());
        let output = holm.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let table = status("table");
    assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");
    for expected in
        ["1     2   direct ", "1     3   via 2 ", "1        .  =  2", "3        2  =  ."]
    {
        assert!(table.lines().any(|line| line.starts_with(expected)), "{expected:?} in:\n{table}");
    }
    let json: serde_json::Value = serde_json::from_str(&status("json")).unwrap();
    assert_eq!(json[0]["status"]["members"][2]["reached"], "via 2");
    let metrics = cluster.send(1, &ClientRequest::get("/metrics"), WAIT_TIMEOUT).await.unwrap();
    let metrics = String::from_utf8(metrics.body.to_vec()).unwrap();
    for expected in [
        "holm_peer_reached{peer=\"2\",how=\"direct\"} 1",
        "holm_peer_reached{peer=\"3\",how=\"via\"} 1",
        "holm_link{from=\"3\",to=\"2\"} 1",
    ] {
        assert!(metrics.lines().any(|line| line == expected), "{expected:?} in:\n{metrics}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chain_of_islands_commits_from_both_ends() {
    let ports = free_ports(4).unwrap();
    let address = |id: u64| Some(loopback(ports[usize::try_from(id).unwrap() - 1]));
    let neighbours = |from: u64, to: u64| from.abs_diff(to) == 1;
    let mut cluster = start(topology(4, address, neighbours), BTreeMap::new(), "").await;
    let far = [(1, 3, "via 2"), (1, 4, "via 2"), (2, 4, "via 3")];
    let back = [(3, 1, "via 2"), (4, 1, "via 3"), (4, 2, "via 3")];
    wait_for_routes(&cluster, &[far, back].concat()).await;
    for id in 1..=4 {
        let links = wait_until(&cluster, id, |status| {
            // Each member knows all links, and no others.
            (status.links.len() == 4).then(|| status.links.clone())
        });
        for row in links.await {
            let linked: BTreeSet<u64> = row.links.iter().copied().collect();
            let expected = (1..=4).filter(|other| neighbours(row.node, *other)).collect();
            assert_eq!(linked, expected, "member {}'s links, says member {id}", row.node);
        }
    }
    let mut sum = increments(&cluster, &[1, 4], 25).await;
    cluster.kill(1).unwrap();
    sum += increments(&cluster, &[2, 3, 4], 5).await;
    cluster.restart(1).unwrap();
    sum += increments(&cluster, &[1, 4], 5).await;
    check_everywhere(&mut cluster, sum).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_change_loses_no_increment() {
    // 2 and 3 dial 1, and 4 dials 2 and 3 through gates. There are no other links.
    let [core, west, east, mover] = [1, 2, 3, 4];
    let ports = free_ports(3).unwrap();
    let gates = BTreeMap::from([
        (west, Proxy::start(loopback(ports[1]), ProxyMode::Open).await.unwrap()),
        (east, Proxy::start(loopback(ports[2]), ProxyMode::Shut).await.unwrap()),
    ]);
    let address = |id| match gates.get(&id) {
        Some(gate) => Some(gate.address().to_owned()),
        None => (id == core).then(|| loopback(ports[0])),
    };
    let may_dial = |from, to| match from {
        _ if from == mover => to == west || to == east,
        _ => (from == west || from == east) && to == core,
    };
    let listens = BTreeMap::from([(west, loopback(ports[1])), (east, loopback(ports[2]))]);
    let mut cluster = start(topology(4, address, may_dial), listens, "").await;
    wait_for_routes(&cluster, &[(mover, core, "via 2"), (mover, east, "via 2")]).await;
    let clients = Clients::start(&cluster, &[mover]);
    clients.wait_for_progress().await;
    for (from, to) in [(west, east), (east, west), (west, east)] {
        gates[&from].set_mode(ProxyMode::Shut);
        gates[&to].set_mode(ProxyMode::Open);
        let via = format!("via {to}");
        wait_for_routes(&cluster, &[(mover, core, &via), (mover, from, &via)]).await;
        clients.wait_for_progress().await;
    }
    let sum = clients.stop().await;
    check_everywhere(&mut cluster, sum).await;
}

async fn check_link_failure_is_masked(cut: ProxyMode) {
    // Member 1 dials member 2 through the gate. Both dial member 3, which dials no peer.
    let ports = free_ports(2).unwrap();
    let gate = Proxy::start(loopback(ports[0]), ProxyMode::Open).await.unwrap();
    let address = |id| match id {
        2 => Some(gate.address().to_owned()),
        3 => Some(loopback(ports[1])),
        _ => None,
    };
    let listens = BTreeMap::from([(2, loopback(ports[0]))]);
    let topology = topology(3, address, |from, _| from != 3);
    let mut cluster = start(topology, listens, SLOW_ELECTIONS).await;
    let linked = [(1, 2, "direct"), (2, 1, "inbound"), (1, 3, "direct"), (2, 3, "direct")];
    wait_for_routes(&cluster, &linked).await;
    let before = elections(&cluster).await;
    let clients = Clients::start(&cluster, &[1, 2, 3]);
    for _ in 0..2 {
        clients.wait_for_progress().await;
        gate.set_mode(cut);
        wait_for_routes(&cluster, &[(1, 2, "via 3"), (2, 1, "via 3")]).await;
        clients.wait_for_progress().await;
        gate.set_mode(ProxyMode::Open);
        wait_for_routes(&cluster, &linked).await;
    }
    clients.wait_for_progress().await;
    let sum = clients.stop().await;
    assert_eq!(elections(&cluster).await, before, "each member's term, leader and elections");
    check_everywhere(&mut cluster, sum).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_link_causes_no_election() {
    check_link_failure_is_masked(ProxyMode::Shut).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_link_causes_no_election() {
    check_link_failure_is_masked(ProxyMode::Silent).await;
}

/// One client per member, each incrementing a counter until it is stopped.
struct Clients {
    stop_flag: Arc<AtomicBool>,
    /// The number of acknowledged increments of each client. The channel closes when the client
    /// ends.
    acknowledged: Vec<watch::Receiver<u64>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Clients {
    fn start(cluster: &Cluster, members: &[u64]) -> Self {
        let stop_flag = Arc::new(AtomicBool::new(false));
        let mut clients =
            Self { stop_flag: Arc::clone(&stop_flag), acknowledged: vec![], tasks: vec![] };
        for id in members {
            let (endpoint, stop_flag) = (cluster.endpoint(*id).clone(), Arc::clone(&stop_flag));
            let (acknowledged, receiver) = watch::channel(0);
            clients.acknowledged.push(receiver);
            clients.tasks.push(tokio::spawn(async move {
                let client = Client::new();
                while !stop_flag.load(Ordering::Relaxed) {
                    let request = ClientRequest::add("hits", 1, Some(random_key()));
                    increment(&client, &endpoint, &request, RESPONSE_TIMEOUT).await;
                    acknowledged.send_modify(|acknowledged| *acknowledged += 1);
                }
            }));
        }
        clients
    }

    /// Waits until each client has ten more acknowledgements.
    async fn wait_for_progress(&self) {
        let now = || self.acknowledged.iter().cloned();
        let target: Vec<u64> = now().map(|acknowledged| *acknowledged.borrow() + 10).collect();
        for (mut acknowledged, target) in now().zip(target) {
            let more = timeout(
                WAIT_TIMEOUT,
                acknowledged.wait_for(|acknowledged| *acknowledged >= target),
            )
            .await;
            more.expect("increments continue").expect("the client has not ended");
        }
    }

    /// Stops the clients, and returns how many increments were acknowledged.
    async fn stop(self) -> u64 {
        self.stop_flag.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("each increment was answered");
        }
        self.acknowledged.iter().map(|acknowledged| *acknowledged.borrow()).sum()
    }
}

/// Retries an increment on this member until it is acknowledged or the timeout expires.
async fn increment(
    client: &Client,
    endpoint: &Endpoint,
    request: &ClientRequest,
    timeout_after: Duration,
) {
    let start = Instant::now();
    loop {
        let response = client.send(endpoint, request, ATTEMPT_TIMEOUT).await;
        match &response {
            Ok(response) if response.status == StatusCode::OK => return,
            Ok(response) => assert!(response.is_retryable(), "{response:?}"),
            // There was no response, or the member is restarting.
            Err(_) => (),
        }
        assert!(
            start.elapsed() < timeout_after,
            "{endpoint} has no answer after {timeout_after:?}: {response:?}"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Sends `each` increments through each of these members. Returns the total number of increments.
async fn increments(cluster: &Cluster, members: &[u64], each: u64) -> u64 {
    let mut sum = 0;
    for _ in 0..each {
        for id in members {
            let request = ClientRequest::add("hits", 1, Some(random_key()));
            increment(cluster.client(), cluster.endpoint(*id), &request, WAIT_TIMEOUT).await;
            sum += 1;
        }
    }
    sum
}

/// Waits until, for each `(from, to, how)`, member `from` reports that it reaches member `to` in
/// the way `how`.
async fn wait_for_routes(cluster: &Cluster, expected: &[(u64, u64, &str)]) {
    for (from, to, how) in expected {
        let reached = |status: &Status| {
            let found =
                status.members.iter().any(|member| member.node == *to && member.reached == *how);
            found.then_some(())
        };
        wait_until(cluster, *from, reached).await;
    }
}

/// Returns each member's term, leader and election count.
async fn elections(cluster: &Cluster) -> Vec<(u64, Option<u64>, u64)> {
    let mut found = Vec::new();
    for id in cluster.ids() {
        let election_state = |status: &Status| Some((status.term, status.leader, status.elections));
        found.push(wait_until(cluster, id, election_state).await);
    }
    found
}

/// Checks the counter on every member with a linearizable read.
async fn check_everywhere(cluster: &mut Cluster, expected: u64) {
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let read = ClientRequest::get("/v1/counters/hits");
    for id in [leader].into_iter().chain(cluster.ids()) {
        let endpoint = [cluster.endpoint(id).clone()];
        let response =
            cluster.client().send_with_retries(&endpoint, &read, WAIT_TIMEOUT).await.unwrap();
        let value = response.json::<serde_json::Value>().unwrap()["value"].as_u64();
        assert_eq!(value, Some(expected), "member {id}");
    }
}

async fn start(topology: Topology, listens: BTreeMap<u64, String>, settings: &str) -> Cluster {
    topology.check().expect("a topology to live on");
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    let plan = Plan { topology, listens, settings: settings.into() };
    Cluster::start_with_plan(program, plan, WAIT_TIMEOUT).await.unwrap()
}

/// Builds a topology of members 1 to `count`, each on its own island.
fn topology(
    count: u64,
    address: impl Fn(u64) -> Option<String>,
    may_dial: impl Fn(u64, u64) -> bool,
) -> Topology {
    let island = |id: u64| format!("island-{id}");
    let pairs = (1..=count).flat_map(|from| (1..=count).map(move |to| (from, to)));
    let closed = pairs.filter(|(from, to)| from != to && !may_dial(*from, *to));
    let link = |(from, to)| Link { from: island(from), to: island(to), dial: false };
    Topology {
        islands: (1..=count).map(|id| Island { name: island(id) }).collect(),
        members: (1..=count).map(|id| Member::new(id, island(id), address(id))).collect(),
        links: closed.map(link).collect(),
    }
}

fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// The total number of connections. Only [`WAVE`] are open at a time, because a machine may allow
/// only a thousand open files.
const CONNECTIONS: u64 = 10_000;
const WAVE: u64 = 250;
/// The allowed growth of the member's memory, in bytes: the buffers for unauthenticated connections
/// (5 MiB), plus the needs of its log and clients.
const GROWTH_BYTES_MAX: u64 = 64 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_flood_does_not_disturb_leader() {
    let ports = free_ports(3).unwrap();
    let address = |id: u64| Some(loopback(ports[usize::try_from(id).unwrap() - 1]));
    let mut cluster =
        start(topology(3, address, |_, _| true), BTreeMap::new(), SLOW_ELECTIONS).await;
    let pairs = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
    for (from, to) in pairs {
        wait_until(&cluster, from, |status| {
            let other = status.members.iter().find(|member| member.node == to)?;
            ["direct", "inbound"].contains(&other.reached.as_str()).then_some(())
        })
        .await;
    }
    let attacked = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let before = (elections(&cluster).await, cluster.own_memory_of(attacked).unwrap());
    let clients = Clients::start(&cluster, &[1, 2, 3]);
    clients.wait_for_progress().await;
    for _ in 0..CONNECTIONS / WAVE {
        let connections = wave(&address(attacked).unwrap()).await;
        clients.wait_for_progress().await;
        drop(connections);
    }
    let all_refused = |status: &Status| {
        let refused: u64 = status.refused.values().sum();
        (refused >= CONNECTIONS).then_some(())
    };
    wait_until(&cluster, attacked, all_refused).await;
    clients.wait_for_progress().await;
    let sum = clients.stop().await;
    let (elections_before, memory_before) = before;
    assert_eq!(elections(&cluster).await, elections_before, "term, leader, elections");
    let grown = cluster.own_memory_of(attacked).unwrap().saturating_sub(memory_before);
    assert!(grown <= GROWTH_BYTES_MAX, "{grown} bytes more");
    check_everywhere(&mut cluster, sum).await;
}

/// Opens [`WAVE`] connections that each send invalid handshake data.
async fn wave(address: &str) -> Vec<TcpStream> {
    let mut connections = Vec::new();
    for number in 0..WAVE {
        let mut connection = TcpStream::connect(address).await.expect("it listens");
        let payload = match number % 4 {
            0 => &b""[..],
            1 => b"GET / HTTP/1.1\r\nHost: holm\r\n\r\n",
            2 => &u32::MAX.to_le_bytes(),
            // Half of a first handshake message.
            _ => &[132, 0, 0, 0, 7, 7, 7, 7, 2, 1, 0, 0],
        };
        // The member may already have closed the connection.
        let _ = connection.write_all(payload).await;
        connections.push(connection);
    }
    connections
}
