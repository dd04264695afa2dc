//! Runs the nginx and HAProxy configurations of docs/guide/proxies.md in front of a cluster.

use crate::security::tls::CERTIFICATES;
use crate::support::{Process, Run, TestCluster, holm, poll};
use holm_cli::cluster::free_ports;
use serde_json::Value;
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

const MANUAL: &str = include_str!("../../docs/guide/proxies.md");

/// Returns the manual's code blocks in `language`.
fn code_blocks(language: &str) -> Vec<&'static str> {
    MANUAL
        .split("```")
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
}

/// A running proxy.
struct Proxy {
    origin: String,
    url: String,
    _process: Process,
    dir: TempDir,
}

impl Proxy {
    /// Starts `program` with the manual's configuration for the root or for a `sub_path`.
    fn start(program: &str, sub_path: &str, cluster: &TestCluster) -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(1).unwrap()[0]);
        let (files, blocks) = (dir.path().to_str().unwrap(), code_blocks(program));
        for (from, to) in [("member.pem", "proxy.pem"), ("member.key", "proxy.pem.key")] {
            fs::copy(Path::new(CERTIFICATES).join(from), dir.path().join(to)).unwrap();
        }
        let variant = usize::from(!sub_path.is_empty());
        let (config, arguments) = if program == "nginx" {
            fs::write(dir.path().join("holm.conf"), blocks[1 + variant]).unwrap();
            let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
                .map(|kind| format!("{kind}_temp_path {files}/{kind};"))
                .concat();
            let main = format!("daemon off; master_process off; pid {files}/pid; events {{}}");
            let config = format!("{main} http {{ access_log off; {temporary}\n{}}}", blocks[0]);
            (config, ["-e", "stderr", "-c"].as_slice())
        } else {
            (format!("global\n    maxconn 100\n{}", blocks[..=variant].concat()), ["-f"].as_slice())
        };
        let mut config = (config.replace("/etc/holm", files).replace("/etc/nginx/snippets", files))
            .replace("listen 443", &format!("listen 127.0.0.1:{port}"))
            .replace("bind :443", &format!("bind 127.0.0.1:{port}"));
        for id in cluster.ids() {
            config =
                config.replace(&format!("10.0.0.{id}:7680"), &cluster.endpoint(id).to_string());
        }
        assert!(!config.contains("10.0.0."), "the manual has other addresses: {config}");
        fs::write(dir.path().join("config"), config).unwrap();
        let child = [program.to_owned(), format!("/usr/sbin/{program}")].iter().find_map(|path| {
            Command::new(path).args(arguments).arg(dir.path().join("config")).spawn().ok()
        });
        let mut process =
            Process(child.unwrap_or_else(|| panic!("NOT RUN: {program} is not installed")));
        let connect = || {
            assert!(process.0.try_wait().unwrap().is_none(), "{program} rejects its configuration");
            TcpStream::connect(("127.0.0.1", port))
        };
        poll(connect, Result::is_ok).unwrap();
        let origin = format!("https://localhost:{port}");
        Self { url: format!("{origin}{sub_path}"), origin, _process: process, dir }
    }

    fn holm(&self, arguments: &[&str]) -> Command {
        let mut command = holm("");
        command.args(arguments).args(["--endpoint", &self.url, "--timeout", "60s", "--ca"]);
        command.arg(Path::new(CERTIFICATES).join("authority.pem"));
        command
    }

    fn run(&self, arguments: &[&str]) -> String {
        self.holm(arguments).ok()
    }

    /// Sends one request without retries. Returns the status and the body.
    fn curl(&self, path: &str, arguments: &[&str]) -> (u16, String) {
        let mut command = Command::new("curl");
        command.args(["-sS", "--noproxy", "*", "-w", "%{http_code}", "--cacert"]);
        command.arg(Path::new(CERTIFICATES).join("authority.pem")).args(arguments);
        let output = command.arg(format!("{}{path}", self.url)).output();
        let mut body = String::from_utf8(output.expect("NOT RUN: curl is missing").stdout).unwrap();
        let status = body.split_off(body.len() - 3);
        (status.parse().unwrap(), body)
    }

    /// Checks what a working cluster must offer through the proxy.
    fn check_requests(&self) {
        for key in ["config/dns", "a//b/", "a/../b", "100%2F ?#ä"] {
            self.run(&["kv", "put", key, &self.url]);
            let listed = self.run(&["kv", "list", key, "-o", "json"]);
            assert_eq!(serde_json::from_str::<Value>(&listed).expect(&listed)["key"], key);
        }
        assert_eq!(self.curl("/v1/kv/config%2Fdns", &[]), (200, self.url.clone()));
        let (status, page) = self.curl("", &["--location"]);
        assert!(status == 200 && page.contains("<html"), "{status} {page}");
        let large = self.dir.path().join("large");
        fs::write(&large, vec![b'v'; 1 << 20]).unwrap();
        for (origin, expected) in [(self.origin.as_str(), 200), ("https://other.example", 403)] {
            let put = ["-T", large.to_str().unwrap(), "-H", &format!("Origin: {origin}")];
            assert_eq!(self.curl("/v1/kv/large", &put).0, expected, "{origin}");
        }
        let list: Value = serde_json::from_str(&self.curl("/v1/kv?prefix=none", &[]).1).unwrap();
        let poll = format!("/v1/kv?prefix=none&timeout_ms=400&since={}", list["since"]);
        assert_eq!(self.curl(&poll.replace('"', ""), &["--globoff"]).0, 200);
    }
}

fn check_manual(program: &str) {
    let settings = code_blocks("toml")[0];
    let mut cluster = TestCluster::new(3, settings).bootstrap_with_stable_leader();
    let proxies = ["", "/holm"].map(|sub_path| Proxy::start(program, sub_path, &cluster));
    proxies.iter().for_each(Proxy::check_requests);
    let mut watcher = proxies[1].holm(&["kv", "watch", "config/"]).background();
    let mut lines = watcher.lines();
    assert!(lines.next().unwrap().starts_with("config/dns"));
    cluster.kill(2);
    // Three requests in a row would reach the killed member at least once.
    for (number, proxy) in (1..).zip(proxies.iter().flat_map(|proxy| [proxy; 3])) {
        assert_eq!(proxy.run(&["counter", "add", "n"]), number.to_string());
        assert_eq!(proxy.curl("/health/live", &[]).0, 200);
        proxy.run(&["kv", "put", &format!("config/{number}"), "v"]);
        assert!(lines.next().unwrap().starts_with(&format!("config/{number}")));
    }
}

#[test]
#[ignore = "needs nginx and curl; run `cargo xtask ignored`"]
fn manual_nginx_configuration_works() {
    check_manual("nginx");
}

#[test]
#[ignore = "needs HAProxy and curl; run `cargo xtask ignored`"]
fn manual_haproxy_configuration_works() {
    check_manual("haproxy");
}
