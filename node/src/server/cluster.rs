//! A cluster of `holm serve` processes on loopback addresses, in a temporary folder: [`Cluster`]
//! starts, kills and restarts its members and asks them over HTTP. It cleans up when it is dropped.

mod gate;
mod ports;
mod process;

pub use gate::{Gate, Way};
pub use ports::free_ports;

use super::client::{Answer, Ask, Client, ClientError, Endpoint};
use super::setup::{Serves, Setup};
use holm_runtime::cluster::status::Status;
use holm_runtime::cluster::topology::{Island, Member, Topology};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long a member may take to answer with its status.
const STATUS_MAX: Duration = Duration::from_millis(500);
/// The pause before a member is asked again.
const POLL_PAUSE: Duration = Duration::from_millis(5);
/// `CREATE_NEW_PROCESS_GROUP`.
#[cfg(windows)]
const NEW_PROCESS_GROUP: u32 = 0x200;
/// How many bytes of a member's log errors show.
const LOG_TAIL_BYTES: usize = 2000;

/// Running members. Dropping this kills them and removes their folder.
#[derive(Debug)]
pub struct Cluster {
    program: PathBuf,
    members: Vec<MemberProcess>,
    client: Client,
    // After the members, so that they are dead before their folder is removed.
    folder: TempDir,
}

/// How to set up a cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Islands, members and links, without keys; addresses on loopback.
    pub topology: Topology,
    /// Where members listen whose address belongs to a proxy.
    pub listens: BTreeMap<u64, String>,
    /// TOML for each configuration file, such as `snapshot_entries = 100`.
    pub settings: String,
}

/// Why a cluster can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The operating system refused something.
    #[error("{what}: {error}")]
    System {
        /// The operation.
        what: String,
        /// The system's error.
        error: io::Error,
    },
    /// A member exited, or a wait for it timed out.
    #[error("{what}{log}")]
    Member {
        /// The awaited event.
        what: String,
        /// The end of the member's log.
        log: String,
    },
}

/// How a member's process is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Launch {
    Bootstrap,
    Restart,
}

#[derive(Debug)]
struct MemberProcess {
    id: u64,
    http: Endpoint,
    config: PathBuf,
    log: PathBuf,
    child: Option<Child>,
}

impl Cluster {
    /// Writes the files of `members` members, starts `program serve --bootstrap` for each, and
    /// waits up to `within` for a leader. `settings` is TOML for each configuration file, such as
    /// `snapshot_entries = 100`.
    ///
    /// # Errors
    /// If the system refuses, a member ends, or no leader is elected in time.
    pub async fn start(
        program: &Path,
        members: usize,
        settings: &str,
        within: Duration,
    ) -> Result<Self, ClusterError> {
        let ports = free_ports(members).map_err(system("there are no free ports"))?;
        let topology = local_topology(&ports);
        let plan = Plan { topology, listens: BTreeMap::new(), settings: settings.into() };
        Self::start_as(program, plan, within).await
    }

    /// The same as [`Self::start`] with this program.
    pub(super) async fn start_own(
        members: usize,
        settings: &str,
        within: Duration,
    ) -> Result<Self, ClusterError> {
        let program = std::env::current_exe().map_err(system("this program can't be found"))?;
        Self::start(&program, members, settings, within).await
    }

    /// The same as [`Self::start`] with the topology and settings of `plan`.
    ///
    /// # Errors
    /// If the system refuses, a member ends, or no leader is elected in time.
    pub async fn start_as(
        program: &Path,
        plan: Plan,
        within: Duration,
    ) -> Result<Self, ClusterError> {
        let folder = tempfile::Builder::new().prefix("holm-").tempdir();
        let folder = folder.map_err(system("a temporary folder can't be made"))?;
        let members = plan.topology.members.len();
        let http_ports = ports_beside(&plan).map_err(system("there are no free ports"))?;
        let setup = Setup::sealed("local", plan.topology);
        let ids: Vec<_> = setup.topology().members.iter().map(|member| member.id).collect();
        let ports: BTreeMap<_, _> = ids.iter().copied().zip(http_ports.iter().copied()).collect();
        let http = |id: u64| format!("127.0.0.1:{}", ports[&id]);
        let serves = |member: &Member| {
            let listen = plan.listens.get(&member.id).or(member.address.as_ref()).cloned();
            Serves { listen, http: http(member.id) }
        };
        let written = setup.write(folder.path(), serves, &plan.settings);
        written.map_err(system("the configurations can't be written"))?;
        let mut cluster = Self {
            program: program.to_owned(),
            members: Vec::new(),
            client: Client::new(),
            folder,
        };
        for id in ids {
            let http = Endpoint::parse(&http(id)).expect("an address and a port");
            let config = Setup::config_of(cluster.folder(), id);
            let log = cluster.folder().join(format!("node{id}.log"));
            cluster.members.push(MemberProcess { id, http, config, log, child: None });
        }
        for at in 0..members {
            cluster.launch(at, Launch::Bootstrap)?;
        }
        cluster.leader(within).await?;
        Ok(cluster)
    }

    /// The folder with all files, which exists as long as the cluster.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The numbers of the members, ascending.
    pub fn ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.members.iter().map(|process| process.id)
    }

    /// Where each member serves HTTP, in the order of [`Self::ids`].
    #[must_use]
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.members.iter().map(|process| process.http.clone()).collect()
    }

    /// Where member `id` serves HTTP.
    ///
    /// # Panics
    /// If there is no such member.
    #[must_use]
    pub fn endpoint(&self, id: u64) -> &Endpoint {
        &self.members[self.at(id)].http
    }

    /// The cluster's own client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Kills member `id` with SIGKILL and waits until it has ended. Does nothing if it has.
    ///
    /// # Errors
    /// If the system refuses.
    ///
    /// # Panics
    /// If there is no such member.
    pub fn kill(&mut self, id: u64) -> Result<(), ClusterError> {
        let at = self.at(id);
        let killed = self.members[at].kill();
        killed.map_err(system(&format!("member {id} can't be killed")))
    }

    /// Starts member `id` again with its old data.
    ///
    /// # Errors
    /// If the system refuses.
    ///
    /// # Panics
    /// If there is no such member, or it runs.
    pub fn restart(&mut self, id: u64) -> Result<(), ClusterError> {
        let at = self.at(id);
        assert!(self.members[at].child.is_none(), "member {id} runs");
        self.launch(at, Launch::Restart)
    }

    /// The file with the secrets that member `id` uses.
    #[must_use]
    pub fn secrets_of(&self, id: u64) -> PathBuf {
        Setup::secrets_of(self.folder(), id)
    }

    /// Asks member `id` once.
    ///
    /// # Errors
    /// If there is no answer in time.
    ///
    /// # Panics
    /// If there is no such member.
    pub async fn ask(&self, id: u64, ask: &Ask, within: Duration) -> Result<Answer, ClientError> {
        self.client.ask(self.endpoint(id), ask, within).await
    }

    /// The status of member `id`, if it answers.
    ///
    /// # Panics
    /// If there is no such member.
    pub async fn status(&self, id: u64) -> Option<Status> {
        self.ask(id, &Ask::get("/v1/status"), STATUS_MAX).await.ok()?.json()
    }

    /// Waits until a majority follows the same leader, and returns that member.
    ///
    /// # Errors
    /// If that does not happen in time, or a member has ended by itself.
    pub async fn leader(&mut self, within: Duration) -> Result<u64, ClusterError> {
        let start = Instant::now();
        loop {
            let mut votes = BTreeMap::<(u64, u64), usize>::new();
            for id in self.ids().collect::<Vec<_>>() {
                self.check_alive(id)?;
                if let Some(Status { term, leader: Some(leader), .. }) = self.status(id).await {
                    *votes.entry((term, leader)).or_default() += 1;
                }
            }
            let majority = self.members.len() / 2 + 1;
            if let Some(((_, leader), _)) = votes.iter().find(|(_, count)| **count >= majority) {
                return Ok(*leader);
            }
            if start.elapsed() > within {
                let what = format!("the members have no leader after {within:?}");
                return Err(ClusterError::Member { what, log: self.logs() });
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Waits until member `id` has applied the log up to `index`, and returns its status.
    ///
    /// # Errors
    /// If that does not happen in time, or the member has ended by itself.
    ///
    /// # Panics
    /// If there is no such member.
    pub async fn caught_up(
        &mut self,
        id: u64,
        index: u64,
        within: Duration,
    ) -> Result<Status, ClusterError> {
        let start = Instant::now();
        loop {
            self.check_alive(id)?;
            match self.status(id).await {
                Some(status) if status.applied >= index => return Ok(status),
                _ if start.elapsed() > within => {
                    let what = format!("member {id} has not applied {index} after {within:?}");
                    return Err(ClusterError::Member { what, log: self.log_of(id) });
                }
                _ => tokio::time::sleep(POLL_PAUSE).await,
            }
        }
    }

    fn at(&self, id: u64) -> usize {
        let found = self.members.iter().position(|process| process.id == id);
        found.unwrap_or_else(|| panic!("there is no member {id}"))
    }

    /// Fails if the member has ended by itself.
    fn check_alive(&mut self, id: u64) -> Result<(), ClusterError> {
        let at = self.at(id);
        let Some(child) = &mut self.members[at].child else { return Ok(()) };
        let ended = child.try_wait().map_err(system("a member's process can't be checked"))?;
        let Some(status) = ended else { return Ok(()) };
        let what = format!("member {id} has ended by itself ({status})");
        Err(ClusterError::Member { what, log: self.log_of(id) })
    }

    fn log_of(&self, id: u64) -> String {
        let path = &self.members[self.at(id)].log;
        let bytes = fs::read(path).unwrap_or_default();
        let tail = &bytes[bytes.len().saturating_sub(LOG_TAIL_BYTES)..];
        format!("\n--- the end of member {id}'s log:\n{}", String::from_utf8_lossy(tail))
    }

    fn logs(&self) -> String {
        self.ids().map(|id| self.log_of(id)).collect()
    }

    fn launch(&mut self, at: usize, launch: Launch) -> Result<(), ClusterError> {
        let process = &mut self.members[at];
        let log = File::options().create(true).append(true).open(&process.log);
        let log = log.map_err(system("a log can't be opened"))?;
        let mut command = Command::new(&self.program);
        command.arg("serve").arg("--config").arg(&process.config);
        // The member stops when this pipe closes, so it does not outlive this process.
        command.arg("--stop-with-stdin").stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(log);
        // With a group of its own, the member does not get the Ctrl-C that stops this process.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        #[cfg(windows)]
        std::os::windows::process::CommandExt::creation_flags(&mut command, NEW_PROCESS_GROUP);
        without_settings(&mut command);
        if launch == Launch::Bootstrap {
            command.arg("--bootstrap");
        }
        let child = command.spawn();
        process.child = Some(child.map_err(system("a member can't be started"))?);
        Ok(())
    }
}

impl MemberProcess {
    fn kill(&mut self) -> io::Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        child.kill()?;
        child.wait().map(|_| ())
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        // If this fails, the member still stops because its standard input closes.
        let _ = self.kill();
    }
}

/// One island for each member; all may dial each other.
fn local_topology(ports: &[u16]) -> Topology {
    let island = |id| format!("island-{id}");
    let member =
        |(id, port): (u64, &u16)| Member::new(id, island(id), Some(format!("127.0.0.1:{port}")));
    let members: Vec<_> = (1..).zip(ports).map(member).collect();
    let islands = members.iter().map(|member| Island { name: member.island.clone() }).collect();
    Topology { islands, members, links: Vec::new() }
}

/// A free port for the HTTP of each member, other than the ports in the plan.
fn ports_beside(plan: &Plan) -> io::Result<Vec<u16>> {
    let members = &plan.topology.members;
    let addresses = members.iter().filter_map(|member| member.address.as_ref());
    let used: Vec<_> = addresses.chain(plan.listens.values()).collect();
    let is_used = |port: u16| used.iter().any(|address| address.ends_with(&format!(":{port}")));
    let ports = free_ports(members.len() + used.len())?.into_iter();
    Ok(ports.filter(|port| !is_used(*port)).take(members.len()).collect())
}

fn system(what: &str) -> impl Fn(io::Error) -> ClusterError {
    let what = what.to_owned();
    move |error| ClusterError::System { what: what.clone(), error }
}

/// Keeps the caller's settings from a command, since they are meant for another cluster.
pub(super) fn without_settings(command: &mut Command) -> &mut Command {
    // These concern the machine, and not a cluster.
    let kept = ["HOLM_LOG", "HOLM_THREAD_LAYOUT"];
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("HOLM_") && !kept.contains(&name)) {
            command.env_remove(name);
        }
    }
    command
}
