//! A local cluster of `holm serve` processes for tests and demos. [`Cluster`] runs the members on
//! loopback addresses in a temporary directory, can kill and restart them, and sends them HTTP
//! requests. Dropping the cluster kills the processes and deletes the directory.

mod ports;
mod proxy;

use crate::client::{Access, Client, ClientError, ClientRequest, ClientResponse, Endpoint};
use holm_runtime::cluster::topology::{Island, Member, Topology};
use holm_runtime::config::Start;
use holm_runtime::config::admin_token::{ADMIN_TOKEN, add_admin_tokens};
use holm_runtime::health::status::Status;
use holm_server::client::environment::read_token;
use holm_server::setup::{ListenAddresses, Setup};
pub use ports::free_ports;
pub use proxy::{Proxy, ProxyMode};
#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval at which a member is polled while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// `CREATE_NEW_PROCESS_GROUP`.
#[cfg(windows)]
const NEW_PROCESS_GROUP: u32 = 0x200;
/// The number of bytes from the end of a member's log to include in an error.
const LOG_TAIL_BYTES: usize = 2000;

/// A running cluster of member processes. Dropping it kills the processes and deletes their
/// directory.
#[derive(Debug)]
pub struct Cluster {
    program: PathBuf,
    members: Vec<MemberProcess>,
    access: Access,
    client: Client,
    // Declared after `members`, so that the processes are killed before the directory is deleted.
    directory: TempDir,
}

/// The topology and settings with which to start a [`Cluster`].
#[derive(Clone, Debug)]
pub struct Plan {
    /// The islands, members and links, with loopback addresses and without public keys.
    pub topology: Topology,
    /// The real listen address of each member whose address in the topology belongs to a proxy.
    pub listens: BTreeMap<u64, String>,
    /// Extra TOML for every configuration file, such as `snapshot_entries = 100`.
    pub settings: String,
}

/// An error in starting or controlling a [`Cluster`].
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A system call failed.
    #[error("{what}: {error}")]
    System {
        /// A description of the failed operation.
        what: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// A member exited unexpectedly, or waiting for a member timed out.
    #[error("{what}{log}")]
    Member {
        /// A description of the failure.
        what: String,
        /// The end of the member's log.
        log: String,
    },
}

#[derive(Debug)]
struct MemberProcess {
    id: u64,
    http: Endpoint,
    client: Client,
    child: Option<Child>,
}

impl Cluster {
    /// Writes the files and a token for `members` members, starts each with `program serve`, and
    /// waits up to `timeout` for a leader. `settings` is extra TOML for every configuration file,
    /// such as `snapshot_entries = 100`.
    ///
    /// # Errors
    /// Fails if a system call fails, a member exits, or no leader is elected in time.
    pub async fn start(
        program: &Path,
        members: usize,
        settings: &str,
        timeout: Duration,
    ) -> Result<Self, ClusterError> {
        let ports = free_ports(members).map_err(system_error("there are no free ports"))?;
        let topology = local_topology(&ports);
        let plan = Plan { topology, listens: BTreeMap::new(), settings: settings.into() };
        Self::start_with_plan(program, plan, timeout).await
    }

    /// Like [`Self::start`], but runs the current executable.
    pub(crate) async fn start_current_exe(
        members: usize,
        settings: &str,
        timeout: Duration,
    ) -> Result<Self, ClusterError> {
        let program =
            std::env::current_exe().map_err(system_error("this program can't be found"))?;
        Self::start(&program, members, settings, timeout).await
    }

    /// Like [`Self::start`], but with the topology and settings of `plan`.
    ///
    /// # Errors
    /// Fails if a system call fails, a member exits, or no leader is elected in time.
    pub async fn start_with_plan(
        program: &Path,
        plan: Plan,
        timeout: Duration,
    ) -> Result<Self, ClusterError> {
        let topology = plan.topology.clone();
        let mut cluster = Self::create(program, plan)?;
        cluster.add_tokens(&topology).map_err(system_error("the tokens can't be written"))?;

        for id in cluster.ids().collect::<Vec<_>>() {
            cluster.launch(id, Command::new(program), Start::Bootstrap)?;
        }

        cluster.leader(timeout).await?;
        Ok(cluster)
    }

    /// Writes the files of the members of `plan`, without starting any process. The members get no
    /// token, so the plan's settings must have `[[tokens]]`, `tls_client_ca` or `auth = "off"`.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn create(program: &Path, plan: Plan) -> Result<Self, ClusterError> {
        let mut builder = tempfile::Builder::new();
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        let directory = builder.prefix("holm-").tempdir();
        let directory = directory.map_err(system_error("can't create a temporary directory"))?;

        let http_ports = free_http_ports(&plan).map_err(system_error("there are no free ports"))?;
        // Generate the shared secret and the members' keys for a cluster named `local`.
        let setup = Setup::generate("local", plan.topology);
        let ids: Vec<_> = setup.topology().members.iter().map(|member| member.id).collect();
        let ports: BTreeMap<_, _> = ids.iter().copied().zip(http_ports.iter().copied()).collect();
        let http = |id: u64| format!("127.0.0.1:{}", ports[&id]);

        let addresses = |member: &Member| {
            // `plan.listens` has the real address of a member that is behind a proxy. Other members
            // listen on their address in the topology.
            let listen = plan.listens.get(&member.id).or(member.address.as_ref()).cloned();
            ListenAddresses { listen, http: http(member.id) }
        };
        let result = setup.write(directory.path(), addresses, &plan.settings);
        result.map_err(system_error("the configurations can't be written"))?;

        let mut cluster = Self {
            program: program.to_owned(),
            members: Vec::new(),
            access: Access::default(),
            client: Client::new(),
            directory,
        };
        for id in ids {
            cluster.register(id, Endpoint::parse(&http(id)).expect("an address and a port"));
        }
        Ok(cluster)
    }

    /// Makes the members require a token, and gives it to the clients.
    fn add_tokens(&mut self, topology: &Topology) -> io::Result<()> {
        self.access.token = Some(add_admin_tokens(self.directory(), topology)?);
        self.client = Client::with(self.access.clone());

        // The witness has a token of its own, and must not receive that of the others.
        for member in &mut self.members {
            let file = Setup::member_directory(self.directory.path(), member.id).join(ADMIN_TOKEN);
            let token = read_token(ADMIN_TOKEN, Some(&file)).map_err(io::Error::other)?;
            member.client = Client::with(Access { token, tls: None });
        }
        Ok(())
    }

    /// Adds a stopped member with a new id, whose files the caller puts into the subdirectory
    /// `nodeID`, for example with `holm join`.
    pub fn register(&mut self, id: u64, http: Endpoint) {
        self.members.push(MemberProcess { id, http, client: self.client.clone(), child: None });
    }

    /// Returns the temporary directory that holds all files of the cluster.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the member ids in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.members.iter().map(|process| process.id)
    }

    /// Returns the HTTP endpoint of each member, in the order of [`Self::ids`].
    #[must_use]
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.members.iter().map(|process| process.http.clone()).collect()
    }

    /// Returns the HTTP endpoint of member `id`.
    ///
    /// # Panics
    /// If there is no such member.
    #[must_use]
    pub fn endpoint(&self, id: u64) -> &Endpoint {
        &self.members[self.position_of(id)].http
    }

    /// Returns the credentials for a further client, which has its own connections.
    #[must_use]
    pub const fn access(&self) -> &Access {
        &self.access
    }

    /// Returns an HTTP client for the data members.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Kills member `id` with SIGKILL and waits for the process to exit. Does nothing if the member
    /// is not running.
    ///
    /// # Errors
    /// If a system call fails.
    ///
    /// # Panics
    /// If there is no such member.
    pub fn kill(&mut self, id: u64) -> Result<(), ClusterError> {
        let position = self.position_of(id);
        let result = self.members[position].kill();
        result.map_err(system_error(&format!("member {id} can't be killed")))
    }

    /// Restarts member `id` with its existing data directory.
    ///
    /// # Errors
    /// If the process can't be started.
    ///
    /// # Panics
    /// If there is no such member, or the member is running.
    pub fn restart(&mut self, id: u64) -> Result<(), ClusterError> {
        self.launch(id, Command::new(&self.program), Start::Join)
    }

    /// Returns the path of the file that receives the log output of member `id`.
    #[must_use]
    pub fn log_of(&self, id: u64) -> PathBuf {
        self.directory().join(format!("node{id}.log"))
    }

    /// Returns the path of the secrets file of member `id`.
    #[must_use]
    pub fn secrets_of(&self, id: u64) -> PathBuf {
        Setup::secrets_path(self.directory(), id)
    }

    /// Sends a request to member `id`, without retries.
    ///
    /// # Errors
    /// If no response arrives in time.
    ///
    /// # Panics
    /// If there is no such member.
    pub async fn send(
        &self,
        id: u64,
        request: &ClientRequest,
        timeout: Duration,
    ) -> Result<ClientResponse, ClientError> {
        let member = &self.members[self.position_of(id)];
        member.client.send(&member.http, request, timeout).await
    }

    /// Returns the status of member `id`, or `None` if the member does not respond.
    ///
    /// # Panics
    /// If there is no such member.
    pub async fn status(&self, id: u64) -> Option<Status> {
        self.send(id, &ClientRequest::get("/v1/status"), STATUS_TIMEOUT).await.ok()?.json()
    }

    /// Waits until a majority of members report the same leader and term, and returns the leader's
    /// id.
    ///
    /// # Errors
    /// If the timeout expires or a member exits unexpectedly.
    pub async fn leader(&mut self, timeout: Duration) -> Result<u64, ClusterError> {
        let start = Instant::now();
        loop {
            // The number of members that report each pair of term and leader id.
            let mut reports = BTreeMap::<(u64, u64), usize>::new();
            for id in self.ids().collect::<Vec<_>>() {
                self.check_alive(id)?;
                if let Some(Status { term, leader: Some(leader), .. }) = self.status(id).await {
                    *reports.entry((term, leader)).or_default() += 1;
                }
            }

            let majority = self.members.len() / 2 + 1;
            if let Some(((_, leader), _)) = reports.iter().find(|(_, count)| **count >= majority) {
                return Ok(*leader);
            }

            if start.elapsed() > timeout {
                let what = format!("the members have no leader after {timeout:?}");
                return Err(ClusterError::Member { what, log: self.logs() });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until member `id` has applied the log up to `index`, and returns its status.
    ///
    /// # Errors
    /// If the timeout expires or the member exits unexpectedly.
    ///
    /// # Panics
    /// If there is no such member.
    pub async fn caught_up(
        &mut self,
        id: u64,
        index: u64,
        timeout: Duration,
    ) -> Result<Status, ClusterError> {
        let start = Instant::now();
        loop {
            self.check_alive(id)?;
            match self.status(id).await {
                Some(status) if status.applied >= index => return Ok(status),
                _ if start.elapsed() > timeout => {
                    let what = format!("member {id} has not applied {index} after {timeout:?}");
                    return Err(ClusterError::Member { what, log: self.log_tail(id) });
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn position_of(&self, id: u64) -> usize {
        let position = self.members.iter().position(|process| process.id == id);
        position.unwrap_or_else(|| panic!("there is no member {id}"))
    }

    /// Fails if the process of member `id` has exited without being killed.
    fn check_alive(&mut self, id: u64) -> Result<(), ClusterError> {
        let position = self.position_of(id);
        let Some(child) = &mut self.members[position].child else { return Ok(()) };
        let exit_status =
            child.try_wait().map_err(system_error("a member's process can't be checked"))?;
        let Some(status) = exit_status else { return Ok(()) };

        let what = format!("member {id} exited unexpectedly ({status})");
        Err(ClusterError::Member { what, log: self.log_tail(id) })
    }

    /// Returns the end of the log output of member `id`, for error messages.
    fn log_tail(&self, id: u64) -> String {
        let bytes = fs::read(self.log_of(id)).unwrap_or_default();
        let tail = &bytes[bytes.len().saturating_sub(LOG_TAIL_BYTES)..];
        format!("\n--- the end of member {id}'s log:\n{}", String::from_utf8_lossy(tail))
    }

    fn logs(&self) -> String {
        self.ids().map(|id| self.log_tail(id)).collect()
    }

    /// Starts member `id` by appending `serve` and its flags to `command`, which runs `holm` or a
    /// wrapper of it. Standard error is appended to the member's log file.
    ///
    /// # Errors
    /// If the process can't be started.
    ///
    /// # Panics
    /// If there is no such member, or the member is running.
    pub fn launch(
        &mut self,
        id: u64,
        mut command: Command,
        start: Start,
    ) -> Result<(), ClusterError> {
        let position = self.position_of(id);
        assert!(self.members[position].child.is_none(), "member {id} is running");

        let log = File::options().create(true).append(true).open(self.log_of(id));
        let log = log.map_err(system_error("a log can't be opened"))?;
        command.arg("serve").arg("--config").arg(Setup::config_path(self.directory(), id));
        // The member stops when this pipe closes, so the member can't outlive the current process.
        command.arg("--stop-with-stdin").stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(log);

        // In its own process group, the member does not receive the Ctrl-C that stops the current
        // process.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        #[cfg(windows)]
        std::os::windows::process::CommandExt::creation_flags(&mut command, NEW_PROCESS_GROUP);

        clear_holm_env(&mut command);
        if start == Start::Bootstrap {
            command.arg("--bootstrap");
        }

        let child = command.spawn().map_err(system_error("a member can't be started"))?;
        self.members[position].child = Some(child);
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
        // If the kill fails, the member still stops because its standard input closes.
        let _ = self.kill();
    }
}

/// Builds a loopback topology with one member per port. Each member is on its own island (network),
/// and all members may dial each other.
fn local_topology(ports: &[u16]) -> Topology {
    let island = |id| format!("island-{id}");
    let members: Vec<_> = (1..)
        .zip(ports)
        .map(|(id, port)| Member::new(id, island(id), Some(format!("127.0.0.1:{port}"))))
        .collect();
    let islands = members.iter().map(|member| Island { name: member.island.clone() }).collect();
    Topology { islands, members, links: Vec::new() }
}

/// Picks a free HTTP port for each member, avoiding the peer ports in `plan`.
fn free_http_ports(plan: &Plan) -> io::Result<Vec<u16>> {
    let members = &plan.topology.members;
    let addresses = members.iter().filter_map(|member| member.address.as_ref());
    let used: Vec<_> = addresses.chain(plan.listens.values()).collect();
    let is_used = |port: u16| used.iter().any(|address| address.ends_with(&format!(":{port}")));

    // Request extra ports, so that enough remain after the peer ports are filtered out.
    let ports = free_ports(members.len() + used.len())?.into_iter();
    Ok(ports.filter(|port| !is_used(*port)).take(members.len()).collect())
}

/// Returns a function that wraps an I/O error with a description of the failed operation.
fn system_error(what: &str) -> impl Fn(io::Error) -> ClusterError {
    let what = what.to_owned();
    move |error| ClusterError::System { what: what.clone(), error }
}

/// Removes the inherited `HOLM_*` variables from a command's environment, because they are meant
/// for a different cluster.
pub(crate) fn clear_holm_env(command: &mut Command) -> &mut Command {
    // These variables describe the machine rather than a cluster, so they are kept.
    let kept_variables = ["HOLM_LOG", "HOLM_THREAD_LAYOUT"];
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("HOLM_") && !kept_variables.contains(&name))
        {
            command.env_remove(name);
        }
    }
    command
}

impl Cluster {
    /// Returns the data directory of member `id`.
    #[must_use]
    pub fn data_of(&self, id: u64) -> PathBuf {
        self.directory().join(format!("node{id}")).join("data")
    }

    /// Returns the name and size in bytes of each file in the data directory of member `id`. A file
    /// that is concurrently renamed or deleted may be missing.
    ///
    /// # Errors
    /// If the directory can't be read.
    pub fn files_of(&self, id: u64) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for file in fs::read_dir(self.data_of(id))? {
            let file = file?;
            if let Ok(metadata) = file.metadata() {
                files.push((file.file_name().to_string_lossy().into_owned(), metadata.len()));
            }
        }
        Ok(files)
    }

    /// Returns the resident memory of member `id` in bytes, excluding memory-mapped files.
    ///
    /// # Errors
    /// If the value can't be read, for example because the process has exited.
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
            // On other systems a member maps no files, so the total resident size is accurate.
            let result =
                Command::new("ps").args(["-o", "rss=", "-p", &process.to_string()]).output();
            String::from_utf8_lossy(&result?.stdout).trim().parse().ok()
        };
        kib.map(|kib| kib * 1024).ok_or_else(|| io::Error::other("the memory use is not available"))
    }

    /// Waits until the process of member `id` exits, and returns its exit status.
    ///
    /// # Errors
    /// If the timeout expires or the process can't be checked.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub async fn ended(&mut self, id: u64, timeout: Duration) -> Result<ExitStatus, ClusterError> {
        let position = self.position_of(id);
        let start = Instant::now();
        loop {
            let child = self.members[position].child.as_mut();
            let child = child.unwrap_or_else(|| panic!("member {id} does not run"));
            let exit_status =
                child.try_wait().map_err(system_error("a member's process can't be checked"))?;
            if let Some(status) = exit_status {
                self.members[position].child = None;
                return Ok(status);
            }

            if start.elapsed() > timeout {
                let what = format!("member {id} still runs after {timeout:?}");
                return Err(ClusterError::Member { what, log: self.log_tail(id) });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the process of member `id`.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    #[must_use]
    pub fn child(&self, id: u64) -> &Child {
        let child = self.members[self.position_of(id)].child.as_ref();
        child.unwrap_or_else(|| panic!("member {id} does not run"))
    }
}

/// These methods use signals, so they are not available on Windows.
#[cfg(unix)]
impl Cluster {
    /// Pauses member `id` with SIGSTOP, until [`Self::resume`] is called.
    ///
    /// # Errors
    /// If the signal can't be sent.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub fn pause(&self, id: u64) -> Result<(), ClusterError> {
        self.signal(id, Signal::STOP)
    }

    /// Resumes the paused member `id` with SIGCONT.
    ///
    /// # Errors
    /// If the signal can't be sent.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub fn resume(&self, id: u64) -> Result<(), ClusterError> {
        self.signal(id, Signal::CONT)
    }

    /// Starts a graceful shutdown of member `id` with SIGTERM.
    ///
    /// # Errors
    /// If the signal can't be sent.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub fn stop(&self, id: u64) -> Result<(), ClusterError> {
        self.signal(id, Signal::TERM)
    }

    /// Makes member `id` reload its secrets with SIGHUP. The member's status lists the new secrets
    /// once they are loaded.
    ///
    /// # Errors
    /// If the signal can't be sent.
    ///
    /// # Panics
    /// If there is no such member, or it does not run.
    pub fn reread_secrets(&self, id: u64) -> Result<(), ClusterError> {
        self.signal(id, Signal::HUP)
    }

    fn signal(&self, id: u64, signal: Signal) -> Result<(), ClusterError> {
        let result = kill_process(Pid::from_child(self.child(id)), signal);
        result.map_err(|error| {
            system_error(&format!("member {id} can't be sent a signal"))(error.into())
        })
    }
}
