//! [`TestCluster`]: a blocking interface to the launcher [`Cluster`], which panics on errors.

use super::{PROGRAM, RUNTIME, WAIT_TIMEOUT, admit, command, free_address, poll};
use axum::body::Bytes;
use holm::config::Start;
use holm::members::{Member, Members};
use holm::server::client::{ClientRequest, ClientResponse, Endpoint, random_key};
use holm::status::Status;
use holm::topology::Topology;
use holm_cli::cluster::{Cluster, Plan};
use serde_json::Value;
use std::fmt::Debug;
use std::fs;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::Command;

/// The commands that have no `--timeout`.
const OFFLINE_COMMANDS: [&str; 9] =
    ["install", "init", "inspect", "keygen", "mark-new", "recover", "restore", "serve", "token"];
/// The setting of a member for which its test configures no authentication.
const AUTH_OFF: &str = "auth = 'off' # until the test adds authentication\n";
/// The number of lines of each member's log that a failed test prints.
const LOG_LINES: usize = 25;

/// Member processes in a temporary directory. Member 1 has the configuration `node1/holm.toml`.
///
/// The members, and those that commands create, need no token until the test gives them one.
pub(crate) struct TestCluster {
    cluster: Cluster,
    /// The binary of the members and commands that start from now on.
    pub(crate) program: PathBuf,
    /// Shell commands that run in a member's process before the binary, such as `ulimit -n 128`.
    pub(crate) prelude: String,
}

/// Starting and stopping members.
impl TestCluster {
    /// An election timeout that the scheduling pauses of a busy machine don't reach.
    pub(crate) const LONG_ELECTION_TIMEOUT_MS: u64 = 5_000;

    /// Starts members with this additional TOML, and waits until all of them know a leader.
    pub(crate) fn start(members: usize, settings: &str) -> Self {
        Self::new(members, settings).bootstrap()
    }

    /// Writes the files of the members, without starting them.
    pub(crate) fn new(members: usize, settings: &str) -> Self {
        // A port that is free now may not be free after a long wait.
        admit();

        let addresses: Vec<_> = (0..members).map(|_| free_address()).collect();
        Self::with_topology(Topology::from_addresses(&addresses), settings)
    }

    pub(crate) fn with_topology(topology: Topology, settings: &str) -> Self {
        admit();

        // The smallest segments are the fastest to allocate.
        let settings =
            without_contradiction(&format!("{AUTH_OFF}segment_bytes = 8388608\n{settings}"));
        let plan = Plan { topology, listens: [].into(), settings };
        let cluster = Cluster::create(PROGRAM.as_ref(), plan).unwrap();
        Self { cluster, program: PROGRAM.into(), prelude: String::new() }
    }

    pub(crate) fn bootstrap(mut self) -> Self {
        self.launch_all(Start::Bootstrap);
        self.leader();
        for id in self.ids() {
            self.wait_for_status(id, |status| status.applied > 1);
        }
        self
    }

    /// Forms a cluster that member 1 leads, and in which all members have a long election timeout.
    pub(crate) fn bootstrap_with_stable_leader(mut self) -> Self {
        // An election would take a whole timeout, so the members get the long one as followers.
        self = self.bootstrap();
        self.transfer_to(2);
        for id in self.ids().collect::<Vec<_>>() {
            self.kill(id);
            self.set(id, "election_timeout_ms", Self::LONG_ELECTION_TIMEOUT_MS);
            self.restart(id);
            self.transfer_to(1);
        }
        for id in self.ids() {
            self.wait_for_status(id, |status| {
                let is_connected = self.ids().all(|peer| route(status, peer) != "not connected");
                is_connected && status.leader == Some(1)
            });
        }
        self
    }

    pub(crate) fn launch_all(&mut self, start: Start) {
        for id in self.ids().collect::<Vec<_>>() {
            self.launch(id, start);
        }
    }

    fn launch(&mut self, id: u64, start: Start) {
        let mut shell = command("sh", "-ec");
        shell.arg(format!("{}\nexec \"$0\" \"$@\"", self.prelude)).arg(&self.program);
        shell.current_dir(self.directory());
        self.cluster.launch(id, shell, start).unwrap();
    }

    pub(crate) fn restart(&mut self, id: u64) {
        self.launch(id, Start::Join);
    }

    pub(crate) fn kill(&mut self, id: u64) {
        self.cluster.kill(id).unwrap();
    }

    pub(crate) fn kill_all(&mut self) {
        for id in self.ids().collect::<Vec<_>>() {
            self.kill(id);
        }
    }

    /// Kills a member and deletes its data directory.
    pub(crate) fn wipe(&mut self, id: u64) {
        self.kill(id);
        fs::remove_dir_all(self.data_of(id)).unwrap();
    }

    /// Reserves an HTTP address for the new member `id`. Returns the flags with which `holm join`
    /// writes that member's files.
    pub(crate) fn register(&mut self, id: u64) -> String {
        let http = free_address();
        self.cluster.register(id, Endpoint::parse(&http).unwrap());
        format!("--secret-file node1/secrets --dir node{id} --http {http}")
    }
}

/// Files and commands.
impl TestCluster {
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub(crate) fn log(&self, id: u64) -> String {
        String::from_utf8_lossy(&fs::read(self.log_of(id)).unwrap_or_default()).into_owned()
    }

    pub(crate) fn config(&self, id: u64) -> String {
        self.read(&format!("node{id}/holm.toml"))
    }

    pub(crate) fn configure(&self, id: u64, text: &str) {
        fs::write(self.path(&format!("node{id}/holm.toml")), without_contradiction(text)).unwrap();
    }

    /// Replaces a member's configuration with `text`, and adds `auth = "off"` if it needs that.
    pub(crate) fn configure_open(&self, id: u64, text: &str) {
        self.configure(id, &format!("{AUTH_OFF}{text}"));
    }

    /// Adds or replaces a top-level key in a member's configuration file.
    pub(crate) fn set(&self, id: u64, key: &str, value: impl Debug) {
        let others = self.config(id).replace(&format!("{key} = "), "# ");
        self.configure(id, &format!("{key} = {value:?}\n{others}"));
    }

    /// Returns the address at which the other members dial a founding member.
    pub(crate) fn peer_address(&self, id: u64) -> String {
        let topology = Topology::parse(&self.read("topology.toml")).unwrap();
        topology.member(id).unwrap().address.clone().unwrap()
    }

    /// Builds a `holm` command that runs in the cluster's directory. Unless `line` has flags to the
    /// contrary, a client command contacts member `id` with a long timeout.
    pub(crate) fn holm(&self, id: u64, line: &str) -> Command {
        let mut holm = command(&self.program, line);
        holm.current_dir(self.directory()).env("HOLM_ENDPOINT", self.endpoint(id).to_string());
        if line.starts_with("init") || line.starts_with("join") {
            holm.env("HOLM_AUTH", "off");
        }

        let is_offline = OFFLINE_COMMANDS.iter().any(|name| line.starts_with(name));
        if !is_offline && !line.contains("--timeout") {
            holm.arg(format!("--timeout={WAIT_TIMEOUT:?}"));
        }
        holm
    }
}

/// Requests. All methods except `send_once` retry after transient failures.
impl TestCluster {
    #[track_caller]
    pub(crate) fn send_once(&self, id: u64, request: &ClientRequest) -> (u16, String) {
        let response = RUNTIME.block_on(self.cluster.send(id, request, WAIT_TIMEOUT)).unwrap();
        (response.status.as_u16(), String::from_utf8_lossy(&response.body).into_owned())
    }

    #[track_caller]
    pub(crate) fn send(&self, id: u64, request: &ClientRequest) -> ClientResponse {
        let send = || RUNTIME.block_on(self.cluster.send(id, request, WAIT_TIMEOUT / 3));
        poll(send, |result| result.as_ref().is_ok_and(|it| !it.is_retryable())).unwrap()
    }

    /// Asserts the status 200, and returns the response's JSON.
    #[track_caller]
    pub(crate) fn json(&self, id: u64, request: &ClientRequest) -> Value {
        let response = self.send(id, request);
        assert_eq!(response.status, 200, "{} on member {id}: {response:?}", request.path);
        response.json().unwrap()
    }

    pub(crate) fn get(&self, id: u64, key: &str) -> ClientResponse {
        self.send(id, &ClientRequest::get(format!("/v1/kv/{key}")))
    }

    #[track_caller]
    pub(crate) fn put(&self, id: u64, key: &str, value: impl Into<Bytes>) {
        self.json(id, &ClientRequest::put(key, value, Some(random_key())));
    }

    /// Adds to the counter `hits`, and returns its new value.
    pub(crate) fn add(&self, id: u64, amount: i64) -> i64 {
        let add = ClientRequest::add("hits", amount, Some(random_key()));
        self.json(id, &add)["value"].as_i64().unwrap()
    }

    /// Reads the counter `hits` linearizably, so the member has caught up afterwards.
    pub(crate) fn hits(&self, id: u64) -> i64 {
        self.json(id, &request("GET /v1/counters/hits"))["value"].as_i64().unwrap()
    }

    pub(crate) fn metrics(&self, id: u64) -> String {
        String::from_utf8(self.send(id, &request("GET /metrics")).body.into()).unwrap()
    }

    /// Returns the value of a sample, such as `holm_link{from="3",to="2"}`.
    pub(crate) fn metric(&self, id: u64, sample: &str) -> Option<u64> {
        self.metrics(id).lines().find_map(|line| line.strip_prefix(sample)?.trim().parse().ok())
    }

    pub(crate) fn status(&self, id: u64) -> Status {
        self.send(id, &request("GET /v1/status")).json().unwrap()
    }

    pub(crate) fn members(&self, id: u64) -> Members {
        self.send(id, &request("GET /v1/members")).json().unwrap()
    }
}

/// Waiting for conditions.
impl TestCluster {
    /// Returns the leader that a majority reports. A leader that was just killed may still count.
    #[track_caller]
    pub(crate) fn leader(&mut self) -> u64 {
        let leader = RUNTIME.block_on(self.cluster.leader(WAIT_TIMEOUT));
        leader.unwrap_or_else(|error| panic!("{error}"))
    }

    pub(crate) fn transfer_to(&self, id: u64) {
        let transfer = request(&format!("POST /v1/transfer?to={id}"));
        let attempt = || (self.send(id, &transfer), self.status(id).leader);
        poll(attempt, |(_, leader)| *leader == Some(id));
    }

    #[track_caller]
    pub(crate) fn wait_for_status(&self, id: u64, condition: impl Fn(&Status) -> bool) -> Status {
        poll(|| self.status(id), condition)
    }

    /// Waits until member `id` lists member `subject` in a state that satisfies `condition`.
    #[track_caller]
    pub(crate) fn wait_for_member(&self, id: u64, subject: u64, condition: fn(&Member) -> bool) {
        let find = || self.members(id).members.into_iter().find(|member| member.node == subject);
        poll(find, |member| member.as_ref().is_some_and(condition));
    }

    /// Waits until a member's log contains `text`, and returns the log.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, id: u64, text: &str) -> String {
        poll(|| self.log(id), |log| log.contains(text))
    }

    /// Sends SIGHUP, and waits until the member logs `message` once more.
    #[track_caller]
    pub(crate) fn reload(&self, id: u64, message: &str) {
        let count = || self.log(id).matches(message).count();
        let before = count();
        self.reread_secrets(id).unwrap();
        poll(count, |count| *count > before);
    }

    #[track_caller]
    pub(crate) fn wait_for_exit(&mut self, id: u64) -> Option<i32> {
        RUNTIME.block_on(self.cluster.ended(id, WAIT_TIMEOUT)).unwrap().code()
    }
}

impl Deref for TestCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        for id in self.ids().filter(|_| std::thread::panicking()) {
            let log = self.log(id);
            let tail = log.lines().skip(log.lines().count().saturating_sub(LOG_LINES));
            tail.for_each(|line| println!("member {id}: {line}"));
        }
    }
}

/// Removes the default of the tests from a configuration that decides on authentication itself.
fn without_contradiction(config: &str) -> String {
    let own_settings = config.replace(AUTH_OFF, "");
    let keys = ["[[tokens]]", "tls_client_ca", "auth ="];
    let decides = own_settings.lines().any(|line| keys.iter().any(|key| line.starts_with(key)));
    if decides { own_settings } else { config.into() }
}

/// Builds a request without a body from a line such as `GET /v1/status`.
pub(crate) fn request(line: &str) -> ClientRequest {
    let (method, path) = line.split_once(' ').unwrap();
    ClientRequest { method: method.parse().unwrap(), ..ClientRequest::get(path) }
}

/// Returns how a member reaches `peer`, such as `direct` or `via 2`.
pub(crate) fn route(status: &Status, peer: u64) -> &str {
    let peer = status.members.iter().find(|member| member.node == peer);
    peer.map_or("not connected", |peer| &peer.reached)
}
