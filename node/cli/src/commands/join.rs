//! `holm join`: joins a cluster with a ticket, and writes the files that `holm serve` needs. After
//! an interrupted attempt, running the command again reuses the private key.

use super::data_dir::RETIRED_CONFIG;
use super::init::serve_command;
use super::settings::{self, describe_data_dir};
use super::{Failure, parse_member_address, print};
use clap::Args;
use holm_runtime::cluster::topology::{Island, Member, Topology, with_port};
use holm_runtime::config::access_settings::AccessSettings;
use holm_runtime::config::security::Security;
use holm_runtime::config::setup::{
    HTTP_PORT, choose_island, create_credentials, default_listen_address, replace_private_file,
};
use holm_runtime::config::{Config, Storage};
use holm_runtime::handle::fetch_access_rules;
use holm_runtime::handle::join::{JoinError, JoinTicket, check_admitted_entry, join};
use holm_runtime::storage::open::system_environment;
use holm_server::file::{Overrides, ProxyOverrides, secrets};
use holm_server::setup::{
    ENCRYPTED_LINKS_TOML, ListenAddresses, WITNESS_NOTICE, config_text, create_private_directory,
    toml_string, topology_text, write_new,
};
use holm_server::terminal::format_warnings;
use holm_server::units::parse_timeout;
use holm_transport::{Proxy, listen};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(super) const EXAMPLES: &str = "\
Examples:
  holm members invite                                        (on the cluster; prints the ticket)
  holm join --ticket harbour/4/60rk-… --member 10.0.0.1 --secret-file secrets \\
      --address 10.0.0.4 --dir /etc/holm/node4
  holm serve --config /etc/holm/node4/holm.toml

The new member gets the cluster's tokens and client CAs. To serve HTTPS, first put tls.pem and
tls.key from `holm cert new` into --dir, and pass --http. With your own CA, use the same file names.
If the cluster uses TLS and the files are missing, the member refuses to start until they exist.
Only on loopback, and without client certificates, does it serve plain HTTP instead, and it still
requires a token.

A witness gets none of the cluster's access rules. It has a token of its own, in admin.token in
--dir. So has a member whose cluster has no authentication, or reports no rules. With HOLM_AUTH=off,
these members get auth = \"off\" instead, and serve everyone. The setting tls = \"off\" is never
copied.";

const TOPOLOGY_REMINDER: &str = "Run `holm topology --update FILE` on the other members' topology files, \
    because a restore takes its members from them.\n";

#[derive(Args)]
pub(super) struct JoinArgs {
    /// Join ticket, as printed by `holm members invite`
    #[arg(long, env = "HOLM_JOIN_TICKET", hide_env_values = true, value_name = "TICKET")]
    ticket: JoinTicket,
    /// Peer address of an existing member; several are tried in order [default port: 7600]
    #[arg(long, required = true, value_name = "HOST:PORT", value_delimiter = ',',
          value_parser = parse_member_address)]
    member: Vec<String>,
    /// File containing the cluster's shared secrets
    #[arg(long, value_name = "FILE", required_unless_present = "insecure")]
    secret_file: Option<PathBuf>,
    /// Join a cluster whose peer links are unencrypted
    #[arg(long, conflicts_with = "secret_file")]
    insecure: bool,
    /// Directory for the configuration, key and data; created if needed
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Directory for the log and snapshots [default: data, in --dir]
    #[arg(long, env = "HOLM_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Address to advertise to other members; without it, this member only dials [default port:
    /// 7600]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_member_address)]
    address: Option<String>,
    /// Address to listen on [default: --address, with * in place of a witness's host name]
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_parser = parse_member_address,
        requires = "address"
    )]
    listen: Option<String>,
    /// Address to serve HTTP on [default port: 7680]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_http_address,
          default_value = "127.0.0.1:7680")]
    http: String,
    /// Island of this member [default: the contacted member's island, or a new one for a witness,
    /// through a witness or behind a proxy]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    island: String,
    /// Fail unless the ticket is for a witness, so that this machine can't receive data by mistake
    #[arg(long)]
    witness: bool,
    /// Do not relay traffic for other members
    #[arg(long)]
    no_relay: bool,
    /// Use in-memory storage: each restart is a new incarnation
    #[arg(long)]
    memory: bool,
    /// Time limit including retries, such as 10s or 500ms
    #[arg(long, value_name = "TIME", value_parser = parse_timeout, default_value = "30s")]
    timeout: Duration,
    #[command(flatten)]
    outbound: ProxyOverrides,
}

fn parse_http_address(text: &str) -> Result<String, String> {
    with_port(text, HTTP_PORT)
}

/// Runs `holm join`: gets this member admitted to the cluster, then writes its topology and
/// configuration files.
pub(super) async fn run(args: &JoinArgs) -> Result<(), Failure> {
    let config_path = args.dir.join("holm.toml");
    let start_hint = format!("start it: {}", serve_command("", &config_path));
    if config_path.exists() {
        let message = format!(
            "{} already exists: this member has already joined; {start_hint}",
            config_path.display()
        );
        return Err(message.into());
    }

    // A new configuration would let the installed member start a second time.
    if args.dir.join(RETIRED_CONFIG).exists() {
        let problem = format!("the member in {} has been installed", args.dir.display());
        return Err(format!("{problem}; for a new member, choose another --dir").into());
    }

    let overrides = settings::from_env(args.data_dir.as_deref())?;
    let (proxy, proxy_login) = args.outbound.load().map_err(Failure::usage)?.unzip();
    let (storage, storage_line) = choose_storage(args, &overrides)?;
    let security = prepare_credentials(args)?;

    let topology = initial_topology(args, &security, proxy.as_ref());
    let requested = topology.members[0].clone();
    let node = args.ticket.node;
    let mut config = Config::new(args.ticket.cluster.clone(), node, topology, security);
    config.storage = storage;
    config.proxy = proxy;
    let env = system_environment(&config.storage)?;

    // On success, `join` replaces `config.topology` with the topology of the whole cluster.
    let started = Instant::now();
    let joined = join(&mut config, &env, &args.ticket, &args.member, args.timeout).await;
    joined.map_err(admission_failure)?;
    super::exit::record_write();
    check_admitted_entry(&requested, &config.topology)?;

    // The witness serves no data, and is not trusted with the tokens.
    let is_witness = config.is_witness();
    let mut rules = None;
    if !is_witness {
        let timeout = args.timeout.saturating_sub(started.elapsed());
        let result =
            fetch_access_rules(&mut config, &env, &args.ticket, &args.member, timeout).await;
        rules = result.map_err(|error| fetch_error(node, error))?;
    }
    let access = AccessSettings::create(rules, &args.dir, &args.http, overrides.auth)?;

    let notice = if is_witness { WITNESS_NOTICE } else { "" };
    let mut text = format!("{notice}{}", render_config(args, &config, &storage_line, &access));
    // `proxy_login` is `Some` if there is a proxy, which may or may not need credentials.
    if let Some(credentials) = proxy_login {
        text += &args.outbound.save(&args.dir, credentials.as_ref())?;
    }
    text += &access.toml;

    // `holm.toml` is written last, because its presence means that the member has joined. The write
    // is atomic, because a truncated file could be valid and lack a token's limits.
    write_topology(&args.dir.join("topology.toml"), &config.topology)?;
    write_new(&config_path, text.as_bytes())?;

    let cluster = &args.ticket.cluster;
    let kind = if is_witness { " as the witness" } else { "" };
    let message = format!("member {node} was admitted to cluster {cluster}{kind}; {start_hint}\n");
    let warnings = access.warnings.into_iter().chain(address_warning(args)).collect::<Vec<_>>();
    let report = access.report + &format_warnings(&warnings);
    print((message + &describe_data_dir(&config) + TOPOLOGY_REMINDER + &report).as_bytes())
}

/// Writes the member's topology file, and prints how it differs from one that was there.
fn write_topology(path: &Path, topology: &Topology) -> Result<(), Failure> {
    let changes = super::topology::describe_changes(path, topology);
    replace_private_file(path, &topology_text(topology))?;
    print(changes.as_bytes())
}

/// Warns of an address such as `0.0.0.0`. The member still works, because it dials the others.
fn address_warning(args: &JoinArgs) -> Option<String> {
    let address: SocketAddr = args.address.as_ref()?.parse().ok()?;
    address.ip().is_unspecified().then(|| {
        let hint = format!("run `holm members update {} --address HOST`", args.ticket.node);
        format!("other machines can't dial {address}, which is an address for --listen; {hint}")
    })
}

/// Converts the error of the admission. A request without a response may have taken effect.
fn admission_failure(error: JoinError) -> Failure {
    match error {
        JoinError::Unanswered { .. } => {
            Failure::unknown(format!("{error}; an attempt may still have admitted it"))
        }
        _ => error.into(),
    }
}

/// Describes a failure after the admission, which the error's own text would deny.
fn fetch_error(node: u64, error: JoinError) -> String {
    let reason = match error {
        JoinError::Refused { why } => {
            format!("{why}; join again with a ticket from `holm members invite --id {node}`")
        }
        JoinError::Unanswered { why, .. } => format!("{why}; join again with the same ticket"),
        other => other.to_string(),
    };
    format!("member {node} was admitted, but did not get the cluster's access rules: {reason}")
}

/// Returns a topology that has only the joining member and its island (its network).
fn initial_topology(args: &JoinArgs, security: &Security, proxy: Option<&Proxy>) -> Topology {
    let island = choose_island(&args.island, args.ticket.node, &args.member, proxy);
    let mut member = Member::new(args.ticket.node, &island, args.address.clone());
    member.relay = !args.no_relay;
    if args.witness {
        member = member.witness();
    }

    // With encrypted (`Sealed`) links, the other members need this member's public key.
    if let Security::Sealed { pair, .. } = security {
        member.key = Some(pair.public());
    }

    Topology { islands: vec![Island { name: island }], members: vec![member], links: Vec::new() }
}

/// Returns the storage that `holm serve` will use in this environment, and its line of `holm.toml`.
fn choose_storage(args: &JoinArgs, overrides: &Overrides) -> Result<(Storage, String), Failure> {
    if args.memory || overrides.storage.is_some() {
        return Ok((Storage::Memory, "storage = \"memory\"".into()));
    }

    // The default is relative to `holm.toml`, whereas a given path is relative to the working
    // directory, and must therefore be made absolute.
    let path = overrides.data_dir.clone().or_else(super::data_dir::state_directory);
    let path = path.map_or_else(|| Ok("data".into()), std::path::absolute)?;
    let text = path.to_str().ok_or("--data-dir is not UTF-8; choose another directory")?;
    Ok((Storage::Disk(args.dir.join(&path)), format!("data_dir = {}", toml_string(text))))
}

/// Creates the member's directory, private key and copy of the shared secrets.
/// Returns the link security settings.
fn prepare_credentials(args: &JoinArgs) -> Result<Security, Failure> {
    create_private_directory(&args.dir).map_err(|error| write_error(&args.dir, &error))?;
    let Some(secret_file) = &args.secret_file else { return Ok(Security::Insecure) };

    let hint = "specify the file containing the cluster's shared secrets";
    let read_secrets = || secrets::read_private_file("--secret-file", secret_file, hint);
    Ok(create_credentials(&args.dir, args.ticket.node, read_secrets)?)
}

fn write_error(path: &Path, error: &std::io::Error) -> String {
    format!("{} can't be written: {error}; fix the cause and join again", path.display())
}

/// Returns the contents of the new member's `holm.toml`. `storage` is one of its lines.
fn render_config(
    args: &JoinArgs,
    config: &Config,
    storage: &str,
    access: &AccessSettings,
) -> String {
    let links = if args.insecure { "insecure = true" } else { ENCRYPTED_LINKS_TOML };
    let files = format!("topology = \"topology.toml\"\n{links}\n{storage}");
    let addresses = choose_listeners(args, config, access);
    config_text(&args.ticket.cluster, args.ticket.node, &files, &addresses)
}

fn choose_listeners(args: &JoinArgs, config: &Config, access: &AccessSettings) -> ListenAddresses {
    // A member recognizes only its advertised name as this machine's when it starts.
    let is_other_name = !listen::is_own_name(&args.http, args.address.as_deref());
    let http = if is_other_name && access.has_authentication && listen::is_debian_name(&args.http) {
        listen::address_for(&args.http)
    } else {
        args.http.clone()
    };

    let default = config.topology.member(config.node).and_then(default_listen_address);
    ListenAddresses { listen: args.listen.clone().or(default), http }
}
