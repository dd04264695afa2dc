//! `holm kv`: reads, writes, lists and watches keys.

mod listing;
mod watch;

use super::client::{NOT_HOLM_ERROR, consistency_query, send_request};
use super::{ClientArgs, Consistency, Failure, Output, print, print_raw};
use crate::server::client::{ClientRequest, ClientResponse, percent_encode};
use crate::server::units::{TTL_MAX, parse_duration};
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use clap::Subcommand;
use listing::list;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use watch::watch;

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
        /// Key name
        key: String,
        /// Value, or - to read it from standard input
        #[arg(allow_negative_numbers = true)]
        value: std::ffi::OsString,
        /// Write only if the key has this revision (0: only if the key does not exist)
        #[arg(long, value_name = "REVISION")]
        expect: Option<u64>,
        /// Delete the key after this time, such as 30s or 2h, unless it is written again
        #[arg(long, value_name = "TIME", value_parser = parse_ttl_ms)]
        ttl: Option<u64>,
    },
    /// Print a key's value
    Get {
        /// Key name
        key: String,
        /// Print the revision instead of the value
        #[arg(long)]
        revision: bool,
        /// Read consistency; local reads the contacted member's state, which may be stale
        #[arg(long, value_enum, default_value = "linearizable")]
        consistency: Consistency,
    },
    /// Delete a key
    Delete {
        /// Key name
        key: String,
        /// Delete only if the key has this revision
        #[arg(long, value_name = "REVISION")]
        expect: Option<u64>,
    },
    /// List keys with their revisions and values
    List {
        /// List only keys that start with this prefix
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// Output format; json prints one object per key, with the value in base64
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
        /// Read consistency; local reads the contacted member's state, which may be stale
        #[arg(long, value_enum, default_value = "linearizable")]
        consistency: Consistency,
    },
    /// List keys, then print each change as it happens
    Watch {
        /// Watch only keys that start with this prefix
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// Output format; json prints one object per change, with the value in base64
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Change several keys atomically, and print the new revision
    Apply {
        /// JSON file with {"expect":{KEY:REVISION},"put":{KEY:{"text":TEXT}},"delete":[KEY]}, or -
        /// for standard input
        file: PathBuf,
    },
}

/// Runs a `holm kv` command. If `courier` (the `--of` flag) names an air-gapped remote cluster,
/// reads use the keys imported from that cluster, and writes are queued for the next export to that
/// cluster.
pub(super) async fn run(
    client_args: &ClientArgs,
    courier: Option<&str>,
    action: &KvAction,
) -> Result<(), Failure> {
    let send_write = |request| async move {
        print_revision(&send_request(client_args, &with_courier(courier, request)).await?)
    };
    match action {
        KvAction::Put { key, value, expect, ttl } => {
            let ttl = ttl.map(|millis| format!("ttl_ms={millis}"));
            send_write(write_request(Method::PUT, key, *expect, ttl, read_value(value)?)).await
        }
        KvAction::Delete { key, expect } => {
            send_write(write_request(Method::DELETE, key, *expect, None, Bytes::new())).await
        }
        KvAction::Apply { file } => {
            let changes = if file.as_os_str() == "-" {
                read_value(file.as_os_str())?
            } else {
                let changes = std::fs::read(file);
                let invalid = |error| {
                    format!(
                        "{} cannot be read: {error}; specify a readable file, or - for standard \
                         input",
                        file.display()
                    )
                };
                changes.map_err(invalid)?.into()
            };
            send_write(ClientRequest::idempotent(Method::POST, "/v1/kv", changes)).await
        }
        KvAction::Get { key, revision, consistency } => {
            let request = ClientRequest::get(format!(
                "/v1/kv/{}{}",
                percent_encode(key),
                consistency_query(*consistency)
            ));
            let response = send_request(client_args, &with_courier(courier, request)).await?;
            if *revision {
                return print_revision(&response);
            }
            print_raw(&response.body)
        }
        KvAction::List { prefix, output, consistency } => {
            list(client_args, courier, prefix, *output, *consistency).await
        }
        KvAction::Watch { prefix, output } => watch(client_args, courier, prefix, *output).await,
    }
}

/// Adds `of=COURIER` to the request if `courier` is given, so that the request targets the
/// air-gapped remote cluster of that name.
fn with_courier(courier: Option<&str>, request: ClientRequest) -> ClientRequest {
    let Some(name) = courier else { return request };
    let separator = if request.path.contains('?') { '&' } else { '?' };
    ClientRequest {
        path: format!("{}{separator}of={}", request.path, percent_encode(name)),
        ..request
    }
}

/// Builds a PUT or DELETE request for one key, with a random idempotency key. `ttl` is a complete
/// `ttl_ms=N` query parameter.
fn write_request(
    method: Method,
    key: &str,
    expect: Option<u64>,
    ttl: Option<String>,
    body: Bytes,
) -> ClientRequest {
    let expect = expect.map(|revision| format!("expect={revision}"));
    let query: Vec<_> = expect.into_iter().chain(ttl).collect();
    let separator = if query.is_empty() { "" } else { "?" };
    ClientRequest::idempotent(
        method,
        format!("/v1/kv/{}{separator}{}", percent_encode(key), query.join("&")),
        body,
    )
}

/// Returns the argument's bytes, or the contents of standard input if the argument is `-`.
fn read_value(argument: &OsStr) -> Result<Bytes, Failure> {
    if argument != "-" {
        return Ok(Bytes::copy_from_slice(argument.as_bytes()));
    }
    Ok(super::input::read_limited("-".as_ref(), crate::server::http::VALUE_BYTES_MAX)?.into())
}

/// Prints the revision from a response. If the write was instead queued for export to an air-gapped
/// remote cluster (status 202), prints the request number.
fn print_revision(response: &ClientResponse) -> Result<(), Failure> {
    if response.status == StatusCode::ACCEPTED {
        let body: serde_json::Value = response.json().ok_or(NOT_HOLM_ERROR)?;
        return print(format!("request {} waits for a courier\n", body["request"]).as_bytes());
    }
    let revision = response.revision.ok_or("the response has no revision")?;
    print(format!("{revision}\n").as_bytes())
}

/// Parses a TTL such as `500ms`, `30s`, `2h` or `7d` into milliseconds, up to 400 days.
fn parse_ttl_ms(text: &str) -> Result<u64, String> {
    let ttl = parse_duration(text, std::time::Duration::from_millis(1)..=TTL_MAX)?;
    Ok(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}
