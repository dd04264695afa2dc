//! `holm keys`: lists, rotates and revokes the keys that encrypt session tokens.

use super::client::{fetch_json, send_request};
use super::{ClientArgs, Failure, Output, print};
use crate::client::ClientRequest;
use axum::http::Method;
use clap::Subcommand;
use holm_runtime::session::{KeyInfo, KeyState};
use serde::Deserialize;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm keys list
  holm keys rotate --endpoint north:7680,south:7680
  holm keys revoke 7";

#[derive(Subcommand)]
pub(super) enum KeysAction {
    /// List the session keys, without the key material
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Create a new key; sessions sealed with the old key stay valid for a grace period
    Rotate,
    /// Revoke a key, which invalidates all sessions sealed with it
    Revoke {
        /// Key number, from `holm keys list`
        key: u32,
    },
}

#[derive(Deserialize)]
struct KeyList {
    keys: Vec<KeyInfo>,
}

#[derive(Deserialize)]
struct RotateResponse {
    key: u32,
}

/// Runs a `holm keys` command.
pub(super) async fn run(client_args: &ClientArgs, action: &KeysAction) -> Result<(), Failure> {
    const PATH: &str = "/v1/session-keys";

    let message = match action {
        KeysAction::List { output: Output::Json } => {
            return print(&send_request(client_args, &ClientRequest::get(PATH)).await?.body);
        }
        KeysAction::List { output: Output::Table } => {
            let list: KeyList = fetch_json(client_args, &ClientRequest::get(PATH)).await?;
            table(&list.keys)
        }
        KeysAction::Rotate => {
            let rotated: RotateResponse =
                fetch_json(client_args, &ClientRequest::idempotent(Method::POST, PATH, "")).await?;
            format!("key {} is now the active key\n", rotated.key)
        }
        KeysAction::Revoke { key } => {
            let request = ClientRequest::idempotent(Method::DELETE, format!("{PATH}/{key}"), "");
            send_request(client_args, &request).await?;
            format!("key {key} is revoked\n")
        }
    };
    print(message.as_bytes())
}

/// Formats the table that `holm keys list` prints.
fn table(keys: &[KeyInfo]) -> String {
    if keys.is_empty() {
        return "no session keys: the first key is created with the first session\n".to_owned();
    }

    let mut table =
        format!("{:>5}  {:8}  {:>10}  {:16}\n", "KEY", "STATE", "INDEX", "UNDER SECRET");
    for key in keys {
        let state = match key.state {
            KeyState::Active => "active",
            KeyState::Retiring => "retiring",
            KeyState::Revoked => "revoked",
        };
        // `key.secret` is only the id of the cluster secret that encrypts this session key.
        let secret = key.secret.as_deref().unwrap_or("-");
        table += &format!("{:>5}  {state:8}  {:>10}  {secret:16}\n", key.key, key.index);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_key_state_and_secret() {
        let key = |key, state, secret: Option<&str>| KeyInfo {
            key,
            state,
            index: 100 + u64::from(key),
            created_ms: 5,
            until_ms: None,
            secret: secret.map(str::to_owned),
        };
        let output = table(&[
            key(1, KeyState::Revoked, None),
            key(2, KeyState::Retiring, Some("0123456789abcdef")),
            key(3, KeyState::Active, Some("0123456789abcdef")),
        ]);
        let expected = "  KEY  STATE          INDEX  UNDER SECRET    \n    \
             1  revoked          101  -               \n    \
             2  retiring         102  0123456789abcdef\n    \
             3  active           103  0123456789abcdef\n";
        assert_eq!(output, expected);
    }
}
