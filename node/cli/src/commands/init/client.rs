//! The directory `client` of a new cluster: the admin token, and a script that selects the cluster.

use holm_runtime::config::admin_token::save_token;
use holm_runtime::config::setup::{create_private_directory, write_private_file};
use holm_server::terminal::{shell_path, shell_word};
use holm_server::web::access::Token;
use std::io;
use std::path::Path;

pub(super) const CLIENT: &str = "client";
const SCRIPT: &str = "env.sh";

/// Writes the client's files into `temporary`, which is about to be renamed to `dir`. `urls` are
/// the endpoints of the data members.
pub(super) fn write(
    temporary: &Path,
    dir: &Path,
    urls: &[String],
    token: &Token,
) -> io::Result<()> {
    let client = temporary.join(CLIENT);
    create_private_directory(&client)?;

    let script = script(urls, &std::path::absolute(dir.join(CLIENT))?);
    write_private_file(&client.join(SCRIPT), &script)?;
    save_token(&client, token)
}

/// Returns the commands with which a client contacts the cluster in `dir`.
pub(super) fn first_commands(dir: &Path) -> String {
    let script = Path::new(CLIENT).join(SCRIPT);
    let script = shell_path(&dir.join(&script)).unwrap_or_else(|| script.display().to_string());
    format!("    . {script}\n    holm status\n")
}

/// Returns the script that sets the client's variables. Only bash and zsh tell a sourced script its
/// path, so other shells fall back to `directory`.
fn script(urls: &[String], directory: &Path) -> String {
    // Members on different machines may have the same endpoint on loopback.
    let mut endpoints = urls.to_vec();
    endpoints.dedup();

    // Without TLS, the CA of a cluster that was selected earlier must not apply.
    let has_tls = urls.iter().any(|url| url.starts_with("https://"));
    let ca = if has_tls { r#"export HOLM_CA="$holm_dir/ca.pem""# } else { "unset HOLM_CA" };

    format!(
        r#"# The settings of Holm's client commands. Source this file: . ./env.sh
holm_dir=$(CDPATH= cd -- "$(dirname -- "${{BASH_SOURCE:-$0}}")" && pwd)
[ -f "$holm_dir/admin.token" ] || holm_dir={}
export HOLM_ENDPOINT={}
{ca}
export HOLM_TOKEN_FILE="$holm_dir/admin.token"
unset holm_dir
"#,
        shell_path(directory).unwrap_or_default(),
        shell_word(&endpoints.join(",")).unwrap_or_default(),
    )
}
