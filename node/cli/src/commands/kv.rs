//! `holm kv`: reads, writes, lists, watches, exports and imports keys.

pub(super) mod backup;
mod existing;
mod export;
pub(super) mod export_file;
mod import;
mod listing;
mod scan;
mod spool;
mod watch;

use super::client::{NOT_HOLM_ERROR, send_request};
use super::fence::Fence;
use super::input::{name_of, read_limited};
use super::{ClientArgs, Consistency, Failure, Output, print, print_error, print_raw};
use crate::client::{ClientRequest, ClientResponse, percent_encode};
use axum::http::{Method, StatusCode};
use backup::Field;
use bytes::Bytes;
use clap::Subcommand;
use holm_server::http::VALUE_BYTES_MAX;
use holm_server::units::{TTL_MAX, parse_duration};
use holm_text::NotText;
use import::Existing;
use listing::{Fields, list, print_ttl};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use watch::watch;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm kv put greeting hello --expect 0
  holm kv put hosts/7 10.0.0.7 --ttl 30s
  holm kv renew hosts/7 --ttl 30s
  holm kv put motd - < motd.txt
  holm kv get greeting
  holm kv delete greeting
  holm kv delete --prefix hosts/
  holm kv list hosts/
  holm kv watch hosts/ --endpoint north:7680,south:7680
  holm kv apply changes.json
  holm kv export config/ > config.jsonl
  holm kv import config.jsonl
  holm kv export config/ --backup before.backup | holm kv import --keep-existing
  holm kv get config/dns --of harbour

If a value is the name of a flag, such as --help, put -- before the key. If the name of an endpoint
has several addresses, each retry goes to the next one.

A missing key or a failed --expect exits with 5, and an unknown outcome with 6. `holm --help` lists
all exit codes.";

const WATCH_NOTE: &str = "\
If a member fails, the watch continues on another member from --endpoint, after at most 10s. Once it
has started, it waits out any outage, unless you set --timeout.";

const EXPORT_NOTE: &str = r#"The output has a header, the keys with values in base64, and a trailer:
  {"holm_export":1}
  {"key":"config/dns","revision":812,"value":"MTAuMC4wLjI="}
  {"key":"config/lock","revision":829,"value":"Nw==","ttl_ms":27410}
  {"records":2,"revision":830}

A key that changes during the export may appear again, with its new value or with "removed":true.
Applied in order, the records yield the keys at the trailer's revision. The export fails if the
listing is reset, as by a restore, or if keys change faster than the network delivers them.

The command runs in constant memory, and may buffer data in TMPDIR. Only --backup loads the whole
state."#;

const IMPORT_NOTE: &str = "\
The import checks the whole file first, but is not atomic. If it fails, run it again. It writes up
to 128 keys per request, or 64 with --keep-existing, on up to 32 connections at once. So keys are
not written in the file's order. The last record of a key wins, and waits for the earlier ones. The
import runs in constant memory, and may buffer data in TMPDIR. Without --timeout, each request after
the first may take about 50 s, because the link may be thin.

Keys that are marked as removed are deleted, and keys that are not in the file stay unchanged. The
written keys get new revisions, and each TTL counts from the import.

The header and the trailer are optional, but without them, missing lines go unnoticed. A record may
have \"text\" instead of \"value\". The file is in UTF-8, or in UTF-16 with a byte-order mark.";

const DELETE_USAGE: &str = "holm kv delete [OPTIONS] <KEY>
       holm kv delete [OPTIONS] --prefix <PREFIX>
       holm kv delete [OPTIONS] --all";

#[derive(Subcommand)]
pub(super) enum KvAction {
    /// Write a key and print its new revision
    Put {
        /// Key name
        key: String,
        /// Value, or - to read it from standard input
        #[arg(allow_hyphen_values = true)]
        value: std::ffi::OsString,
        /// Write only if the key has this revision (0: only if the key does not exist)
        #[arg(long, value_name = "REVISION")]
        expect: Option<u64>,
        /// Delete the key after this time, such as 30s or 2h, unless it is written again
        #[arg(long, value_name = "TIME", value_parser = parse_ttl_ms)]
        ttl: Option<u64>,
        /// Keep the key's current expiry time instead of making the key permanent
        #[arg(long, conflicts_with = "ttl")]
        keep_ttl: bool,
    },
    /// Restart a key's TTL without changing its value or revision, and print the revision
    Renew {
        /// Key name
        key: String,
        /// New time to live, such as 30s or 2h
        #[arg(long, value_name = "TIME", value_parser = parse_ttl_ms)]
        ttl: u64,
        /// Renew only if the key has this revision
        #[arg(long, value_name = "REVISION")]
        expect: Option<u64>,
    },
    /// Print a key's value
    Get {
        /// Key name
        key: String,
        /// Print the revision instead of the value
        #[arg(long)]
        revision: bool,
        /// Print the remaining TTL instead of the value, such as 29500ms, or none
        #[arg(long, conflicts_with = "revision")]
        ttl: bool,
        /// Read this backup file instead of the cluster
        #[arg(long, value_name = "FILE", conflicts_with = "consistency")]
        backup: Option<PathBuf>,
        #[command(flatten)]
        consistency: Consistency,
    },
    /// Delete a key, or all keys with a prefix
    #[command(override_usage = DELETE_USAGE)]
    Delete {
        /// Key name, or the prefix with --prefix
        #[arg(required_unless_present = "all")]
        key: Option<String>,
        /// Delete only if the key has this revision
        #[arg(long, value_name = "REVISION")]
        expect: Option<u64>,
        /// Atomically delete all keys that start with the given prefix
        #[arg(long, conflicts_with = "expect")]
        prefix: bool,
        /// Atomically delete all keys
        #[arg(long, conflicts_with_all = ["key", "expect", "prefix"])]
        all: bool,
    },
    /// List keys with their revisions and values
    List {
        /// List only keys that start with this prefix
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// Print only the names; json omits the values
        #[arg(long)]
        keys_only: bool,
        /// Output format; json prints one object per key, with the value in base64
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
        #[command(flatten)]
        consistency: Consistency,
    },
    /// List keys, then print each change as it happens
    #[command(after_help = WATCH_NOTE)]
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
        /// for standard input; "delete_prefixes":[PREFIX] deletes keys by prefix
        file: PathBuf,
        /// Allow the empty prefix in delete_prefixes, which deletes all keys
        #[arg(long)]
        all: bool,
    },
    /// Print keys with their values and TTLs as JSON Lines, for `holm kv import`
    #[command(after_help = EXPORT_NOTE)]
    Export {
        /// Export only keys that start with this prefix
        prefix: Option<String>,
        /// Read this backup file instead of the cluster
        #[arg(long, value_name = "FILE", conflicts_with = "consistency")]
        backup: Option<PathBuf>,
        #[command(flatten)]
        consistency: Consistency,
    },
    /// Write the keys of an export, overwriting keys of the same name
    #[command(after_help = IMPORT_NOTE)]
    Import {
        /// Output of `holm kv export` or `holm kv list -o json`, or - for standard input
        #[arg(default_value = "-")]
        file: PathBuf,
        /// Write only the keys that do not exist, and delete none
        #[arg(long)]
        keep_existing: bool,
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
    let fence = Fence::from_env();
    let send = |request| fence.send(client_args, with_courier(courier, request));

    check_arguments(courier, action)?;
    match action {
        KvAction::Put { key, value, expect, ttl, keep_ttl } => {
            let params = [("expect", *expect), ("ttl_ms", *ttl)];
            let request = write_request(Method::PUT, key, &params, read_value(value)?);
            let request = with_param(request, "keep_ttl", keep_ttl.then_some("true"));
            print_revision(&send(request).await?)
        }
        KvAction::Renew { key, ttl, expect } => {
            let params = [("expect", *expect), ("ttl_ms", Some(*ttl))];
            print_revision(&send(write_request(Method::PATCH, key, &params, Bytes::new())).await?)
        }
        KvAction::Delete { key: Some(key), expect, prefix: false, .. } => {
            let request = write_request(Method::DELETE, key, &[("expect", *expect)], Bytes::new());
            print_revision(&send(request).await?)
        }
        KvAction::Delete { key: prefix, .. } => {
            print_deleted(&send(prefix_deletion(prefix.as_deref())?).await?)
        }
        KvAction::Apply { file, all } => {
            let request = ClientRequest::idempotent(Method::POST, "/v1/kv", read_changes(file)?);
            let response = send(with_param(request, "all", all.then_some("true"))).await?;
            print_warning(&response);
            print_revision(&response)
        }
        KvAction::Get { key, backup: Some(file), revision: true, .. } => {
            backup::get(file, key, Field::Revision)
        }
        KvAction::Get { key, backup: Some(file), ttl, .. } => {
            backup::get(file, key, if *ttl { Field::Ttl } else { Field::Value })
        }
        KvAction::Export { prefix, backup: Some(file), .. } => {
            backup::export(file, prefix.as_deref().unwrap_or_default())
        }
        KvAction::Get { key, ttl: true, consistency, .. } => {
            print_ttl(client_args, courier, key, *consistency).await
        }
        KvAction::Get { key, revision, consistency, .. } => {
            let request = consistency.read(format!("/v1/kv/{}", percent_encode(key)));
            let request = with_courier(courier, request);
            let response = send_request(client_args, &request).await?;
            if *revision { print_revision(&response) } else { print_raw(&response.body) }
        }
        KvAction::List { prefix, keys_only, output, consistency } => {
            let fields = if *keys_only { Fields::Keys } else { Fields::All };
            list(client_args, courier, prefix, *output, fields, *consistency).await
        }
        KvAction::Watch { prefix, output } => watch(client_args, courier, prefix, *output).await,
        KvAction::Export { prefix, consistency, .. } => {
            let prefix = prefix.as_deref().unwrap_or_default();
            export::export(client_args, courier, prefix, *consistency).await
        }
        KvAction::Import { file, keep_existing } => {
            let existing = if *keep_existing { Existing::Keep } else { Existing::Overwrite };
            import::import(client_args, &fence, file, existing).await
        }
    }
}

/// Refuses an empty key or prefix, and the actions that can't work through a `courier`.
fn check_arguments(courier: Option<&str>, action: &KvAction) -> Result<(), Failure> {
    match action {
        KvAction::Put { key, .. }
        | KvAction::Renew { key, .. }
        | KvAction::Get { key, .. }
        | KvAction::Delete { key: Some(key), prefix: false, .. }
            if key.is_empty() =>
        {
            Err("the key is empty; specify a key of at least one byte".into())
        }
        // An unset shell variable must not copy all keys to a file or another cluster.
        KvAction::Export { prefix: Some(prefix), .. } if prefix.is_empty() => {
            Err(Failure::usage("the prefix is empty; omit it to export all keys"))
        }
        _ if courier.is_none() => Ok(()),
        KvAction::Get { backup: Some(_), .. } | KvAction::Export { backup: Some(_), .. } => {
            Err(Failure::usage("--backup reads only the cluster's own keys; omit --of"))
        }
        KvAction::Import { .. } => Err(Failure::usage(
            "import can't write to a remote cluster; omit --of, or use `holm kv apply --of`",
        )),
        _ => Ok(()),
    }
}

/// Adds `of=COURIER` to the request if `courier` is given, so that the request targets the
/// air-gapped remote cluster of that name.
fn with_courier(courier: Option<&str>, request: ClientRequest) -> ClientRequest {
    with_param(request, "of", courier)
}

/// Adds a query parameter to the request if `value` is given.
pub(super) fn with_param(request: ClientRequest, name: &str, value: Option<&str>) -> ClientRequest {
    let Some(value) = value else { return request };
    let separator = if request.path.contains('?') { '&' } else { '?' };
    let path = format!("{}{separator}{name}={}", request.path, percent_encode(value));
    ClientRequest { path, ..request }
}

/// Builds a request that changes one key, with a random idempotency key. Query parameters without a
/// value are omitted.
fn write_request(
    method: Method,
    key: &str,
    params: &[(&str, Option<u64>)],
    body: Bytes,
) -> ClientRequest {
    let mut request =
        ClientRequest::idempotent(method, format!("/v1/kv/{}", percent_encode(key)), body);
    for (name, value) in params {
        request = with_param(request, name, value.map(|value| value.to_string()).as_deref());
    }
    request
}

/// Builds a request that deletes the keys with `prefix`, or all keys if `prefix` is `None`.
fn prefix_deletion(prefix: Option<&str>) -> Result<ClientRequest, Failure> {
    let request = ClientRequest::idempotent(Method::DELETE, "/v1/kv", Bytes::new());
    match prefix {
        Some("") => Err(Failure::usage("the prefix is empty; use --all alone to delete all keys")),
        Some(_) => Ok(with_param(request, "prefix", prefix)),
        None => Ok(with_param(request, "all", Some("true"))),
    }
}

/// Prints the `warning` field of a response to standard error, if there is one.
fn print_warning(response: &ClientResponse) {
    let body: serde_json::Value = response.json().unwrap_or_default();
    if let Some(warning) = body["warning"].as_str() {
        print_error(warning);
    }
}

fn print_deleted(response: &ClientResponse) -> Result<(), Failure> {
    let body: serde_json::Value = response.json().unwrap_or_default();
    let count = body["deleted"].as_u64().ok_or(NOT_HOLM_ERROR)?;
    print(format!("deleted {count} key{}\n", if count == 1 { "" } else { "s" }).as_bytes())
}

/// Reads the file of `holm kv apply`, and converts it to UTF-8.
fn read_changes(path: &Path) -> Result<String, Failure> {
    let hint = "specify a transaction file, or - for standard input; for an export, use \
                `holm kv import`";
    // In UTF-16, the largest request body takes twice as many bytes, plus a byte order mark.
    let bytes = read_limited(path, 2 * VALUE_BYTES_MAX + 2)
        .map_err(|Failure { message, .. }| format!("{message}; {hint}"))?;

    if export_file::is_export(&bytes) {
        return Err("the input is a list of keys, not a transaction; use `holm kv import`".into());
    }
    let text = holm_text::decode(&bytes);
    Ok(text.map_err(|error| format!("{}: {error}; {}", name_of(path), NotText::HINT))?)
}

/// Returns the argument's bytes, or the contents of standard input if the argument is `-`.
fn read_value(argument: &OsStr) -> Result<Bytes, Failure> {
    if argument != "-" {
        return Ok(Bytes::copy_from_slice(argument.as_encoded_bytes()));
    }
    Ok(read_limited("-".as_ref(), VALUE_BYTES_MAX)?.into())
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
