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
    /// Rewrite this topology file, and print the changes; it keeps its links, but not its comments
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
    Ok((list.members.members.into_iter().map(entry).collect(), Some(links)))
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

    // A rewrite loses the comments, so it needs a reason.
    let changes = describe_changes(path, &topology);
    if !changes.is_empty() {
        replace(path, &topology_text(&topology)).map_err(|error| {
            format!("{name} can't be written: {error}; fix that, and try again")
        })?;
    }
    print(format!("{changes}{name} is up to date\n").as_bytes())
}

/// Returns a line for each change that writing `new` would make to the topology file at `path`.
/// A new file has no changes.
pub(super) fn describe_changes(path: &Path, new: &Topology) -> String {
    let changes = match file::read(path).and_then(|text| Topology::parse(&text)) {
        Ok(old) => list_changes(&describe_entries(&old), &describe_entries(new)),
        Err(_) if path.exists() => vec!["replaced the file, which was no valid topology".into()],
        Err(_) => Vec::new(),
    };
    changes.iter().map(|change| format!("{}: {change}\n", path.display())).collect()
}

/// A member, an island or a link, in words.
struct Entry {
    name: String,
    /// The keys and their values. Entries of one kind have the same keys.
    fields: Vec<(&'static str, String)>,
}

fn describe_entries(topology: &Topology) -> Vec<Entry> {
    let mut entries = Vec::new();
    for member in &topology.members {
        let Member { id, island, address, key, relay, weight } = member;
        let weight = if member.is_witness() { "witness".into() } else { weight.to_string() };
        let fields = vec![
            ("address", address.clone().unwrap_or("none".into())),
            ("key", key.map_or("none".into(), |key| key.to_string())),
            ("island", island.clone()),
            ("relay", relay.to_string()),
            ("weight", weight),
        ];
        entries.push(Entry { name: format!("member {id}"), fields });
    }

    for island in &topology.islands {
        entries.push(Entry { name: format!("island {}", island.name), fields: Vec::new() });
    }
    for Link { from, to, dial } in &topology.links {
        let fields = vec![("dial", dial.to_string())];
        entries.push(Entry { name: format!("the link from {from} to {to}"), fields });
    }
    entries
}

fn list_changes(old: &[Entry], new: &[Entry]) -> Vec<String> {
    let mut changes = Vec::new();
    for Entry { name, .. } in old {
        if !new.iter().any(|entry| entry.name == *name) {
            changes.push(format!("removed {name}"));
        }
    }

    for Entry { name, fields } in new {
        let Some(previous) = old.iter().find(|entry| entry.name == *name) else {
            changes.push(format!("added {name}"));
            continue;
        };
        for ((key, before), (_, after)) in previous.fields.iter().zip(fields) {
            if before != after {
                changes.push(format!("changed `{key}` of {name} from {before} to {after}"));
            }
        }
    }
    changes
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
