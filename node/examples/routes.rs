//! A proxy on every machine, all with the same routes. Each follows the cluster through the member
//! in its own process, so it needs nobody else to serve a request. `cargo run --example routes`
//!
//! Here three members and their proxies run in one process. A route is set at one, and works at
//! all. Then the leader fails, and routes still change.

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use holm::server::client::{Ask, Client, Endpoint};
use holm::{Config, Node, StateMachine, Table};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

const WITHIN: Duration = Duration::from_secs(10);

/// What the cluster replicates: for the beginnings of paths, the server that answers there.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Routes(Table<String, String>);

impl StateMachine for Routes {
    /// A path, and its server; without one the route is removed.
    type Command = (String, Option<String>);
    type Reply = u64;
    type Snapshot = Self;

    fn apply(&mut self, route: Self::Command) -> u64 {
        self.0.change([route])
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }

    /// After a restore or recovery, no revision repeats.
    fn on_new_epoch(&mut self, floor: u64) {
        self.0.raise_revision(floor);
    }
}

/// The routes as a proxy has them.
type Known = BTreeMap<String, String>;

struct Proxy {
    node: Node<Routes>,
    address: Endpoint,
    known: watch::Receiver<Known>,
}

impl Proxy {
    async fn start(config: Config) -> Result<Self, Box<dyn Error>> {
        let node = Node::open(config, Routes::default()).await?;
        let mut seen = 0;
        let mut changes = node.watch(move |Routes(table): &Routes| {
            let before = std::mem::replace(&mut seen, table.revision());
            let routes = table.iter().filter_map(|row| Some((row.key.clone(), row.value?.clone())));
            (before != seen).then(|| routes.collect::<Known>())
        })?;
        let (tell, known) = watch::channel(Known::new());
        tokio::spawn(async move {
            // It ends with the member.
            while let Some(routes) = changes.next().await {
                tell.send_replace(routes);
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = Endpoint::parse(&listener.local_addr()?.to_string())?;
        let app = Router::new().fallback(forward).with_state(known.clone());
        tokio::spawn(async { axum::serve(listener, app).await });
        Ok(Self { node, address, known })
    }

    /// Waits until the proxy has this many routes, and asks it for a path.
    async fn ask(&mut self, routes: usize, path: &str) -> Result<String, Box<dyn Error>> {
        self.known.wait_for(|known| known.len() == routes).await?;
        let answer = Client::new().ask(&self.address, &Ask::get(path), WITHIN).await?;
        Ok(format!("{} {}", answer.status.as_u16(), String::from_utf8_lossy(&answer.body)))
    }
}

/// Passes a request to the server of the longest route that fits.
async fn forward(
    State(known): State<watch::Receiver<Known>>,
    request: Request,
) -> Result<Vec<u8>, StatusCode> {
    let path = request.uri().path();
    let fits =
        |(begin, server): (&String, &String)| path.starts_with(begin).then(|| server.clone());
    let server = known.borrow().iter().rev().find_map(fits).ok_or(StatusCode::NOT_FOUND)?;
    let server = Endpoint::parse(&server).map_err(|_| StatusCode::BAD_GATEWAY)?;
    let answer = Client::new().ask(&server, &Ask::get(path), WITHIN).await;
    answer.map(|answer| answer.body.to_vec()).map_err(|_| StatusCode::BAD_GATEWAY)
}

/// A server behind the proxies, which answers with its name.
async fn server(name: &'static str) -> Result<String, Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let app = Router::new().fallback(move || async move { name });
    tokio::spawn(async { axum::serve(listener, app).await });
    Ok(address)
}

/// Returns what the proxies answer.
pub(crate) async fn run() -> Result<Vec<String>, Box<dyn Error>> {
    let (shop, blog) = (server("the shop").await?, server("the blog").await?);
    let mut proxies = Vec::new();
    for config in Config::local_cluster(3).await? {
        proxies.push(Proxy::start(config).await?);
    }
    proxies[0].node.propose(("/".into(), Some(shop))).await?;
    let mut answers = Vec::new();
    for proxy in &mut proxies {
        answers.push(proxy.ask(1, "/blog/1").await?);
    }
    // The leader is gone without a word: its last handle is dropped.
    let leader = proxies[0].node.status().borrow().leader;
    let is_leader = |proxy: &Proxy| Some(proxy.node.status().borrow().node) == leader;
    let at = proxies.iter().position(is_leader).ok_or("nobody leads")?;
    drop(proxies.remove(at));
    let client = proxies[0].node.client();
    client.propose_within(WITHIN, ("/blog/".into(), Some(blog))).await?;
    for proxy in &mut proxies {
        answers.push(proxy.ask(2, "/blog/1").await?);
        answers.push(proxy.ask(2, "/cart").await?);
    }
    Ok(answers)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    for line in run().await? {
        println!("{line}");
    }
    Ok(())
}
