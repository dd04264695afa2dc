//! Members are added, removed and replaced as real processes while clients write. Each acknowledged
//! write applies once, and few attempts fail.

use axum::http::StatusCode;
use holm::members::{MemberRole, Members, StorageKind};
use holm::server::client::{Client, ClientRequest, Endpoint};
use holm::server::cluster::{Cluster, free_ports};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// The timeout for an event that must eventually happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const CLIENTS: u64 = 4;
/// The number of attempts of a client that may fail per stopped member: the attempt in flight on
/// that member, and one on another member that is about to stop.
const FAILED_MAX: u64 = 2;

pub(crate) fn holm(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm"));
    command.args(args).stdin(Stdio::null()).output().expect("it ran")
}

/// Runs a command against a member and returns its output. The command must succeed.
pub(crate) fn run_ok(endpoint: &Endpoint, args: &[&str]) -> String {
    let (at, timeout) = (endpoint.to_string(), "60s");
    let args = [args, &["--endpoint", &at, "--timeout", timeout]].concat();
    let output = holm(&args);
    let output_text = String::from_utf8(output.stderr).expect("text");
    assert!(output.status.success(), "{args:?}: {output_text}");
    String::from_utf8(output.stdout).expect("text").trim().to_owned()
}

async fn members(client: &Client, endpoint: &Endpoint) -> Option<Members> {
    let request = ClientRequest::get("/v1/members");
    client.send(endpoint, &request, Duration::from_secs(5)).await.ok()?.json()
}

/// Waits until the membership reported at `endpoint` satisfies `condition`.
pub(crate) async fn wait_until(
    endpoint: &Endpoint,
    condition: impl Fn(&Members) -> bool,
) -> Members {
    let (start, client) = (Instant::now(), Client::new());
    loop {
        let membership = members(&client, endpoint).await;
        if let Some(membership) = membership.as_ref().filter(|membership| condition(membership)) {
            return membership.clone();
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "the members stay {membership:#?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn is_voter(members: &Members, node: u64) -> bool {
    let voter = |member: &holm::members::Member| {
        member.node == node && member.standing == MemberRole::Voter
    };
    members.members.iter().any(voter)
}

/// Clients that increment a counter, with a new idempotency key each time. After a failure, a
/// client retries on another member.
struct Clients {
    endpoints: Arc<Mutex<Vec<Endpoint>>>,
    stop_flag: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<()>>,
}

impl Clients {
    fn start(endpoints: Vec<Endpoint>) -> Self {
        let mut clients = Self {
            endpoints: Arc::new(Mutex::new(endpoints)),
            stop_flag: Arc::default(),
            acknowledged: Arc::default(),
            failed: Arc::default(),
            tasks: Vec::new(),
        };
        for name in 0..CLIENTS {
            let (endpoints, stop_flag) =
                (Arc::clone(&clients.endpoints), Arc::clone(&clients.stop_flag));
            let acknowledged = Arc::clone(&clients.acknowledged);
            let failed = Arc::clone(&clients.failed);
            clients.tasks.push(tokio::spawn(async move {
                let (client, mut at) = (Client::new(), name);
                for number in 0.. {
                    if stop_flag.load(Ordering::Relaxed) {
                        return;
                    }
                    let request =
                        ClientRequest::add("hits", 1, Some(format!("client-{name}-{number}")));
                    loop {
                        let endpoint = {
                            let known = endpoints.lock().unwrap();
                            known[usize::try_from(at).unwrap() % known.len()].clone()
                        };
                        match client.send(&endpoint, &request, Duration::from_secs(20)).await {
                            Ok(response) if response.status == StatusCode::OK => break,
                            _ => at += 1,
                        }
                        failed.fetch_add(1, Ordering::Relaxed);
                    }
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
            }));
        }
        clients
    }

    /// Waits until 20 more increments per client have been acknowledged in total.
    async fn wait_for_progress(&self) {
        let (start, before) = (Instant::now(), self.acknowledged.load(Ordering::Relaxed));
        while self.acknowledged.load(Ordering::Relaxed) < before + 20 * CLIENTS {
            assert!(start.elapsed() < WAIT_TIMEOUT, "nothing is answered any more");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        *self.endpoints.lock().unwrap() = endpoints;
    }

    /// Stops the clients and returns the number of acknowledged increments. Asserts that at most
    /// `failed_max` attempts failed.
    async fn stop(self, failed_max: u64) -> i64 {
        self.stop_flag.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("a client ends when it is told to");
        }
        let failed = self.failed.load(Ordering::Relaxed);
        assert!(failed <= failed_max, "{failed} attempts have failed, {failed_max} may");
        i64::try_from(self.acknowledged.load(Ordering::Relaxed)).unwrap()
    }
}

async fn read_counter(endpoint: &Endpoint) -> i64 {
    let request = ClientRequest::get("/v1/counters/hits");
    let response = Client::new()
        .send_with_retries(std::slice::from_ref(endpoint), &request, WAIT_TIMEOUT)
        .await
        .unwrap();
    response.json::<serde_json::Value>().unwrap()["value"].as_i64().unwrap()
}

/// The process of a member that `Cluster` did not start.
pub(crate) struct Joined {
    child: Child,
    http: Endpoint,
}

impl Joined {
    /// Joins the cluster with a ticket and one member address, and starts the new member.
    fn start(cluster: &Cluster, sponsor: &Endpoint, member_address: &str, secrets: &Path) -> Self {
        let ticket = run_ok(sponsor, &["members", "invite"]);
        let ports = free_ports(2).unwrap();
        let at = |port: u16| format!("127.0.0.1:{port}");
        let (address, http) = (at(ports[0]), at(ports[1]));
        let dir = cluster.directory().join(format!("joined-{}", ports[0]));
        let dir_arg = dir.to_str().unwrap();
        let secrets = secrets.to_str().unwrap();
        let output = holm(&[
            "join",
            "--ticket",
            &ticket,
            "--member",
            member_address,
            "--secret-file",
            secrets,
            "--dir",
            dir_arg,
            "--address",
            &address,
            "--http",
            &http,
            "--timeout",
            "60s",
        ]);
        let output_text = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{output_text}");
        Self::serve(&dir, Endpoint::parse(&http).unwrap())
    }

    /// Starts the member whose configuration is in this directory.
    pub(crate) fn serve(dir: &Path, http: Endpoint) -> Self {
        let log = File::create(dir.join("log")).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_holm"));
        command.args(["serve", "--stop-with-stdin", "--config"]).arg(dir.join("holm.toml"));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn();
        Self { child: child.unwrap(), http }
    }

    /// Waits until the process exits by itself, and returns its exit code. `Child::wait` would
    /// close its standard input, which stops the member.
    pub(crate) async fn wait_for_exit(&mut self) -> Option<i32> {
        let start = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code();
            }
            assert!(start.elapsed() < WAIT_TIMEOUT, "the process is still running");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the address of member `id` in the topology.
fn address(cluster: &Cluster, id: u64) -> String {
    let text = fs::read_to_string(cluster.directory().join("topology.toml")).unwrap();
    let topology = holm::topology::Topology::parse(&text).unwrap();
    topology.member(id).unwrap().address.clone().unwrap()
}

async fn cluster() -> Cluster {
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    // Frequent snapshots, so that new members are sent one.
    let settings = "snapshot_entries = 100\nsegment_bytes = 8388608";
    Cluster::start(program, 3, settings, WAIT_TIMEOUT).await.unwrap()
}

fn data_of(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.directory().join(format!("node{id}/data"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_member_is_replaced_under_load() {
    let mut cluster = cluster().await;
    let clients = Clients::start(cluster.endpoints());
    clients.wait_for_progress().await;
    let wiped = 1 + cluster.leader(WAIT_TIMEOUT).await.unwrap() % 3;
    let others: Vec<_> = cluster.ids().filter(|id| *id != wiped).collect();
    let at = others.iter().map(|id| cluster.endpoint(*id).clone()).collect::<Vec<_>>();
    clients.set_endpoints(at.clone());
    cluster.kill(wiped).unwrap();
    fs::remove_dir_all(data_of(&cluster, wiped)).unwrap();
    cluster.restart(wiped).unwrap();
    clients.wait_for_progress().await;
    let has_new_incarnation = |membership: &Members| {
        membership.members.iter().any(|member| member.reached == "in another incarnation")
    };
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    wait_until(cluster.endpoint(leader), has_new_incarnation).await;
    run_ok(&at[0], &["members", "replace", &wiped.to_string()]);
    let back = wait_until(cluster.endpoint(wiped), |membership| is_voter(membership, wiped)).await;
    assert_eq!(back.members.len(), 3);
    clients.wait_for_progress().await;
    let expected = clients.stop(CLIENTS * FAILED_MAX).await;
    assert_eq!(read_counter(cluster.endpoint(wiped)).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_members_are_replaced_under_load() {
    let cluster = cluster().await;
    let clients = Clients::start(cluster.endpoints());
    let secrets = cluster.secrets_of(1);
    let (mut endpoints, mut joined) = (cluster.endpoints(), Vec::<Joined>::new());
    for old in 1..=3_u64 {
        // Each new member joins through the member that is removed next, which may be the leader.
        let sponsor = cluster.endpoint(old).clone();
        let new = Joined::start(&cluster, &sponsor, &address(&cluster, old), &secrets);
        wait_until(&new.http, |membership| is_voter(membership, old + 3)).await;
        endpoints.push(new.http.clone());
        endpoints.retain(|endpoint| *endpoint != sponsor);
        clients.set_endpoints(endpoints.clone());
        joined.push(new);
        clients.wait_for_progress().await;
        run_ok(&joined.last().unwrap().http, &["members", "remove", &old.to_string()]);
        let start = Instant::now();
        while cluster.status(old).await.is_some() {
            assert!(start.elapsed() < WAIT_TIMEOUT, "member {old} is still running");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        clients.wait_for_progress().await;
    }
    let remaining = wait_until(&joined[0].http, |membership| membership.members.len() == 3).await;
    assert_eq!(remaining.members.iter().map(|member| member.node).collect::<Vec<_>>(), [4, 5, 6]);
    // The leader is removed last.
    let leader = remaining.leader.expect("they write");
    let at = usize::try_from(leader - 4).unwrap();
    let survivor = joined[(at + 1) % 3].http.clone();
    run_ok(&survivor, &["members", "remove", &leader.to_string()]);
    assert_eq!(joined[at].wait_for_exit().await, Some(4));
    endpoints.retain(|endpoint| *endpoint != joined[at].http);
    clients.set_endpoints(endpoints);
    clients.wait_for_progress().await;
    let expected = clients.stop(4 * CLIENTS * FAILED_MAX).await;
    assert_eq!(read_counter(&survivor).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_member_rejoins_via_learner() {
    let mut cluster = cluster().await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let [first, second] = [1 + leader % 3, 1 + (leader + 1) % 3];
    let at = cluster.endpoint(leader).clone();
    let replace = |id: u64, incarnation: String| {
        let args = ["members", "replace", &id.to_string(), "--memory", "--incarnation"];
        let at = at.to_string();
        holm(&[&args[..], &[&incarnation, "--endpoint", &at, "--timeout", "60s"]].concat())
    };
    let (disk, memory) = ("data_dir = \"data\"", "storage = \"memory\"");
    let set_storage = |cluster: &Cluster, id: u64, [from, to]: [&str; 2]| {
        let config = cluster.directory().join(format!("node{id}/holm.toml"));
        let text = fs::read_to_string(&config).unwrap();
        fs::write(&config, text.replace(from, to)).unwrap();
    };
    for id in [first, second] {
        cluster.kill(id).unwrap();
        set_storage(&cluster, id, [disk, memory]);
        cluster.restart(id).unwrap();
        let status = cluster.caught_up(id, 0, WAIT_TIMEOUT).await.unwrap();
        let output = replace(id, status.incarnation.to_string());
        let output_text = String::from_utf8(output.stderr).unwrap();
        if id == first {
            assert!(output.status.success(), "{output_text}");
            wait_until(&at, |membership| is_voter(membership, first)).await;
        } else {
            assert_eq!(output.status.code(), Some(1));
            assert!(
                output_text.contains("make 2 of 3 voters keep nothing over a restart; give"),
                "{output_text}"
            );
        }
    }
    // The second member resumes from its disk.
    cluster.kill(second).unwrap();
    set_storage(&cluster, second, [memory, disk]);
    cluster.restart(second).unwrap();
    let member_of = |membership: &Members, id: u64| {
        membership.members.iter().find(|member| member.node == id).expect("a member").clone()
    };
    let linked = |membership: &Members| {
        ["direct", "inbound"].contains(&member_of(membership, second).reached.as_str())
    };
    let before = wait_until(&at, linked).await;
    assert_eq!(member_of(&before, first).storage, StorageKind::Memory);

    let clients = Clients::start(vec![at.clone(), cluster.endpoint(second).clone()]);
    clients.wait_for_progress().await;
    cluster.kill(first).unwrap();
    clients.wait_for_progress().await;
    cluster.restart(first).unwrap();
    let incarnation = member_of(&before, first).incarnation;
    let back = |membership: &Members| {
        is_voter(membership, first) && member_of(membership, first).incarnation != incarnation
    };
    let after = wait_until(&at, back).await;
    assert!(after.index >= before.index + 2, "once as a learner, once as a voter");
    clients.wait_for_progress().await;
    let expected = clients.stop(CLIENTS * FAILED_MAX).await;
    assert_eq!(read_counter(cluster.endpoint(first)).await, expected);
}

/// Starts the member in this directory and waits until it exits. Returns its exit code and log.
async fn run_until_exit(dir: &Path, http: &Endpoint) -> (Option<i32>, String) {
    let code = Joined::serve(dir, http.clone()).wait_for_exit().await;
    (code, fs::read_to_string(dir.join("log")).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_exits_with_code_4() {
    let mut cluster = cluster().await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let absent = 1 + leader % 3;
    let (at, http) = (cluster.endpoint(leader).clone(), cluster.endpoint(absent).clone());
    let dir = cluster.directory().join(format!("node{absent}"));
    let (data, aside) = (data_of(&cluster, absent), dir.join("aside"));
    // Another incarnation replaces the member while its original data directory is moved aside.
    cluster.kill(absent).unwrap();
    fs::rename(&data, &aside).unwrap();
    cluster.restart(absent).unwrap();
    let has_new_incarnation = |membership: &Members| {
        let mut found = membership.members.iter();
        found.any(|member| member.node == absent && member.reached == "in another incarnation")
    };
    wait_until(&at, has_new_incarnation).await;
    run_ok(&at, &["members", "replace", &absent.to_string()]);
    wait_until(&at, |membership| is_voter(membership, absent)).await;
    cluster.kill(absent).unwrap();
    let second = dir.join("second");
    fs::rename(&data, &second).unwrap();
    fs::rename(&aside, &data).unwrap();
    let (code, output_text) = run_until_exit(&dir, &http).await;
    assert_eq!(code, Some(4), "{output_text}");
    assert!(
        output_text.contains("has replaced it; this storage is no longer usable"),
        "{output_text}"
    );

    run_ok(&at, &["members", "remove", &absent.to_string()]);
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&second, &data).unwrap();
    let (code, output_text) = run_until_exit(&dir, &http).await;
    assert_eq!(code, Some(4), "{output_text}");
    let expected = format!("member {absent} was removed from the cluster: it is not among");
    assert!(output_text.contains(&expected), "{output_text}");
}
