//! A measured process: `Process` has its output, its cost and its end.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// One process. Dropping it kills it.
pub(crate) struct Process {
    child: Child,
    input: Option<ChildStdin>,
    answers: Receiver<String>,
    leader: Arc<Mutex<KnownLeader>>,
}

/// The leader that a member knows (0: none), and since when, by the shared clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownLeader {
    pub(crate) leader: u64,
    pub(crate) since: u64,
}

impl Process {
    /// Starts a process; its errors go to `log`.
    pub(crate) fn start(mut command: Command, log: &Path) -> io::Result<Self> {
        let log = fs::File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn()?;
        let input = child.stdin.take();
        let out = child.stdout.take().ok_or_else(|| io::Error::other("no standard output"))?;
        let (sender, answers) = mpsc::channel();
        let leader = Arc::new(Mutex::new(KnownLeader::default()));
        let latest = Arc::clone(&leader);
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                if let Some(known) = parse_leader(&line) {
                    *latest.lock().unwrap_or_else(PoisonError::into_inner) = known;
                } else if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(Self { child, input, answers, leader })
    }

    pub(crate) fn leader(&self) -> KnownLeader {
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a command, and waits for the answer.
    pub(crate) fn request(&mut self, command: &str, within: Duration) -> Result<String, String> {
        let input = self.input.as_mut().ok_or("its standard input is closed")?;
        writeln!(input, "{command}").map_err(|error| format!("it has ended: {error}"))?;
        self.answers.recv_timeout(within).map_err(|error| match error {
            RecvTimeoutError::Timeout => format!("no answer to `{command}` within {within:?}"),
            RecvTimeoutError::Disconnected => "it has ended; see its log".to_owned(),
        })
    }

    /// The processor time of all its threads, in nanoseconds.
    pub(crate) fn cpu(&self) -> u64 {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.child.id()));
        let tasks = tasks.into_iter().flatten().flatten();
        let nanos = |task: fs::DirEntry| {
            let spent = fs::read_to_string(task.path().join("schedstat")).ok()?;
            spent.split_whitespace().next()?.parse::<u64>().ok()
        };
        tasks.filter_map(nanos).sum()
    }

    /// Its anonymous memory, in bytes.
    pub(crate) fn anonymous(&self) -> u64 {
        memory(self.child.id(), "RssAnon:")
    }

    /// Kills the process, and waits until it has ended.
    pub(crate) fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(|_| ())
    }
}

fn parse_leader(line: &str) -> Option<KnownLeader> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let ["leader", leader, since] = words[..] else { return None };
    Some(KnownLeader { leader: leader.parse().ok()?, since: since.parse().ok()? })
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.kill();
    }
}

/// A figure of a process's memory, in bytes; 0 once the process has ended.
pub(crate) fn memory(process: u32, name: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}
