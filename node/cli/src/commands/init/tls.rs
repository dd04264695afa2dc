//! `holm init --tls`: adds a CA, the members' certificates, an admin token and the client's
//! settings to the files of a new cluster.

use crate::commands::Failure;
use crate::commands::cert::{Authority, parse_host};
use holm_runtime::cluster::topology::{FileError, Member, Topology};
use holm_runtime::config::setup::{
    ListenAddresses, Setup, create_private_directory, default_http_address, default_listen_address,
    parent_directory, sync_directory,
};
use holm_server::setup::write_new;
use holm_server::terminal::{shell_path, shell_word};
use holm_server::web::access::Token;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use zeroize::Zeroizing;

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

    let client = root.join("client");
    create_private_directory(&client)?;
    let ca = Authority::create(&root.join("ca.key"), &client.join("ca.pem"))?;
    let token = create_admin_token(&client)?;

    let mut endpoints = Vec::new();
    let mut expiry = String::new();
    // With a certificate from this CA, the witness could get clients to send it their tokens.
    for member in setup.topology().members.iter().filter(|member| !member.is_witness()) {
        let hosts = certificate_hosts(member, extra_hosts);
        expiry = ca.issue(&hosts, &Setup::member_directory(root, member.id))?;
        append_tls_settings(&Setup::config_path(root, member.id), &token)?;
        endpoints.push(format!("https://{}", endpoint(member)));
    }
    endpoints.dedup();

    // The script must name the directory's path after the rename.
    let final_client = std::path::absolute(dir.join("client"))?;
    write_new(&client.join("env.sh"), client_script(&endpoints, &final_client).as_bytes())?;

    fs::rename(root, dir)?;
    sync_directory(parent_directory(dir))?;

    let script = shell_path(&dir.join("client/env.sh")).unwrap_or_else(|| "client/env.sh".into());
    Ok(format!(
        "\nclient/ has the CA certificate, the admin token and the client's settings:\n    \
         . {script}\n    holm status\nThe certificates expire on {expiry}. Keep ca.key in a safe \
         place, to renew them with\n`holm cert new`.\n"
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

/// Generates the admin token, and writes it to a new file in `client_dir`.
fn create_admin_token(client_dir: &Path) -> Result<Token, Failure> {
    let token = Token::generate()?;
    let text = Zeroizing::new(format!("{}\n", token.reveal()));
    write_new(&client_dir.join("admin.token"), text.as_bytes())?;
    Ok(token)
}

/// Durably appends the TLS file names and the hash of the admin token to a member's configuration.
fn append_tls_settings(config_path: &Path, admin_token: &Token) -> std::io::Result<()> {
    let mut config = File::options().append(true).open(config_path)?;
    writeln!(config, "{SETTINGS}hash = \"{}\"", admin_token.hash())?;
    config.sync_all()
}

const LOOPBACK: &str = "127.0.0.1";
const SETTINGS: &str = r#"tls_cert = "tls.pem"
tls_key = "tls.key"

# Other settings go above the first [[tokens]].
[[tokens]]
name = "admin"
role = "admin"
"#;

/// Returns the host of a member's peer address. The witness and members without an address serve
/// HTTP on loopback.
fn http_host(member: &Member) -> &str {
    let address = member.address.as_deref().filter(|_| !member.is_witness());
    address.and_then(|address| address.rsplit_once(':')).map_or(LOOPBACK, |(host, _)| host)
}

/// Returns the script that sets the client's variables. Only bash and zsh tell a sourced script its
/// path, so other shells fall back to `directory`.
fn client_script(endpoints: &[String], directory: &Path) -> String {
    format!(
        r#"# The settings of Holm's client commands. Source this file: . ./env.sh
holm_dir=$(CDPATH= cd -- "$(dirname -- "${{BASH_SOURCE:-$0}}")" && pwd)
[ -f "$holm_dir/admin.token" ] || holm_dir={}
export HOLM_ENDPOINT={}
export HOLM_CA="$holm_dir/ca.pem"
export HOLM_TOKEN_FILE="$holm_dir/admin.token"
unset holm_dir
"#,
        shell_path(directory).unwrap_or_default(),
        shell_word(&endpoints.join(",")).unwrap_or_default(),
    )
}
