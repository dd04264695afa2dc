//! A replicated guest list with an HTTP interface. Each process is one member of a Holm cluster. A
//! guest is removed on request, or when the guest's stay expires.
//!
//! ```sh
//! cargo run -- init house                    # once: creates keys and three member directories
//! cargo run -- house/node1 127.0.0.1:8001    # one terminal per member
//! curl 127.0.0.1:8001/guests --json '{"type": "comes", "name": "ada", "seconds": 60}'
//! curl 127.0.0.1:8003/guests
//! ```
use axum::{Json, Router, extract::State, http::StatusCode, routing::get};
use holm::{Config, Node, Position, StateMachine, topology::Topology};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The replicated guest list. All times are log time: the timestamps that the leader puts on log
/// entries, which are identical on all members.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Guests {
    now: Duration,
    /// The time at which each guest's stay expires, by name.
    until: BTreeMap<String, Duration>,
}

/// The command in the log. Postcard cannot decode tagged enums, so this type has no serde
/// attributes.
#[derive(Serialize, Deserialize)]
enum Command {
    Comes { name: String, seconds: u64 },
    Goes { name: String },
}

/// The JSON body that clients send, as an internally tagged enum.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Request {
    Comes { name: String, seconds: u64 },
    Goes { name: String },
}

impl From<Request> for Command {
    fn from(request: Request) -> Self {
        match request {
            Request::Comes { name, seconds } => Self::Comes { name, seconds },
            Request::Goes { name } => Self::Goes { name },
        }
    }
}

impl StateMachine for Guests {
    type Command = Command;
    type Reply = usize;
    type Snapshot = Self;

    /// Adds or removes a guest, and returns the number of guests.
    fn apply(&mut self, command: Command) -> usize {
        match command {
            Command::Comes { name, seconds } => {
                // `+` could overflow, and a panic in `apply` would stop all members.
                let until = self.now.saturating_add(Duration::from_secs(seconds));
                self.until.insert(name, until);
            }
            Command::Goes { name } => {
                self.until.remove(&name);
            }
        }
        self.until.len()
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }

    /// Advances the state's clock to the log time of `to`, and removes the guests whose stay has
    /// expired.
    fn advance(&mut self, to: Position) {
        self.now = to.time;
        self.until.retain(|_, until| *until > to.time);
    }

    /// Returns the time at which the next stay expires.
    fn due(&self) -> Option<Duration> {
        self.until.values().min().copied()
    }
}

type HttpResult<T> = Result<Json<T>, (StatusCode, String)>;

async fn change(
    State(node): State<Node<Guests>>,
    Json(request): Json<Request>,
) -> HttpResult<usize> {
    node.propose(request.into()).await.map(|applied| Json(applied.reply)).map_err(to_http_error)
}

async fn list(State(node): State<Node<Guests>>) -> HttpResult<Vec<String>> {
    node.read(|guests| guests.until.keys().cloned().collect())
        .await
        .map(Json)
        .map_err(to_http_error)
}

fn to_http_error(error: holm::Error) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

/// With the arguments `init DIRECTORY`, creates the directories of three members. With
/// `DIRECTORY HTTP_ADDRESS`, runs one member and its HTTP server until Ctrl-C.
async fn run(args: &[String]) -> Result<(), Box<dyn std::error::Error>> {
    let [directory, http] = args else { return Err("usage: guests DIRECTORY HTTP_ADDRESS".into()) };
    if directory == "init" {
        let addresses = (1..=3).map(|member| format!("127.0.0.1:760{member}"));
        return Ok(Config::init(http, "guests", Topology::from_addresses(addresses))?);
    }

    let http = tokio::net::TcpListener::bind(http).await?;
    let node = Node::open_or_form(Config::from_dir(directory)?, Guests::default()).await?;
    let routes = Router::new().route("/guests", get(list).post(change)).with_state(node.clone());

    tokio::select! {
        served = axum::serve(http, routes).into_future() => served?,
        signal = tokio::signal::ctrl_c() => signal?,
        stop = node.stopped() => return Err(stop.to_string().into()),
    }

    node.shutdown().await; // A leader transfers its leadership first.
    Ok(())
}

#[tokio::main]
async fn main() {
    tracing_subscriber::fmt().init();
    if let Err(error) = run(&std::env::args().skip(1).collect::<Vec<_>>()).await {
        tracing::error!("{error}");
        std::process::exit(1);
    }
}

#[cfg(test)]
mod tests;
