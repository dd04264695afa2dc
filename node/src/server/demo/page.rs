//! `holm demo --page`: five members on three islands, and a page on which one kills, pauses and
//! cuts them while clients count.
//!
//! The members of the first island are three, and a majority. They dial the single members of the
//! other two islands through a [`Gate`] each, so closing gates cuts an island off.

use super::STEP_MAX;
use super::clients::Clients;
use crate::picture;
use crate::server::cli::Failure;
use crate::server::client::{Ask, Client, Endpoint};
use crate::server::cluster::{Cluster, Gate, Plan, Way, free_ports};
use crate::server::http::page::{CLUSTER, ICON, STYLE};
use crate::server::signals::Signals;
use crate::web::answer::json_answer;
use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, ORIGIN};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use holm_runtime::cluster::topology::{Island, Link, Member, Topology};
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
const ISLANDS: [(&str, &[u64]); 3] = [("harbour", &[1, 2, 3]), ("plant", &[4]), ("office", &[5])];
/// How long a member may take to say what it holds.
const ANSWER_MAX: Duration = Duration::from_millis(400);
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// What the page shows and changes.
struct Play {
    cluster: Mutex<Cluster>,
    endpoints: BTreeMap<u64, Endpoint>,
    /// Before the single members, by their numbers.
    gates: BTreeMap<u64, Gate>,
    broken: Mutex<Broken>,
    clients: Clients,
    client: Client,
}

/// What the person at the page has done.
#[derive(Default)]
struct Broken {
    killed: BTreeSet<u64>,
    paused: BTreeSet<u64>,
    cut: BTreeSet<&'static str>,
}

/// Serves the page until a signal comes. Its processes and its folder are gone then.
pub(in crate::server) async fn run(open: bool) -> Result<(), Failure> {
    let signals = Signals::listen();
    let mut signals = signals.map_err(|error| format!("signals can't be awaited: {error}"))?;
    say("starting five members on three islands");
    let play = tokio::select! {
        play = Play::start() => Arc::new(play?),
        _ = signals.next() => return Ok(()),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.map_err(|error| format!("there is no free port: {error}"))?;
    let at = listener.local_addr().map_err(|error| error.to_string())?.to_string();
    say(&format!("open http://{at}/ in a browser; Ctrl-C ends it"));
    if open {
        open_browser(&format!("http://{at}/"));
    }
    let served = axum::serve(listener, router(Arc::clone(&play), at));
    tokio::select! {
        served = served => served.map_err(|error| format!("the page has ended: {error}"))?,
        _ = signals.next() => {}
    }
    let acknowledged = play.clients.acknowledged();
    say(&format!("{acknowledged} increments were acknowledged; everything is cleaned up"));
    Ok(())
}

fn say(line: &str) {
    // A closed pipe must not end the demo before it has stopped its processes.
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn open_browser(url: &str) {
    let (program, words): (_, &[&str]) = if cfg!(target_os = "macos") {
        ("open", &[])
    } else if cfg!(windows) {
        ("cmd", &["/c", "start"])
    } else {
        ("xdg-open", &[])
    };
    let mut command = Command::new(program);
    command.args(words).arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if command.spawn().is_err() {
        say("no browser was found: open it yourself");
    }
}

impl Play {
    async fn start() -> Result<Self, Failure> {
        let failed = |error: std::io::Error| format!("there are no free ports: {error}");
        let ports = free_ports(5).map_err(failed)?;
        let listens =
            |id: u64| format!("127.0.0.1:{}", ports[usize::try_from(id - 1).unwrap_or(0)]);
        let mut gates = BTreeMap::new();
        for id in [4, 5] {
            gates.insert(id, Gate::to(listens(id), Way::Open).await.map_err(failed)?);
        }
        let address =
            |id: u64| gates.get(&id).map_or_else(|| listens(id), |it| it.address().into());
        let members = ISLANDS.iter().flat_map(|(name, ids)| ids.iter().map(move |id| (*name, *id)));
        let never = |from: &str, to: &str| Link { from: from.into(), to: to.into(), dial: false };
        let topology = Topology {
            islands: ISLANDS.iter().map(|(name, _)| Island { name: (*name).into() }).collect(),
            members: members.map(|(name, id)| Member::new(id, name, Some(address(id)))).collect(),
            // So that all links between islands lead through the gates.
            links: [
                ("plant", "harbour"),
                ("office", "harbour"),
                ("plant", "office"),
                ("office", "plant"),
            ]
            .map(|(from, to)| never(from, to))
            .into(),
        };
        let listens = gates.keys().map(|id| (*id, listens(*id))).collect();
        let plan = Plan { topology, listens, settings: String::new() };
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let cluster = Cluster::start_as(&program, plan, STEP_MAX).await?;
        let endpoints: BTreeMap<_, _> = cluster.ids().zip(cluster.endpoints()).collect();
        let all: Vec<_> = endpoints.values().cloned().collect();
        let clients = Clients::start(&all, CLIENTS, COUNTER);
        let (cluster, broken) = (Mutex::new(cluster), Mutex::default());
        Ok(Self { cluster, endpoints, gates, broken, clients, client: Client::new() })
    }

    /// The answers of the members that run, in JSON.
    async fn ask_all(
        self: &Arc<Self>,
        path: &'static str,
        running: &[u64],
    ) -> BTreeMap<u64, Value> {
        let mut asked = JoinSet::new();
        for id in running.iter().copied() {
            let play = Arc::clone(self);
            asked.spawn(async move {
                let answer =
                    play.client.ask(&play.endpoints[&id], &Ask::get(path), ANSWER_MAX).await;
                Some((id, answer.ok()?.json()?))
            });
        }
        asked.join_all().await.into_iter().flatten().collect()
    }

    async fn state(self: &Arc<Self>) -> Value {
        let broken = self.broken.lock().await;
        let runs = |id: &u64| {
            if broken.killed.contains(id) {
                "killed"
            } else if broken.paused.contains(id) {
                "paused"
            } else {
                "running"
            }
        };
        let runs: BTreeMap<u64, &str> = self.endpoints.keys().map(|id| (*id, runs(id))).collect();
        let cut = |name: &str| broken.cut.contains(name);
        let islands: Vec<_> =
            ISLANDS.iter().map(|(name, _)| json!({ "name": name, "cut": cut(name) })).collect();
        drop(broken);
        let running: Vec<_> =
            runs.iter().filter(|(_, runs)| **runs == "running").map(|(id, _)| *id).collect();
        // Asked afterwards, a member would hold more than was acknowledged.
        let acknowledged = self.clients.acknowledged();
        let (held, views) = tokio::join!(
            self.ask_all("/v1/counters/demo?consistency=local", &running),
            self.ask_all("/v1/cluster", &running),
        );
        let member = |(id, runs): (&u64, &&str)| {
            let holds = held.get(id).map_or(&Value::Null, |answer| &answer["value"]);
            json!({ "node": id, "runs": runs, "holds": holds })
        };
        let members: Vec<_> = runs.iter().map(member).collect();
        // Prefer the view of a member that knows a leader.
        let leads = |view: &&Value| {
            view["members"].as_array().is_some_and(|members| {
                members
                    .iter()
                    .any(|it| it["node"] == view["asked"] && it["status"]["leader"].is_u64())
            })
        };
        let view = views.values().find(leads).or(views.values().next()).unwrap_or(&Value::Null);
        json!({
            "acknowledged": acknowledged, "members": members, "islands": islands,
            "asked": view["asked"], "views": view["members"],
        })
    }

    /// Does what a button of the page asks for. `target` is an island's name or a member's id.
    async fn change(&self, what: &str, target: &str) -> Result<(), String> {
        let mut broken = self.broken.lock().await;
        if let Some((name, _)) = ISLANDS.iter().find(|(name, _)| *name == target) {
            match what {
                "cut" => drop(broken.cut.insert(name)),
                "join" => drop(broken.cut.remove(name)),
                _ => return Err(format!("an island can't be told to {what}")),
            }
            for (id, gate) in &self.gates {
                let own = ISLANDS.iter().find(|(_, ids)| ids.contains(id)).map(|(name, _)| *name);
                let is_cut = own.is_some_and(|own| broken.cut.contains(own));
                let way =
                    if is_cut || broken.cut.contains(ISLANDS[0].0) { Way::Shut } else { Way::Open };
                gate.turn(way);
            }
            return Ok(());
        }
        let id = target.parse().ok().filter(|id| self.endpoints.contains_key(id));
        let id: u64 = id.ok_or_else(|| format!("there is no member {target}"))?;
        let mut cluster = self.cluster.lock().await;
        let (killed, paused) = (broken.killed.contains(&id), broken.paused.contains(&id));
        match what {
            "kill" => {
                cluster.kill(id).map_err(|error| error.to_string())?;
                broken.killed.insert(id);
                broken.paused.remove(&id);
            }
            "revive" if killed => {
                cluster.restart(id).map_err(|error| error.to_string())?;
                broken.killed.remove(&id);
            }
            #[cfg(unix)]
            "revive" if paused => {
                cluster.go_on(id).map_err(|error| error.to_string())?;
                broken.paused.remove(&id);
            }
            #[cfg(unix)]
            "pause" if !killed => {
                cluster.pause(id).map_err(|error| error.to_string())?;
                broken.paused.insert(id);
            }
            _ => return Err(format!("member {id} can't be told to {what} now (paused: {paused})")),
        }
        Ok(())
    }
}

fn router(play: Arc<Play>, at: String) -> Router {
    let file = |kind: &'static str, text: &'static str| {
        get(move || async move { ([(CONTENT_TYPE, kind)], text) })
    };
    let script = "text/javascript; charset=utf-8";
    let policy = [(CONTENT_SECURITY_POLICY, POLICY), (CONTENT_TYPE, "text/html; charset=utf-8")];
    Router::new()
        .route("/", get(move || async move { (policy, include_str!("page/index.html")) }))
        .route("/demo.js", file(script, include_str!("page/demo.js")))
        .route("/cluster.js", file(script, CLUSTER))
        .route("/picture.js", file(script, picture::SCRIPT))
        .route("/page.css", file("text/css; charset=utf-8", STYLE))
        .route("/icon.svg", file("image/svg+xml", ICON))
        .route("/state", get(state))
        .route("/{what}/{target}", post(change))
        .with_state(play)
        .layer(middleware::from_fn_with_state(at, own_page))
}

async fn state(State(play): State<Arc<Play>>) -> Response {
    json_answer(StatusCode::OK, &play.state().await)
}

async fn change(
    State(play): State<Arc<Play>>,
    Path((what, target)): Path<(String, String)>,
) -> Result<(), (StatusCode, String)> {
    play.change(&what, &target).await.map_err(|why| (StatusCode::CONFLICT, why))
}

/// Refuses what other web pages send through the browser, also under a name that leads here.
async fn own_page(State(at): State<String>, request: Request, next: Next) -> Response {
    if is_own(&at, &request) {
        next.run(request).await
    } else {
        (StatusCode::FORBIDDEN, "only the page of this demonstration may ask").into_response()
    }
}

fn is_own(at: &str, request: &Request) -> bool {
    let header = |name| request.headers().get(name).map(HeaderValue::as_bytes);
    let origin = header(ORIGIN).is_none_or(|it| it == format!("http://{at}").as_bytes());
    origin && header(HOST) == Some(at.as_bytes())
}
