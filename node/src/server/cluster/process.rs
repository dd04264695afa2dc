//! Process control for tests: `Cluster` pauses and stops a member, and reads its memory use and its
//! files.

use super::{Cluster, ClusterError, POLL_PAUSE, system};
#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

impl Cluster {
    /// Where member `id` keeps its log and its snapshots.
    #[must_use]
    pub fn data_of(&self, id: u64) -> PathBuf {
        self.folder().join(format!("node{id}")).join("data")
    }

    /// The names of the files there, with their lengths in bytes. A file that is renamed or removed
    /// meanwhile may be missing.
    ///
    /// # Errors
    /// If the folder can't be read.
    pub fn files_of(&self, id: u64) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        for file in fs::read_dir(self.data_of(id))? {
            let file = file?;
            if let Ok(metadata) = file.metadata() {
                found.push((file.file_name().to_string_lossy().into_owned(), metadata.len()));
            }
        }
        Ok(found)
    }

    /// The memory that member `id` has allocated, in bytes, without the files that it maps.
    ///
    /// # Errors
    /// If that can't be read, for example because the process has ended.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub fn own_memory_of(&self, id: u64) -> io::Result<u64> {
        let process = self.child(id).id();
        let kib = if cfg!(target_os = "linux") {
            let status = fs::read_to_string(format!("/proc/{process}/status"))?;
            let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
            line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok())
        } else {
            // Elsewhere a member maps no files.
            let result =
                Command::new("ps").args(["-o", "rss=", "-p", &process.to_string()]).output();
            String::from_utf8_lossy(&result?.stdout).trim().parse().ok()
        };
        kib.map(|kib| kib * 1024).ok_or_else(|| io::Error::other("the system does not tell"))
    }

    /// Waits until the process of member `id` ends, and returns its status.
    ///
    /// # Errors
    /// If that does not happen in time, or the process can't be checked.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub async fn ended(&mut self, id: u64, within: Duration) -> Result<ExitStatus, ClusterError> {
        let (at, start) = (self.at(id), Instant::now());
        loop {
            let child = self.members[at].child.as_mut();
            let child = child.unwrap_or_else(|| panic!("member {id} does not run"));
            let ended = child.try_wait().map_err(system("a member's process can't be checked"))?;
            if let Some(status) = ended {
                self.members[at].child = None;
                return Ok(status);
            }
            if start.elapsed() > within {
                let what = format!("member {id} still runs after {within:?}");
                return Err(ClusterError::Member { what, log: self.log_of(id) });
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    fn child(&self, id: u64) -> &Child {
        let child = self.members[self.at(id)].child.as_ref();
        child.unwrap_or_else(|| panic!("member {id} does not run"))
    }
}

/// By signals, which Windows does not have.
#[cfg(unix)]
impl Cluster {
    /// Pauses member `id`, by SIGSTOP, until [`Self::go_on`].
    ///
    /// # Errors
    /// If the system refuses.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub fn pause(&self, id: u64) -> Result<(), ClusterError> {
        self.signal(id, Signal::STOP)
    }

    /// Lets a paused member `id` continue.
    ///
    /// # Errors
    /// If the system refuses.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub fn go_on(&self, id: u64) -> Result<(), ClusterError> {
        self.signal(id, Signal::CONT)
    }

    /// Tells member `id` to stop cleanly, by SIGTERM.
    ///
    /// # Errors
    /// If the system refuses.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub fn stop(&self, id: u64) -> Result<(), ClusterError> {
        self.signal(id, Signal::TERM)
    }

    /// Makes member `id` read its secrets again, by SIGHUP. Its status shows them once it has.
    ///
    /// # Errors
    /// If the system refuses.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub fn reread_secrets(&self, id: u64) -> Result<(), ClusterError> {
        self.signal(id, Signal::HUP)
    }

    fn signal(&self, id: u64, signal: Signal) -> Result<(), ClusterError> {
        let result = kill_process(Pid::from_child(self.child(id)), signal);
        result.map_err(|error| system(&format!("member {id} can't be sent a signal"))(error.into()))
    }
}
