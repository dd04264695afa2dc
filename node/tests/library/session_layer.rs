//! Tests of the session layer's response headers: after a revocation during a request, with a
//! retiring key, on a member that is cut off, and for cacheable responses.

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, COOKIE, SET_COOKIE};
use axum::http::{Request, Response};
use axum::routing::get;
use holm::Node;
use holm::session::{Opener, Session, SessionLayer, SessionOptions};
use holm::store::Store;
use holm_runtime::testing::{Cluster, wait_until};
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt;

type NodeState = State<Node<Store>>;

struct App {
    node: Node<Store>,
    opener: Opener<Store>,
    router: Router,
}

async fn open() -> App {
    serve(Cluster::<Store>::new(1).encrypted().open(1).await).await
}

async fn serve(node: Node<Store>) -> App {
    let sessions = node.sessions(SessionOptions::new("app")).await.unwrap();
    let opener = sessions.opener();
    let login = async |session: Session<u32>| session.set_for(b"ada", 1).unwrap();
    let change = async |session: Session<u32>| session.set(2).unwrap();
    let look = async |_: Session<u32>| "";
    let log_out_and_change = async |State(node): NodeState, session: Session<u32>| {
        node.revoke_sessions(b"ada").await.unwrap();
        session.set(3).unwrap();
    };
    let log_out_and_look = async |State(node): NodeState, _: Session<u32>| {
        node.revoke_sessions(b"ada").await.unwrap();
    };
    let public = async |session: Session<u32>| {
        session.set(4).unwrap();
        [(CACHE_CONTROL, "public, max-age=60")]
    };
    let router = Router::new()
        .route("/login", get(login))
        .route("/change", get(change))
        .route("/look", get(look))
        .route("/log-out-and-change", get(log_out_and_change))
        .route("/log-out-and-look", get(log_out_and_look))
        .route("/public", get(public))
        .layer(SessionLayer::<_, u32>::new(sessions))
        .with_state(node.clone());
    App { node, opener, router }
}

impl App {
    async fn get_response(&self, path: &str, cookie: &str) -> Response<Body> {
        let request = Request::get(path).header(COOKIE, cookie).body(Body::empty()).unwrap();
        let response = self.router.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status(), 200, "{path}");
        response
    }

    /// Returns the cookie that the response sets, if any.
    async fn cookie(&self, path: &str, cookie: &str) -> Option<String> {
        let response = self.get_response(path, cookie).await;
        let set = response.headers().get(SET_COOKIE)?.to_str().unwrap();
        set.split(';').next().map(str::to_owned)
    }

    async fn state(&self, cookie: &str) -> Option<u32> {
        let (_, token) = cookie.split_once('=').unwrap();
        self.opener.open::<u32>(token).await.ok().map(|opened| opened.state)
    }
}

#[tokio::test(start_paused = true)]
async fn revocation_ends_in_flight_sessions() {
    let app = open().await;
    let cookie = app.cookie("/login", "").await.unwrap();
    let changed = app.cookie("/change", &cookie).await.unwrap();
    assert_eq!(app.state(&changed).await, Some(2));
    assert_eq!(app.cookie("/log-out-and-change", &changed).await, None);
    assert_eq!((app.state(&cookie).await, app.state(&changed).await), (None, None));
    let resealed = app.cookie("/login", &changed).await.unwrap();
    assert_eq!(app.state(&resealed).await, Some(1), "a new login is valid");
    // After a key rotation, the layer would normally reseal the session.
    app.node.session_keys().rotate().await.unwrap();
    assert!(app.cookie("/look", &resealed).await.is_some());
    assert_eq!(app.cookie("/log-out-and-look", &resealed).await, None);
}

#[tokio::test(start_paused = true)]
async fn session_response_is_marked_private() {
    let app = open().await;
    let cached = async |path: &str, cookie: &str| {
        let response = app.get_response(path, cookie).await;
        response.headers().get(CACHE_CONTROL).map(|value| value.to_str().unwrap().to_owned())
    };
    assert_eq!(cached("/public", "").await.unwrap(), "private, max-age=60");
    assert_eq!(cached("/login", "").await.unwrap(), "private");
    assert_eq!(cached("/look", "").await, None, "it sets no cookie");
}

#[tokio::test(start_paused = true)]
async fn cookie_is_resent_only_when_changed() {
    let app = open().await;
    let response = app.get_response("/login", "").await;
    let header = response.headers()[SET_COOKIE].to_str().unwrap();
    let (cookie, attributes) = header.split_once("; ").unwrap();
    assert!(cookie.starts_with("__Host-app="), "{cookie}");
    assert_eq!(attributes, "Path=/; HttpOnly; Secure; SameSite=Lax; Max-Age=43200");
    assert_eq!(app.cookie("/look", cookie).await, None);

    // After a key rotation, a valid session is resealed once.
    app.node.session_keys().rotate().await.unwrap();
    assert_eq!(app.cookie("/look", &cookie[..cookie.len() - 1]).await, None);
    let resealed = app.cookie("/look", cookie).await.unwrap();
    assert_eq!(app.state(&resealed).await, Some(1));
    assert_eq!(app.cookie("/look", &resealed).await, None);
}

#[tokio::test(start_paused = true)]
async fn foreign_cookie_does_not_hide_the_session() {
    let app = open().await;
    let cookie = app.cookie("/login", "").await.unwrap();
    let changed = app.cookie("/change", &format!("city=Zürich; {cookie}")).await.unwrap();

    // Only a session that was opened passes its subject on.
    app.node.revoke_sessions(b"ada").await.unwrap();
    assert_eq!(app.state(&changed).await, None);
}

#[tokio::test(start_paused = true)]
async fn cut_off_member_serves_only_new_logins() {
    let cluster = Cluster::<Store>::new(3).encrypted().started().await;
    let mut app = serve(cluster[1].clone()).await;
    let cookie = app.cookie("/login", "").await.unwrap();
    cluster.isolate(1);

    // A request that outlasts the limit must not turn its session into a login.
    let clock = Arc::clone(cluster.clock(1));
    let slow_change = move |session: Session<u32>| async move {
        clock.advance(Duration::from_mins(6));
        session.set(2).unwrap();
    };
    let sessions = app.node.sessions(SessionOptions::new("app")).await.unwrap();
    let slow = get(slow_change).layer(SessionLayer::<_, u32>::new(sessions));
    app.router = app.router.route("/slow-change", slow);
    assert_eq!(app.cookie("/slow-change", &cookie).await, None);

    assert_eq!(app.state(&cookie).await, None);
    assert!(app.cookie("/change", &cookie).await.is_some(), "a login without a subject works");
    let login = app.cookie("/login", &cookie).await.unwrap();
    let changed = app.cookie("/change", &login).await.unwrap();
    assert_eq!(app.state(&changed).await, Some(2));

    cluster.heal();
    wait_until(async || app.state(&cookie).await == Some(1)).await;
}
