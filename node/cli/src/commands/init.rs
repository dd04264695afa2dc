//! `holm init`: generates the configuration files, keys, secret and tokens of a new cluster.

mod client;
mod tls;

use super::{Failure, print};
use clap::{ArgGroup, Args};
use holm_runtime::cluster::topology::{FileError, MEMBER_PORT, Member, Topology, with_port};
use holm_runtime::config::admin_token::{AUTH_OFF_TOML, add_admin_tokens, append_settings};
use holm_runtime::config::settings::Off;
use holm_runtime::config::setup::{default_http_address, is_loopback};
use holm_runtime::health::fault_tolerance::topology_warnings;
use holm_server::file::{check_cluster_name, read};
use holm_server::setup::{Setup, parent_directory, sync_directory};
use holm_server::terminal::{escape, format_warnings, shell_path};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The maximum number of members on loopback ports. Member 80 would get port 7680, the default HTTP
/// port.
const LOOPBACK_MEMBERS_MAX: u64 = 79;

/// The names of the two sites, if `--witness` is given without `--site`.
const DEFAULT_SITES: [&str; 2] = ["site-a", "site-b"];

pub(super) const USAGE: &str = "\
holm init [OPTIONS] --dir <DIR> <--members <N>|--address <HOST:PORT>|--topology <FILE>>
       holm init [OPTIONS] --dir <DIR> [--site <SITE>]... --witness [<HOST:PORT>]";

pub(super) const EXAMPLES: &str = "\
Examples:
  holm init --members 3 --dir harbour
  holm init --cluster harbour --dir harbour --address 10.0.0.1 --address 10.0.0.2 --address 10.0.0.3
  holm init --tls --dir harbour --address 10.0.0.1 --address 10.0.0.2 --address 10.0.0.3
  holm init --tls --dir harbour --address 10.0.0.1 --host holm.example.com
  holm init --topology islands.toml --dir harbour
  holm init --dir harbour --site north --site south --witness cloud.example.com
  holm init --dir harbour --site north=10.1.0.1,10.1.0.2 --site south=10.2.0.1,10.2.0.2 \\
      --witness cloud.example.com
  holm init --dir harbour --members 4 --witness              (two sites on this machine)

Clients need the token in client/admin.token, which `. client/env.sh` selects. If you move client/,
source that script from bash or zsh, or from its own directory. A witness has a token of its own.

Without --tls, members serve HTTP on loopback, and each has a copy of its token, which the commands
find by themselves. With HOLM_AUTH=off, such members get auth = \"off\" instead, and serve everyone.

With --tls, a name for --host may begin with `*.`. A witness gets no certificate, and serves plain
HTTP on loopback. To use another HTTPS port, change `http` in the member's holm.toml, and
HOLM_ENDPOINT in client/env.sh.

Members that share a machine get HTTP ports that count up from 7681.";

#[derive(Args)]
#[command(group(
    ArgGroup::new("who")
        .required(true)
        .multiple(true)
        .args(["members", "address", "topology", "witness"])
))]
pub(super) struct InitArgs {
    /// Output directory; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Number of members, not counting a witness; all run on this machine unless --address is given
    #[arg(
        long,
        value_name = "N",
        conflicts_with = "topology",
        value_parser = clap::value_parser!(u64).range(1..=LOOPBACK_MEMBERS_MAX)
    )]
    members: Option<u64>,
    /// Peer address of a member; repeat for each member [default port: 7600]
    #[arg(
        long,
        value_name = "HOST:PORT",
        conflicts_with = "topology",
        value_parser = parse_address
    )]
    address: Vec<String>,
    /// Topology file defining the islands, members and links, without public keys
    #[arg(long, value_name = "FILE")]
    topology: Option<PathBuf>,
    /// A site that accepts no connections from outside, as NAME for one member, or as
    /// NAME=ADDRESS,ADDRESS for members that dial each other; repeat for each site
    #[arg(
        long,
        value_name = "SITE",
        requires = "witness",
        conflicts_with_all = ["members", "address", "topology"],
        value_parser = parse_site
    )]
    site: Vec<Site>,
    /// Add a witness, which relays and votes but never receives data, at this address [default:
    /// on this machine]; without --site or --address, the members form two sites
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "topology", value_parser = parse_address)]
    witness: Option<Option<String>>,
    /// Cluster name
    #[arg(long, value_name = "NAME", default_value = "holm")]
    cluster: String,
    /// Serve HTTPS on the members' addresses: also create a CA and certificates
    #[arg(long)]
    tls: bool,
    /// Further host name or IP address for all certificates, or with ID= for that member's; repeat
    /// for several
    #[arg(
        long,
        value_name = "[ID=]HOST",
        requires = "tls",
        value_delimiter = ',',
        value_parser = tls::ExtraHost::parse
    )]
    host: Vec<tls::ExtraHost>,
}

/// The value of `--site`.
#[derive(Clone)]
struct Site {
    name: String,
    addresses: Vec<String>,
}

/// Runs `holm init`: validates the arguments, writes the cluster's files and prints the next steps.
pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    let dir = &args.dir;
    check_cluster_name(&args.cluster).map_err(Failure::usage)?;
    let topology = build_topology(args).map_err(Failure::usage)?;
    tls::check_hosts(&args.host, &topology).map_err(Failure::usage)?;
    check_dir(dir).map_err(Failure::usage)?;
    let auth = auth_from_env()?;

    let setup = Setup::generate(&args.cluster, topology);
    let create = || {
        std::fs::create_dir_all(parent_directory(dir))?;
        match auth {
            _ if args.tls => tls::create(&setup, &args.host, dir),
            None => create_with_tokens(&setup, dir),
            Some(Off::Off) => create_without_auth(&setup, dir),
        }
    };

    // An interruption must not leave a temporary file with secrets behind.
    crate::interrupt::defer();
    let client_steps = create().map_err(|Failure { code, message }| Failure {
        code,
        message: format!("{} cannot be created: {message}", dir.display()),
    })?;

    print((next_steps(&setup, dir, &args.cluster) + &client_steps).as_bytes())
}

/// Reads `HOLM_AUTH`, with which a new member gets `auth = "off"` in place of a token. The other
/// variables are meant for `holm serve`, and may not be valid yet.
fn auth_from_env() -> Result<Option<Off>, Failure> {
    match std::env::var_os("HOLM_AUTH").filter(|value| !value.is_empty()) {
        None => Ok(None),
        Some(value) if value == "off" => Ok(Some(Off::Off)),
        Some(_) => Err(Failure::usage("HOLM_AUTH: the only value is `off`; correct or unset it")),
    }
}

/// Creates a cluster that serves plain HTTP on loopback. Returns the instructions for clients.
fn create_with_tokens(setup: &Setup, dir: &Path) -> Result<String, Failure> {
    let topology = setup.topology();
    let data_members = topology.members.iter().filter(|member| !member.is_witness());
    let url = |member: &Member| format!("http://{}", default_http_address(topology, member));
    let urls: Vec<_> = data_members.map(url).collect();

    setup.create(dir, |temporary| {
        let token = add_admin_tokens(temporary, topology)?;
        client::write(temporary, dir, &urls, &token)?;
        sync_directory(temporary)
    })?;

    let commands = client::first_commands(dir);
    Ok(format!("\nclient/ has the admin token and the client's settings:\n{commands}"))
}

/// Like [`create_with_tokens`], for members that serve everyone.
fn create_without_auth(setup: &Setup, dir: &Path) -> Result<String, Failure> {
    setup.create(dir, |temporary| {
        for member in &setup.topology().members {
            append_settings(&Setup::member_directory(temporary, member.id), AUTH_OFF_TOML)?;
        }
        Ok(())
    })?;
    Ok("\nBecause of HOLM_AUTH=off, clients need no token.\n".into())
}

/// Builds the topology from `--topology` or from the other flags, and validates it.
fn build_topology(args: &InitArgs) -> Result<Topology, FileError> {
    if let Some(path) = &args.topology {
        return read_topology(path);
    }

    let address_count = u64::try_from(args.address.len()).unwrap_or(u64::MAX);
    if let Some(members) = args.members
        && address_count > 0
        && address_count != members
    {
        let problem = format!("{address_count} are given for {members} members");
        return Err(FileError::new("--address", problem, "specify one address per member"));
    }

    let mut topology = match args.members {
        _ if address_count > 0 => Topology::from_addresses(&args.address),
        _ if !args.site.is_empty() => sites_topology(&args.site),
        Some(members) if args.witness.is_none() => {
            Topology::from_addresses((1..=members).map(loopback_address))
        }
        // `--witness` without sites or addresses: two local sites, by default of one member each.
        members => sites_topology(&default_sites(members.unwrap_or(DEFAULT_SITES.len() as u64))),
    };

    if let Some(address) = &args.witness {
        let address = address.clone().map_or_else(|| local_witness_address(&topology), Ok)?;
        topology = topology.with_witness(&address);
    }

    topology.check()?;
    Ok(topology)
}

/// Reads the file of `--topology`, which must not have public keys yet.
fn read_topology(path: &Path) -> Result<Topology, FileError> {
    let in_file = |error: FileError| error.in_file(path);
    let topology = Topology::parse(&read(path)?).map_err(in_file)?;

    if let Some(member) = topology.members.iter().find(|member| member.key.is_some()) {
        let key = format!("members {}: key", member.id);
        let hint = "remove the keys: holm init generates new ones";
        return Err(in_file(FileError::new(key, "is already set", hint)));
    }
    Ok(topology)
}

/// Returns the address of a member that runs on this machine.
fn loopback_address(id: u64) -> String {
    format!("127.0.0.1:{}", u64::from(MEMBER_PORT) + id)
}

/// Returns the address of a witness on this machine, if the other members run here too.
fn local_witness_address(topology: &Topology) -> Result<String, FileError> {
    let mut addresses = topology.members.iter().filter_map(|member| member.address.as_deref());
    let id = topology.members.len() as u64 + 1;
    if addresses.all(is_loopback) && id <= LOOPBACK_MEMBERS_MAX {
        return Ok(loopback_address(id));
    }

    let hint = "specify the HOST:PORT at which all members can dial the witness";
    Err(FileError::new("--witness", "has no address", hint))
}

/// Divides members on this machine between two sites. The only member of a site needs no address.
fn default_sites(members: u64) -> Vec<Site> {
    let half = members.div_ceil(2);
    let mut sites = Vec::new();
    for (name, ids) in DEFAULT_SITES.into_iter().zip([1..=half, half + 1..=members]) {
        if ids.is_empty() {
            continue;
        }

        let is_single = ids.start() == ids.end();
        let addresses = if is_single { Vec::new() } else { ids.map(loopback_address).collect() };
        sites.push(Site { name: name.into(), addresses });
    }
    sites
}

fn sites_topology(sites: &[Site]) -> Topology {
    let addresses: Vec<Vec<&str>> =
        sites.iter().map(|site| site.addresses.iter().map(String::as_str).collect()).collect();
    let names = sites.iter().map(|site| site.name.as_str());
    Topology::from_sites(&names.zip(addresses.iter().map(Vec::as_slice)).collect::<Vec<_>>())
}

/// Checks that the output directory does not exist, or is empty and not the working directory.
fn check_dir(dir: &Path) -> Result<(), FileError> {
    let reject = |problem: &str| {
        let problem = format!("{} {problem}", dir.display());
        Err(FileError::new("--dir", problem, "choose a directory that does not exist yet"))
    };

    // A path that can't be resolved is taken not to exist yet.
    let Ok(canonical) = dir.canonicalize() else { return Ok(()) };
    let has_entries = std::fs::read_dir(dir).map(|mut entries| entries.next().is_some());
    match has_entries {
        Ok(true) => reject("is not empty"),
        Ok(false) if std::env::current_dir().is_ok_and(|current| current == canonical) => {
            reject("is the current working directory")
        }
        Ok(false) => Ok(()),
        Err(_) => reject("is not a directory"),
    }
}

/// Returns the instructions for starting the new cluster, which `holm init` prints.
fn next_steps(setup: &Setup, dir: &Path, cluster: &str) -> String {
    let ids = || setup.topology().members.iter().map(|member| member.id);
    let count = ids().count();
    let dir_name = dir.to_string_lossy();
    let dir_name = escape(&dir_name);

    let mut text = format!(
        "Created cluster {cluster} in {dir_name}: the topology and, for each of the {count} \
         members, a\nconfiguration file, a private key and the shared secret.\n\nTo form the \
         cluster, and at every later start, run for each member:\n"
    );
    for id in ids() {
        let command = serve_command("--bootstrap-if-empty ", &Setup::config_path(dir, id));
        writeln!(text, "    {command}").expect("writing to a String can't fail");
    }

    text.push_str(
        "To run a member on another machine, copy topology.toml and the member's directory \
         into one\ndirectory there (for member 1: topology.toml and node1/), over a secure \
         channel. Then delete\nthe member's directory here.\n",
    );

    text + &describe_witness(setup.topology())
        + &format_warnings(&topology_warnings(setup.topology()))
}

/// Names the witness. Empty without a witness.
fn describe_witness(topology: &Topology) -> String {
    let Some(Member { id, .. }) = topology.witness() else { return String::new() };
    format!(
        "\nMember {id} is the witness: it relays and votes, and never receives data. Its machine \
         must get\nonly topology.toml and node{id}/. Keep a copy of node{id}/member.key, to \
         rebuild a lost witness.\n"
    )
}

/// Returns the command that starts a member, or a description if `config` can't be quoted. `flags`
/// is empty or ends with a space.
pub(super) fn serve_command(flags: &str, config: &Path) -> String {
    match shell_path(config) {
        Some(word) => format!("holm serve {flags}--config {word}"),
        None => "(no command is shown: the path contains unprintable characters)".to_owned(),
    }
}

/// Parses `NAME` or `NAME=ADDRESS,ADDRESS`.
fn parse_site(text: &str) -> Result<Site, String> {
    let (name, addresses) = match text.split_once('=') {
        Some((name, list)) => (name, list.split(',').map(parse_address).collect::<Result<_, _>>()?),
        None => (text, Vec::new()),
    };

    // An address or a list in place of the name would silently become a site with one member.
    if name.contains([',', ':']) || name.trim().parse::<IpAddr>().is_ok() {
        return Err("write NAME or NAME=ADDRESS,ADDRESS, and repeat --site for each site".into());
    }
    Ok(Site { name: name.trim().into(), addresses })
}

/// Parses a peer address, adding the default port if needed. Rejects port 0.
fn parse_address(text: &str) -> Result<String, String> {
    let address = with_port(text, MEMBER_PORT)?;
    if address.ends_with(":0") {
        return Err("port 0 can't be dialled; specify the port that the member listens on".into());
    }
    Ok(address)
}
