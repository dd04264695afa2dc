//! A reverse proxy on every machine, with a replicated routing table. Each proxy watches the member
//! in its own process, so serving a request needs no other member. Run with
//! `cargo run --example routes`.
//!
//! The example runs three members and their proxies in one process. A route that is set on one
//! member takes effect on all proxies. Then the leader fails, and routes can still be changed.

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use holm::server::client::{Client, ClientRequest, Endpoint};
use holm::{Config, Node, StateMachine, Table};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The replicated state: a map from path prefixes to backend addresses.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Routes(Table<String, String>);

impl StateMachine for Routes {
    /// A path prefix and its backend. `None` removes the route.
    type Command = (String, Option<String>);
    type Reply = u64;
    type Snapshot = Self;

    fn apply(&mut self, route: Self::Command) -> u64 {
        self.0.change([route])
    }

    /// Commands and reads are quick, so they need no blocking thread.
    fn may_block(&self, _: holm::Position) -> bool {
        false
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

/// A proxy's local copy of the routes.
type RouteMap = BTreeMap<String, String>;

struct Proxy {
    node: Node<Routes>,
    address: Endpoint,
    routes_receiver: watch::Receiver<RouteMap>,
}

impl Proxy {
    /// Opens a member, and starts a proxy that follows the member's routing table.
    async fn start(config: Config) -> Result<Self, Box<dyn Error>> {
        let node = Node::open(config, Routes::default()).await?;

        let mut last_revision = 0;
        let mut changes = node.watch(move |Routes(table): &Routes| {
            let previous_revision = std::mem::replace(&mut last_revision, table.revision());
            let routes = table.iter().filter_map(|row| Some((row.key.clone(), row.value?.clone())));
            (previous_revision != last_revision).then(|| routes.collect::<RouteMap>())
        })?;

        let (routes_sender, routes_receiver) = watch::channel(RouteMap::new());
        tokio::spawn(async move {
            // The stream ends when the member stops.
            while let Some(routes) = changes.next().await {
                routes_sender.send_replace(routes);
            }
        });

        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = Endpoint::parse(&listener.local_addr()?.to_string())?;
        let app = Router::new().fallback(forward).with_state(routes_receiver.clone());
        tokio::spawn(async { axum::serve(listener, app).await });
        Ok(Self { node, address, routes_receiver })
    }

    /// Waits until the proxy has `route_count` routes, then requests `path` from the proxy.
    async fn request(&mut self, route_count: usize, path: &str) -> Result<String, Box<dyn Error>> {
        self.routes_receiver.wait_for(|routes| routes.len() == route_count).await?;
        let response =
            Client::new().send(&self.address, &ClientRequest::get(path), TIMEOUT).await?;
        Ok(format!("{} {}", response.status.as_u16(), String::from_utf8_lossy(&response.body)))
    }
}

/// Forwards a request to the backend with the longest matching prefix.
async fn forward(
    State(routes_receiver): State<watch::Receiver<RouteMap>>,
    request: Request,
) -> Result<Vec<u8>, StatusCode> {
    // A longer prefix of the path sorts after a shorter one, so search from the end.
    let path = request.uri().path();
    let matching_server =
        |(prefix, server): (&String, &String)| path.starts_with(prefix).then(|| server.clone());
    let server = routes_receiver
        .borrow()
        .iter()
        .rev()
        .find_map(matching_server)
        .ok_or(StatusCode::NOT_FOUND)?;

    let server = Endpoint::parse(&server).map_err(|_| StatusCode::BAD_GATEWAY)?;
    let response = Client::new().send(&server, &ClientRequest::get(path), TIMEOUT).await;
    response.map(|response| response.body.to_vec()).map_err(|_| StatusCode::BAD_GATEWAY)
}

/// Starts a backend that responds with `name`, and returns its address.
async fn server(name: &'static str) -> Result<String, Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let app = Router::new().fallback(move || async move { name });
    tokio::spawn(async { axum::serve(listener, app).await });
    Ok(address)
}

/// Runs the example, and returns the responses of the proxies.
async fn run() -> Result<Vec<String>, Box<dyn Error>> {
    let shop = server("the shop").await?;
    let blog = server("the blog").await?;
    let mut proxies = Vec::new();
    for config in Config::local_cluster(3).await? {
        proxies.push(Proxy::start(config).await?);
    }

    let _ = proxies[0].node.propose(("/".into(), Some(shop))).await?;
    let mut responses = Vec::new();
    for proxy in &mut proxies {
        responses.push(proxy.request(1, "/blog/1").await?);
    }

    // Simulate a crash of the leader by dropping its last handle.
    let leader = proxies[0].node.status().borrow().leader;
    let is_leader = |proxy: &Proxy| Some(proxy.node.status().borrow().node) == leader;
    let position = proxies.iter().position(is_leader).ok_or("there is no leader")?;
    drop(proxies.remove(position));

    let client = proxies[0].node.client();
    let _ = client.propose_within(TIMEOUT, ("/blog/".into(), Some(blog))).await?;
    for proxy in &mut proxies {
        responses.push(proxy.request(2, "/blog/1").await?);
        responses.push(proxy.request(2, "/cart").await?);
    }
    Ok(responses)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    for line in run().await? {
        println!("{line}");
    }
    Ok(())
}

#[tokio::test]
async fn proxies_follow_routes_across_failover() {
    let shop = "200 the shop";
    let blog = "200 the blog";
    assert_eq!(run().await.unwrap(), [shop, shop, shop, blog, shop, blog, shop]);
}
