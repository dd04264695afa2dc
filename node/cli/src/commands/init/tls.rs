//! `holm init --tls`: adds a CA, the members' certificates, an admin token and the client's
//! settings to the files of a new cluster.

use super::client::{self, CLIENT};
use crate::commands::Failure;
use crate::commands::cert::{Authority, parse_host};
use holm_runtime::cluster::topology::{FileError, Member, Topology};
use holm_runtime::config::admin_token::{add_witness_token, admin_entry, append_settings};
use holm_runtime::config::setup::{
    ListenAddresses, Setup, create_private_directory, default_http_address, default_listen_address,
    parent_directory, sync_directory,
};
use holm_server::web::access::Token;
use std::fs;
use std::path::Path;

/// Atomically creates `dir` with the files of a new cluster that serves HTTPS: the members' files
/// and certificates, the CA's key, and the client's settings. Returns the instructions for clients.
pub(super) fn create(
    setup: &Setup,
    extra_hosts: &[ExtraHost],
    dir: &Path,
) -> Result<String, Failure> {
    let mut builder = tempfile::Builder::new();
    builder.prefix(".holm-init-");
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    let temporary = builder.tempdir_in(parent_directory(dir))?;
    let root = temporary.path();

    // HTTP is served on loopback by default. With TLS, it moves to each member's own host.
    let endpoint = |member: &Member| {
        default_http_address(setup.topology(), member).replace(LOOPBACK, http_host(member))
    };
    let addresses = |member: &Member| ListenAddresses {
        listen: default_listen_address(member),
        http: endpoint(member),
    };
    setup.write(root, addresses, "")?;

    create_private_directory(&root.join(CLIENT))?;
    let ca = Authority::create(&root.join("ca.key"), &root.join(CLIENT).join("ca.pem"))?;

    // The clients are on other machines, so the data members get only the token's hash.
    let token = Token::generate()?;
    let settings = format!("{TLS_TOML}{}", admin_entry("admin", &token));

    let mut urls = Vec::new();
    let mut expiry = String::new();
    // With a certificate from this CA, the witness could get clients to send it their tokens.
    for member in setup.topology().members.iter().filter(|member| !member.is_witness()) {
        let member_directory = Setup::member_directory(root, member.id);
        expiry = ca.issue(&certificate_hosts(member, extra_hosts), &member_directory)?;
        append_settings(&member_directory, &settings)?;
        urls.push(format!("https://{}", endpoint(member)));
    }

    add_witness_token(root, setup.topology())?;
    client::write(root, dir, &urls, &token)?;

    fs::rename(root, dir)?;
    sync_directory(parent_directory(dir))?;

    let commands = client::first_commands(dir);
    Ok(format!(
        "\nclient/ has the CA certificate, the admin token and the client's settings:\n{commands}\
         The certificates expire on {expiry}. Keep ca.key in a safe place, to renew them with\n\
         `holm cert new`.\n"
    ))
}

/// A value of `--host`.
#[derive(Clone)]
pub(super) struct ExtraHost {
    /// The member whose certificate gets the name, or `None` for all members.
    member: Option<u64>,
    name: String,
}

impl ExtraHost {
    /// Parses `HOST` or `ID=HOST`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let Some((id, host)) = text.split_once('=') else {
            return Ok(Self { member: None, name: parse_host(text)? });
        };

        let id = id.parse().map_err(|_| "expected a member's id before `=`")?;
        Ok(Self { member: Some(id), name: parse_host(host)? })
    }
}

/// Fails if a host is meant for a member that gets no certificate.
pub(super) fn check_hosts(hosts: &[ExtraHost], topology: &Topology) -> Result<(), FileError> {
    for id in hosts.iter().filter_map(|host| host.member) {
        if topology.member(id).is_none_or(Member::is_witness) {
            let problem = format!("there is no data member {id}");
            return Err(FileError::new("--host", problem, "correct the id"));
        }
    }
    Ok(())
}

/// Returns the hosts that a member's certificate names, apart from loopback.
fn certificate_hosts(member: &Member, extra_hosts: &[ExtraHost]) -> Vec<String> {
    let mut hosts = vec![http_host(member).to_owned()];
    for host in extra_hosts {
        if host.member.is_none_or(|id| id == member.id) {
            hosts.push(host.name.clone());
        }
    }
    hosts
}

const LOOPBACK: &str = "127.0.0.1";
const TLS_TOML: &str = "tls_cert = \"tls.pem\"\ntls_key = \"tls.key\"\n";

/// Returns the host of a member's peer address. The witness and members without an address serve
/// HTTP on loopback.
fn http_host(member: &Member) -> &str {
    let address = member.address.as_deref().filter(|_| !member.is_witness());
    address.and_then(|address| address.rsplit_once(':')).map_or(LOOPBACK, |(host, _)| host)
}
