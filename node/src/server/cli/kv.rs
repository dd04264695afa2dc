//! `holm kv`: reads, writes, lists and watches keys.

mod copied;
mod watch;

use super::client::{NOT_HOLM, query, request, request_json};
use super::{ClientArgs, Consistency, Failure, Output, print, scaled};
use crate::server::client::{Answer, Ask, encoded};
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use clap::Subcommand;
use copied::{Changes, Copied, lines};
use std::ffi::OsStr;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm kv put greeting hello --expect 0
  holm kv put hosts/7 10.0.0.7 --ttl 30s
  holm kv put motd - < motd.txt
  holm kv get greeting
  holm kv delete greeting
  holm kv list hosts/
  holm kv watch hosts/ --endpoint north:7680,south:7680
  holm kv apply changes.json
  holm kv get config/dns --of harbour";

#[derive(Subcommand)]
pub(super) enum KvAction {
    /// Write a key and print its new revision
    Put {
        /// The key
        key: String,
        /// The value; - reads it from standard input
        #[arg(allow_negative_numbers = true)]
        value: std::ffi::OsString,
        /// Write only if the key has this revision (0: only if it does not exist)
        #[arg(long, value_name = "REVISION")]
        expect: Option<u64>,
        /// Remove the key after this time, such as 30s or 2h, unless it is written again
        #[arg(long, value_name = "TIME", value_parser = lifetime)]
        ttl: Option<u64>,
    },
    /// Print a key's value
    Get {
        /// The key
        key: String,
        /// Print the revision instead
        #[arg(long)]
        revision: bool,
        /// How to read; local reads the asked member's own state, however old
        #[arg(long, value_enum, default_value = "linearizable")]
        consistency: Consistency,
    },
    /// Remove a key
    Delete {
        /// The key
        key: String,
        /// Remove only if the key has this revision
        #[arg(long, value_name = "REVISION")]
        expect: Option<u64>,
    },
    /// List keys with their revisions and values
    List {
        /// Only those that begin with this
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// A table, or a JSON object for each key, with the value in base64
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
        /// How to read; local reads the asked member's own state, however old
        #[arg(long, value_enum, default_value = "linearizable")]
        consistency: Consistency,
    },
    /// List keys, and then print each change as it happens
    Watch {
        /// Only those that begin with this
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// Text, or a JSON object for each change, with the value in base64
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Change several keys, or none, and print the new revision
    Apply {
        /// A file with {"expect":{KEY:REVISION},"put":{KEY:{"text":TEXT}},"delete":[KEY]}; - reads
        /// it from standard input
        file: PathBuf,
    },
}

/// Runs a `holm kv` command.
pub(super) async fn run(
    at: &ClientArgs,
    of: Option<&str>,
    action: &KvAction,
) -> Result<(), Failure> {
    let change = |ask| async move { print_revision(&request(at, &of_courier(of, ask)).await?) };
    match action {
        KvAction::Put { key, value, expect, ttl } => {
            let ttl = ttl.map(|millis| format!("ttl_ms={millis}"));
            change(write(Method::PUT, key, *expect, ttl, input(value)?)).await
        }
        KvAction::Delete { key, expect } => {
            change(write(Method::DELETE, key, *expect, None, Bytes::new())).await
        }
        KvAction::Apply { file } => {
            let changes = if file.as_os_str() == "-" {
                input(file.as_os_str())?
            } else {
                let changes = std::fs::read(file);
                let wrong = |error| {
                    format!(
                        "{} can't be read: {error}; name a readable file, or - for standard input",
                        file.display()
                    )
                };
                changes.map_err(wrong)?.into()
            };
            change(Ask::once(Method::POST, "/v1/kv", changes)).await
        }
        KvAction::Get { key, revision, consistency } => {
            let ask = Ask::get(format!("/v1/kv/{}{}", encoded(key), query(*consistency)));
            let answer = request(at, &of_courier(of, ask)).await?;
            if *revision {
                return print_revision(&answer);
            }
            print(&answer.body)?;
            // Only a terminal gets a line break after the value.
            if std::io::stdout().is_terminal() && !answer.body.ends_with(b"\n") {
                print(b"\n")?;
            }
            Ok(())
        }
        KvAction::List { prefix, output, consistency } => {
            list(at, of, prefix, *output, *consistency).await
        }
        KvAction::Watch { prefix, output } => watch::run(at, of, prefix, *output).await,
    }
}

async fn list(
    at: &ClientArgs,
    of: Option<&str>,
    prefix: &str,
    output: Output,
    consistency: Consistency,
) -> Result<(), Failure> {
    let consistency = query(consistency).replace('?', "&");
    let mut copied = Copied::default();
    loop {
        let ask = Ask::get(format!("{}{consistency}", copied.next(prefix)));
        let page: Changes = request_json(at, &of_courier(of, ask)).await?;
        let more = page.more;
        copied.take(page);
        if !more {
            return print(lines(copied.keys(), output)?.as_bytes());
        }
    }
}

/// The same request for the keys of a courier's other side, if one is named.
fn of_courier(of: Option<&str>, ask: Ask) -> Ask {
    let Some(name) = of else { return ask };
    let mark = if ask.path.contains('?') { '&' } else { '?' };
    Ask { path: format!("{}{mark}of={}", ask.path, encoded(name)), ..ask }
}

fn write(method: Method, key: &str, expect: Option<u64>, ttl: Option<String>, body: Bytes) -> Ask {
    let expect = expect.map(|revision| format!("expect={revision}"));
    let query: Vec<_> = expect.into_iter().chain(ttl).collect();
    let mark = if query.is_empty() { "" } else { "?" };
    Ask::once(method, format!("/v1/kv/{}{mark}{}", encoded(key), query.join("&")), body)
}

/// The argument itself, or standard input if it is `-`.
fn input(argument: &OsStr) -> Result<Bytes, Failure> {
    if argument != "-" {
        return Ok(Bytes::copy_from_slice(argument.as_bytes()));
    }
    let mut value = Vec::new();
    let read = std::io::stdin().read_to_end(&mut value);
    read.map_err(|error| format!("standard input can't be read: {error}"))?;
    Ok(value.into())
}

fn print_revision(answer: &Answer) -> Result<(), Failure> {
    if answer.status == StatusCode::ACCEPTED {
        let waits: serde_json::Value = answer.json().ok_or(NOT_HOLM)?;
        return print(format!("request {} waits for a courier\n", waits["request"]).as_bytes());
    }
    let revision = answer.revision.ok_or("the answer has no revision")?;
    print(format!("{revision}\n").as_bytes())
}

/// `30s`, `500ms`, `2h` or `7d` in milliseconds; at most 400 days.
fn lifetime(text: &str) -> Result<u64, String> {
    const DAY: u64 = 86_400_000;
    let units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", DAY)];
    let wrong = || "write a time from 1ms to 400d, such as 30s or 2h".to_owned();
    scaled(text, &units, 400 * DAY).ok_or_else(wrong)
}
