//! The routes for users. A login starts in a browser, is approved on a phone, and ends in the
//! browser. The three requests may reach three members.

use crate::audit::Event;
use crate::pages::{self, Page};
use crate::{Command, Policies};
use axum::extract::{Form, Path, Request, State};
use axum::http::StatusCode;
use axum::middleware;
use axum::response::Redirect;
use axum::routing::{get, post};
use holm::session::{Session, SessionLayer, SessionOptions, TicketError};
use holm::{Node, StateResult, admin::Stopping};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout_at};

const LOGIN_TIME: Duration = Duration::from_secs(300);
/// The longest time for which a member admits a user after a revocation, even if it is cut off.
pub const POLICY_STALENESS_MAX: Duration = Duration::from_secs(10);
const SECOND_FACTOR: &str = "second factor";

/// The contents of the cookie.
#[derive(Clone, Serialize, Deserialize)]
enum Visitor {
    /// The approval of `login` will follow the position `after` in the audit trail.
    Waiting {
        user: String,
        login: u64,
        after: u64,
    },
    Known(String),
}

struct Connector {
    node: Node<Policies>,
    phone: Phone,
}

/// Sends a path to the phone of the user whose name comes first.
pub type Phone = Box<dyn Fn(&str, &str) + Send + Sync>;

type Shared = State<Arc<Connector>>;
type Failure = (StatusCode, Page);

#[derive(Deserialize)]
struct Login {
    user: String,
}

#[derive(Deserialize)]
struct Entry {
    app: String,
}

/// Serves the users until `stopping` completes. The terminal stands for their phones.
pub async fn serve(
    node: &Node<Policies>,
    listener: TcpListener,
    stopping: Stopping,
) -> StateResult<()> {
    let port = listener.local_addr()?.port();
    let phone: Phone =
        Box::new(move |user, path| println!("phone of {user:?}: http://localhost:{port}{path}"));

    let routes = routes(node.clone(), phone).await?;
    Ok(axum::serve(listener, routes).with_graceful_shutdown(stopping).await?)
}

pub async fn routes(node: Node<Policies>, phone: Phone) -> StateResult<axum::Router> {
    let sessions = node.sessions(SessionOptions::new("connector")).await?;
    Ok(axum::Router::new()
        .route("/", get(home))
        .route("/login", post(start_login))
        .route("/approve/{ticket}", get(pages::approval()).post(approve))
        .route("/finish", get(finish_login))
        .route("/enter", get(enter))
        .route("/logout", post(log_out_everywhere))
        .layer(SessionLayer::<_, Visitor>::new(sessions))
        .layer(middleware::map_request(refuse_other_sites))
        .with_state(Arc::new(Connector { node, phone })))
}

/// Refuses a form that another site has submitted. `SameSite=Lax` keeps the cookie out of such a
/// request, but lets its response replace the cookie, and so the user.
async fn refuse_other_sites(request: Request) -> Result<Request, Failure> {
    let header = |name| request.headers().get(name).map(|value| value.as_bytes());
    let is_foreign = match (header("sec-fetch-site"), header("origin")) {
        (Some(site), _) => site != b"same-origin" && site != b"none",
        // Browsers send `Sec-Fetch-Site` only over HTTPS and to loopback hosts.
        (None, Some(origin)) => {
            let host = origin.strip_prefix(b"https://").or(origin.strip_prefix(b"http://"));
            host.is_none() || host != header("host")
        }
        // A browser names the origin of every form that it posts.
        (None, None) => false,
    };

    if is_foreign && !request.method().is_safe() {
        return Err(forbidden("This form comes from another site"));
    }
    Ok(request)
}

/// Needs no quorum: the cookie and the list of applications are read locally.
async fn home(connector: Shared, session: Session<Visitor>) -> Result<Page, Failure> {
    let node = &connector.node;
    let member = node.id();
    let Some(Visitor::Known(user)) = session.state() else { return Ok(pages::login(member)) };

    let page =
        node.read_local(move |policies| pages::home(member, &user, &policies.apps_of(&user)));
    Ok(page.await.map_err(unavailable)?.value)
}

/// A real connector would first have its identity provider confirm the user.
async fn start_login(
    connector: Shared,
    session: Session<Visitor>,
    form: Form<Login>,
) -> Result<Page, Failure> {
    let node = &connector.node;
    let user = form.user.trim();
    let name = user.to_owned();
    let read = node.read(move |state| (state.apps_of(&name), state.audit().last_position()));
    let (apps, after) = read.await.map_err(unavailable)?;
    if apps.is_empty() {
        return Err(forbidden("No policy has this user name"));
    }

    let login = node.random();
    let visitor = Visitor::Waiting { user: user.into(), login, after };
    session.set_for(user.as_bytes(), visitor).map_err(unavailable)?;

    let payload = serde_json::to_vec(&(user, login)).map_err(unavailable)?;
    let ticket =
        node.tickets(SECOND_FACTOR).issue(LOGIN_TIME, &payload).await.map_err(unavailable)?;
    (connector.phone)(user, &format!("/approve/{}", ticket.reveal().as_str()));
    Ok(pages::waiting())
}

/// Consumes the ticket, which works once in the whole cluster.
async fn approve(connector: Shared, Path(ticket): Path<String>) -> Result<Page, Failure> {
    let node = &connector.node;
    let consumer = node.random().to_le_bytes();
    let payload = match node.tickets(SECOND_FACTOR).consume(&ticket, &consumer).await {
        Err(TicketError::Refused) => return Err(forbidden("This link is used or has expired")),
        result => result.map_err(unavailable)?,
    };

    let (user, login) = serde_json::from_slice(&payload).map_err(unavailable)?;
    let applied = node.propose(Command::Approve { user, login }).await.map_err(unavailable)?;
    applied.reply.map_err(unavailable)?;
    Ok(pages::message("Approved"))
}

/// Waits until the phone has approved the login at any member.
async fn finish_login(connector: Shared, session: Session<Visitor>) -> Result<Redirect, Failure> {
    let Some(Visitor::Waiting { user, login, after }) = session.state() else {
        return Ok(Redirect::to("/"));
    };

    let approval = Event::Approved { user: user.clone(), login };
    let mut events = connector.node.subscribe(Policies::audit, after).map_err(unavailable)?;
    let deadline = Instant::now() + LOGIN_TIME;
    while let Ok(Some(Ok(event))) = timeout_at(deadline, events.next()).await {
        if event.value == approval {
            session.set(Visitor::Known(user)).map_err(unavailable)?;
            return Ok(Redirect::to("/"));
        }
    }
    Err(forbidden("The login was not approved"))
}

/// Checks the policy, which takes a round trip only once in a while. A real connector would then
/// forward the request to the application.
async fn enter(
    connector: Shared,
    session: Session<Visitor>,
    form: Form<Entry>,
) -> Result<Page, Failure> {
    let Some(Visitor::Known(user)) = session.state() else { return Err(forbidden("Log in first")) };

    let read = move |policies: &Policies| policies.apps_of(&user);
    let apps = connector.node.read_bounded(POLICY_STALENESS_MAX, read).await;
    if !apps.map_err(unavailable)?.contains(&form.app) {
        return Err(forbidden("No policy allows this"));
    }
    Ok(pages::message(&format!("Welcome to {}", form.app)))
}

async fn log_out_everywhere(
    connector: Shared,
    session: Session<Visitor>,
) -> Result<Redirect, Failure> {
    if let Some(Visitor::Known(user)) = session.state() {
        connector.node.revoke_sessions(user.as_bytes()).await.map_err(unavailable)?;
    }
    Ok(Redirect::to("/"))
}

fn forbidden(reason: &str) -> Failure {
    (StatusCode::FORBIDDEN, pages::message(reason))
}

fn unavailable(error: impl std::fmt::Display) -> Failure {
    eprintln!("a request has failed: {error}");
    (StatusCode::SERVICE_UNAVAILABLE, pages::message("Try again in a moment"))
}
