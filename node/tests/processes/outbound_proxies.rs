//! A member behind tinyproxy or microsocks joins, replicates, and learns of its removal.

use crate::members::{Joined, holm, run_ok, wait_until};
use crate::polling::WAIT_TIMEOUT;
use crate::proxies::Process;
use holm::members::MemberRole;
use holm::server::client::Endpoint;
use holm::server::cluster::{Cluster, free_ports};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const PASSWORD: &str = "opensesame";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs tinyproxy; run `cargo xtask ignored`"]
async fn member_works_through_tinyproxy() {
    let (config, port) = (tempfile::NamedTempFile::new().unwrap(), free_ports(1).unwrap()[0]);
    fs::write(&config, format!("Listen 127.0.0.1\nPort {port}\nBasicAuth me {PASSWORD}\n"))
        .unwrap();
    let mut command = Command::new("tinyproxy");
    command.args(["-d", "-c"]).arg(config.path());
    run_member(command, "http", port, "responded with status 407").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs microsocks; run `cargo xtask ignored`"]
async fn member_works_through_microsocks() {
    let (mut command, port) = (Command::new("microsocks"), free_ports(1).unwrap()[0]);
    command.args(["-i", "127.0.0.1", "-p", &port.to_string(), "-u", "me", "-P", PASSWORD]);
    run_member(command, "socks5", port, "SOCKS method 255").await;
}

async fn poll(mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "the condition never held");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Runs a member behind the proxy that `command` starts. `refusal` is the proxy's response to a
/// client without credentials.
async fn run_member(mut command: Command, scheme: &str, port: u16, refusal: &str) {
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let _proxy = Process(child.unwrap_or_else(|error| panic!("NOT RUN: {command:?}: {error}")));
    poll(|| std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()).await;
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    let cluster = Cluster::start(program, 1, "", WAIT_TIMEOUT).await.unwrap();
    let (hub, dir) = (cluster.endpoint(1), cluster.directory().join("edge"));
    let address = wait_until(hub, |_| true).await.members[0].address.clone().unwrap();
    let login = cluster.directory().join("login");
    fs::write(&login, format!("me:{PASSWORD}\r\n")).unwrap();
    fs::set_permissions(&login, PermissionsExt::from_mode(0o600)).unwrap();

    let ticket = run_ok(hub, &["members", "invite", "--learner"]);
    let http = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
    let (url, secrets) = (format!("{scheme}://127.0.0.1:{port}"), cluster.secrets_of(1));
    let join = |flags: &[&str]| {
        let files = ["--secret-file", secrets.to_str().unwrap(), "--dir", dir.to_str().unwrap()];
        let target = ["--ticket", &ticket, "--member", &address, "--proxy", &url, "--http", &http];
        let output = holm(&[&["join"][..], &target, &files, flags].concat());
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let (has_joined, error) = join(&["--timeout", "200ms"]);
    assert!(!has_joined && error.contains(refusal), "{error}");
    assert_eq!(join(&["--proxy-credentials", login.to_str().unwrap()]), (true, String::new()));

    assert_eq!(wait_until(hub, |_| true).await.members[1].standing, MemberRole::Learner);

    // Without the credentials the link fails, which proves that it passes through the proxy.
    let (path, edge) = (dir.join("holm.toml"), Endpoint::parse(&http).unwrap());
    let config = fs::read_to_string(&path).unwrap();
    fs::write(&path, config.replace("proxy_credentials", "#")).unwrap();
    let member = Joined::serve(&dir, edge.clone());
    let status = || holm(&["status", "-o", "json", "--endpoint", &http]).stdout;
    poll(|| String::from_utf8_lossy(&status()).contains(refusal)).await;
    drop(member);
    fs::write(&path, config).unwrap();
    let member = Joined::serve(&dir, edge.clone());
    run_ok(&edge, &["kv", "put", "key", "value"]);
    assert_eq!(run_ok(hub, &["kv", "get", "key"]), "value");
    drop(member);

    run_ok(hub, &["members", "remove", "2"]);
    assert_eq!(Joined::serve(&dir, edge).wait_for_exit().await, Some(4));
    let log = fs::read_to_string(dir.join("log")).unwrap();
    assert!(log.contains(&url) && !log.contains(PASSWORD), "{log}");
}
