//! `holm courier`: the subcommands, the list of couriers, and the formatting that they share.
//!
//! A courier connects this cluster to an air-gapped remote cluster through bundle files, which are
//! exported on one side and imported on the other.

mod export;
mod import;
pub(super) mod inspect;
mod leftovers;
mod policy;
mod requests;
mod upload;

use super::client::{fetch_json, send_request};
use super::{
    ClientArgs, Consistency, Failure, Output, print, print_error, print_output, table_cell,
};
use crate::client::{ClientRequest, percent_encode};
use axum::http::Method;
use clap::{Args, Subcommand};
use holm_runtime::cluster::duration::format_duration;
use holm_runtime::courier::{CLOCK_SKEW_MS_MAX, Manifest, Summary};
use holm_server::file::secrets;
use holm_server::http::store::couriers::details::CourierDetails;
use holm_server::http::store::couriers::now_ms;
use holm_server::terminal::align_columns;
use holm_transport::{KeyPair, PublicKey};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm keygen --out courier.key    # once on each side; prints the public key
  holm courier add plant --key holm-public-… --gives config/ --accepts orders/
  holm courier export plant /media/stick
  holm courier import /media/stick
  holm kv put orders/7 pump --of harbour
  holm courier answer harbour 1
  holm courier requests harbour --refused
  holm courier rekey plant --key holm-public-…";

#[derive(Subcommand)]
pub(super) enum CourierAction {
    /// Register a remote cluster, and the key prefixes it may read and write
    Add(policy::AddArgs),
    /// Replace a remote cluster's public key; keeps the prefixes, imported keys and requests
    Rekey {
        /// Courier name
        name: String,
        /// New public key of the remote cluster
        #[arg(long)]
        key: PublicKey,
    },
    /// Print this cluster's public key, from its private key file
    Key(KeyArgs),
    /// Show each courier's replication progress and pending requests
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
        #[command(flatten)]
        consistency: Consistency,
    },
    /// Remove a courier, including its imported keys and responses
    Remove {
        /// Courier name
        name: String,
        /// Discard pending requests; requests already exported may still take effect
        #[arg(long)]
        force: bool,
    },
    /// Export a bundle for the remote cluster to a directory
    Export(export::ExportArgs),
    /// Import the bundles addressed to this cluster from a directory or file
    Import(import::ImportArgs),
    /// List the requests to a remote cluster, with their keys and outcomes
    Requests(requests::RequestsArgs),
    /// Print the response to a remote request; exits with 5 if it was refused, and 6 if unknown
    Answer {
        /// Courier name
        name: String,
        /// Request number, as printed by `holm kv put --of`
        request: u64,
    },
}

const KEY_FILE: &str = "courier.key";

#[derive(Args)]
pub(super) struct KeyArgs {
    /// This cluster's private key file; must be readable only by its owner [default: courier.key]
    #[arg(long, env = "HOLM_COURIER_KEY_FILE", value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl KeyArgs {
    /// Reads this cluster's courier key pair from `--key-file`, or from `courier.key` by default.
    fn read(&self) -> Result<KeyPair, Failure> {
        let path = self.key_file.as_deref().unwrap_or(Path::new(KEY_FILE));
        Ok(secrets::load_key_pair(
            "--key-file",
            path,
            "specify the file created by `holm keygen --out`",
        )?)
    }

    /// Reads the key pair, or returns `None` if `--key-file` is not set and the default file does
    /// not exist.
    fn read_if_present(&self) -> Result<Option<KeyPair>, Failure> {
        if self.key_file.is_none() && !Path::new(KEY_FILE).exists() {
            return Ok(None);
        }
        self.read().map(Some)
    }
}

#[derive(Serialize, Deserialize)]
struct CourierList {
    couriers: Vec<Summary>,
}

/// Runs a `holm courier` command.
pub(super) async fn run(client_args: &ClientArgs, action: &CourierAction) -> Result<(), Failure> {
    match action {
        CourierAction::Add(args) => policy::add(client_args, args).await,
        CourierAction::Rekey { name, key } => policy::rekey(client_args, name, *key).await,
        CourierAction::Key(args) => print(format!("{}\n", args.read()?.public()).as_bytes()),
        CourierAction::List { output, consistency } => {
            let request = consistency.read("/v1/couriers");
            let list: CourierList = fetch_json(client_args, &request).await?;
            print_output(*output, &list, || table(&list.couriers))
        }
        CourierAction::Remove { name, force } => {
            let path = format!("{}?force={force}", courier_path(name));
            send_request(client_args, &ClientRequest::idempotent(Method::DELETE, path, "")).await?;
            print(format!("courier {name} was removed\n").as_bytes())
        }
        CourierAction::Export(args) => export::run(client_args, args).await,
        CourierAction::Import(args) => import::run(client_args, args).await,
        CourierAction::Requests(args) => requests::list(client_args, args).await,
        CourierAction::Answer { name, request } => {
            requests::answer(client_args, name, *request).await
        }
    }
}

fn courier_path(name: &str) -> String {
    format!("/v1/couriers/{}", percent_encode(name))
}

/// Builds a POST request with a postcard-encoded body, for endpoints that are safe to retry without
/// an idempotency key.
fn postcard_request(path: &str, body: &impl Serialize) -> ClientRequest {
    let body = postcard::to_stdvec(body).expect("strings and numbers are always encodable").into();
    ClientRequest { method: Method::POST, path: path.to_owned(), key: None, body }
}

async fn fetch_couriers(client_args: &ClientArgs) -> Result<Vec<Summary>, Failure> {
    let list: CourierList = fetch_json(client_args, &ClientRequest::get("/v1/couriers")).await?;
    Ok(list.couriers)
}

/// Fetches the details of a courier. Returns `None` if the member refuses.
async fn fetch_details(
    client_args: &ClientArgs,
    name: &str,
) -> Result<Option<CourierDetails>, Failure> {
    Ok(client_args.send(&ClientRequest::get(courier_path(name))).await?.json())
}

/// Explains on standard error why the courier `name` has imported no keys under `prefix`, if there
/// is a reason other than that the remote cluster has none.
pub(super) async fn explain_empty_listing(client_args: &ClientArgs, name: &str, prefix: &str) {
    let couriers = fetch_couriers(client_args).await.unwrap_or_default();
    let Some(courier) = couriers.iter().find(|courier| courier.name == name) else { return };

    let overlaps = |given: &String| given.starts_with(prefix) || prefix.starts_with(given);
    if courier.packed_at_ms.is_none() {
        print_error(&format!("no bundle from {name} has been imported yet"));
    } else if let Some(gives) = &courier.remote_gives
        && !gives.iter().any(overlaps)
    {
        print_error(&format!(
            "{name} does not export these keys; it gives {}",
            format_prefixes(gives)
        ));
    }
}

/// Formats the table that `holm courier list` prints.
fn table(couriers: &[Summary]) -> String {
    if couriers.is_empty() {
        return "no couriers\n".to_owned();
    }

    let header = [
        "courier",
        "gives",
        "accepts",
        "imported",
        "exported",
        "last import",
        "remote has",
        "pending requests",
    ];
    let rows = [header.map(String::from).to_vec()].into_iter().chain(couriers.iter().map(row));
    align_columns(&rows.collect::<Vec<_>>()).join("\n") + "\n"
}

/// Formats one courier (the file-based link to an air-gapped remote cluster) as a row of the
/// `holm courier list` table. The columns are the name, the exported and the writable prefixes, the
/// imported keys, the times since their export and since the last import, the revision that the
/// remote cluster has confirmed, and the unanswered requests.
fn row(courier: &Summary) -> Vec<String> {
    // `terms` is the courier's policy, with the exported (`gives`) and the writable (`accepts`)
    // prefixes. The `held_` fields describe the imported keys. All requests up to the number
    // `answered` have a response.
    let Summary { name, terms: settings, held_keys, held_revision, answered, .. } = courier;

    // `packed_at_ms` is the export time of the imported keys, or `None` before the first import.
    let (imported, export_age) = match courier.packed_at_ms {
        Some(exported_at_ms) => (
            format!("{}, revision {held_revision}", pluralize(*held_keys, "key")),
            format_age(exported_at_ms),
        ),
        None => ("nothing".to_owned(), "-".to_owned()),
    };

    // `given_revision` is the local revision that the remote cluster has confirmed.
    let remote_progress = match courier.given_revision {
        _ if settings.one_way => "unknown (one way)".to_owned(),
        _ if courier.rolled_back => "data lost in a local rollback".to_owned(),
        0 => "nothing confirmed".to_owned(),
        revision => format!("revision {revision}"),
    };

    let pending = match courier.open_requests {
        0 => "none".to_owned(),
        1 => format!("1 (number {})", answered + 1),
        pending => format!("{pending} (numbers {} to {})", answered + 1, answered + pending),
    };

    vec![
        name.clone(),
        format_prefixes(&settings.gives),
        format_prefixes(&settings.accepts),
        imported,
        export_age,
        courier.imported_at_ms.map_or_else(|| "-".to_owned(), format_age),
        remote_progress,
        pending,
    ]
}

/// Formats a count with a singular or plural noun: `1 key`, `2 keys`.
pub(super) fn pluralize(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats the age of a Unix timestamp in milliseconds, such as `2days 3h ago`.
fn format_age(at_ms: u64) -> String {
    if let Some(ahead) = format_time_ahead(at_ms) {
        return format!("{ahead} in the future");
    }
    let age = format_minutes(now_ms().saturating_sub(at_ms));
    age.map_or_else(|| "just now".to_owned(), |age| format!("{age} ago"))
}

/// Formats the time by which a Unix timestamp is in the future, if a clock must be wrong.
fn format_time_ahead(at_ms: u64) -> Option<String> {
    at_ms.checked_sub(now_ms()).filter(|ms| *ms > CLOCK_SKEW_MS_MAX).and_then(format_minutes)
}

/// Formats a duration in whole minutes, or returns `None` for less than a minute.
fn format_minutes(millis: u64) -> Option<String> {
    const MINUTE_MS: u64 = 60_000;

    let minutes = millis / MINUTE_MS;
    (minutes > 0).then(|| format_duration(Duration::from_mins(minutes)))
}

/// Formats a list of key prefixes. An empty prefix matches all keys.
fn format_prefixes(prefixes: &[String]) -> String {
    match prefixes {
        [] => "nothing".to_owned(),
        _ if prefixes.iter().any(String::is_empty) => "all keys".to_owned(),
        _ => table_cell(&prefixes.join(" ")),
    }
}

/// Describes the revision range of a bundle. A bundle with `since == 0` is a full export.
fn format_revisions(since: u64, revision: u64) -> String {
    match since {
        0 => format!("full, as of revision {revision}"),
        _ => format!("changes from revision {since} to {revision}"),
    }
}

/// Formats the numbers of keys, write requests and responses (`answers`) in a bundle.
fn format_contents(manifest: &Manifest) -> String {
    let Manifest { keys, requests, answers, .. } = *manifest;
    [pluralize(keys, "key"), pluralize(requests, "request"), pluralize(answers, "answer")]
        .join(", ")
}
