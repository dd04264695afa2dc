//! Gives new members a token, because a member without one refuses to start.
//!
//! The token is stored beside the member's `holm.toml`, where the `holm` command finds it.

use crate::cluster::topology::{FileError, Topology};
use crate::config::secrets::read_private_file;
use crate::config::setup::{
    CONFIG, Setup, replace_private_file, sync_directory, toml_string, write_private_file,
};
use crate::config::token::Token;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use zeroize::Zeroizing;

/// The name of the file with a token that has the role `admin`.
pub const ADMIN_TOKEN: &str = "admin.token";
/// The setting with which a member serves everyone.
pub const AUTH_OFF_TOML: &str = "auth = \"off\"\n";
/// The comment above the `[[tokens]]` entries. A later key would belong to the last entry.
pub(super) const TOKENS_HEADER: &str = "\n# Other settings go above the first [[tokens]].\n";

/// Creates the tokens of the new cluster in `directory`, and returns that of the data members.
pub fn add_admin_tokens(directory: &Path, topology: &Topology) -> io::Result<Token> {
    let token = Token::generate()?;
    for member in topology.members.iter().filter(|member| !member.is_witness()) {
        let member_directory = Setup::member_directory(directory, member.id);
        save_token(&member_directory, &token)?;
        append_settings(&member_directory, &admin_entry("admin", &token))?;
    }

    add_witness_token(directory, topology)?;
    Ok(token)
}

/// Gives the witness, if there is one, its own token. That of the data members would reveal the
/// data to it.
pub fn add_witness_token(directory: &Path, topology: &Topology) -> io::Result<()> {
    let Some(witness) = topology.witness() else { return Ok(()) };
    let member_directory = Setup::member_directory(directory, witness.id);

    let token = Token::generate()?;
    save_token(&member_directory, &token)?;
    append_settings(&member_directory, &admin_entry("witness", &token))
}

/// Returns the token in a joining member's directory, and creates it if there is none.
pub(super) fn load_or_create_token(directory: &Path) -> Result<Token, FileError> {
    let path = directory.join(ADMIN_TOKEN);
    let to_error = |problem: String| FileError::new("", problem, "").in_file(&path);
    if path.exists() {
        return read_private_file("", &path, "move it aside")?.trim().parse().map_err(to_error);
    }

    let token = Token::generate().map_err(|error| to_error(error.to_string()))?;
    replace_private_file(&path, &file_text(&token))?;
    Ok(token)
}

/// Durably writes `token` to a new private file in `directory`.
pub fn save_token(directory: &Path, token: &Token) -> io::Result<()> {
    write_private_file(&directory.join(ADMIN_TOKEN), &file_text(token))?;
    sync_directory(directory)
}

/// The file has no comment, because curl and Prometheus send all of it.
fn file_text(token: &Token) -> Zeroizing<String> {
    Zeroizing::new([token.reveal(), "\n"].concat())
}

/// Returns the end of a `holm.toml` whose only token is `token`.
#[must_use]
pub fn admin_entry(name: &str, token: &Token) -> String {
    let name = toml_string(name);
    let hash = token.hash();
    format!("{TOKENS_HEADER}[[tokens]]\nname = {name}\nrole = \"admin\"\nhash = \"{hash}\"\n")
}

/// Durably appends `text` to the `holm.toml` in a member's directory.
pub fn append_settings(member_directory: &Path, text: &str) -> io::Result<()> {
    let mut config = File::options().append(true).open(member_directory.join(CONFIG))?;
    config.write_all(text.as_bytes())?;
    config.sync_all()
}
