//! `holm topology`: writes a topology file with the members of a cluster or a backup.

use super::backup::open_backup;
use super::client::fetch_json;
use super::{ClientArgs, Failure, print, print_error};
use crate::client::ClientRequest;
use clap::Args;
use holm_runtime::cluster::members;
use holm_runtime::cluster::topology::{Link, Member, Topology};
use holm_runtime::config::setup::{parent_directory, sync_directory, topology_text};
use holm_server::file;
use holm_server::http::MembersAndLinks;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm topology
  holm topology --update /etc/holm/topology.toml
  holm topology --backup harbour.backup --update /etc/holm/topology.toml";

#[derive(Args)]
pub(super) struct TopologyArgs {
    /// Take the members from this backup, or - for standard input, instead of the cluster
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Rewrite this topology file; it keeps its links, but not its comments
    #[arg(long, value_name = "FILE")]
    update: Option<PathBuf>,
    #[command(flatten)]
    client_args: ClientArgs,
}

pub(super) async fn run(args: &TopologyArgs) -> Result<(), Failure> {
    let (members, links) = fetch(args).await?;
    if let Some(path) = &args.update {
        return update(path, members);
    }

    let lacks_links = links.is_none();
    let topology = Topology::from_parts(members, links.unwrap_or_default());
    if lacks_links && topology.islands.len() > 1 {
        print_error("warning: the [[links]] are unknown; --update keeps those of your file");
    }
    print(topology_text(&topology).as_bytes())
}

/// Returns the members and, if they are known, the links. A backup has none.
async fn fetch(args: &TopologyArgs) -> Result<(Vec<Member>, Option<Vec<Link>>), Failure> {
    if let Some(path) = &args.backup {
        return Ok((open_backup(path, None)?.header().topology_members()?, None));
    }

    let request = ClientRequest::get("/v1/members");
    let MembersAndLinks { list, links } = fetch_json(&args.client_args, &request).await?;
    let entry = |members::Member { node, island, address, key, relay, weight, .. }| Member {
        id: node,
        island,
        address,
        key,
        relay,
        weight,
    };
    Ok((list.members.members.into_iter().map(entry).collect(), links))
}

/// Returns whether `members` are of the cluster that `topology` describes. Names don't tell,
/// because they repeat.
pub(super) fn is_same_cluster(members: &[Member], topology: &Topology) -> bool {
    members.iter().any(|member| {
        topology.member(member.id).is_some_and(|entry| {
            entry.key == member.key && (entry.key.is_some() || entry.address == member.address)
        })
    })
}

fn update(path: &Path, members: Vec<Member>) -> Result<(), Failure> {
    let name = path.display();
    let old = Topology::parse(&file::read(path)?).map_err(|error| error.in_file(path))?;
    if !is_same_cluster(&members, &old) {
        return Err(format!("{name} has no member of that cluster; check both sources").into());
    }

    let topology = Topology::from_parts(members, old.links);
    topology.check().map_err(|error| error.in_file(path))?;
    replace(path, &topology_text(&topology))
        .map_err(|error| format!("{name} can't be written: {error}; fix that, and try again"))?;
    print(format!("{name} is up to date\n").as_bytes())
}

/// Atomically replaces a file. It keeps its owner and mode, so that the member can still read it.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize()?;
    let old = path.metadata()?;
    let mut new = NamedTempFile::new_in(parent_directory(&path))?;
    new.write_all(text.as_bytes())?;

    new.as_file().set_permissions(old.permissions())?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt, fchown};
        fchown(&new, Some(old.uid()), Some(old.gid()))?;
    }

    new.as_file().sync_all()?;
    new.persist(&path)?;
    sync_directory(parent_directory(&path))
}
