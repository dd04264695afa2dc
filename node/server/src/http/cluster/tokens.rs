//! The handler of `DELETE /v1/tokens/{name}`, which revokes access tokens on all data members.

use crate::http::headers::CommonHeaders;
use crate::http::input::{BodyInput, PathInput};
use crate::http::{App, NAME_BYTES_MAX, input};
use crate::web::access::{Token, TokenHash};
use crate::web::response::{Problem, json_response};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_runtime::handle::{
    Handle, NamedTokens, REVOKED_TOKENS_MAX, RevocationReply, client_token,
};
use serde_json::json;
use std::collections::BTreeSet;

/// Handles `DELETE /v1/tokens/{name}`: revokes the tokens with this name, or with this hash.
pub(crate) async fn revoke(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let node = app.node_with_timeout(input::check_revocation(query.as_deref(), &headers, body)?);

    let NamedTokens { hashes, unchecked } = select(&node, &name).await?;
    check_caller_remains(&app, &hashes)?;

    let revoked: Vec<_> = hashes.iter().map(TokenHash::to_string).collect();
    match node.revoke_tokens(hashes).await.map_err(|error| Problem::from_write_error(&error))? {
        RevocationReply::Revoked => Ok(json_response(
            StatusCode::OK,
            &json!({ "revoked": revoked, "unchecked": unchecked }),
        )),
        RevocationReply::Full => Err(refusal(
            &format!("the cluster has reached its limit of {REVOKED_TOKENS_MAX} revoked tokens"),
            "remove the token from every member's configuration file, and reload",
        )),
    }
}

/// Returns the tokens with this `name`, or with this hash, which is longer than any name.
async fn select(node: &Handle, name: &str) -> Result<NamedTokens, Problem> {
    // The error for an unknown name would repeat the secret.
    if name.parse::<Token>().is_ok() {
        return Err(Problem::bad_request("this is a token", "give its name or its hash"));
    }

    let tokens = node.find_tokens(name).await.map_err(|error| Problem::from_read_error(&error))?;
    if let Ok(hash) = name.parse::<TokenHash>() {
        return select_hash(node, hash, tokens);
    }
    if tokens.hashes.is_empty() {
        return Err(unknown_name_error(name, &tokens.unchecked));
    }
    Ok(tokens)
}

/// Selects `hash`, unless the members' reports, `found`, prove that it belongs to no token. The
/// result has unchecked members only if no other member knows the hash.
fn select_hash(node: &Handle, hash: TokenHash, found: NamedTokens) -> Result<NamedTokens, Problem> {
    let hashes = [hash].into();
    if found.hashes.contains(&hash) || node.system().is_token_revoked(&hash) {
        return Ok(NamedTokens { hashes, unchecked: Vec::new() });
    }

    if found.unchecked.is_empty() {
        let detail = format!("no member lists a token with the hash `{hash}`");
        let hint = "copy the hash from [[tokens]], or give the token's name instead";
        return Err(Problem::new(StatusCode::NOT_FOUND, "no such token", detail, hint));
    }
    Ok(NamedTokens { hashes, unchecked: found.unchecked })
}

/// Fails unless the request comes with an admin token that it does not revoke.
///
/// The log refuses the request if that token is revoked first. So an admin token always remains,
/// even if two tokens revoke each other.
fn check_caller_remains(app: &App, tokens: &BTreeSet<TokenHash>) -> Result<(), Problem> {
    let Some(caller) = client_token().filter(|_| app.gate.requires_token()) else {
        return Err(refusal(
            "this member has no tokens, so it can't tell whether an admin token would remain",
            "send the request with an admin token, to a member that lists it",
        ));
    };

    if tokens.contains(&caller) {
        return Err(refusal(
            "a token can't revoke itself, because it may be the last admin token",
            "use an admin token with another name; `holm token new` creates one",
        ));
    }
    Ok(())
}

fn refusal(detail: &str, hint: &str) -> Problem {
    Problem::new(StatusCode::CONFLICT, "refused", detail, hint)
}

fn unknown_name_error(name: &str, unchecked: &[u64]) -> Problem {
    let mut detail = format!("no member lists a token named `{name}`");
    for id in unchecked {
        detail += &format!(", but member {id} did not report its tokens");
    }

    let hint = "check the names in [[tokens]], or give the token's hash instead";
    Problem::new(StatusCode::NOT_FOUND, "no such token", detail, hint)
}
