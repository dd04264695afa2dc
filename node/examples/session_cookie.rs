//! A user session that works across members. Three members run in one process, each with its own
//! web server. Any member can read and update the session cookie that another member has set,
//! without a network request.
//!
//! `cargo run --example session_cookie` prints commands to try, and serves until it is interrupted.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use holm::config::{KeyRing, Secret};
use holm::env::Entropy;
use holm::session::{Session, SessionError, SessionLayer, SessionOptions};
use holm::store::Store;
use holm::{Config, Node};
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// The session state, which the client stores in its cookie.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Visit {
    foo: String,
    changes: u32,
}

type HttpResult = Result<String, (StatusCode, String)>;

/// `GET /set/{value}`: stores `value` in the session.
async fn set(member: State<u64>, Path(value): Path<String>, session: Session<Visit>) -> HttpResult {
    let changes = session.state().unwrap_or_default().changes + 1;
    let to_bad_request = |error| (StatusCode::BAD_REQUEST, format!("{error}\n"));
    session.set(Visit { foo: value.clone(), changes }).map_err(to_bad_request)?;
    Ok(format!("member {} set foo to {value}, change {changes}\n", member.0))
}

/// `GET /`: shows the value in the session.
async fn read(member: State<u64>, session: Session<Visit>) -> String {
    match session.state() {
        Some(Visit { foo: value, changes }) => {
            format!("member {} reads foo = {value} after {changes} changes\n", member.0)
        }
        None => format!("member {} reads no foo\n", member.0),
    }
}

/// Builds the web application, which is the same on all members.
async fn app(node: &Node<Store>) -> Result<Router, SessionError> {
    let member = node.status().borrow().node;
    let sessions = node.sessions(SessionOptions::new("visit")).await?;
    let routes = Router::new().route("/", get(read)).route("/set/{value}", get(set));
    Ok(routes.layer(SessionLayer::<_, Visit>::new(sessions)).with_state(member))
}

/// A member and its web server.
struct Member {
    /// The handle to the member.
    node: Node<Store>,
    /// The address of the web server.
    address: SocketAddr,
    /// The task of the web server.
    serving: JoinHandle<()>,
}

/// Starts a local cluster of `members` members, each with a web server on its own port.
async fn open(members: u64, entropy: &dyn Entropy) -> Result<Vec<Member>, Box<dyn Error>> {
    // All members need the same secret, which encrypts the session keys.
    let secret = Secret::generate(&mut |out| {
        for part in out.chunks_mut(size_of::<u64>()) {
            part.copy_from_slice(&entropy.draw().to_le_bytes()[..part.len()]);
        }
    });

    let mut nodes = Vec::new();
    for mut config in Config::local_cluster(members).await? {
        config.session_secrets = Some(KeyRing::from_secret(secret.clone()));
        nodes.push(Node::open(config, Store::default()).await?);
    }

    let mut started = Vec::new();
    for node in nodes {
        let app = app(&node).await?;
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let address = listener.local_addr()?;
        let serving = tokio::task::spawn(async move {
            axum::serve(listener, app).await.expect("the server runs until it is aborted");
        });
        started.push(Member { node, address, serving });
    }
    Ok(started)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let env = holm::env::Environment::in_memory();
    let members = open(3, &*env.entropy).await?;

    let port = |index: usize| members[index].address.port();
    println!("A cookie that one member sets is read and changed by the others:");
    println!("  curl -b jar -c jar http://localhost:{}/set/bar", port(0));
    println!("  curl -b jar -c jar http://localhost:{}/", port(1));
    println!("  curl -b jar -c jar http://localhost:{}/set/baz", port(2));
    println!("Interrupt to stop.");

    tokio::signal::ctrl_c().await?;
    for member in members {
        member.serving.abort();
        member.node.shutdown().await;
    }
    Ok(())
}

#[cfg(test)]
#[path = "../tests/examples/session_cookie.rs"]
mod tests;
