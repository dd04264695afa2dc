//! Generates the files of a new cluster. [`Setup`] creates the cluster secret and the members'
//! keys, and writes one directory per member beside the shared topology file.
//! `Config::from_dir` reads such a directory.

use crate::cluster::topology::{FileError, Island, Link, Member, Topology};
use crate::config::Config;
use crate::config::admin_token::add_admin_tokens;
use crate::config::mark;
use crate::config::secrets::{load_security, read_private_file};
use crate::config::security::Security;
use holm_transport::{KeyPair, PrivateKey, Proxy, Secret, listen};
pub use holm_wal::sync_directory;
use std::fmt::Write as _;
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The default HTTP port, used when a machine hosts only one member.
pub const HTTP_PORT: u16 = 7680;
/// The maximum length of a cluster's name, in bytes.
pub const CLUSTER_BYTES_MAX: usize = 64;
/// The name of the topology file that all members share.
pub const TOPOLOGY: &str = "topology.toml";
/// The name of the configuration file in a member's directory.
pub const CONFIG: &str = "holm.toml";
/// The name of the file with the cluster's secrets in a member's directory.
pub const SECRETS: &str = "secrets";
/// The name of the default data directory in a member's directory.
pub const DATA: &str = "data";
const KEY: &str = "member.key";
/// The configuration file lines that enable encrypted links.
pub const ENCRYPTED_LINKS_TOML: &str = "secrets = \"secrets\"\nkey = \"member.key\"";
/// The comment at the top of a witness's configuration file.
pub const WITNESS_NOTICE: &str = "\
# This member is the witness, and must not have access to the data. Give it tokens and TLS
# certificates of its own, never those of another member.
";

/// The name, topology, secret and keys of a new cluster.
pub struct Setup {
    cluster: String,
    topology: Topology,
    secret: Secret,
    /// One key pair for each member, in topology order.
    pairs: Vec<KeyPair>,
}

/// The addresses on which a member listens.
pub struct ListenAddresses {
    /// The address for connections from peers, or `None` if the member only dials.
    pub listen: Option<String>,
    /// The address of the HTTP API.
    pub http: String,
}

impl Setup {
    /// Generates a cluster secret and a key pair for each member, and adds the public keys to the
    /// topology.
    #[must_use]
    pub fn generate(cluster: &str, mut topology: Topology) -> Self {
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

    /// Atomically creates `directory` with all of the cluster's files. The files are written to a
    /// temporary directory that is then renamed, so an interruption leaves no partial result.
    /// `complete` can add to that directory before the rename.
    ///
    /// # Errors
    /// Fails on an I/O error, or if `directory` exists and is not an empty directory.
    pub fn create(
        &self,
        directory: &Path,
        complete: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let parent = parent_directory(directory);
        // The secret's id is a public fingerprint of the random secret, and makes the name unique.
        let temporary = parent.join(format!(".holm-init-{}", self.secret.id()));
        private_directory_builder().create(&temporary)?;

        let addresses = |member: &Member| ListenAddresses {
            listen: default_listen_address(member),
            http: default_http_address(&self.topology, member),
        };
        // The empty string adds no extra settings to the members' configuration files.
        let write_result =
            self.write(&temporary, addresses, "").and_then(|()| complete(&temporary));

        if cfg!(windows) {
            // Windows cannot rename onto an existing directory, so remove the target first.
            // `remove_dir` fails harmlessly if the target is not empty.
            let _ = std::fs::remove_dir(directory);
        }

        // The rename replaces only an empty directory.
        let result = write_result.and_then(|()| std::fs::rename(&temporary, directory));
        if result.is_err() {
            // Ignore a cleanup failure, so that the original error is reported.
            let _ = std::fs::remove_dir_all(&temporary);
        }
        result.and_then(|()| sync_directory(parent))
    }

    /// Writes and syncs all of the cluster's files in `directory`, which must be empty. `addresses`
    /// returns the listen addresses of a member, and `settings` is additional TOML for each
    /// member's configuration. Only the owner can read the files.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn write(
        &self,
        directory: &Path,
        addresses: impl Fn(&Member) -> ListenAddresses,
        settings: &str,
    ) -> io::Result<()> {
        write_private_file(&directory.join(TOPOLOGY), &topology_text(&self.topology))?;

        let comment = format!("# The secret of cluster {}: for its members only.\n", self.cluster);
        let files =
            format!("topology = \"../{TOPOLOGY}\"\n{ENCRYPTED_LINKS_TOML}\ndata_dir = \"data\"");
        for (member, pair) in self.topology.members.iter().zip(&self.pairs) {
            let member_path = Self::member_directory(directory, member.id);
            private_directory_builder().create(&member_path)?;

            let config = config_text(&self.cluster, member.id, &files, &addresses(member));
            let notice = if member.is_witness() { WITNESS_NOTICE } else { "" };
            let config = format!("{notice}{config}{settings}\n");
            write_private_file(&member_path.join(CONFIG), &config)?;

            write_private_file(&member_path.join(SECRETS), &secret_text(&comment, &self.secret))?;
            let comment =
                format!("# The private key of member {}: for this member only.\n", member.id);
            write_private_file(&member_path.join(KEY), &key_text(&comment, pair))?;

            if !member.is_witness() {
                mark::write(&member_path.join(mark::MARK_DIRECTORY))?;
            }
            sync_directory(&member_path)?;
        }

        sync_directory(directory)
    }

    /// The path of the directory of member `id`.
    pub fn member_directory(directory: &Path, id: u64) -> PathBuf {
        directory.join(format!("node{id}"))
    }

    /// The path of the configuration file of member `id`.
    pub fn config_path(directory: &Path, id: u64) -> PathBuf {
        Self::member_directory(directory, id).join(CONFIG)
    }

    /// The path of the secrets file of member `id`.
    pub fn secrets_path(directory: &Path, id: u64) -> PathBuf {
        Self::member_directory(directory, id).join(SECRETS)
    }
}

/// Returns the text of a member's configuration file. `files` is TOML that sets the paths of the
/// topology, the secrets and the data directory.
pub fn config_text(cluster: &str, node: u64, files: &str, addresses: &ListenAddresses) -> String {
    let mut text = format!("# Member {node}. The paths are relative to this file.\n");
    push_line(
        &mut text,
        format_args!("cluster = {}\nnode = {node}\n{files}", toml_string(cluster)),
    );

    if let Some(listen) = &addresses.listen {
        push_line(&mut text, format_args!("listen = {}", toml_string(listen)));
    }
    push_line(&mut text, format_args!("http = {}", toml_string(&addresses.http)));
    text
}

/// Returns the text of a key file: a comment, the public key as a comment, and the private key.
pub fn key_text(comment: &str, pair: &KeyPair) -> Zeroizing<String> {
    let private: &PrivateKey = pair.private();
    Zeroizing::new(format!("{comment}# {}\n{}\n", pair.public(), *private.reveal()))
}

/// Returns the text of a secrets file: a comment, the secret's id as a comment, and the secret.
pub fn secret_text(comment: &str, secret: &Secret) -> Zeroizing<String> {
    Zeroizing::new(format!("{comment}# id {}\n{}\n", secret.id(), *secret.reveal()))
}

/// Returns the island of the joining member `node`, where an empty name selects that of the
/// contacted member. That default would not work behind a proxy, because members of one island dial
/// each other directly.
#[must_use]
pub fn choose_island(name: &str, node: u64, contacts: &[String], proxy: Option<&Proxy>) -> String {
    let is_proxied = |address: &String| proxy.is_some_and(|proxy| proxy.applies_to(address));
    if name.is_empty() && contacts.iter().any(is_proxied) {
        return format!("island-{node}");
    }
    name.to_owned()
}

/// Creates the directory of the joining member `node`, with its private key and a copy of the
/// cluster's secrets, which `read_secrets` returns. Reuses the key of an earlier attempt, because
/// the ticket may already be bound to it.
pub fn create_credentials(
    directory: &Path,
    node: u64,
    read_secrets: impl FnOnce() -> Result<Zeroizing<String>, FileError>,
) -> Result<Security, FileError> {
    create_private_directory(directory).map_err(|error| write_error(directory, &error))?;

    let key_path = directory.join(KEY);
    let secrets_path = directory.join(SECRETS);
    let secrets = read_secrets()?;
    let is_copied = read_private_file(SECRETS, &secrets_path, "").is_ok_and(|copy| copy == secrets);

    if !key_path.exists() {
        // An attempt writes the key first, so this file is no earlier attempt's copy.
        if !is_copied && secrets_path.exists() {
            let hint = "move it aside, or choose another directory";
            return Err(FileError::new("", "would be overwritten", hint).in_file(&secrets_path));
        }
        let header = format!("# The private key of member {node}. Do not share it.\n");
        replace_private_file(&key_path, &key_text(&header, &KeyPair::random()))?;
    }

    // An earlier attempt may have copied the wrong file. An equal one may be a read-only mount.
    if !is_copied {
        replace_private_file(&secrets_path, &secrets)?;
    }

    load_security(&secrets_path, &key_path)
}

/// Returns a builder for directories that only their owner can access. On Windows, files and
/// directories inherit the permissions of their parent instead.
fn private_directory_builder() -> DirBuilder {
    #[allow(unused_mut, reason = "Windows has no mode")]
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder
}

/// Creates a directory that only its owner can access, including any missing parents.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    private_directory_builder().recursive(true).create(path)
}

/// Returns the directory that contains `path`, which need not exist.
pub fn parent_directory(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Creates, writes and syncs a new file that only its owner can read.
pub fn write_private_file(path: &Path, text: &str) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);

    let mut file = options.open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Like [`write_private_file`], but atomic, and replaces an existing file.
pub fn replace_private_file(path: &Path, text: &str) -> Result<(), FileError> {
    let temporary = path.with_extension("partial");
    let replace = || {
        // An interrupted attempt may have left the file. If its removal fails, so does the write.
        let _ = std::fs::remove_file(&temporary);
        write_private_file(&temporary, text)?;

        std::fs::rename(&temporary, path)?;
        sync_directory(parent_directory(path))
    };
    replace().map_err(|error| write_error(path, &error))
}

fn write_error(path: &Path, error: &io::Error) -> FileError {
    let hint = "fix the cause and try again";
    FileError::new("", format!("can't be written: {error}"), hint).in_file(path)
}

/// Serializes a topology as the text of a topology file.
pub fn topology_text(topology: &Topology) -> String {
    let mut text =
        String::from("# The members of the cluster. Keep this file the same on all members.\n");
    for Island { name } in &topology.islands {
        push_line(&mut text, format_args!("\n[[islands]]\nname = {}", toml_string(name)));
    }

    for member in &topology.members {
        let Member { id, island, address, key, relay, weight } = member;
        push_line(
            &mut text,
            format_args!("\n[[members]]\nid = {id}\nisland = {}", toml_string(island)),
        );
        if let Some(address) = address {
            push_line(&mut text, format_args!("address = {}", toml_string(address)));
        }
        if let Some(key) = key {
            push_line(&mut text, format_args!("key = \"{key}\""));
        }
        if !relay {
            push_line(&mut text, format_args!("relay = false"));
        }
        // The default weight, 1, is omitted, as is the default `relay = true` above.
        if member.is_witness() {
            push_line(&mut text, format_args!("witness = true"));
        } else if *weight != 1 {
            push_line(&mut text, format_args!("weight = {weight}"));
        }
    }

    for Link { from, to, dial } in &topology.links {
        let from = toml_string(from);
        let to = toml_string(to);
        push_line(&mut text, format_args!("\n[[links]]\nfrom = {from}\nto = {to}\ndial = {dial}"));
    }
    text
}

/// Quotes and escapes `text` as a TOML basic string.
pub fn toml_string(text: &str) -> String {
    let mut quoted = String::from("\"");
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            _ if character.is_control() => {
                write!(quoted, "\\u{:04X}", u32::from(character))
                    .expect("writing to a String cannot fail");
            }
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

/// Returns the address on which a member listens for its peers, unless it only dials. A witness is
/// often behind NAT, where its name resolves to the gateway, so it gets all interfaces for a name.
#[must_use]
pub fn default_listen_address(member: &Member) -> Option<String> {
    let address = member.address.as_deref()?;
    Some(if member.is_witness() { listen::address_for(address) } else { address.to_owned() })
}

/// Returns a member's default HTTP address. The address is on loopback, because the HTTP API has no
/// TLS. The port is `HTTP_PORT`, plus the member's id if several members share the host.
pub fn default_http_address(topology: &Topology, member: &Member) -> String {
    let host = |member: &Member| {
        let address = member.address.as_deref().unwrap_or_default();
        address.rsplit_once(':').map(|(host, _)| host.to_owned())
    };
    let own_host = host(member);
    let members_on_host = topology.members.iter().filter(|other| host(other) == own_host).count();
    let shares_host = own_host.is_some() && members_on_host > 1;

    // All members dial the witness, so a witness on loopback means that they share its host.
    let witness_address = topology.witness().and_then(|witness| witness.address.as_deref());
    let is_local = witness_address.is_some_and(is_loopback);

    let port = match u16::try_from(u64::from(HTTP_PORT).saturating_add(member.id)) {
        Ok(port) if is_local || shares_host => port,
        _ => HTTP_PORT,
    };
    format!("127.0.0.1:{port}")
}

/// Returns whether the host of a `host:port` address is `localhost` or a loopback IP address.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// Validates a cluster name.
///
/// # Errors
/// Fails unless the name consists of 1 to 64 visible ASCII characters.
pub fn check_cluster_name(name: &str) -> Result<(), FileError> {
    let is_printable = name.bytes().all(|byte| byte.is_ascii_graphic());
    if name.is_empty() || name.len() > CLUSTER_BYTES_MAX || !is_printable {
        let problem = format!("a name has 1 to {CLUSTER_BYTES_MAX} visible ASCII characters");
        return Err(FileError::new("cluster", problem, "choose another name"));
    }
    Ok(())
}

fn push_line(text: &mut String, line: std::fmt::Arguments<'_>) {
    writeln!(text, "{line}").expect("writing to a String cannot fail");
}

impl Config {
    /// Creates the directory of a new cluster, as `holm init` does. The directory contains
    /// `topology.toml`, and one subdirectory per member (`node1`, …) with the member's
    /// configuration, its private key and the cluster secret. Only the owner can read the files. To
    /// run a member on another machine, copy its subdirectory and `topology.toml` there, side by
    /// side.
    ///
    /// Each subdirectory also has the mark `mark/new-cluster`, which lets the member
    /// [form the cluster](crate::NodeBuilder::form_if_new) once. Another call changes nothing in
    /// an existing directory, so it can't renew that mark.
    ///
    /// The file `admin.token` beside `holm.toml` has the token that the member's HTTP API requires.
    /// The data members share that token, and a witness has its own.
    ///
    /// For two sites and a witness, pass [`Topology::from_sites`] with
    /// [`with_witness`](Topology::with_witness). `holm serve` can run the witness's directory.
    ///
    /// # Errors
    /// Fails if the cluster name or the topology is invalid, `directory` is not empty, or an I/O
    /// error occurs.
    pub fn init(
        directory: impl AsRef<Path>,
        cluster: &str,
        topology: Topology,
    ) -> Result<(), FileError> {
        let directory = directory.as_ref();
        check_cluster_name(cluster)?;
        topology.check()?;

        let setup = Setup::generate(cluster, topology);
        let add_tokens = |files: &Path| add_admin_tokens(files, setup.topology()).map(drop);
        setup.create(directory, add_tokens).map_err(|error| {
            let hint = "choose a directory that does not exist yet";
            FileError::new("", format!("cannot be created: {error}"), hint).in_file(directory)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topology_text_round_trips_odd_names() {
        let name = "a \"quoted\"\n\\ island\u{7f}é";
        let mut members = vec![Member::new(1, name, Some("a:1".into())), Member::new(2, "b", None)];
        members[0].key = Some(holm_transport::PublicKey([1; 32]));
        members[1].key = Some(holm_transport::PublicKey([2; 32]));
        members[1].relay = false;
        members[1].weight = 0;
        let island = |name: &str| Island { name: name.into() };
        let link = Link { from: name.into(), to: "b".into(), dial: false };
        let islands = vec![island(name), island("b")];
        let mut topology = Topology { islands, members, links: vec![link] }.with_witness("c");
        topology.members[2].key = Some(holm_transport::PublicKey([3; 32]));
        assert_eq!(Topology::parse(&topology_text(&topology)), Ok(topology));
    }
}
