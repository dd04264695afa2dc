//! `holm init`: generates the configuration files, keys and shared secret of a new cluster.

use super::{Failure, print};
use crate::server::file::{check_cluster_name, read};
use crate::server::setup::{Setup, parent_directory};
use crate::server::terminal::{escape, shell_path};
use clap::{ArgGroup, Args};
use holm_runtime::cluster::topology::{FileError, MEMBER_PORT, Topology, with_port};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// The maximum number of members on loopback ports. Member 80 would get port 7680, the default HTTP
/// port.
const LOOPBACK_MEMBERS_MAX: u64 = 79;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm init --members 3 --dir harbour
  holm init --cluster harbour --dir harbour --address 10.0.0.1 --address 10.0.0.2 --address 10.0.0.3
  holm init --topology islands.toml --dir harbour";

#[derive(Args)]
#[command(group(
    ArgGroup::new("who").required(true).multiple(true).args(["members", "address", "topology"])
))]
pub(super) struct InitArgs {
    /// Output directory; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Number of members; all run on this machine unless --address is given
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
    /// Cluster name
    #[arg(long, value_name = "NAME", default_value = "holm")]
    cluster: String,
}

/// Runs `holm init`: validates the arguments, writes the cluster's files and prints the next steps.
pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    let dir = &args.dir;
    check_cluster_name(&args.cluster).map_err(Failure::usage)?;
    let topology = build_topology(args).map_err(Failure::usage)?;
    check_dir(dir).map_err(Failure::usage)?;
    let setup = Setup::generate(&args.cluster, topology);
    let result = std::fs::create_dir_all(parent_directory(dir)).and_then(|()| setup.create(dir));
    result.map_err(|error| format!("{} cannot be created: {error}", dir.display()))?;
    print(next_steps(&setup, dir, &args.cluster).as_bytes())
}

/// Builds the topology from `--topology`, `--address` or `--members`, and validates it.
fn build_topology(args: &InitArgs) -> Result<Topology, FileError> {
    if let Some(path) = &args.topology {
        let in_file = |error: FileError| error.in_file(path);
        let topology = Topology::parse(&read(path)?).map_err(in_file)?;
        if let Some(member) = topology.members.iter().find(|member| member.key.is_some()) {
            let key = format!("members {}: key", member.id);
            let hint = "remove the keys: holm init generates new ones";
            return Err(in_file(FileError::new(key, "is already set", hint)));
        }
        return Ok(topology);
    }
    let count = u64::try_from(args.address.len()).unwrap_or(u64::MAX);
    // `count` is 0 if no `--address` was given. Otherwise it must agree with `--members`.
    if let Some(members) = args.members
        && count > 0
        && count != members
    {
        let problem = format!("{count} are given for {members} members");
        return Err(FileError::new("--address", problem, "specify one address per member"));
    }
    // Without addresses, all members run on this machine, on consecutive ports.
    let loopback = |id| format!("127.0.0.1:{}", u64::from(MEMBER_PORT) + id);
    let addresses = match args.members {
        Some(members) if count == 0 => (1..=members).map(loopback).collect::<Vec<_>>(),
        _ => args.address.clone(),
    };
    let topology = Topology::from_addresses(addresses);
    topology.check().map(|()| topology)
}

/// Checks that the output directory does not exist, or is empty and not the working directory.
fn check_dir(dir: &Path) -> Result<(), FileError> {
    let reject = |problem: &str| {
        let problem = format!("{} {problem}", dir.display());
        Err(FileError::new("--dir", problem, "choose a directory that does not exist yet"))
    };
    // A path that can't be resolved is taken not to exist yet.
    let Ok(canonical) = dir.canonicalize() else { return Ok(()) };
    match std::fs::read_dir(dir).map(|mut entries| entries.next().is_some()) {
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
    let (dir_name, count) = (dir.to_string_lossy(), ids().count());
    let dir_name = escape(&dir_name);
    let mut text = format!(
        "Created cluster {cluster} in {dir_name}: the topology and, for each of the {count} \
         members, a\nconfiguration file, a private key and the shared secret.\n\nTo form the \
         cluster, start each member with --bootstrap the first time, and without it later:\n"
    );
    for id in ids() {
        let command = serve_command("--bootstrap ", &Setup::config_path(dir, id));
        writeln!(text, "    {command}").expect("writing to a String can't fail");
    }
    text.push_str(
        "To run a member on another machine, copy topology.toml and the member's directory \
         into one\ndirectory there (for member 1: topology.toml and node1/), over a secure \
         channel. Then delete\nthe member's directory here.\n",
    );
    text
}

/// Returns the command that starts a member, or a description if `config` can't be quoted. `flags`
/// is empty or ends with a space.
pub(super) fn serve_command(flags: &str, config: &Path) -> String {
    match shell_path(config) {
        Some(word) => format!("holm serve {flags}--config {word}"),
        None => "(no command is shown: the path contains unprintable characters)".to_owned(),
    }
}

/// Parses a peer address, adding the default port if needed. Rejects port 0.
fn parse_address(text: &str) -> Result<String, String> {
    let address = with_port(text, MEMBER_PORT)?;
    if address.ends_with(":0") {
        return Err("port 0 can't be dialled; specify the port that the member listens on".into());
    }
    Ok(address)
}
