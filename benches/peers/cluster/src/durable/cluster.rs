//! Starts and controls three SQLite members in a temporary directory.

use super::{Outcome, SCHEMA, Writes};
use crate::cluster::{Process, free_ports};
use crate::load::{Load, LoadResult};
use holm::Config;
use holm::topology::Topology;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io};
use tempfile::TempDir;

/// The longest wait for one step, such as a backup.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(600);
pub(super) const MEMBERS: u64 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(2);
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// The running members by id. Dropping the cluster kills them and removes their directories.
pub(super) struct SqliteCluster {
    members: BTreeMap<u64, Process>,
    directory: TempDir,
}

impl SqliteCluster {
    /// Creates the members' directories, without starting the members.
    pub(super) fn init(parent: &Path) -> Outcome<Self> {
        let directory = tempfile::Builder::new().prefix("holm-durable-").tempdir_in(parent)?;
        let addresses = free_ports(3)?.into_iter().map(|port| format!("127.0.0.1:{port}"));
        Config::init(directory.path(), "bench", Topology::from_addresses(addresses))?;
        Ok(Self { members: BTreeMap::new(), directory })
    }

    /// Forms a new cluster, and creates the tables.
    pub(super) fn form(parent: &Path) -> Outcome<Self> {
        let mut cluster = Self::init(parent)?;
        for id in 1..=MEMBERS {
            cluster.start(id, &[])?;
        }

        for sql in SCHEMA {
            cluster.retry(1, &format!("execute {sql}"))?;
        }
        Ok(cluster)
    }

    fn dir(&self, id: u64) -> PathBuf {
        self.directory.path().join(format!("node{id}"))
    }

    pub(super) fn start(&mut self, id: u64, options: &[&str]) -> Outcome<()> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("sqlite-member").arg(self.dir(id)).args(options);
        self.members.insert(id, Process::start(command, &self.dir(id).with_extension("log"))?);
        Ok(())
    }

    /// Kills a member with SIGKILL.
    pub(super) fn kill(&mut self, id: u64) {
        self.members.remove(&id);
    }

    /// Kills a member, and deletes its storage and its database.
    pub(super) fn wipe(&mut self, id: u64) -> io::Result<()> {
        self.kill(id);
        for name in ["db.sqlite", "db.sqlite-wal", "db.sqlite-shm"] {
            fs::remove_file(self.dir(id).join(name))?;
        }
        fs::remove_dir_all(self.dir(id).join("data"))
    }

    /// Sends a line to a member. The outer error means that the process has failed.
    pub(super) fn try_request(&mut self, id: u64, line: &str) -> Outcome<Result<String, String>> {
        let member = self.members.get_mut(&id).ok_or("the member is not running")?;
        let response = member.request(line, STEP_TIMEOUT).map_err(|error| {
            let log = fs::read_to_string(self.dir(id).with_extension("log"));
            format!("member {id}: {error}: {}", log.unwrap_or_default())
        })?;

        let is_error = response.starts_with("error");
        Ok(if is_error { Err(format!("member {id}: `{line}`: {response}")) } else { Ok(response) })
    }

    pub(super) fn request(&mut self, id: u64, line: &str) -> Outcome<String> {
        Ok(self.try_request(id, line)??)
    }

    /// Repeats a request until it succeeds.
    pub(super) fn retry(&mut self, id: u64, line: &str) -> Outcome<String> {
        let started_at = Instant::now();
        loop {
            match self.try_request(id, line)? {
                Err(_) if started_at.elapsed() < STEP_TIMEOUT => {}
                response => return Ok(response?),
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Returns the id of the leader.
    pub(super) fn leader(&mut self) -> Outcome<u64> {
        loop {
            for id in 1..=MEMBERS {
                if self.members.get(&id).is_some_and(|member| member.leader().leader == id) {
                    return Ok(id);
                }
            }

            // A linearizable read succeeds only once there is a leader.
            self.retry(1, "query SELECT 1")?;
        }
    }

    pub(super) fn follower(&mut self) -> Outcome<u64> {
        Ok(self.leader()? % MEMBERS + 1)
    }

    /// Runs a load with clients in the leader's process.
    pub(super) fn write(&mut self, writes: Writes, load: Load) -> Outcome<LoadResult> {
        let leader = self.leader()?;
        Ok(self.request(leader, &format!("{writes:?} {load}"))?.parse()?)
    }

    /// Waits until all members have applied all writes.
    pub(super) fn catch_up(&mut self) -> Outcome<()> {
        for id in 1..=MEMBERS {
            self.retry(id, "query SELECT 1")?;
        }
        Ok(())
    }

    /// Returns the largest private writable memory and the largest resident anonymous memory of any
    /// member since the previous call, in bytes.
    pub(super) fn take_peaks(&mut self) -> Outcome<[u64; 2]> {
        let mut peaks = [0; 2];
        for id in 1..=MEMBERS {
            for (peak, word) in peaks.iter_mut().zip(self.request(id, "peaks")?.split(' ')) {
                *peak = word.parse::<u64>()?.max(*peak);
            }
        }
        Ok(peaks)
    }

    pub(super) fn database_bytes(&self) -> io::Result<u64> {
        Ok(fs::metadata(self.dir(1).join("db.sqlite"))?.len())
    }

    /// The disk space of the first member's directory, in bytes.
    pub(super) fn disk_bytes(&self) -> io::Result<u64> {
        allocated_bytes(&self.dir(1))
    }
}

fn allocated_bytes(path: &Path) -> io::Result<u64> {
    if path.is_dir() {
        fs::read_dir(path)?.map(|entry| allocated_bytes(&entry?.path())).sum()
    } else {
        // A running member may remove a file at any time.
        Ok(fs::metadata(path).map_or(0, |metadata| metadata.blocks() * BLOCK_BYTES))
    }
}
