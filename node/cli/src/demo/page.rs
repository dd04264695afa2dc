//! `holm demo --page`: runs five members on three islands (separate networks), and serves a web
//! page from which the user can kill, pause and partition the members while clients increment a
//! counter.
//!
//! The first island has three members, which form a majority. They reach the single member of each
//! other island through a [`Proxy`], so closing a proxy partitions that island.

use super::{Clients, STEP_TIMEOUT};
use crate::client::{Client, ClientRequest, Endpoint};
use crate::cluster::{Cluster, Plan, Proxy, ProxyMode, free_ports};
use crate::commands::Failure;
use crate::interrupt::{self, until_interrupted};
use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, ORIGIN};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use holm_runtime::cluster::topology::{Island, Link, Member, Topology};
use holm_server::http::page::assets;
use holm_server::web::response::json_response;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

const COUNTER: &str = "demo";
const CLIENTS: usize = 3;
const MEMBERS: usize = 5;
/// The members that are alone on their islands, each behind a proxy that can simulate a partition.
const PROXIED_MEMBERS: [u64; 2] = [4, 5];
const ISLANDS: [(&str, &[u64]); 3] = [("harbour", &[1, 2, 3]), ("plant", &[4]), ("office", &[5])];
/// The timeout of the state requests that the page sends to each member.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The demo cluster that the web page displays and controls.
struct Demo {
    cluster: Mutex<Cluster>,
    endpoints: BTreeMap<u64, Endpoint>,
    /// The proxies in front of the single-member islands, by member id.
    proxies: BTreeMap<u64, Proxy>,
    faults: Mutex<Faults>,
    clients: Clients,
    client: Client,
}

/// The faults that the user has injected.
#[derive(Default)]
struct Faults {
    killed: BTreeSet<u64>,
    paused: BTreeSet<u64>,
    partitioned: BTreeSet<&'static str>,
}

/// Serves the demo page until a signal arrives. All processes and temporary files are cleaned up on
/// return.
pub(crate) async fn run(open: bool) -> Result<(), Failure> {
    print_line("starting five members on three islands");
    let demo = Arc::new(until_interrupted(Demo::start()).await?);

    let listener = TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.map_err(|error| format!("there is no free port: {error}"))?;
    let address = listener.local_addr().map_err(|error| error.to_string())?.to_string();
    print_line(&format!("open http://{address}/ in a browser; press Ctrl-C to stop"));
    if open {
        open_browser(&format!("http://{address}/"));
    }

    let served = axum::serve(listener, router(Arc::clone(&demo), address));
    tokio::select! {
        served = served => served.map_err(|error| format!("the web server failed: {error}"))?,
        () = interrupt::wait() => {}
    }

    let acknowledged = demo.clients.acknowledged();
    print_line(&format!("{acknowledged} increments were acknowledged; everything is cleaned up"));
    Ok(())
}

fn print_line(line: &str) {
    // Ignore write errors: a closed pipe must not abort the demo before its processes are stopped.
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Opens `url` in the default browser, or prints a notice if no browser can be started.
fn open_browser(url: &str) {
    let (program, args): (_, &[&str]) = if cfg!(target_os = "macos") {
        ("open", &[])
    } else if cfg!(windows) {
        ("cmd", &["/c", "start"])
    } else {
        ("xdg-open", &[])
    };

    let mut command = Command::new(program);
    command.args(args).arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if command.spawn().is_err() {
        print_line("no browser was found: open the URL manually");
    }
}

impl Demo {
    /// Starts the demo: five members on three islands (separate networks), and the clients that
    /// increment a counter.
    async fn start() -> Result<Self, Failure> {
        let port_error = |error: std::io::Error| format!("there are no free ports: {error}");
        let ports = free_ports(MEMBERS).map_err(port_error)?;
        let listen_address =
            |id: u64| format!("127.0.0.1:{}", ports[usize::try_from(id - 1).unwrap_or(0)]);

        let mut proxies = BTreeMap::new();
        for id in PROXIED_MEMBERS {
            let proxy = Proxy::start(listen_address(id), ProxyMode::Open).await;
            proxies.insert(id, proxy.map_err(port_error)?);
        }

        let address = |id: u64| {
            proxies.get(&id).map_or_else(|| listen_address(id), |proxy| proxy.address().into())
        };
        let topology = demo_topology(address);

        // The topology has the proxies' addresses, so `listens` gives members 4 and 5 their real
        // ones.
        let listens = proxies.keys().map(|id| (*id, listen_address(*id))).collect();
        let plan = Plan { topology, listens, settings: String::new() };
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let cluster = Cluster::start_with_plan(&program, plan, STEP_TIMEOUT).await?;

        let endpoints: BTreeMap<_, _> = cluster.ids().zip(cluster.endpoints()).collect();
        let all_endpoints: Vec<_> = endpoints.values().cloned().collect();
        let clients = Clients::start(cluster.access(), &all_endpoints, CLIENTS, COUNTER);
        let client = cluster.client().clone();
        Ok(Self {
            cluster: Mutex::new(cluster),
            endpoints,
            proxies,
            faults: Mutex::default(),
            clients,
            client,
        })
    }

    /// Sends `GET path` to all `running` members concurrently, and returns the JSON responses that
    /// arrive in time, by member id.
    async fn get_from_all(
        self: &Arc<Self>,
        path: &'static str,
        running: &[u64],
    ) -> BTreeMap<u64, Value> {
        let mut tasks = JoinSet::new();
        for id in running.iter().copied() {
            let demo = Arc::clone(self);
            tasks.spawn(async move {
                let response = demo
                    .client
                    .send(&demo.endpoints[&id], &ClientRequest::get(path), REQUEST_TIMEOUT)
                    .await;
                Some((id, response.ok()?.json()?))
            });
        }
        tasks.join_all().await.into_iter().flatten().collect()
    }

    /// Builds the JSON that the page polls: each member's process state (`runs`) and counter value
    /// (`holds`), the partitioned islands (separate networks), and one member's view of the
    /// cluster.
    async fn state(self: &Arc<Self>) -> Value {
        let faults = self.faults.lock().await;
        let process_state = |id: &u64| {
            if faults.killed.contains(id) {
                "killed"
            } else if faults.paused.contains(id) {
                "paused"
            } else {
                "running"
            }
        };
        let states: BTreeMap<u64, &str> =
            self.endpoints.keys().map(|id| (*id, process_state(id))).collect();
        let is_cut = |name: &str| faults.partitioned.contains(name);
        let islands: Vec<_> =
            ISLANDS.iter().map(|(name, _)| json!({ "name": name, "cut": is_cut(name) })).collect();
        drop(faults);

        let running: Vec<_> =
            states.iter().filter(|(_, state)| **state == "running").map(|(id, _)| *id).collect();
        // Read the acknowledged count before the members' values, so that an up-to-date member
        // never shows less than this count.
        let acknowledged = self.clients.acknowledged();
        let (counters, views) = tokio::join!(
            self.get_from_all("/v1/counters/demo?consistency=local", &running),
            self.get_from_all("/v1/cluster", &running),
        );

        let member = |id: &u64, state: &str| {
            let counter_value =
                counters.get(id).map_or(&Value::Null, |response| &response["value"]);
            json!({ "node": id, "runs": state, "holds": counter_value })
        };
        let members: Vec<_> = states.iter().map(|(id, state)| member(id, state)).collect();

        // Prefer the view of a member that knows a leader.
        let informed_view = views.values().find(|view| knows_leader(view));
        let view = informed_view.or(views.values().next()).unwrap_or(&Value::Null);

        json!({
            "acknowledged": acknowledged, "members": members, "islands": islands,
            "asked": view["asked"], "views": view["members"],
        })
    }

    /// Injects or removes a fault. `target` is either the name of an island (a network of members),
    /// with the action `cut` or `join`, or a member id, with the action `kill`, `pause` or
    /// `revive`.
    async fn apply_action(&self, action: &str, target: &str) -> Result<(), String> {
        let mut faults = self.faults.lock().await;
        if let Some((name, _)) = ISLANDS.iter().find(|(name, _)| *name == target) {
            return self.apply_island_action(action, name, &mut faults);
        }

        let id = target.parse().ok().filter(|id| self.endpoints.contains_key(id));
        let id = id.ok_or_else(|| format!("there is no member {target}"))?;
        self.apply_member_action(action, id, &mut faults).await
    }

    /// Partitions (`cut`) or reconnects (`join`) an island, which is a network of members.
    fn apply_island_action(
        &self,
        action: &str,
        name: &'static str,
        faults: &mut Faults,
    ) -> Result<(), String> {
        match action {
            "cut" => faults.partitioned.insert(name),
            "join" => faults.partitioned.remove(name),
            _ => return Err(format!("unknown action for an island: {action}")),
        };

        let (first_island, _) = ISLANDS[0];
        for (id, proxy) in &self.proxies {
            let island = ISLANDS.iter().find(|(_, ids)| ids.contains(id)).map(|(name, _)| *name);
            let is_cut = island.is_some_and(|island| faults.partitioned.contains(island));
            // Every proxied link leads to the first island, so cutting that island shuts all
            // proxies.
            let mode = if is_cut || faults.partitioned.contains(first_island) {
                ProxyMode::Shut
            } else {
                ProxyMode::Open
            };
            proxy.set_mode(mode);
        }
        Ok(())
    }

    /// Kills, pauses or revives the process of member `id`.
    async fn apply_member_action(
        &self,
        action: &str,
        id: u64,
        faults: &mut Faults,
    ) -> Result<(), String> {
        let mut cluster = self.cluster.lock().await;
        let killed = faults.killed.contains(&id);
        let paused = faults.paused.contains(&id);

        match action {
            "kill" => {
                cluster.kill(id).map_err(|error| error.to_string())?;
                faults.killed.insert(id);
                faults.paused.remove(&id);
            }
            "revive" if killed => {
                cluster.restart(id).map_err(|error| error.to_string())?;
                faults.killed.remove(&id);
            }
            #[cfg(unix)]
            "revive" if paused => {
                cluster.resume(id).map_err(|error| error.to_string())?;
                faults.paused.remove(&id);
            }
            #[cfg(unix)]
            "pause" if !killed => {
                cluster.pause(id).map_err(|error| error.to_string())?;
                faults.paused.insert(id);
            }
            _ => {
                return Err(format!(
                    "can't {action} member {id} in its current state (paused: {paused})"
                ));
            }
        }
        Ok(())
    }
}

/// Builds the topology of the three islands. `address` maps a member id to the address to dial.
fn demo_topology(address: impl Fn(u64) -> String) -> Topology {
    let members = ISLANDS.iter().flat_map(|(name, ids)| ids.iter().map(move |id| (*name, *id)));

    // Forbid dialling in these directions, so that every link between islands passes a proxy.
    let forbidden =
        [("plant", "harbour"), ("office", "harbour"), ("plant", "office"), ("office", "plant")];
    let no_dial = |from: &str, to: &str| Link { from: from.into(), to: to.into(), dial: false };

    Topology {
        islands: ISLANDS.iter().map(|(name, _)| Island { name: (*name).into() }).collect(),
        members: members.map(|(name, id)| Member::new(id, name, Some(address(id)))).collect(),
        links: forbidden.map(|(from, to)| no_dial(from, to)).into(),
    }
}

/// Returns whether the member that served this response to `GET /v1/cluster` knows a leader. That
/// member's id is in the field `asked`.
fn knows_leader(view: &Value) -> bool {
    let Some(members) = view["members"].as_array() else { return false };
    members
        .iter()
        .any(|member| member["node"] == view["asked"] && member["status"]["leader"].is_u64())
}

/// Builds the routes of the demo page: its static files, the cluster state and the fault actions.
fn router(demo: Arc<Demo>, address: String) -> Router {
    let script = [(CONTENT_TYPE, "text/javascript; charset=utf-8")];
    let policy = [(CONTENT_SECURITY_POLICY, CSP), (CONTENT_TYPE, "text/html; charset=utf-8")];
    Router::new()
        .route("/", get(move || async move { (policy, include_str!("page/index.html")) }))
        .route("/demo.js", get(move || async move { (script, include_str!("page/demo.js")) }))
        .route("/{what}", get(asset))
        .route("/modules/{name}", get(asset))
        .route("/state", get(state))
        .route("/{what}/{target}", post(change))
        .with_state(demo)
        .layer(middleware::from_fn_with_state(address, require_same_origin))
}

async fn asset(uri: Uri) -> Result<Response, StatusCode> {
    assets::respond(uri.path()).ok_or(StatusCode::NOT_FOUND)
}

async fn state(State(demo): State<Arc<Demo>>) -> Response {
    json_response(StatusCode::OK, &demo.state().await)
}

async fn change(
    State(demo): State<Arc<Demo>>,
    Path((action, target)): Path<(String, String)>,
) -> Result<(), (StatusCode, String)> {
    demo.apply_action(&action, &target).await.map_err(|reason| (StatusCode::CONFLICT, reason))
}

/// Middleware that rejects cross-origin requests and DNS rebinding.
async fn require_same_origin(
    State(address): State<String>,
    request: Request,
    next: Next,
) -> Response {
    if is_same_origin(&address, &request) {
        next.run(request).await
    } else {
        (StatusCode::FORBIDDEN, "only the demo's own page may send requests").into_response()
    }
}

/// Returns whether the `Host` header, and the `Origin` header if present, match the demo's listen
/// address.
fn is_same_origin(address: &str, request: &Request) -> bool {
    let header = |name| request.headers().get(name).map(HeaderValue::as_bytes);
    let origin = header(ORIGIN).is_none_or(|value| value == format!("http://{address}").as_bytes());
    origin && header(HOST) == Some(address.as_bytes())
}
