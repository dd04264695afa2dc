//! Tests of `Remote` over HTTP. The node simulator checks its retries under faults.

use super::*;
use crate::admin::Admin;
use crate::client::mock::{MockServer, Reaction, closed_endpoint};
use crate::web::access::Token;
use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::serve::ListenerExt;
use holm_runtime::store::{Command, Store};
use holm_runtime::testing::{Cluster, Counter, admit_alone};
use holm_runtime::{Node, ReadOptions};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::net::TcpListener;
use tower::ServiceExt;

fn routes(node: &Node<Counter>) -> Router {
    Admin::from_toml("auth = 'off'").unwrap().with_commands().router(node).unwrap()
}

/// An application's server, with replaceable routes under `/holm`.
struct Server {
    endpoint: String,
    routes: Arc<Mutex<Router>>,
    connections: Arc<AtomicUsize>,
}

impl Server {
    async fn start(routes: Router) -> Self {
        let routes = Arc::new(Mutex::new(routes));
        let current = Arc::clone(&routes);
        let forward = tower::service_fn(move |request: Request| {
            let routes: Router = current.lock().unwrap().clone();
            routes.oneshot(request)
        });
        let app: Router = Router::new().nest_service("/holm", forward);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("{}/holm/", listener.local_addr().unwrap());
        let connections = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&connections);
        let listener = listener.tap_io(move |_| {
            counter.fetch_add(1, Relaxed);
        });

        tokio::spawn(axum::serve(listener, app).into_future());
        Self { endpoint, routes, connections }
    }

    fn replace(&self, routes: Router) {
        *self.routes.lock().unwrap() = routes;
    }
}

fn code_of(error: Error) -> String {
    match error {
        Error::Rejected { code, .. } => code,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn remote_passes_over_unsuitable_endpoints() {
    let (_socket, closed) = closed_endpoint();
    let mut endpoints = vec![closed.to_string()];
    for reaction in
        [Reaction::Witness, Reaction::Proxy(200), Reaction::Member(404), Reaction::Freeze]
    {
        endpoints.push(MockServer::start(&[reaction]).await.endpoint.to_string());
    }
    let cluster = Cluster::<Counter>::start(1).await;
    endpoints.push(Server::start(routes(&cluster[1])).await.endpoint);

    let remote = Remote::<Counter>::new(endpoints);
    assert_eq!(remote.propose(2).await.unwrap().reply, 2);
    assert_eq!(remote.query(()).await, Ok(2));
}

#[tokio::test]
async fn clones_share_connections() {
    const TASKS: u8 = 16;
    const COMMANDS_PER_TASK: i64 = 30;
    admit_alone();
    let cluster = Cluster::<Counter>::start(1).await;
    let server = Server::start(routes(&cluster[1])).await;
    let remote = Remote::<Counter>::new([&server.endpoint]);

    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..TASKS {
        let remote = remote.clone();
        tasks.spawn(async move {
            for _ in 0..COMMANDS_PER_TASK {
                let _ = remote.propose(1).await.unwrap();
            }
        });
    }
    tasks.join_all().await;

    // A task may start its next request just before its connection has returned to the pool.
    assert!(server.connections.load(Relaxed) <= 3 * usize::from(TASKS));
    assert_eq!(remote.query(()).await, Ok(i64::from(TASKS) * COMMANDS_PER_TASK));
}

#[tokio::test]
async fn refusal_after_lost_response_is_unknown() {
    let cluster = Cluster::<Counter>::start(1).await;
    for (status, code) in
        [(StatusCode::GONE, "session expired"), (StatusCode::UNAUTHORIZED, "unauthorized")]
    {
        let server = Server::start(routes(&cluster[1])).await;
        let remote = Remote::<Counter>::new([&server.endpoint]);
        let _ = remote.propose(1).await.unwrap();

        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        server.replace(Router::new().fallback(move |_: Bytes| {
            let refusal = format!(r#"{{"error":"{code}","detail":"","hint":""}}"#);
            std::future::ready(match counter.fetch_add(1, Relaxed) {
                0 => StatusCode::SERVICE_UNAVAILABLE.into_response(),
                _ => (status, refusal).into_response(),
            })
        }));

        assert!(matches!(remote.propose(1).await, Err(Error::Unknown { .. })), "{code}");
        assert_eq!(requests.load(Relaxed), 2, "no session is opened");
    }
}

#[tokio::test]
async fn remote_follows_restore() {
    let cluster = Cluster::<Counter>::start(1).await;
    let server = Server::start(routes(&cluster[1])).await;
    let remote = Remote::<Counter>::new([&server.endpoint]);
    let _ = remote.propose(1).await.unwrap();
    let backup = cluster[1].backup(ReadOptions::default()).await.unwrap();
    let _ = remote.propose(10).await.unwrap();

    let restored = Cluster::<Counter>::new(1);
    restored.restore(&backup).await.unwrap();
    let restored = restored.started().await;
    server.replace(routes(&restored[1]));
    assert_eq!(remote.propose(1).await.unwrap().reply, 2);

    server.replace(routes(&cluster[1]));
    assert_eq!(code_of(remote.query(()).await.unwrap_err()), "other history");
}

#[tokio::test]
async fn remote_moves_to_new_cluster_once_all_endpoints_have() {
    let old = Cluster::<Counter>::start(1).await;
    let first = Server::start(routes(&old[1])).await;
    let second = Server::start(routes(&old[1])).await;
    let remote = Remote::<Counter>::new([&first.endpoint, &second.endpoint]);
    let _ = remote.propose(10).await.unwrap();

    let new = Cluster::<Counter>::start(1).await;
    first.replace(routes(&new[1]));
    assert_eq!(remote.propose(10).await.unwrap().reply, 20);

    second.replace(routes(&new[1]));
    assert_eq!(code_of(remote.propose(10).await.unwrap_err()), "other history");
    assert_eq!(remote.propose(1).await.unwrap().reply, 1);
}

#[tokio::test]
async fn mistakes_are_named() {
    let cluster = Cluster::<Counter>::start(1).await;
    let server = Server::start(routes(&cluster[1])).await;
    let endpoint = server.endpoint.as_str();

    let command = Command::Add { name: "n".into(), by: 1 };
    let error = Remote::<Store>::new([endpoint]).propose(command).await.unwrap_err();
    assert_eq!(code_of(error), "other state machine");

    for (remote, code) in [
        (Remote::<Counter>::new([format!("{endpoint}typo")]), "no such route"),
        (Remote::new([format!("https://{endpoint}")]), INVALID_SETTING),
        (Remote::new([endpoint, ""]), INVALID_SETTING),
        (Remote::new([endpoint; 0]), INVALID_SETTING),
        (Remote::new([endpoint]).token("typo"), INVALID_SETTING),
    ] {
        assert_eq!(code_of(remote.propose(1).await.unwrap_err()), code, "{remote:?}");
    }
}

#[tokio::test]
async fn client_with_other_types_has_no_effect() {
    #[derive(Default)]
    struct Unsigned;

    impl StateMachine for Unsigned {
        type Command = u64;
        type Reply = <Counter as StateMachine>::Reply;
        type Snapshot = ();
        fn apply(&mut self, _: u64) -> Self::Reply {
            0
        }
        fn snapshot(&self) {}
        fn restore((): ()) -> Self {
            Self
        }
    }

    let cluster = Cluster::<Counter>::start(1).await;
    let server = Server::start(routes(&cluster[1])).await;
    let error = Remote::<Unsigned>::new([&server.endpoint]).propose(2).await.unwrap_err();
    assert!(error.to_string().contains("`Command` was a signed integer"), "{error}");
    assert_eq!(error.outcome(), holm_runtime::Outcome::NoEffect);
    assert_eq!(Remote::<Counter>::new([&server.endpoint]).query(()).await, Ok(0));
}

#[tokio::test]
async fn rejection_gives_other_endpoints_one_turn() {
    let rejecting = MockServer::start(&[Reaction::Member(401)]).await;
    let broken = MockServer::start(&[Reaction::Disconnect]).await;
    let remote =
        Remote::<Counter>::new([rejecting.endpoint.to_string(), broken.endpoint.to_string()]);

    assert!(matches!(remote.propose(1).await, Err(Error::Rejected { .. })));
    assert_eq!(broken.heads().len(), 1);
}

#[tokio::test]
async fn filtered_command_reaches_neither_log_nor_other_endpoint() {
    let cluster = Cluster::<Counter>::start(1).await;
    let admin = Admin::from_toml("auth = 'off'").unwrap();
    let api = admin.with_commands::<Counter>().with_filter(|amount| *amount > 0);
    let server = Server::start(api.router(&cluster[1]).unwrap()).await;
    let unfiltered = Server::start(routes(&cluster[1])).await;
    let remote = Remote::<Counter>::new([&server.endpoint, &unfiltered.endpoint]);

    assert_eq!(code_of(remote.propose(-1).await.unwrap_err()), "forbidden");
    assert_eq!(remote.propose(2).await.unwrap().reply, 2);
}

#[tokio::test]
async fn command_of_later_version_is_not_upgraded() {
    let cluster = Cluster::<Counter>::start(1).await;
    let server = Server::start(routes(&cluster[1])).await;
    let remote = Remote::<Counter>::new([&server.endpoint]);

    let error = remote.propose(Counter::UNSUPPORTED_COMMAND).await.unwrap_err();
    assert!(matches!(error, Error::NotUpgraded { needed: 1, version: 0, node: 1, .. }), "{error}");
    assert_eq!(remote.propose(1).await.unwrap().reply, 1);
}

#[tokio::test]
async fn panic_fails_only_its_query() {
    let cluster = Cluster::<Counter>::start(1).await;
    let server = Server::start(routes(&cluster[1])).await;
    let remote = Remote::<Counter>::new([&server.endpoint]);

    let _ = remote.propose(Counter::UNREADABLE_SUM).await.unwrap();
    assert_eq!(code_of(remote.query(()).await.unwrap_err()), QUERY_FAILED);

    let _ = remote.propose(-Counter::UNREADABLE_SUM).await.unwrap();
    assert_eq!(remote.query(()).await, Ok(0));
}

#[test]
fn ca_changes_only_default_scheme() {
    let ca = tempfile::NamedTempFile::new().unwrap();
    let certificate = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert;
    std::fs::write(&ca, certificate.pem()).unwrap();

    let remote = Remote::<Counter>::new(["a", " b/holm", "http://c"]).tls(&ca).unwrap();
    let urls: Vec<_> = remote.transport.endpoints.iter().map(Endpoint::url).collect();
    assert_eq!(urls, ["https://a:7680", "https://b:443/holm", "http://c:7680"]);
}

#[tokio::test]
async fn filter_sees_caller_and_changes_command() {
    let token = Token::generate().unwrap();
    let settings = format!("[[tokens]]\nname = 'ada'\nrole = 'write'\nhash = '{}'", token.hash());
    let api = Admin::from_toml(&settings).unwrap().with_commands::<Counter>();
    let api = api.with_caller_filter(|caller, amount| {
        *amount *= 10;
        caller.token_name.as_deref() == Some("ada") && !caller.is_admin
    });

    let cluster = Cluster::<Counter>::start(1).await;
    let server = Server::start(api.router(&cluster[1]).unwrap()).await;
    let remote = Remote::<Counter>::new([&server.endpoint]).token(token.reveal());
    assert_eq!(remote.propose(2).await.unwrap().reply, 20);
}
