//! A member's process under a service manager.

use holm::{Config, topology::Topology};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::{net::UnixDatagram, process::Command, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn member_reports_readiness_reloads_and_stops() {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("cluster/node1");
    let mut topology = Topology::from_addresses(["127.0.0.1"]);
    topology.members[0].address = None;
    Config::init(root.path().join("cluster"), "connector", topology).unwrap();

    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let settings = directory.join("holm.toml");
    let text = std::fs::read_to_string(&settings).unwrap().replace(":7680", &format!(":{port}"));
    std::fs::write(settings, text).unwrap();

    let manager = UnixDatagram::bind(root.path().join("notify")).unwrap();
    let mut member = Command::new(env!("CARGO_BIN_EXE_connector"))
        .args(["serve", directory.to_str().unwrap(), "127.0.0.1:0"])
        .env("NOTIFY_SOCKET", root.path().join("notify"))
        .stderr(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();

    let mut message = [0; 7];
    timeout(TIMEOUT, manager.recv(&mut message)).await.unwrap().unwrap();
    assert_eq!(&message, b"READY=1");

    let mut log = BufReader::new(member.stderr.take().unwrap()).lines();
    let mut next_line = async || timeout(TIMEOUT, log.next_line()).await.unwrap().unwrap().unwrap();
    for (signal, outcome) in [("HUP", "for HTTP were reloaded"), ("TERM", "member 1 has stopped")] {
        let kill = format!("kill -{signal} {}", member.id().unwrap());
        assert!(Command::new("sh").args(["-c", &kill]).status().await.unwrap().success());
        while !next_line().await.contains(outcome) {}
    }
    assert!(member.wait().await.unwrap().success());
}
