//! Starts and stops the processes of a cluster on loopback, and collects their events.

use holm::events;
use jobs::Event;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command};
use tempfile::TempDir;

pub const MEMBERS: usize = 3;

/// Members with the ids 1 to [`MEMBERS`], and their workers. Dropping it kills them.
pub struct Deployment {
    /// The members' HTTP addresses, by id.
    pub endpoints: BTreeMap<usize, String>,
    /// The contents of the file with the members' token.
    pub token: String,
    workers: Vec<Process>,
    members: BTreeMap<usize, Process>,
    /// One file for the standard output of each start of a member.
    outputs: Vec<PathBuf>,
    directory: TempDir,
}

impl Deployment {
    pub fn start() -> Self {
        let mut addresses = free_addresses();
        let peers: Vec<String> = addresses.by_ref().take(MEMBERS).collect();
        let mut deployment = Self {
            endpoints: (1..=MEMBERS).zip(addresses).collect(),
            token: String::new(),
            workers: Vec::new(),
            members: BTreeMap::new(),
            outputs: Vec::new(),
            directory: tempfile::tempdir().unwrap(),
        };

        let status = deployment.command(&["init", "cluster", &peers.join(",")]).status().unwrap();
        assert!(status.success());

        let token_file = deployment.directory.path().join("cluster/node1/admin.token");
        deployment.token = fs::read_to_string(token_file).unwrap();

        for id in 1..=MEMBERS {
            deployment.configure(id);
            deployment.start_member(id);
        }
        deployment
    }

    pub fn start_member(&mut self, id: usize) {
        let output = self.directory.path().join(format!("events-{}", self.outputs.len()));
        let mut command = self.command(&["serve", &format!("cluster/node{id}")]);
        command.stdout(File::create(&output).unwrap());

        self.members.insert(id, Process(command.spawn().unwrap()));
        self.outputs.push(output);
    }

    pub fn start_worker(&mut self) {
        let endpoints: Vec<&str> = self.endpoints.values().map(String::as_str).collect();
        let mut command = self.command(&["work", &endpoints.join(",")]);
        self.workers.push(Process(command.spawn().unwrap()));
    }

    pub fn kill_member(&mut self, id: usize) {
        self.members.remove(&id).unwrap().assert_running();
    }

    pub fn kill_workers(&mut self) {
        for mut worker in self.workers.drain(..) {
            worker.assert_running();
        }
    }

    /// Sends a signal such as `TERM`, and waits for the member to exit.
    #[cfg(unix)]
    pub fn signal_member(&mut self, id: usize, signal: &str) -> std::process::ExitStatus {
        let Process(member) = self.members.get_mut(&id).unwrap();
        let script = format!("kill -{signal} {}", member.id());
        assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
        member.wait().unwrap()
    }

    /// Returns the events that any member has printed, with duplicates.
    pub fn printed_events(&self) -> Vec<events::Event<Event>> {
        let mut printed = Vec::new();
        for output in &self.outputs {
            let text = fs::read_to_string(output).unwrap();

            // A kill may have cut the last line short.
            for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
                printed.push(serde_json::from_str(line).unwrap());
            }
        }
        printed
    }

    /// Replaces the default HTTP address, which may be in use, and keeps the log files small.
    fn configure(&self, id: usize) {
        let path = self.directory.path().join(format!("cluster/node{id}/holm.toml"));
        let settings = fs::read_to_string(&path).unwrap().replace("http = ", "# http = ");
        let http = &self.endpoints[&id];
        fs::write(path, format!("http = '{http}'\nsegment_bytes = '8 MiB'\n{settings}")).unwrap();
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_jobs"));
        command.args(args).current_dir(&self.directory);
        command.env("HOLM_TOKEN", &self.token).env_remove("HOLM_CA");
        command
    }
}

/// A child process, which is killed when this value is dropped.
struct Process(Child);

impl Process {
    fn assert_running(&mut self) {
        assert_eq!(self.0.try_wait().unwrap(), None, "the process has exited by itself");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Killing may fail if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns unused loopback addresses. The ports are below the ephemeral range, so that no outgoing
/// connection can take the port of a member that is down.
fn free_addresses() -> impl Iterator<Item = String> {
    const PORT_MIN: u32 = 10_000;
    const PORTS: u32 = 20_000;

    let first = PORT_MIN + std::process::id() % PORTS;
    let addresses = (first..).map(|port| format!("127.0.0.1:{port}"));
    addresses.filter(|address| TcpListener::bind(address).is_ok())
}
