//! `holm locks`: lists the held locks, and finds out who holds them.

pub(super) mod read;

use super::{ClientArgs, Consistency, Failure, Output, print_output, table_cell};
use crate::client::{ClientRequest, percent_encode};
use axum::http::StatusCode;
use futures_util::future::join_all;
use holm_server::terminal::align_columns;
use read::{decode, read_claims};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;

pub(super) const EXAMPLES: &str = "\
Only the member that granted a lock knows its client, so list all members in --endpoint.

Examples:
  holm locks --endpoint north,south,west
  holm locks jobs/ -o json";

/// The time that a member gets to name the clients of its locks.
const ORIGIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(super) struct LocksArgs {
    /// List only locks whose names start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    consistency: Consistency,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// One page of the response to `GET /v1/claims`.
#[derive(Deserialize)]
pub(super) struct Page {
    pub(super) claims: Vec<HeldLock>,
    pub(super) more: bool,
}

/// A claim in a listing, or in the response to an attempt to acquire it.
#[derive(Serialize, Deserialize)]
pub(super) struct HeldLock {
    /// Empty in the response to a conflict.
    #[serde(default)]
    pub(super) key: String,
    member: u64,
    /// A conflict names the field `holder_token`, except at a member of 0.1.6.
    #[serde(alias = "holder_token")]
    pub(super) token: u64,
    pub(super) left_ms: u64,
    client: Option<IpAddr>,
    held_ms: Option<u64>,
}

/// Runs `holm locks`.
pub(super) async fn run(args: &LocksArgs) -> Result<(), Failure> {
    let mut locks = Vec::new();
    loop {
        let request = page_request(&args.prefix, locks.last());
        let response = read_claims(&args.client_args, &request, args.consistency).await?;
        let mut page: Page = decode(response)?;
        add_origins(&args.client_args, &request, &mut page.claims).await;

        locks.extend(page.claims);
        if !page.more {
            return print_output(args.output, &locks, || format_table(&locks));
        }
    }
}

pub(super) fn page_request(prefix: &str, after: Option<&HeldLock>) -> ClientRequest {
    let after = after.map_or(String::new(), |lock| format!("&after={}", percent_encode(&lock.key)));
    ClientRequest::get(format!("/v1/claims?prefix={}{after}", percent_encode(prefix)))
}

/// Sends `request` to all endpoints, and fills in the clients and ages that they know.
/// A member forgets them when it restarts. Behind a proxy, a client's address is the proxy's.
async fn add_origins(client_args: &ClientArgs, request: &ClientRequest, locks: &mut [HeldLock]) {
    let Ok(client) = client_args.client() else { return };
    let timeout = client_args.timeout.min(ORIGIN_TIMEOUT);

    // A member that is cut off would delay a linearizable read. One of 0.1.6 rejects the level.
    let local = &Consistency::LOCAL.name_in(&request.path);
    let ask = |endpoint| async move {
        let mut response = client.send(endpoint, local, timeout).await.ok()?;
        if response.status == StatusCode::BAD_REQUEST {
            response = client.send(endpoint, request, timeout).await.ok()?;
        }
        response.json::<Page>()
    };
    let pages = join_all(client_args.endpoints().iter().map(ask)).await;

    // The other fields of these pages may be stale.
    for known in pages.into_iter().flatten().flat_map(|page| page.claims) {
        if known.held_ms.is_some()
            && let Some(lock) = locks.iter_mut().find(|lock| lock.token == known.token)
        {
            lock.client = known.client;
            lock.held_ms = known.held_ms;
        }
    }
}

fn format_table(locks: &[HeldLock]) -> String {
    let header = ["LOCK", "CLIENT", "HELD", "EXPIRES", "MEMBER", "TOKEN"];
    let mut rows = vec![header.map(String::from).to_vec()];
    for lock in locks {
        rows.push(vec![
            table_cell(&lock.key),
            lock.client.map_or("-".into(), |client| client.to_string()),
            lock.held_ms.map_or("-".into(), format_seconds),
            format_seconds(lock.left_ms),
            lock.member.to_string(),
            lock.token.to_string(),
        ]);
    }
    align_columns(&rows).join("\n") + "\n"
}

fn format_seconds(milliseconds: u64) -> String {
    format!("{} s", Duration::from_millis(milliseconds).as_secs())
}

#[cfg(unix)]
impl HeldLock {
    /// Completes the phrase "the lock `name` is held" with all that the members know.
    pub(super) async fn describe(&mut self, client_args: &ClientArgs, name: &str) -> String {
        add_origins(client_args, &page_request(name, None), std::slice::from_mut(self)).await;

        let client = self.client.map_or("a client".into(), |client| client.to_string());
        let age = self.held_ms.map_or(String::new(), |ms| format!(" for {}", format_seconds(ms)));
        format!("by {client}{age} (through member {}, token {})", self.member, self.token)
    }
}
