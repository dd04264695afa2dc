//! `NodeBuilder::join`, which joins a cluster and creates the new member's directory.

use super::access::fetch_access_rules;
use super::{JoinError, JoinTicket, check_admitted_entry, request_admission};
use crate::StateMachine;
use crate::cluster::topology::{FileError, Island, MEMBER_PORT, Member, Topology, with_port};
use crate::config::access::ReportedRules;
use crate::config::access_settings::AccessSettings;
use crate::config::custom_resources::CustomResources;
use crate::config::environment::Environment;
use crate::config::secrets::read_private_file;
use crate::config::settings::{ProxyOverrides, with_default_port};
use crate::config::setup::{
    self, CONFIG, DATA, ENCRYPTED_LINKS_TOML, ListenAddresses, SECRETS, TOPOLOGY,
};
use crate::config::{Config, Storage};
use crate::handle::{Deadline, NodeBuilder};
use crate::storage::open::OpenError;
use holm_transport::{KeyPair, Network, listen};
use holm_wal::Disk;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The wait for silent members, if those that respond know no access rules.
const SILENT_MEMBER_WAIT: Duration = Duration::from_secs(5);

/// Options for [`NodeBuilder::join`]. An address without a port gets the port 7600.
#[derive(Clone)]
#[non_exhaustive]
#[must_use]
pub struct JoinOptions {
    members: Vec<String>,
    address: Option<String>,
    listen: Option<String>,
    http: Option<String>,
    island: String,
    secret_file: Option<PathBuf>,
    outbound: ProxyOverrides,
    custom: CustomResources,
    timeout: Duration,
}

/// Omits the proxy, whose URL may contain a password.
impl fmt::Debug for JoinOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinOptions")
            .field("members", &self.members)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl JoinOptions {
    /// Joins through the existing members at these peer addresses, which are tried in turn.
    pub fn new(members: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            members: members.into_iter().map(Into::into).collect(),
            address: None,
            listen: None,
            http: None,
            island: String::new(),
            secret_file: None,
            outbound: ProxyOverrides::default(),
            custom: CustomResources::default(),
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Sets the address at which the others reach the new member. By default, it only dials.
    pub fn with_address(self, address: impl Into<String>) -> Self {
        Self { address: Some(address.into()), ..self }
    }

    /// Sets the address to listen on. Default: the member's [address](Self::with_address), with `*`
    /// in place of a witness's host name.
    pub fn with_listen(self, listen: impl Into<String>) -> Self {
        Self { listen: Some(listen.into()), ..self }
    }

    /// Sets the address of the member's HTTP API, with the default port 7680. A host name that
    /// resolves to 127.0.1.1 stands for all interfaces. Default: a port on loopback.
    pub fn with_http(self, address: impl Into<String>) -> Self {
        Self { http: Some(address.into()), ..self }
    }

    /// Uses [`NodeBuilder::network`] for the join, and in the returned builder.
    pub fn with_network(mut self, network: Arc<dyn Network>) -> Self {
        self.custom.network = Some(network);
        self
    }

    /// Uses [`NodeBuilder::disk`] for the join, and in the returned builder.
    pub fn with_disk(mut self, disk: Arc<dyn Disk>) -> Self {
        self.custom.disk = Some(disk);
        self
    }

    /// Sets the new member's island. Default: that of the member that responds, or `island-ID`
    /// behind a proxy.
    pub fn with_island(self, island: impl Into<String>) -> Self {
        Self { island: island.into(), ..self }
    }

    /// Copies the cluster's secrets from this file, unless the directory has the file `secrets`.
    pub fn with_secret_file(self, path: impl Into<PathBuf>) -> Self {
        Self { secret_file: Some(path.into()), ..self }
    }

    /// Dials other islands through the HTTP or SOCKS5 proxy at `url`, now and after every start.
    pub fn with_proxy(mut self, url: impl Into<String>) -> Self {
        self.outbound.proxy = Some(url.into());
        self
    }

    /// Copies the proxy's credentials from this private file, which has the line `USER:PASSWORD`.
    pub fn with_proxy_credentials(mut self, path: impl Into<PathBuf>) -> Self {
        self.outbound.proxy_credentials = Some(path.into());
        self
    }

    /// Sets the comma-separated domains, addresses and CIDR ranges to dial without the proxy.
    pub fn with_no_proxy(mut self, exceptions: impl Into<String>) -> Self {
        self.outbound.no_proxy = Some(exceptions.into());
        self
    }

    /// Sets the time limit, including retries. Default: 30 s.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Validates all addresses, and appends the default port to those that have none.
    fn complete_addresses(&mut self) -> Result<(), FileError> {
        for address in self.members.iter_mut().chain(&mut self.address).chain(&mut self.listen) {
            let complete = with_port(address, MEMBER_PORT);
            *address = complete.map_err(|problem| FileError::new("address", problem, ""))?;
        }
        self.http = with_default_port("http", self.http.as_deref(), setup::HTTP_PORT)?;
        Ok(())
    }
}

impl<S: StateMachine> NodeBuilder<S> {
    /// Joins a running cluster with a ticket from [`Node::invite`](crate::Node::invite), and
    /// returns the builder of the new member. A build that is too old for the cluster is refused.
    ///
    /// Like `holm join`, this call fills `directory` with a private key, the topology, the storage
    /// and a `holm.toml` with the cluster's access rules. The cluster's secret comes from the file
    /// `secrets` in `directory`, or from [`JoinOptions::with_secret_file`]. For insecure links, use
    /// [`join_as`](super::join_as).
    ///
    /// A witness, and a member that gets neither tokens nor client CAs from the cluster, requires a
    /// token of its own, which the call writes to the file `admin.token`.
    ///
    /// Once the member has joined, the call takes only the network and the disk from `options`, and
    /// acts as [`from_dir`](Self::from_dir), so every start can run the same code. After a crash, a
    /// timeout or a dropped future, repeat the call with the same ticket.
    ///
    /// # Errors
    /// [`JoinError::Formed`] if the directory belongs to another member than the ticket's,
    /// [`JoinError::File`], or as for [`join_as`](super::join_as).
    pub async fn join(
        directory: impl AsRef<Path>,
        ticket: &JoinTicket,
        options: JoinOptions,
    ) -> Result<Self, JoinError> {
        let directory = directory.as_ref();
        let config_path = directory.join(CONFIG);
        if !config_path.exists() {
            create_member(directory, ticket, options.clone(), S::STATE_VERSION).await?;
        }

        let mut builder = Self::from_dir(directory)?;
        builder.options.custom = options.custom;
        let config = &builder.options.config;
        if config.cluster != ticket.cluster || config.node != ticket.node {
            return Err(JoinError::Formed { node: config.node });
        }

        // The cluster has not admitted a new storage, so the member would wait forever.
        let is_missing = match &builder.options.custom.disk {
            Some(disk) => disk.list().is_ok_and(|names| names.is_empty()),
            None => matches!(&config.storage, Storage::Disk(path) if !path.exists()),
        };
        if is_missing {
            let hint = "move this file aside, and join with a new ticket";
            let error = FileError::new("data_dir", "does not exist", hint);
            return Err(error.in_file(&config_path).into());
        }
        Ok(builder)
    }
}

/// Gets the member admitted, and writes its files.
async fn create_member(
    directory: &Path,
    ticket: &JoinTicket,
    mut options: JoinOptions,
    state_version: u32,
) -> Result<(), JoinError> {
    options.complete_addresses()?;
    let deadline = Deadline::new(options.timeout);
    let (proxy, proxy_login) = options.outbound.load()?.unzip();
    options.island =
        setup::choose_island(&options.island, ticket.node, &options.members, proxy.as_ref());

    let mut config = initial_config(directory, ticket, &options)?;
    config.proxy = proxy;
    let env = options.custom.complete(None, &config.storage).map_err(OpenError::from)?;

    let requested = config.topology.members[0].clone();
    let version = Some(state_version);
    request_admission(&mut config, &env, ticket, &options.members, options.timeout, version)
        .await?;

    check_admitted_entry(&requested, &config.topology)?;

    let admitted = config.topology.member(ticket.node);
    let mut addresses = ListenAddresses {
        listen: options.listen.or_else(|| admitted.and_then(setup::default_listen_address)),
        http: options
            .http
            .unwrap_or_else(|| setup::default_http_address(&config.topology, &requested)),
    };

    // The witness serves no data, and is not trusted with the cluster's tokens.
    let mut rules = None;
    if !config.is_witness() {
        rules = fetch_rules(&mut config, &env, ticket, &options.members, &deadline).await?;
    }
    let access = AccessSettings::create(rules, directory, &addresses.http, None)?;
    for warning in &access.warnings {
        tracing::warn!(node = ticket.node, "{warning}");
    }

    // A member recognizes only its advertised name as this machine's when it starts.
    if !listen::is_own_name(&addresses.http, options.address.as_deref())
        && let Ok(http) = listen::widen_debian_name(&addresses.http).await
    {
        addresses.http = http;
    }

    let files = format!("topology = \"{TOPOLOGY}\"\n{ENCRYPTED_LINKS_TOML}\ndata_dir = \"{DATA}\"");
    let mut text = setup::config_text(&ticket.cluster, ticket.node, &files, &addresses);

    // `proxy_login` is `Some` if there is a proxy, which may or may not need credentials.
    if let Some(credentials) = proxy_login {
        text += &options.outbound.save(directory, credentials.as_ref())?;
    }

    text += &access.toml;
    if config.is_witness() {
        text.insert_str(0, setup::WITNESS_NOTICE);
    }

    // `holm.toml` is written last, because its presence means that the member has joined.
    let topology = setup::topology_text(&config.topology);
    setup::replace_private_file(&directory.join(TOPOLOGY), &topology)?;
    setup::replace_private_file(&directory.join(CONFIG), &text)?;
    Ok(())
}

/// Fetches the cluster's access rules. Programs without an HTTP API have none, so a member that is
/// down must not cost the whole timeout when the others have responded.
async fn fetch_rules(
    config: &mut Config,
    env: &Environment,
    ticket: &JoinTicket,
    contacts: &[String],
    deadline: &Deadline,
) -> Result<Option<ReportedRules>, JoinError> {
    let short_wait = deadline.remaining().min(SILENT_MEMBER_WAIT);
    let result = fetch_access_rules(config, env, ticket, contacts, short_wait).await;
    if !matches!(result, Err(JoinError::Unanswered { .. })) {
        return result;
    }

    fetch_access_rules(config, env, ticket, contacts, deadline.remaining()).await
}

/// Creates the member's credentials, and returns a configuration that lists only this member.
fn initial_config(
    directory: &Path,
    ticket: &JoinTicket,
    options: &JoinOptions,
) -> Result<Config, FileError> {
    let copy = directory.join(SECRETS);
    let secret_file = options.secret_file.clone().filter(|_| !copy.exists()).unwrap_or(copy);
    let hint = "copy the file `secrets` of an existing member there";
    let read_secrets = || read_private_file(SECRETS, &secret_file, hint);
    let security = setup::create_credentials(directory, ticket.node, read_secrets)?;

    let mut member = Member::new(ticket.node, &options.island, options.address.clone());
    member.key = security.key_pair().map(KeyPair::public);
    let islands = vec![Island { name: options.island.clone() }];
    let topology = Topology { islands, members: vec![member], links: Vec::new() };

    let config = Config::new(&ticket.cluster, ticket.node, topology, security);
    Ok(config.with_storage(Storage::Disk(directory.join(DATA))))
}
