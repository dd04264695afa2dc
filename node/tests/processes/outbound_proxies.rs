//! A member behind tinyproxy or microsocks joins, replicates, and learns of its removal.

use crate::support::{Process, Run, TestCluster, poll, write_file};
use holm::members::MemberRole;
use holm_cli::cluster::free_ports;
use std::fs;
use std::process::{Command, Stdio};

const PASSWORD: &str = "opensesame";

#[test]
#[ignore = "needs tinyproxy; run `cargo xtask ignored`"]
fn member_works_through_tinyproxy() {
    let (config, port) = (tempfile::NamedTempFile::new().unwrap(), free_ports(1).unwrap()[0]);
    fs::write(&config, format!("Listen 127.0.0.1\nPort {port}\nBasicAuth me {PASSWORD}\n"))
        .unwrap();
    let mut command = Command::new("tinyproxy");
    command.args(["-d", "-c"]).arg(config.path());
    run_member(command, "http", port, "responded with status 407");
}

#[test]
#[ignore = "needs microsocks; run `cargo xtask ignored`"]
fn member_works_through_microsocks() {
    let (mut command, port) = (Command::new("microsocks"), free_ports(1).unwrap()[0]);
    command.args(["-i", "127.0.0.1", "-p", &port.to_string(), "-u", "me", "-P", PASSWORD]);
    run_member(command, "socks5", port, "SOCKS method 255");
}

/// Runs a member behind the proxy that `command` starts. `refusal` is the proxy's response to a
/// client without credentials.
fn run_member(mut command: Command, scheme: &str, port: u16, refusal: &str) {
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let _proxy = Process(child.unwrap_or_else(|error| panic!("NOT RUN: {command:?}: {error}")));
    poll(|| std::net::TcpStream::connect(("127.0.0.1", port)), Result::is_ok).unwrap();
    let mut cluster = TestCluster::start(1, "");
    write_file(&cluster.path("login"), format!("me:{PASSWORD}\r\n"), 0o600);

    let (ticket, flags) = (cluster.holm(1, "members invite --learner").ok(), cluster.register(2));
    let (url, address) = (format!("{scheme}://127.0.0.1:{port}"), cluster.peer_address(1));
    let join = format!("join --ticket {ticket} --member {address} --proxy {url} {flags}");
    let mut anonymous = cluster.holm(2, &format!("{join} --timeout 200ms"));
    poll(|| anonymous.fails(6, "not admitted"), |outcome| outcome.stderr.contains(refusal));
    cluster.holm(2, &format!("{join} --proxy-credentials login")).ok_without_warning();
    assert_eq!(cluster.members(1).members[1].standing, MemberRole::Learner);

    // Without the credentials the link fails, which proves that it passes through the proxy.
    let config = cluster.config(2);
    cluster.configure(2, &config.replace("proxy_credentials", "#"));
    cluster.restart(2);
    poll(|| cluster.holm(2, "status -o json").run(), |outcome| outcome.stdout.contains(refusal));
    cluster.kill(2);
    cluster.configure(2, &config);
    cluster.restart(2);
    cluster.put(2, "key", "value");
    assert_eq!(cluster.get(1, "key").body, "value");
    cluster.kill(2);

    cluster.holm(1, "members remove 2").ok();
    cluster.restart(2);
    assert_eq!(cluster.wait_for_exit(2), Some(4));
    let log = cluster.log(2);
    assert!(log.contains(&url) && !log.contains(PASSWORD), "{log}");
}
