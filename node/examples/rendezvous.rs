//! An approval workflow whose state lives in the memory of a single member, although clients can
//! contact any member. Run with `cargo run --example rendezvous`.
//!
//! Three members run in this process, each with its own HTTP port. A browser starts an approval at
//! member 1 and waits for the outcome at member 2. The recipient of an emailed link confirms the
//! approval at member 3. All requests have the approval's name in their path, so the member that
//! holds that name serves all of them.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Extension, Router};
use holm::rendezvous::http::{KeyFrom, Options, Point, Points};
use holm::server::client::{Client, ClientRequest, ClientResponse, Endpoint};
use holm::store::Store;
use holm::{Config, Node};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// An approval in one member's memory.
struct Approval {
    /// The token of the claim under which the approval was started. If the current claim has
    /// another token, the approval is stale, because another member may have held the name in
    /// between.
    claim_token: u64,
    state: watch::Sender<&'static str>,
}

/// This member's approvals, by name.
type Approvals = Arc<Mutex<BTreeMap<String, Approval>>>;
type RoutedPoint = Extension<Point<Store>>;
type HandlerResult = Result<String, (StatusCode, &'static str)>;

const NOT_FOUND: (StatusCode, &str) = (StatusCode::NOT_FOUND, "no such approval\n");
const TIMEOUT: Duration = Duration::from_secs(10);

fn app(approvals: Approvals) -> Router {
    Router::new()
        .route("/approvals/{name}", post(begin).get(outcome))
        .route("/approvals/{name}/confirm", post(confirm))
        .route("/", get(|| async { "served by any member\n" }))
        .with_state(approvals)
}

/// Returns the fencing token of the claim under which a request is served, or 0 without a claim.
fn token(point: &Point<Store>) -> u64 {
    point.claim.as_ref().map_or(0, |claim| claim.token())
}

async fn begin(
    State(approvals): State<Approvals>,
    Path(name): Path<String>,
    Extension(point): RoutedPoint,
) -> (StatusCode, &'static str) {
    let approval = Approval { claim_token: token(&point), state: watch::Sender::new("waiting") };
    approvals.lock().expect("the lock is not poisoned").insert(name, approval);
    (StatusCode::OK, "begun\n")
}

/// Waits until the approval is confirmed, and returns its state.
async fn outcome(
    State(approvals): State<Approvals>,
    Path(name): Path<String>,
    Extension(point): RoutedPoint,
) -> HandlerResult {
    let mut state = subscribe(&approvals, &name, &point)?;
    let outcome = state.wait_for(|state| *state != "waiting").await.map_err(|_| NOT_FOUND)?;
    Ok(format!("{}\n", *outcome))
}

async fn confirm(
    State(approvals): State<Approvals>,
    Path(name): Path<String>,
    Extension(point): RoutedPoint,
) -> HandlerResult {
    // Subscribing fails if the approval is stale.
    subscribe(&approvals, &name, &point)?;

    let approvals = approvals.lock().expect("the lock is not poisoned");
    approvals.get(&name).ok_or(NOT_FOUND)?.state.send_replace("approved");
    Ok("confirmed\n".into())
}

/// Subscribes to the state of the approval `name`, if the approval was started under the current
/// claim.
fn subscribe(
    approvals: &Approvals,
    name: &str,
    point: &Point<Store>,
) -> Result<watch::Receiver<&'static str>, (StatusCode, &'static str)> {
    let approvals = approvals.lock().expect("the lock is not poisoned");
    let approval = approvals.get(name).filter(|approval| approval.claim_token == token(point));
    approval.map(|approval| approval.state.subscribe()).ok_or(NOT_FOUND)
}

/// Starts three members, each serving the application behind [`Points`]. Returns their HTTP
/// endpoints.
async fn start() -> Result<Vec<Endpoint>, Box<dyn Error>> {
    let mut nodes = Vec::new();
    for config in Config::local_cluster(3).await? {
        nodes.push(Node::open(config, Store::default()).await?);
    }

    let mut endpoints = Vec::new();
    for node in nodes {
        // After a linearizable read, the member knows the cluster's configuration.
        node.read(|_| ()).await?;
        let keys = vec![KeyFrom::Path("/approvals/".into())];
        let options = Options { keys, ..Options::default() };
        let points = Points::new(node, options, app(Approvals::default())).await;

        let listener = TcpListener::bind("127.0.0.1:0").await?;
        endpoints.push(Endpoint::parse(&listener.local_addr()?.to_string())?);
        tokio::spawn(async { axum::serve(listener, points.into_router()).await });
    }
    Ok(endpoints)
}

async fn send_request(
    endpoint: &Endpoint,
    method: &str,
    path: &str,
) -> Result<(StatusCode, String), Box<dyn Error>> {
    // Each request uses a new client with its own connections. The client retries after a 503,
    // because a member that has just started may not know the placement of keys yet.
    let request = ClientRequest { method: method.parse()?, ..ClientRequest::get(path) };
    let endpoint = [endpoint.clone()];
    let ClientResponse { status, body, .. } =
        Client::new().send_with_retries(&endpoint, &request, TIMEOUT).await?;
    Ok((status, String::from_utf8(body.to_vec())?.trim_end().to_owned()))
}

/// Runs the example, and returns one line for each response.
async fn run() -> Result<Vec<String>, Box<dyn Error>> {
    let members = start().await?;
    let path = "/approvals/7f3a";
    let started = send_request(&members[0], "POST", path).await?;

    let confirm = format!("{path}/confirm");
    // The browser waits at member 2 while the emailed link is opened at member 3.
    let (outcome, confirmed) = tokio::try_join!(
        send_request(&members[1], "GET", path),
        send_request(&members[2], "POST", &confirm)
    )?;

    let unknown = send_request(&members[2], "GET", "/approvals/none").await?;
    let responses =
        [("begin", started), ("wait", outcome), ("confirm", confirmed), ("none", unknown)];
    Ok(responses.map(|(step, (status, text))| format!("{step}: {} {text}", status.as_u16())).into())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    for line in run().await? {
        println!("{line}");
    }
    Ok(())
}

#[tokio::test]
async fn approval_completes_across_members() {
    let expected = [
        "begin: 200 begun",
        "wait: 200 approved",
        "confirm: 200 confirmed",
        "none: 404 no such approval",
    ];
    assert_eq!(run().await.unwrap(), expected);
}
