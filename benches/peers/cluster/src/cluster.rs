//! Starts and controls a cluster of processes of one subject (a system under benchmark, such as
//! Holm or etcd), in a temporary directory.

use crate::load::{Load, LoadResult};
use crate::outside::{self, etcd_leads, http_status};
use crate::subject::{Clients, Executables, Start, Subject, TOKEN};
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The maximum time to wait for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// The extra time to wait for a member's result after a load has ended.
const RESULT_GRACE: Duration = Duration::from_secs(20);
/// The pause between two checks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const LOG_TAIL_LINES: usize = 5;

/// The running processes of a cluster. Dropping the cluster kills them and removes their directory.
pub(crate) struct Cluster {
    subject: Subject,
    executables: Executables,
    processes: Vec<Option<Process>>,
    /// The port on which each member listens for its peers.
    members: Vec<u16>,
    /// The port on which each member listens for clients.
    clients: Vec<u16>,
    no_snapshots: bool,
    directory: TempDir,
}

/// The result of a load, and the resources that the members' processes used for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    pub(crate) result: LoadResult,
    /// The CPU time of all members in nanoseconds, including the warm-up.
    pub(crate) cpu: u64,
    /// The anonymous memory of the largest member, in bytes.
    pub(crate) anonymous_bytes: u64,
}

impl Cluster {
    /// Starts all members on empty subdirectories of a temporary directory in `directory`, and
    /// waits for a leader.
    pub(crate) fn start(
        subject: Subject,
        executables: &Executables,
        directory: &Path,
        no_snapshots: bool,
    ) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("{}: {error}", subject.name());
        let directory = tempfile::Builder::new().prefix("holm-cluster-").tempdir_in(directory);

        // Each member needs two ports: one for its peers (`members`), and one for its clients.
        let ports = free_ports(2 * usize::try_from(subject.members()).unwrap_or(0));
        let mut members = ports.map_err(failed)?;
        let clients = members.split_off(members.len() / 2);

        let executables = executables.clone();
        let directory = directory.map_err(failed)?;
        let mut cluster = Self {
            subject,
            executables,
            processes: Vec::new(),
            members,
            clients,
            no_snapshots,
            directory,
        };

        for id in 1..=subject.members() {
            std::fs::create_dir(cluster.dir(id)).map_err(failed)?;
            cluster.processes.push(None);
            cluster.launch(id, false)?;
        }

        cluster.leader()?;
        Ok(cluster)
    }

    pub(crate) fn dir(&self, id: u64) -> std::path::PathBuf {
        self.directory.path().join(format!("member{id}"))
    }

    /// Spawns the process of member `id`, with its error output in a log file.
    fn launch(&mut self, id: u64, restarted: bool) -> Result<(), String> {
        let dir = self.dir(id);
        let start = Start {
            id,
            dir: &dir,
            members: &self.members,
            clients: &self.clients,
            no_snapshots: self.no_snapshots,
            restarted,
        };
        let mut command = self.subject.command(&self.executables, &start);
        if self.executables.is_instrumented {
            command = crate::counts::instrument(&command, &dir);
        }

        let log = self.directory.path().join(format!("member{id}.log"));
        let process = Process::start(command, &log);
        let process = process.map_err(|error| format!("{}: {error}", self.subject.name()))?;
        self.processes[position(id)] = Some(process);
        Ok(())
    }

    /// Restarts a member that was killed.
    pub(crate) fn restart(&mut self, id: u64) -> Result<(), String> {
        self.launch(id, true)
    }

    /// Empties the storage of a member that was killed.
    pub(crate) fn wipe(&self, id: u64) -> Result<(), String> {
        std::fs::remove_dir_all(self.dir(id).join("data")).map_err(|error| error.to_string())
    }

    /// Builds a `holm` command with the arguments in `line`, which targets this cluster and runs in
    /// its directory.
    pub(crate) fn holm(&self, line: &str) -> Command {
        let endpoints: Vec<_> =
            self.clients.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let Executables { holm, release, .. } = &self.executables;
        let program = if self.subject == Subject::HolmRelease { release } else { holm };
        let program = program.as_ref().and_then(|path| path.canonicalize().ok());

        let mut command = Command::new(program.unwrap_or("holm".into()));
        command.args(line.split(' ')).env("HOLM_ENDPOINT", endpoints.join(","));
        command.env("HOLM_TOKEN", TOKEN).current_dir(self.directory.path());
        command
    }

    /// Like [`holm`](Self::holm), for `etcdctl` and member `id`.
    pub(crate) fn etcdctl(&self, id: u64, line: &str) -> Command {
        let mut command = Command::new("etcdctl");
        command.arg(format!("--endpoints=127.0.0.1:{}", self.port(id)));
        command.arg("--command-timeout=60s").args(line.split(' '));
        command.current_dir(self.directory.path());
        command
    }

    /// Kills a member with SIGKILL.
    pub(crate) fn kill(&mut self, id: u64) -> Result<(), String> {
        let Some(mut process) = self.processes[position(id)].take() else { return Ok(()) };
        process.kill().map_err(|error| error.to_string())
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u64> + use<> {
        1..=self.subject.members()
    }

    pub(crate) fn process(&self, id: u64) -> Option<&Process> {
        self.processes[position(id)].as_ref()
    }

    /// The client ports, in the order of the members.
    pub(crate) fn clients(&self) -> &[u16] {
        &self.clients
    }

    /// The client port of a member.
    pub(crate) fn port(&self, id: u64) -> u16 {
        self.clients[position(id)]
    }

    /// Waits until all running members agree on a leader, and returns its id.
    pub(crate) fn leader(&mut self) -> Result<u64, String> {
        let started_at = Instant::now();
        loop {
            if let Some(leader) = self.agreed_leader() {
                return Ok(leader);
            }
            if started_at.elapsed() > LEADER_TIMEOUT {
                let name = self.subject.name();
                return Err(format!(
                    "{name} has no leader after {LEADER_TIMEOUT:?}{}",
                    self.logs()
                ));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the id of the current leader, or `None` if the cluster has none yet. Holm and
    /// openraft members must all report the same leader. For etcd, a member's own claim to lead
    /// suffices. Redis has one process, which counts as the leader once it accepts connections.
    pub(crate) fn agreed_leader(&self) -> Option<u64> {
        let running: Vec<u64> = self.ids().filter(|id| self.process(*id).is_some()).collect();
        let leader_seen_by = |id: &u64| self.process(*id).map(|process| process.leader().leader);

        match self.subject {
            Subject::Redis => {
                let port = self.port(1);
                std::net::TcpStream::connect(("127.0.0.1", port)).ok().map(|_| 1)
            }
            Subject::Etcd => running.into_iter().find(|id| etcd_leads(self.port(*id))),
            Subject::HolmHttp | Subject::HolmRelease => {
                let mut leaders = running.iter().map(|id| http_status(self.port(*id), "leader"));
                let first = leaders.next()??;
                leaders.all(|other| other == Some(first)).then_some(first)
            }
            // In the baseline (`Floor`), member 1 is always the leader, and reports itself as the
            // leader once it has connected to both followers.
            Subject::Floor => Some(1).filter(|id| leader_seen_by(id) == Some(1)),
            _ => {
                let first = leader_seen_by(running.first()?)?;
                // A member reports leader 0 while it knows no leader.
                let agree = running.iter().all(|id| leader_seen_by(id) == Some(first));
                (first > 0 && agree).then_some(first)
            }
        }
    }

    /// Runs a load against the cluster, and measures the members' CPU time and memory.
    pub(crate) fn load(&mut self, load: Load) -> Result<Measurement, String> {
        let leader = self.leader()?;
        let cpu_before = self.cpu();

        let timeout = load.warm_up + load.measured + RESULT_GRACE;
        let result = match self.subject.clients() {
            Clients::Outside(protocol) => outside::load(protocol, self.port(leader), load),
            Clients::InLeader => self.run_in_member(leader, load, timeout),
            Clients::InFollower => {
                let follower = self.ids().find(|id| *id != leader).unwrap_or(leader);
                self.run_in_member(follower, load, timeout)
            }
        };
        let result = result.map_err(|e| format!("{}: {e}{}", self.subject.name(), self.logs()))?;

        Ok(Measurement {
            result,
            cpu: self.cpu().saturating_sub(cpu_before),
            anonymous_bytes: self.anonymous_bytes(),
        })
    }

    /// Has member `id` run `load` with clients inside its own process, and returns the result.
    fn run_in_member(
        &mut self,
        id: u64,
        load: Load,
        timeout: Duration,
    ) -> Result<LoadResult, String> {
        let process = self.processes[position(id)].as_mut().ok_or("the member is not running")?;
        process.request(&load.to_string(), timeout)?.parse()
    }

    /// The total CPU time of all members so far, in nanoseconds.
    pub(crate) fn cpu(&self) -> u64 {
        self.processes.iter().flatten().map(Process::cpu).sum()
    }

    /// The anonymous memory of the largest member, in bytes.
    pub(crate) fn anonymous_bytes(&self) -> u64 {
        self.processes.iter().flatten().map(Process::anonymous_bytes).max().unwrap_or(0)
    }

    /// Returns the last lines of each member's log, for error messages.
    fn logs(&self) -> String {
        let tail = |id| {
            let text =
                std::fs::read_to_string(self.directory.path().join(format!("member{id}.log")));
            let text = text.unwrap_or_default();
            let lines: Vec<&str> = text.lines().rev().take(LOG_TAIL_LINES).collect();
            format!("\n--- member {id}: {}", lines.into_iter().rev().collect::<Vec<_>>().join("\n"))
        };
        self.ids().map(tail).collect()
    }
}

/// Returns the index of member `id` in the cluster's lists.
fn position(id: u64) -> usize {
    usize::try_from(id - 1).unwrap_or(0)
}

/// Returns `count` loopback ports that are currently free.
pub(crate) fn free_ports(count: usize) -> std::io::Result<Vec<u16>> {
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

/// A child process, which is killed when this value is dropped.
pub(crate) struct Process {
    child: Child,
    input: Option<ChildStdin>,
    responses: Receiver<String>,
    leader: Arc<Mutex<KnownLeader>>,
}

/// The id of the leader that a member has last reported (0 for none), and the time of that report
/// in nanoseconds of the system-wide monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownLeader {
    pub(crate) leader: u64,
    pub(crate) since: u64,
}

impl Process {
    /// Spawns a process with its standard error redirected to `log`. A background thread separates
    /// the process's leader reports from its responses.
    pub(crate) fn start(mut command: Command, log: &Path) -> io::Result<Self> {
        let log = fs::File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn()?;
        let input = child.stdin.take();
        let out = child.stdout.take().ok_or_else(|| io::Error::other("no standard output"))?;

        let (sender, responses) = mpsc::channel();
        let leader = Arc::new(Mutex::new(KnownLeader::default()));
        let latest = Arc::clone(&leader);
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                if let Some(report) = parse_leader(&line) {
                    *latest.lock().unwrap_or_else(PoisonError::into_inner) = report;
                } else if sender.send(line).is_err() {
                    return;
                }
            }
        });

        Ok(Self { child, input, responses, leader })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn leader(&self) -> KnownLeader {
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a command to the process's standard input, and waits for one line of response.
    pub(crate) fn request(&mut self, command: &str, timeout: Duration) -> Result<String, String> {
        let input = self.input.as_mut().ok_or("the process's standard input is closed")?;
        writeln!(input, "{command}").map_err(|error| format!("the process has exited: {error}"))?;
        self.responses.recv_timeout(timeout).map_err(|error| match error {
            RecvTimeoutError::Timeout => format!("no response to `{command}` within {timeout:?}"),
            RecvTimeoutError::Disconnected => "the process has exited; see its log".to_owned(),
        })
    }

    /// The CPU time of all threads of the process, in nanoseconds.
    pub(crate) fn cpu(&self) -> u64 {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.child.id()));
        let tasks = tasks.into_iter().flatten().flatten();
        let nanos = |task: fs::DirEntry| {
            // The first field of `schedstat` is the thread's CPU time in nanoseconds.
            let schedstat = fs::read_to_string(task.path().join("schedstat")).ok()?;
            schedstat.split_whitespace().next()?.parse::<u64>().ok()
        };
        tasks.filter_map(nanos).sum()
    }

    /// The resident anonymous memory of the process, in bytes.
    pub(crate) fn anonymous_bytes(&self) -> u64 {
        memory(self.child.id(), "RssAnon:")
    }

    /// Kills the process, and waits until it has exited.
    pub(crate) fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(|_| ())
    }
}

/// Parses a member's output line `leader ID NANOSECONDS`. Returns `None` for any other line.
fn parse_leader(line: &str) -> Option<KnownLeader> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let ["leader", leader, since] = words[..] else { return None };
    Some(KnownLeader { leader: leader.parse().ok()?, since: since.parse().ok()? })
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.kill();
    }
}

/// Reads the memory field `name` from a process's `/proc` status, in bytes. Returns 0 if the
/// process has exited.
pub(crate) fn memory(process: u32, name: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}
