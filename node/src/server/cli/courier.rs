//! `holm courier`: adds, lists and removes couriers, and shows the answers that they have brought.

pub(super) mod inspect;
mod pack;
mod take;
mod words;

use super::client::{NOT_HOLM, query, request, request_json};
use super::status::aligned;
use super::{ClientArgs, Consistency, Failure, Output, print, show};
use crate::server::client::{Ask, encoded};
use crate::server::file::secrets;
use axum::http::{Method, StatusCode};
use clap::{Args, Subcommand};
use holm_runtime::courier::{Summary, Terms};
use holm_transport::{KeyPair, PublicKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};
use words::{ago, count, prefixes};

pub(super) const EXAMPLES: &str = "\
Examples:
  holm keygen --out courier.key    # once on each side; prints the key for the other one
  holm courier add plant --key holm-public-… --gives config/ --accepts orders/
  holm courier pack plant /media/stick
  holm courier take /media/stick
  holm kv put orders/7 pump --of harbour
  holm courier answer harbour 1";

#[derive(Subcommand)]
pub(super) enum CourierAction {
    /// Say who the other side is, and what may cross
    Add(AddArgs),
    /// Show what each side holds, and which requests are open
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
        /// How to read; local reads the asked member's own state, however old
        #[arg(long, value_enum, default_value = "linearizable")]
        consistency: Consistency,
    },
    /// Remove a courier, with the keys and answers that it has brought
    Remove {
        /// The courier
        name: String,
        /// Give up its open requests; those already packed may still take effect
        #[arg(long)]
        force: bool,
    },
    /// Write a bundle for the other side into a folder
    Pack(pack::PackArgs),
    /// Take the bundles for this side from a folder or file
    Take(take::TakeArgs),
    /// Print the status and body of a request's answer; fails until it has arrived
    Answer {
        /// The courier
        name: String,
        /// The number that `holm kv put --of` has printed
        request: u64,
    },
}

#[derive(Args)]
pub(super) struct AddArgs {
    /// Your name for the other side
    name: String,
    /// Its public key, as `holm keygen` has printed it there
    #[arg(long)]
    key: PublicKey,
    /// Give it the keys that begin with this; may be repeated
    #[arg(long, value_name = "PREFIX")]
    gives: Vec<String>,
    /// Let it change the keys that begin with this; may be repeated
    #[arg(long, value_name = "PREFIX")]
    accepts: Vec<String>,
    /// Nothing comes back, as behind a data diode; needed on both sides
    #[arg(long, conflicts_with = "accepts")]
    one_way: bool,
    /// Replace all terms of an existing courier; other --gives need `take --reset` there
    #[arg(long)]
    replace: bool,
}

const KEY_FILE: &str = "courier.key";

#[derive(Args)]
struct KeyArgs {
    /// File with this side's private key, readable by its owner only [courier.key]
    #[arg(long, env = "HOLM_COURIER_KEY_FILE", value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl KeyArgs {
    fn read(&self) -> Result<KeyPair, Failure> {
        let path = self.key_file.as_deref().unwrap_or(Path::new(KEY_FILE));
        Ok(secrets::pair("--key-file", path, "name the file that `holm keygen --out` has written")?)
    }

    /// `None` if no file is named, and the default one is not there.
    fn read_if_any(&self) -> Result<Option<KeyPair>, Failure> {
        (self.key_file.is_some() || Path::new(KEY_FILE).exists()).then(|| self.read()).transpose()
    }
}

#[derive(Serialize, Deserialize)]
struct CourierList {
    couriers: Vec<Summary>,
}

/// Runs a `holm courier` command.
pub(super) async fn run(at: &ClientArgs, action: &CourierAction) -> Result<(), Failure> {
    match action {
        CourierAction::Add(args) => add(at, args).await,
        CourierAction::List { output, consistency } => {
            let ask = Ask::get(format!("/v1/couriers{}", query(*consistency)));
            let listed: CourierList = request_json(at, &ask).await?;
            show(*output, &listed, || table(&listed.couriers))
        }
        CourierAction::Remove { name, force } => {
            let path = format!("{}?force={force}", path_of(name));
            request(at, &Ask::once(Method::DELETE, path, "")).await?;
            print(format!("courier {name} is removed\n").as_bytes())
        }
        CourierAction::Pack(args) => pack::run(at, args).await,
        CourierAction::Take(args) => take::run(at, args).await,
        CourierAction::Answer { name, request } => answer(at, name, *request).await,
    }
}

fn path_of(name: &str) -> String {
    format!("/v1/couriers/{}", encoded(name))
}

/// A request with a body in postcard, which may be repeated without an idempotency key.
fn post(path: &str, body: &impl Serialize) -> Ask {
    let body = postcard::to_stdvec(body).expect("made of strings and numbers").into();
    Ask { method: Method::POST, path: path.to_owned(), key: None, body }
}

async fn add(at: &ClientArgs, args: &AddArgs) -> Result<(), Failure> {
    let AddArgs { name, key, gives, accepts, one_way, replace } = args;
    let terms =
        Terms { key: *key, gives: gives.clone(), accepts: accepts.clone(), one_way: *one_way };
    let path = format!("{}?replace={replace}", path_of(name));
    request(at, &Ask::once(Method::PUT, path, serde_json::to_vec(&terms)?)).await?;
    let (gives, accepts) = (prefixes(gives), prefixes(accepts));
    print(format!("{name} gets {gives}, and may change {accepts}\n").as_bytes())
}

async fn answer(at: &ClientArgs, name: &str, number: u64) -> Result<(), Failure> {
    let answer = request(at, &Ask::get(format!("{}/requests/{number}", path_of(name)))).await?;
    if answer.status == StatusCode::ACCEPTED {
        let mend = format!("carry a bundle to {name}, and take one from there");
        return Err(format!("request {number} waits for a courier; {mend}").into());
    }
    let answer: Value = answer.json().ok_or(NOT_HOLM)?;
    print(format!("{} {}\n", answer["status"], answer["body"]).as_bytes())
}

fn table(couriers: &[Summary]) -> String {
    if couriers.is_empty() {
        return "there is no courier\n".to_owned();
    }
    let head =
        ["courier", "gives", "accepts", "held here", "packed", "held there", "open requests"];
    let rows = [head.map(String::from).to_vec()].into_iter().chain(couriers.iter().map(row));
    aligned(&rows.collect::<Vec<_>>()).join("\n") + "\n"
}

fn row(courier: &Summary) -> Vec<String> {
    let Summary { name, terms, held_keys, held_revision, answered, .. } = courier;
    let (here, packed) = match courier.packed_at_ms {
        Some(at) => (format!("{}, revision {held_revision}", count(*held_keys, "key")), ago(at)),
        None => ("nothing".to_owned(), "-".to_owned()),
    };
    let there = match courier.given_revision {
        _ if terms.one_way => "unknown (one way)".to_owned(),
        _ if courier.rolled_back => "a history lost here".to_owned(),
        0 => "nothing confirmed".to_owned(),
        revision => format!("revision {revision}"),
    };
    let open = match courier.open_requests {
        0 => "none".to_owned(),
        1 => format!("1 (number {})", answered + 1),
        open => format!("{open} (numbers {} to {})", answered + 1, answered + open),
    };
    vec![name.clone(), prefixes(&terms.gives), prefixes(&terms.accepts), here, packed, there, open]
}
