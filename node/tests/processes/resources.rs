//! Members that run short of a resource: file descriptors, a reader for their log output, or time
//! to shut down.
//!
//! An overloaded member rejects the requests that it cannot buffer, names the limit, and keeps its
//! memory bounded.

use axum::body::Bytes;
use axum::http::{Method, StatusCode};
use holm::server::client::{Client, ClientRequest, ClientResponse, Endpoint};
use holm::server::cluster::{Cluster, free_ports};
use holm::status::Status;
use rustix::process::{Pid, Signal, kill_process};
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The timeout for an event that must eventually happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(10);

/// The only member of a cluster, with its log output in a pipe. Dropping the value kills the
/// process.
struct SingleMember {
    child: Child,
    /// The member's HTTP address.
    address: String,
    client: Client,
    dir: TempDir,
}

impl SingleMember {
    /// Starts the member from a shell that first runs the command `setup`.
    fn start(setup: &str, settings: &str) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let address = format!("127.0.0.1:{}", free_ports(1).expect("a port")[0]);
        let text = format!(
            "cluster = \"local\"\nnode = 1\ninsecure = true\nallow_memory_majority = true\nhttp = \"{address}\"\n\
             members = [{{ id = 1, island = \"here\" }}]\nislands = [{{ name = \"here\" }}]\n\
             {settings}"
        );
        let config = dir.path().join("holm.toml");
        fs::write(&config, text).expect("written");
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("{setup}; exec \"$@\"")).arg("sh");
        command.arg(env!("CARGO_BIN_EXE_holm")).args(["serve", "--bootstrap", "--config"]);
        command.arg(config).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let child = command.spawn().expect("it starts");
        Self { child, address, client: Client::new(), dir }
    }

    async fn ask(&self, ask: &ClientRequest) -> (StatusCode, String) {
        let endpoint = [Endpoint::parse(&self.address).expect("an address")];
        let response = self.client.send_with_retries(&endpoint, ask, WAIT_TIMEOUT).await;
        let response = response.expect("an answer");
        (response.status, String::from_utf8_lossy(&response.body).into_owned())
    }

    async fn wait_for_leadership(&self) {
        let start = Instant::now();
        loop {
            let (_, body) = self.ask(&ClientRequest::get("/v1/status")).await;
            let status: Status = serde_json::from_str(&body).expect("a status");
            if status.leader == Some(1) {
                return;
            }
            assert!(start.elapsed() < WAIT_TIMEOUT, "it does not lead");
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn metric(&self, name: &str) -> u64 {
        let (_, text) = self.ask(&ClientRequest::get("/metrics")).await;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.expect("such a metric").parse().expect("a number")
    }

    fn signal(&self, signal: Signal) {
        // The process may already have exited.
        let _ = kill_process(Pid::from_child(&self.child), signal);
    }

    /// Waits for the process to exit, sending `repeated_signal` repeatedly if it is given. Returns
    /// the exit status and the log.
    fn wait_for_exit(mut self, repeated_signal: Option<Signal>) -> (ExitStatus, String) {
        let mut log = self.child.stderr.take().expect("a pipe");
        let reader = thread::spawn(move || {
            let mut text = String::new();
            log.read_to_string(&mut text).map(|_| text)
        });
        let start = Instant::now();
        let status = loop {
            if let Some(status) = self.child.try_wait().expect("looked at") {
                break status;
            }
            assert!(start.elapsed() < WAIT_TIMEOUT, "it does not end");
            if let Some(signal) = repeated_signal {
                self.signal(signal);
            }
            thread::sleep(PAUSE);
        };
        (status, reader.join().expect("no panic").expect("text"))
    }
}

impl Drop for SingleMember {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn put(number: usize) -> ClientRequest {
    let path = format!("/v1/kv/key-{number}");
    ClientRequest { method: Method::PUT, path, key: None, body: vec![1; 500_000].into() }
}

#[tokio::test]
async fn http_clients_cannot_exhaust_descriptors() {
    let settings = "data_dir = \"data\"\nsegment_bytes = 8388608\nsnapshot_entries = 10\n\
                    http_header_timeout_ms = 600000\n";
    let mut member = SingleMember::start("ulimit -n 128", settings);
    member.wait_for_leadership().await;
    let mut idle = Vec::new();
    let refused = loop {
        assert!(idle.len() < 200, "all are taken");
        let mut stream = TcpStream::connect(&member.address).await.expect("connected");
        let mut response = String::new();
        // An accepted connection stays silent.
        let read_future = stream.read_to_string(&mut response);
        match tokio::time::timeout(Duration::from_millis(20), read_future).await {
            Ok(_) => break response,
            Err(_) => idle.push(stream),
        }
    };
    assert!(refused.starts_with("HTTP/1.1 503 ") && refused.contains("descriptor"), "{refused}");
    assert!(refused.contains("\r\nretry-after: "), "{refused}");
    // These requests reuse the client's existing connection.
    for number in 0..40 {
        assert_eq!(member.ask(&put(number)).await.0, StatusCode::OK);
    }
    assert_eq!(member.child.try_wait().expect("looked at"), None);
    drop(idle);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn member_raises_open_file_limit() {
    let member = SingleMember::start("ulimit -S -n 100", "storage = \"memory\"\n");
    member.ask(&ClientRequest::get("/v1/status")).await;
    let limits = fs::read_to_string(format!("/proc/{}/limits", member.child.id()));
    let limits = limits.expect("it runs");
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let files: Vec<_> = files.expect("a limit").split_whitespace().collect();
    assert_eq!(files[0], files[1], "the soft and the hard one");
}

#[tokio::test]
async fn unread_log_drops_lines_without_blocking() {
    let mut member = SingleMember::start(":", "storage = \"memory\"\n");
    member.wait_for_leadership().await;
    // At each SIGHUP the member logs the unknown name again.
    let unknown = format!("{} = 1\n", "x".repeat(100_000));
    fs::write(member.dir.path().join("holm.toml"), unknown).expect("written");
    let start = Instant::now();
    while member.metric("holm_log_lines_dropped_total").await == 0 {
        assert!(start.elapsed() < WAIT_TIMEOUT, "no line was dropped");
        member.signal(Signal::HUP);
    }
    let (mut log, mut text, mut chunk) = (member.child.stderr.take().unwrap(), vec![], [0; 65536]);
    let message = b"log lines were dropped";
    while !text.windows(message.len()).any(|found| found == message) {
        let count = log.read(&mut chunk).expect("it can be read");
        assert!(count > 0, "it ended");
        // Drop the bytes already searched, but keep a possible start of the message.
        text.drain(..text.len().saturating_sub(message.len()));
        text.extend_from_slice(&chunk[..count]);
    }
}

/// Sends a request and returns the open connection, without reading the response.
async fn send_without_waiting(member: &SingleMember, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&member.address).await.expect("connected");
    let request = format!("{request} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream
}

#[tokio::test]
async fn second_signal_exits_immediately() {
    let member = SingleMember::start(":", "storage = \"memory\"\n");
    member.wait_for_leadership().await;
    let request = "GET /v1/kv/a?at_least=1000000&timeout_ms=60000";
    let _pending = send_without_waiting(&member, request).await;
    // Make sure that the member has received the request before it gets the signal.
    member.ask(&ClientRequest::get("/v1/status")).await;
    let (status, log) = member.wait_for_exit(Some(Signal::INT));
    assert!(status.success() && log.contains("received a second stop signal"), "{status}: {log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_stops_without_successor() {
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    let mut cluster = Cluster::start(program, 3, "", WAIT_TIMEOUT).await.expect("started");
    cluster.kill(1).expect("killed");
    let config = cluster.directory().join("node1/holm.toml");
    let text = fs::read_to_string(&config).expect("there") + "election_timeout_ms = 600000\n";
    fs::write(&config, text).expect("written");
    cluster.restart(1).expect("started again");
    cluster.caught_up(1, 1, WAIT_TIMEOUT).await.expect("it runs again");
    loop {
        let leader = cluster.status(1).await.and_then(|status| status.leader);
        match leader {
            Some(1) => break,
            Some(leader) => {
                let path = "/v1/transfer?to=1".into();
                let transfer =
                    ClientRequest { method: Method::POST, path, key: None, body: Bytes::new() };
                cluster.send(leader, &transfer, WAIT_TIMEOUT).await.expect("an answer");
            }
            None => tokio::time::sleep(PAUSE).await,
        }
    }
    cluster.pause(2).and_then(|()| cluster.pause(3)).expect("paused");
    cluster.stop(1).expect("told");
    let status = cluster.ended(1, WAIT_TIMEOUT).await.expect("long before two election timeouts");
    assert!(status.success(), "{status}");
}

/// The number of clients whose bodies just fit into `http_bodies_bytes_max`. Their commands are
/// slightly larger, and exceed `waiting_bytes_max`.
const CLIENTS: u64 = 128;
const VALUE_BYTES: usize = 512 << 10;
/// The number of further writes that must be rejected. Together they have 512 MiB.
const REJECTIONS: usize = 1024;
/// The allowed growth of the member's memory. Waiting commands take up to 64 MiB
/// (`waiting_bytes_max`). The log's tail takes up to 64 MiB too, and up to 128 MiB are in flight
/// from the clients. The rest is allocator overhead.
const GROWTH_BYTES_MAX: u64 = 320 << 20;

/// Sends writes that cannot be committed, and reports each response. A write that the member
/// accepts waits for a minute, so the outcome does not depend on the machine's speed.
async fn write(
    endpoint: Endpoint,
    number: u64,
    value: Bytes,
    responses: mpsc::Sender<ClientResponse>,
) {
    let (client, path) = (Client::new(), format!("/v1/kv/key-{number}"));
    let request = ClientRequest { method: Method::PUT, path, key: None, body: value };
    loop {
        if let Ok(response) = client.send(&endpoint, &request, Duration::from_secs(90)).await {
            responses.send(response).await.expect("the test outlives its clients");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overload_is_rejected_with_limit_name() {
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    let mut cluster = Cluster::start(program, 3, "", WAIT_TIMEOUT).await.unwrap();
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let endpoint = [cluster.endpoint(leader).clone()];
    let small = ClientRequest::add("hits", 1, Some("first".into()));
    cluster.client().send_with_retries(&endpoint, &small, WAIT_TIMEOUT).await.unwrap();
    let before = cluster.own_memory_of(leader).unwrap();
    // Pause the followers, so that the leader cannot commit anything.
    let others: Vec<u64> = cluster.ids().filter(|id| *id != leader).collect();
    for id in &others {
        cluster.pause(*id).unwrap();
    }
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    let (sender, mut responses) = mpsc::channel(1);
    let mut clients = JoinSet::new();
    for (limit, rejections) in [("waiting_bytes_max", 8), ("http_bodies_bytes_max", REJECTIONS)] {
        for number in 0..CLIENTS {
            clients.spawn(write(endpoint[0].clone(), number, value.clone(), sender.clone()));
        }
        let (mut count, start) = (0, Instant::now());
        while count < rejections {
            let response = responses.recv().await.unwrap();
            let body = String::from_utf8_lossy(&response.body);
            assert!(response.is_retryable(), "the write can't be committed: {body}");
            assert!(start.elapsed() < WAIT_TIMEOUT, "{count} responses named {limit}: {body}");
            count += usize::from(body.contains(limit));
            let grown = cluster.own_memory_of(leader).unwrap().saturating_sub(before);
            assert!(grown <= GROWTH_BYTES_MAX, "{grown} bytes more after {count} rejections");
        }
    }
    clients.shutdown().await;

    for id in &others {
        cluster.resume(*id).unwrap();
    }
    let small = ClientRequest::add("hits", 1, Some("second".into()));
    let response =
        cluster.client().send_with_retries(&endpoint, &small, WAIT_TIMEOUT).await.unwrap();
    let value = response.json::<serde_json::Value>().unwrap()["value"].as_i64();
    assert_eq!(value, Some(2), "the cluster recovers");
}
