//! The files of a new cluster: [`Setup`] generates its secret and keys, and writes a folder for
//! each member beside the topology that all members share.

use crate::cluster::topology::{FileError, Island, Link, Member, Topology};
use holm_transport::{KeyPair, PrivateKey, Secret};
use std::fmt::Write as _;
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The port of HTTP, if there is one member on a machine.
pub const HTTP_PORT: u16 = 7680;
/// The longest name of a cluster, in bytes.
pub const CLUSTER_BYTES_MAX: usize = 64;
/// The topology that all members share.
const TOPOLOGY: &str = "topology.toml";
/// The files in a member's folder: configuration, the cluster's secrets, and private key.
pub const CONFIG: &str = "holm.toml";
const SECRETS: &str = "secrets";
const KEY: &str = "member.key";
/// The configuration's lines for sealed links.
pub const SEALED: &str = "secrets = \"secrets\"\nkey = \"member.key\"";

/// A new cluster.
pub struct Setup {
    cluster: String,
    topology: Topology,
    secret: Secret,
    /// One for each member, in the order of the topology.
    pairs: Vec<KeyPair>,
}

/// Where a member listens.
pub struct Serves {
    /// For other members; `None` if it only dials.
    pub listen: Option<String>,
    /// For HTTP.
    pub http: String,
}

impl Setup {
    /// Generates a secret, and a key pair for each member.
    #[must_use]
    pub fn sealed(cluster: &str, mut topology: Topology) -> Self {
        let pairs: Vec<_> = topology.members.iter().map(|_| KeyPair::random()).collect();
        for (member, pair) in topology.members.iter_mut().zip(&pairs) {
            member.key = Some(pair.public());
        }
        Self { cluster: cluster.into(), topology, secret: Secret::random(), pairs }
    }

    /// The topology, with the members' public keys.
    #[must_use]
    pub const fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Creates `folder` with all files. It is written under another name and then renamed, so that
    /// even if this is interrupted, it is either complete or not there.
    ///
    /// # Errors
    /// If the system refuses, or there is something at `folder` already that is not an empty
    /// directory.
    pub fn create(&self, folder: &Path) -> io::Result<()> {
        let parent = parent_of(folder);
        let temporary = parent.join(format!(".holm-init-{}", self.secret.id()));
        private_folders().create(&temporary)?;
        let serves = |member: &Member| Serves {
            listen: member.address.clone(),
            http: http(&self.topology, member),
        };
        let written = self.write(&temporary, serves, "");
        if cfg!(windows) {
            // Windows can't rename onto a folder. This only removes an empty one.
            let _ = std::fs::remove_dir(folder);
        }
        // This replaces an empty directory only.
        let created = written.and_then(|()| std::fs::rename(&temporary, folder));
        if created.is_err() {
            // Report the original error.
            let _ = std::fs::remove_dir_all(&temporary);
        }
        created.and_then(|()| sync_folder(parent))
    }

    /// Writes all files into `folder`, which must be empty, and syncs them. `serves` says where a
    /// member listens; `settings` is more TOML for each configuration. Only the owner can read the
    /// files.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn write(
        &self,
        folder: &Path,
        serves: impl Fn(&Member) -> Serves,
        settings: &str,
    ) -> io::Result<()> {
        write(&folder.join(TOPOLOGY), &topology_text(&self.topology))?;
        let of = format!("# The secret of cluster {}: for its members only.\n", self.cluster);
        let files = format!("topology = \"../{TOPOLOGY}\"\n{SEALED}\ndata_dir = \"data\"");
        for (member, pair) in self.topology.members.iter().zip(&self.pairs) {
            let own = Self::folder_of(folder, member.id);
            private_folders().create(&own)?;
            let config = config_text(&self.cluster, member.id, &files, &serves(member));
            write(&own.join(CONFIG), &format!("{config}{settings}\n"))?;
            write(&own.join(SECRETS), &secret_text(&of, &self.secret))?;
            let of = format!("# The private key of member {}: for this member only.\n", member.id);
            write(&own.join(KEY), &key_text(&of, pair))?;
            sync_folder(&own)?;
        }
        sync_folder(folder)
    }

    /// The folder of member `id`.
    pub fn folder_of(folder: &Path, id: u64) -> PathBuf {
        folder.join(format!("node{id}"))
    }

    /// The configuration file of member `id`.
    pub fn config_of(folder: &Path, id: u64) -> PathBuf {
        Self::folder_of(folder, id).join(CONFIG)
    }

    /// The file with the cluster's secrets, for member `id`.
    pub fn secrets_of(folder: &Path, id: u64) -> PathBuf {
        Self::folder_of(folder, id).join(SECRETS)
    }
}

/// The text of a member's configuration file. `files` is TOML with the paths of its topology,
/// secrets and data.
pub fn config_text(cluster: &str, node: u64, files: &str, serves: &Serves) -> String {
    let mut text = format!("# Member {node}. The paths are relative to this file.\n");
    line(&mut text, format_args!("cluster = {}\nnode = {node}\n{files}", quoted(cluster)));
    if let Some(listen) = &serves.listen {
        line(&mut text, format_args!("listen = {}", quoted(listen)));
    }
    line(&mut text, format_args!("http = {}", quoted(&serves.http)));
    text
}

/// The text of a key file: a comment and the private key.
pub fn key_text(comment: &str, pair: &KeyPair) -> Zeroizing<String> {
    let private: &PrivateKey = pair.private();
    Zeroizing::new(format!("{comment}# {}\n{}\n", pair.public(), *private.reveal()))
}

/// The text of a file of secrets: a comment and one secret.
pub fn secret_text(comment: &str, secret: &Secret) -> Zeroizing<String> {
    Zeroizing::new(format!("{comment}# id {}\n{}\n", secret.id(), *secret.reveal()))
}

/// Makes folders that only their owner can read. On Windows, files and folders get the permissions
/// of the folder that they are in.
fn private_folders() -> DirBuilder {
    #[allow(unused_mut, reason = "Windows has no mode")]
    let mut folders = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut folders, 0o700);
    folders
}

/// Makes a folder that only its owner can read, and its missing parents.
pub fn make_private_folder(path: &Path) -> io::Result<()> {
    private_folders().recursive(true).create(path)
}

/// Makes the names of new and renamed files in a folder durable, which Windows can't.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    if cfg!(windows) { Ok(()) } else { File::open(path)?.sync_all() }
}

/// A file's folder; the file need not exist.
pub fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Writes and syncs a new file that only its owner can read.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// The text of a topology file.
pub fn topology_text(topology: &Topology) -> String {
    let mut text =
        String::from("# The members of the cluster. This file is the same on all members.\n");
    for Island { name } in &topology.islands {
        line(&mut text, format_args!("\n[[islands]]\nname = {}", quoted(name)));
    }
    for Member { id, island, address, key, relay, weight } in &topology.members {
        line(&mut text, format_args!("\n[[members]]\nid = {id}\nisland = {}", quoted(island)));
        if let Some(address) = address {
            line(&mut text, format_args!("address = {}", quoted(address)));
        }
        if let Some(key) = key {
            line(&mut text, format_args!("key = \"{key}\""));
        }
        if !relay {
            line(&mut text, format_args!("relay = false"));
        }
        if *weight != 1 {
            line(&mut text, format_args!("weight = {weight}"));
        }
    }
    for Link { from, to, dial } in &topology.links {
        let (from, to) = (quoted(from), quoted(to));
        line(&mut text, format_args!("\n[[links]]\nfrom = {from}\nto = {to}\ndial = {dial}"));
    }
    text
}

/// A string as TOML.
pub fn quoted(text: &str) -> String {
    let mut quoted = String::from("\"");
    for letter in text.chars() {
        match letter {
            '"' | '\\' => quoted.extend(['\\', letter]),
            _ if letter.is_control() => {
                write!(quoted, "\\u{:04X}", u32::from(letter))
                    .expect("writing to a String can't fail");
            }
            _ => quoted.push(letter),
        }
    }
    quoted.push('"');
    quoted
}

/// Where a member serves HTTP: on loopback, because there is no TLS yet, and with a port of its own
/// if members share a machine.
fn http(topology: &Topology, member: &Member) -> String {
    let host = |member: &Member| {
        let address = member.address.as_deref().unwrap_or_default();
        address.rsplit_once(':').map(|(host, _)| host.to_owned())
    };
    let own = host(member);
    let shared = topology.members.iter().filter(|other| host(other) == own).count() > 1;
    let port = match u16::try_from(u64::from(HTTP_PORT).saturating_add(member.id)) {
        Ok(port) if shared && own.is_some() => port,
        _ => HTTP_PORT,
    };
    format!("127.0.0.1:{port}")
}

/// Whether a cluster may have this name.
///
/// # Errors
/// If it may not.
pub fn check_cluster(name: &str) -> Result<(), FileError> {
    let visible = name.bytes().all(|byte| byte.is_ascii_graphic());
    if name.is_empty() || name.len() > CLUSTER_BYTES_MAX || !visible {
        let problem = format!("a name has 1 to {CLUSTER_BYTES_MAX} visible ASCII characters");
        return Err(FileError::new("cluster", problem, "choose another name"));
    }
    Ok(())
}

fn line(text: &mut String, line: std::fmt::Arguments<'_>) {
    writeln!(text, "{line}").expect("writing to a String can't fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topology_survives_its_text_whatever_its_names_are() {
        let name = "a \"quoted\"\n\\ island\u{7f}é";
        let mut members = vec![Member::new(1, name, Some("a:1".into())), Member::new(2, "b", None)];
        members[0].key = Some(holm_transport::PublicKey([1; 32]));
        members[1].key = Some(holm_transport::PublicKey([2; 32]));
        members[1].relay = false;
        members[1].weight = 0;
        let island = |name: &str| Island { name: name.into() };
        let link = Link { from: name.into(), to: "b".into(), dial: false };
        let islands = vec![island(name), island("b")];
        let topology = Topology { islands, members, links: vec![link] };
        assert_eq!(Topology::parse(&topology_text(&topology)), Ok(topology));
    }
}
