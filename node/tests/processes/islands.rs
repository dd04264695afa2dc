//! Real sockets between members: two spokes that reach each other only through a hub, and thousands
//! of unauthenticated connections to a member's peer port while the cluster serves clients.

use crate::security::member::read_until_closed;
use crate::support::{Clients, RUNTIME, Run, TestCluster, WAIT_TIMEOUT, free_address, poll, route};
use holm::topology::Topology;
use holm_cli::cluster::{Proxy, ProxyMode};
use std::io::Write;
use std::net::TcpStream;

#[test]
fn hub_and_spokes_form_cluster() {
    let hub = free_address();
    let proxy = RUNTIME.block_on(Proxy::start(hub.clone(), ProxyMode::Open)).unwrap();
    let mut topology =
        Topology::from_sites(&[("north", &[]), ("hub", &[proxy.address()]), ("south", &[])]);
    topology.links.clear();
    let cluster = TestCluster::with_topology(topology, "");
    cluster.set(2, "listen", hub);
    let cluster = cluster.bootstrap();
    let wait_for_routes = |routes: &[(u64, u64, &str)]| {
        for (from, to, expected) in routes {
            cluster.wait_for_status(*from, |status| route(status, *to) == *expected);
        }
    };
    wait_for_routes(&[(1, 3, "via 2"), (3, 1, "via 2"), (1, 2, "direct"), (2, 3, "inbound")]);
    check_link_reports(&cluster);
    let clients = Clients::start(&cluster);
    for leader in [2, 1] {
        cluster.transfer_to(leader);
        clients.wait_for_progress();
    }

    // Without the hub, no spoke reaches another.
    proxy.set_mode(ProxyMode::Shut);
    wait_for_routes(&[(1, 3, "not connected"), (3, 1, "not connected")]);
    cluster.wait_for_status(1, |status| status.leader.is_none());
    proxy.set_mode(ProxyMode::Open);
    let sum = clients.stop();
    assert_eq!([1, 2, 3].map(|id| cluster.hits(id)), [sum; 3]);
}

/// Checks that `holm status` and `/metrics` of a spoke show a direct link to the hub, and the other
/// spoke as relayed through the hub.
fn check_link_reports(cluster: &TestCluster) {
    let rows = ["1     2   direct ", "1     3   via 2 ", "1        .  =  2", "3        2  =  ."];
    let has_rows = |table: &String| rows.iter().all(|row| table.contains(&format!("\n{row}")));
    let table = poll(|| cluster.holm(1, "status --verbose").run().stdout, has_rows);
    assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");
    let json: serde_json::Value = cluster.holm(1, "status --verbose -o json").ok().parse().unwrap();
    assert_eq!(json[0]["status"]["members"][2]["reached"], "via 2");
    for sample in [
        r#"holm_peer_reached{peer="2",how="direct"}"#,
        r#"holm_peer_reached{peer="3",how="via"}"#,
        r#"holm_link{from="3",to="2"}"#,
    ] {
        assert_eq!(cluster.metric(1, sample), Some(1), "{sample}");
    }
}

/// The total number of connections. Only [`WAVE`] are open at a time, because a connection that
/// overflows the listen backlog is delayed by a second.
const CONNECTIONS: u64 = 10_000;
const WAVE: u64 = 100;
/// The allowed growth of the member's memory, in bytes: the buffers for unauthenticated connections
/// (5 MiB), plus the needs of its log and clients.
const GROWTH_BYTES_MAX: u64 = 64 << 20;

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn connection_flood_does_not_disturb_leader() {
    let cluster = TestCluster::new(3, "").bootstrap_with_stable_leader();
    let elections = || [1, 2, 3].map(|id| cluster.status(id)).map(|it| (it.term, it.elections));
    let (elections_before, memory_before) = (elections(), cluster.own_memory_of(1).unwrap());
    let (clients, address) = (Clients::start(&cluster), cluster.peer_address(1));
    for number in 1..=CONNECTIONS / WAVE {
        let connections = wave(&address);
        if number % 10 == 0 {
            clients.wait_for_progress();
        }
        // The member closes the last invalid connection once it has accepted all earlier ones.
        read_until_closed(&connections[connections.len() - 2]);
    }
    cluster.wait_for_status(1, |status| status.refused.values().sum::<u64>() >= CONNECTIONS);
    let sum = clients.stop();
    assert_eq!(elections(), elections_before);
    let grown = cluster.own_memory_of(1).unwrap().saturating_sub(memory_before);
    assert!(grown <= GROWTH_BYTES_MAX, "{grown} bytes more");
    assert_eq!([1, 2, 3].map(|id| cluster.hits(id)), [sum; 3]);
}

/// Opens [`WAVE`] connections that each send invalid handshake data.
fn wave(address: &str) -> Vec<TcpStream> {
    let mut connections = Vec::new();
    for number in 0..WAVE {
        let mut connection = TcpStream::connect(address).expect("it listens");
        connection.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let payload = match number % 4 {
            0 => &b""[..],
            1 => b"GET / HTTP/1.1\r\nHost: holm\r\n\r\n",
            2 => &u32::MAX.to_le_bytes(),
            // Half of a first handshake message.
            _ => &[132, 0, 0, 0, 7, 7, 7, 7, 2, 1, 0, 0],
        };
        // The member may already have closed the connection.
        let _ = connection.write_all(payload);
        connections.push(connection);
    }
    connections
}
