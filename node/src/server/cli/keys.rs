//! `holm keys`: lists, rotates and revokes the keys that seal sessions.

use super::client::{request, request_json};
use super::{ClientArgs, Failure, Output, print};
use crate::server::client::Ask;
use crate::session::{KeyInfo, KeyState};
use axum::http::Method;
use clap::Subcommand;
use serde::Deserialize;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm keys list
  holm keys rotate --endpoint north:7680,south:7680
  holm keys revoke 7";

#[derive(Subcommand)]
pub(super) enum KeysAction {
    /// List the keys by number, without their secret part
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Make a new key; sessions sealed with the old one are valid until its grace ends
    Rotate,
    /// Revoke a key: sessions sealed with it are refused
    Revoke {
        /// Number of the key, from `holm keys list`
        key: u32,
    },
}

#[derive(Deserialize)]
struct KeyList {
    keys: Vec<KeyInfo>,
}

#[derive(Deserialize)]
struct Rotated {
    key: u32,
}

/// Runs a `holm keys` command.
pub(super) async fn run(at: &ClientArgs, action: &KeysAction) -> Result<(), Failure> {
    const PATH: &str = "/v1/session-keys";
    let done = match action {
        KeysAction::List { output: Output::Json } => {
            return print(&request(at, &Ask::get(PATH)).await?.body);
        }
        KeysAction::List { output: Output::Table } => {
            let listed: KeyList = request_json(at, &Ask::get(PATH)).await?;
            table(&listed.keys)
        }
        KeysAction::Rotate => {
            let rotated: Rotated = request_json(at, &Ask::once(Method::POST, PATH, "")).await?;
            format!("key {} seals from now on\n", rotated.key)
        }
        KeysAction::Revoke { key } => {
            request(at, &Ask::once(Method::DELETE, format!("{PATH}/{key}"), "")).await?;
            format!("key {key} is revoked\n")
        }
    };
    print(done.as_bytes())
}

fn table(keys: &[KeyInfo]) -> String {
    if keys.is_empty() {
        return "no session has been asked for yet, so there is no key\n".to_owned();
    }
    let mut table =
        format!("{:>5}  {:8}  {:>10}  {:16}\n", "KEY", "STATE", "INDEX", "UNDER SECRET");
    for key in keys {
        let state = match key.state {
            KeyState::Active => "active",
            KeyState::Retiring => "retiring",
            KeyState::Revoked => "revoked",
        };
        let secret = key.secret.as_deref().unwrap_or("-");
        table += &format!("{:>5}  {state:8}  {:>10}  {secret:16}\n", key.key, key.index);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_listed_with_their_state_and_secret() {
        let key = |key, state, secret: Option<&str>| KeyInfo {
            key,
            state,
            index: 100 + u64::from(key),
            created_ms: 5,
            until_ms: None,
            secret: secret.map(str::to_owned),
        };
        let shown = table(&[
            key(1, KeyState::Revoked, None),
            key(2, KeyState::Retiring, Some("0123456789abcdef")),
            key(3, KeyState::Active, Some("0123456789abcdef")),
        ]);
        let expected = "  KEY  STATE          INDEX  UNDER SECRET    \n    \
             1  revoked          101  -               \n    \
             2  retiring         102  0123456789abcdef\n    \
             3  active           103  0123456789abcdef\n";
        assert_eq!(shown, expected);
    }
}
