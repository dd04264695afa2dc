//! The lab's members: [`Members`] runs a real `holm` process in each member's namespace, and the
//! same binary as a client. HTTP is served on the loopback of each namespace.

use super::guard::Guard;
use super::map::Map;
use super::network::Network;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

/// How many lines of each log are shown after a failure.
const LOG_LINES: usize = 15;

pub(super) struct Members {
    program: PathBuf,
    directory: PathBuf,
    /// By id: the namespace, and the process, which ends when its standard input closes.
    processes: BTreeMap<u64, (String, Child)>,
}

/// The status of a member.
pub(super) struct MemberView {
    pub(super) leader: Option<u64>,
    pub(super) term: u64,
    /// How it reaches the others.
    pub(super) reached: BTreeMap<u64, String>,
}

impl Members {
    /// Starts all members with the files that `holm init` wrote to the folder.
    pub(super) fn start(
        program: &Path,
        directory: &Path,
        (map, network): (&Map, &Network),
        guard: &mut Guard,
    ) -> Result<Self, String> {
        let mut members = Self {
            program: program.into(),
            directory: directory.into(),
            processes: BTreeMap::new(),
        };
        for member in &map.members {
            let namespace = network.member(member.id);
            let log = File::create(members.log(member.id)).map_err(|e| format!("a log: {e}"))?;
            let mut command =
                members.holm(&namespace, &["serve", "--bootstrap", "--stop-with-stdin"]);
            command.arg("--config").arg(members.file(member.id, "holm.toml"));
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log);
            let child = command.spawn().map_err(|error| format!("{command:?}: {error}"))?;
            guard.register(child.id())?;
            members.processes.insert(member.id, (namespace, child));
        }
        Ok(members)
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
        let (leader, term) = (status["leader"].as_u64(), status["term"].as_u64()?);
        Some(MemberView {
            leader,
            term,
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
        let (namespace, _) = &self.processes[&id];
        stdout_of(self.holm(namespace, arguments))
            .map_err(|reason| format!("member {id}: holm {}: {reason}", arguments.join(" ")))
    }

    /// The last lines of each member's log.
    pub(super) fn logs(&self) -> String {
        self.processes.keys().map(|id| log_tail(*id, &self.log(*id))).collect()
    }

    /// Builds a command that runs `holm` in a network namespace.
    fn holm(&self, namespace: &str, arguments: &[&str]) -> Command {
        let mut command = in_namespace(namespace, &self.program);
        command.args(arguments);
        // Each namespace has a loopback of its own.
        if arguments[0] == "serve" {
            command.env("HOLM_HTTP", "127.0.0.1:7680");
        }
        command
    }

    fn log(&self, id: u64) -> PathBuf {
        self.file(id, "log")
    }

    fn file(&self, id: u64, name: &str) -> PathBuf {
        self.directory.join(format!("node{id}")).join(name)
    }
}

/// Builds a command that runs `program` in a network namespace, without the caller's `HOLM_…`
/// settings other than the log level.
pub(super) fn in_namespace(namespace: &str, program: &Path) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", namespace]).arg(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("HOLM_") && name != "HOLM_LOG" {
            command.env_remove(name);
        }
    }
    command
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

/// Returns the last lines of the log of member `id`, under a heading.
pub(super) fn log_tail(id: u64, file: &Path) -> String {
    let log = std::fs::read_to_string(file).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    format!("--- member {id}\n{}\n", lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"))
}
