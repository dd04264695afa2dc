//! The launcher of all labs and experiments: [`Members`] runs a process in each member's namespace,
//! and the same binary as a client.

use super::map::Map;
use super::network::Network;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// How many lines of each log are shown after a failure.
const LOG_LINES: usize = 15;
/// How many members' logs are shown after a failure. An experiment may have dozens of learners.
const LOGS_MAX: usize = 9;
/// The timeout of any condition that must eventually hold.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Members {
    program: PathBuf,
    directory: PathBuf,
    namespaces: BTreeMap<u64, String>,
    processes: BTreeMap<u64, Child>,
}

/// The status of a member.
pub(super) struct MemberView {
    pub(super) leader: Option<u64>,
    pub(super) term: u64,
    /// How it reaches the others.
    pub(super) reached: BTreeMap<u64, String>,
}

impl Members {
    /// Prepares to run `program` on the machines of `map`, with the files in `directory`.
    pub(super) fn new(program: &Path, directory: &Path, map: &Map, network: &Network) -> Self {
        let namespaces =
            map.members.iter().map(|member| (member.id, network.member(member.id))).collect();
        Self {
            program: program.into(),
            directory: directory.into(),
            namespaces,
            processes: BTreeMap::new(),
        }
    }

    /// Starts `holm serve` with the files from `holm init` or `holm join`. Returns the process id.
    pub(super) fn serve(&mut self, id: u64, flags: &[&str]) -> Result<u32, String> {
        let mut command = self.command(id, &["serve", "--stop-with-stdin", "--config"]);
        command.arg(self.directory(id).join("holm.toml")).args(flags).stdin(Stdio::piped());
        self.spawn(id, command)
    }

    /// Starts `command` as the process of member `id`, and returns the process id.
    pub(super) fn spawn(&mut self, id: u64, mut command: Command) -> Result<u32, String> {
        let log = File::options().create(true).append(true).open(self.log(id));
        command.stdout(Stdio::null()).stderr(log.map_err(|error| format!("a log: {error}"))?);

        let process = command.spawn().map_err(|error| format!("{command:?}: {error}"))?;
        self.processes.insert(id, process);
        Ok(self.processes[&id].id())
    }

    pub(super) fn kill(&mut self, id: u64) {
        if let Some(mut process) = self.processes.remove(&id) {
            // Both calls fail only if the process has already ended.
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// The ids of the running members.
    pub(super) fn ids(&self) -> Vec<u64> {
        self.processes.keys().copied().collect()
    }

    /// A member's status; `None` if the member does not respond.
    pub(super) fn view(&self, id: u64) -> Option<MemberView> {
        let output = self.run_client(id, &["status", "-o", "json", "--timeout", "2s"]).ok()?;
        let output: Value = serde_json::from_str(&output).ok()?;
        // The output is an array with one element per endpoint, and there is one endpoint.
        let status = &output[0]["status"];

        let others = status["members"].as_array()?.iter();
        // `reached` is the route to a peer, such as `direct` or `via 2`.
        let reached = others.filter_map(|member| {
            Some((member["node"].as_u64()?, member["reached"].as_str()?.to_owned()))
        });

        Some(MemberView {
            leader: status["leader"].as_u64(),
            term: status["term"].as_u64()?,
            reached: reached.filter(|(node, _)| *node != id).collect(),
        })
    }

    /// Increments the lab's counter at this member.
    pub(super) fn increment(&self, id: u64) -> Result<(), String> {
        self.run_client(id, &["counter", "add", "hits", "--timeout", "30s"]).map(|_| ())
    }

    /// Whether this member can increment the lab's counter within the timeout.
    pub(super) fn try_to_increment(&self, id: u64, timeout: &str) -> bool {
        self.run_client(id, &["counter", "add", "hits", "--timeout", timeout]).is_ok()
    }

    /// The value of the lab's counter, read at this member.
    pub(super) fn counter(&self, id: u64, timeout: &str) -> Result<u64, String> {
        let output = self.run_client(id, &["counter", "get", "hits", "--timeout", timeout])?;
        output.trim().parse().map_err(|_| format!("member {id} printed `{output}`"))
    }

    /// Runs a `holm` client command against member `id`, and returns its output.
    pub(super) fn run_client(&self, id: u64, arguments: &[&str]) -> Result<String, String> {
        stdout_of(self.command(id, arguments))
            .map_err(|reason| format!("member {id}: holm {}: {reason}", arguments.join(" ")))
    }

    /// The last lines of the logs of the members with the lowest ids.
    pub(super) fn logs(&self) -> String {
        let tail = |id: &u64| {
            let log = std::fs::read_to_string(self.log(*id)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            format!("--- member {id}\n{tail}\n")
        };
        self.namespaces.keys().take(LOGS_MAX).map(tail).collect()
    }

    /// Builds a command that runs the program in a member's namespace, without the caller's
    /// `HOLM_…` settings other than the log level.
    pub(super) fn command(&self, id: u64, arguments: &[&str]) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespaces[&id]]).arg(&self.program).args(arguments);

        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("HOLM_") && name != "HOLM_LOG" {
                command.env_remove(name);
            }
        }
        command
    }

    pub(super) fn directory(&self, id: u64) -> PathBuf {
        self.directory.join(format!("node{id}"))
    }

    fn log(&self, id: u64) -> PathBuf {
        self.directory(id).with_extension("log")
    }
}

/// Polls until `poll` returns a result, or [`TIMEOUT`] has passed.
pub(super) fn poll_until<T>(mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let found = poll();
        if found.is_some() || start.elapsed() > TIMEOUT {
            return found;
        }

        // Poll less often during a long wait, with a precision of 1 %.
        std::thread::sleep(POLL_INTERVAL.max(start.elapsed() / 100));
    }
}

/// Runs `command`, and returns its standard output, or its standard error if it fails.
pub(super) fn stdout_of(mut command: Command) -> Result<String, String> {
    let Output { status, stdout, stderr } =
        command.output().map_err(|error| format!("{command:?}: {error}"))?;

    if !status.success() {
        return Err(String::from_utf8_lossy(&stderr).trim().to_owned());
    }
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}
