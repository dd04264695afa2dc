//! `holm token`: creates and revokes access tokens for the HTTP API.

use super::client::{NOT_HOLM_ERROR, check_status};
use super::{ClientArgs, Failure, block_on, print, print_error};
use crate::client::{ClientRequest, percent_encode};
use axum::http::Method;
use clap::{Args, Subcommand};
use holm_runtime::config::access_settings::token_entry;
use holm_server::setup::write_new;
use holm_server::web::access::{Grant, InvalidGrant, Token, TokenHash, TokenRole};
use holm_server::web::response::NO_ROUTE_ERROR;
use serde::Deserialize;
use std::path::PathBuf;
use zeroize::Zeroizing;

const NAME_BYTES_MAX: usize = 64;
const NEXT_STEP: &str = "\
Now remove the token's entry from every member's configuration file, because a restore forgets the
revocations that were made after its backup.
";

#[derive(Subcommand)]
pub(super) enum TokenAction {
    /// Create a token, and print its entry for the members' configuration files
    #[command(after_help = EXAMPLES)]
    New(NewArgs),
    /// Revoke a token on all members, permanently
    #[command(after_help = REVOKE_EXAMPLES)]
    Revoke(Box<RevokeArgs>),
}

#[derive(Args)]
pub(super) struct RevokeArgs {
    /// Name of the token in the members' configuration files, or its hash
    #[arg(value_name = "NAME", value_parser = parse_name_or_hash)]
    name: String,
    #[command(flatten)]
    client_args: ClientArgs,
}

#[derive(Deserialize)]
struct Revocation {
    /// The hashes of the revoked tokens.
    revoked: Vec<String>,
    /// The members that did not report their tokens.
    unchecked: Vec<u64>,
}

#[derive(Args)]
pub(super) struct NewArgs {
    /// Name of the token's holder: 1 to 64 visible ASCII characters
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    name: String,
    /// Role to grant
    #[arg(long, value_enum)]
    role: TokenRole,
    /// Limit a read or write token to the keys, counters and claims that start with this prefix;
    /// repeat the flag for several prefixes
    #[arg(long, alias = "prefixes", value_name = "PREFIX", value_parser = parse_prefix)]
    prefix: Option<Vec<String>>,
    /// Limit a courier token to this courier; repeat the flag for several couriers
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    courier: Option<Vec<String>>,
    /// Write the token to this new file, readable only by its owner, instead of printing it
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

const EXAMPLES: &str = "\
Examples:
  holm token new --name alice --role write --out alice.token
  holm counter add orders --token-file alice.token
  holm token new --name billing --role write --prefix billing/ --out billing.token
  holm token new --name diode --role courier --courier office --out courier.token

Append the printed entry to each member's configuration file. The entry holds only the token's hash;
the token itself is shown once.";

const REVOKE_EXAMPLES: &str = "\
Examples:
  holm token revoke alice
  holm token revoke admin --token-file new-admin.token

This needs an admin token other than the revoked one. Afterwards, remove the token's entry from the
members' configuration files, or replace it with a new token under the same name.";

/// Runs a `holm token` command.
pub(super) fn run(action: &TokenAction) -> Result<(), Failure> {
    match action {
        TokenAction::New(args) => create(args),
        TokenAction::Revoke(args) => block_on(revoke(args)),
    }
}

/// Revokes the tokens with a name, and prints their hashes.
async fn revoke(RevokeArgs { name, client_args }: &RevokeArgs) -> Result<(), Failure> {
    let path = format!("/v1/tokens/{}", percent_encode(name));
    let request = ClientRequest::idempotent(Method::DELETE, path, "");
    let response = client_args.send(&request).await?;
    if response.problem().is_some_and(|problem| problem.error == NO_ROUTE_ERROR) {
        let hint = "upgrade all members to 0.2.0, or check the path of --endpoint";
        return Err(format!("this member can't revoke tokens; {hint}").into());
    }

    let Revocation { revoked, unchecked } = check_status(response)?.json().ok_or(NOT_HOLM_ERROR)?;
    for hash in revoked {
        print(format!("{hash} is revoked on all members\n").as_bytes())?;
    }
    print(NEXT_STEP.as_bytes())?;

    let hint = if name.parse::<TokenHash>().is_ok() {
        "no other member lists this hash, so compare it with that member's file".to_owned()
    } else {
        format!("if its file has another hash for `{name}`, revoke that hash too")
    };
    for id in unchecked {
        print_error(&format!("member {id} did not report its tokens; {hint}"));
    }
    Ok(())
}

/// Generates a token, prints it or writes it to `--out`, and prints its `[[tokens]]` entry.
fn create(NewArgs { name, role, prefix, courier, out }: &NewArgs) -> Result<(), Failure> {
    let grant = Grant::new(*role, prefix.clone(), courier.clone());
    let grant = grant.map_err(|InvalidGrant { problem, hint }| format!("{problem}; {hint}"))?;

    let token = Token::generate();
    let token =
        token.map_err(|error| format!("can't get random bytes from the system: {error}"))?;

    let entry = token_entry(&grant.to_file_token(name, token.hash()));

    // Other programs, such as curl and Prometheus, send the whole file as the token.
    let token_text = Zeroizing::new(format!("{}\n", token.reveal()));

    match out {
        Some(path) => {
            // An interruption must not leave a temporary file with secrets behind.
            crate::interrupt::defer();
            write_new(path, token_text.as_bytes())?;
            print(entry.as_bytes())
        }
        None => {
            let comment = format!("# The access token of {name}. Keep it secret.");
            print(Zeroizing::new(format!("{comment}\n{}\n{entry}", *token_text)).as_bytes())
        }
    }
}

/// Rejects a comma. Splitting there could grant more than intended, and not splitting would
/// silently grant nothing.
fn parse_prefix(text: &str) -> Result<String, String> {
    if text.contains(',') {
        let hint = "repeat --prefix for several prefixes, or add a prefix that contains a comma \
                    to the printed entry";
        return Err(hint.into());
    }
    Ok(text.into())
}

fn parse_name_or_hash(text: &str) -> Result<String, String> {
    if text.parse::<TokenHash>().is_ok() {
        return Ok(text.into());
    }
    parse_name(text).map_err(|expected| format!("{expected}, or a token's hash (holm-hash-…)"))
}

fn parse_name(text: &str) -> Result<String, String> {
    let is_visible = text.bytes().all(|byte| byte.is_ascii_graphic());
    if (1..=NAME_BYTES_MAX).contains(&text.len()) && is_visible {
        return Ok(text.into());
    }
    Err(format!("expected 1 to {NAME_BYTES_MAX} visible ASCII characters"))
}
