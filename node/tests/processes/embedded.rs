//! The stock binary operates a member that runs in the test's process, with its own state machine.
//!
//! A test that serves the API runs alone: with a low limit of open files, the server would refuse
//! connections while other tests hold half of the descriptors.

use crate::support::{RUNTIME, Run, TestCluster, assert_contains, poll, request, write_file};
use crate::{checking::CHECK, support::WAIT_TIMEOUT, support::admit_alone};
use axum::Router;
use holm::admin::Admin;
use holm::server::access::Token;
use holm::{Error, Node, NodeBuilder, Remote};
use holm_cli::cluster::Cluster;
use holm_runtime::testing::Counter;
use std::net::TcpStream;
use std::sync::mpsc::channel;
use std::time::Duration;

fn open(cluster: &TestCluster) -> Node<Counter> {
    let builder = NodeBuilder::from_dir(cluster.path("node1")).unwrap().build_name("counter 7");
    RUNTIME.block_on(builder.form_at_once_if_new().open(Counter::default())).unwrap()
}

/// Writes a new token to the file `token`, and returns its entry for the settings.
fn new_token(cluster: &TestCluster, role: &str) -> String {
    let token = Token::generate().unwrap();
    write_file(&cluster.path("token"), token.reveal(), 0o600);
    format!("[[tokens]]\nname = 'a'\nrole = '{role}'\nhash = '{}'", token.hash())
}

#[test]
fn served_api_supports_stock_tools() {
    admit_alone();
    let cluster = TestCluster::new(1, "priority = 70");
    let (node, admin) = (open(&cluster), Admin::from_dir(cluster.path("node1")).unwrap());
    let (handle, settings) = (node.clone(), admin.clone());
    let server = RUNTIME.spawn(async move { settings.serve(&handle).await });
    cluster.json(1, &request("GET /health/ready"));
    assert_contains(&cluster.holm(1, "status").ok(), "member 1: counter 7 (holm ");
    assert_eq!(cluster.metric(1, "holm_priority"), Some(70));
    assert_contains(&holm::admin::metrics(&node), "holm_state_version 0\n");
    let paths = &cluster.json(1, &request("GET /openapi.json"))["paths"];
    assert!(paths["/v1/kv"].is_null() && paths["/v1/backup"].is_object());
    for line in ["kv put a b", "kv get a", "kv watch a", "counter add a", "courier list"] {
        cluster.holm(1, line).fails(1, "serves no keys");
    }
    cluster.configure(1, &(cluster.config(1) + &new_token(&cluster, "admin")));
    RUNTIME.block_on(admin.reload(&node, cluster.path("node1"))).unwrap();
    cluster.holm(1, "compact").fails(1, "has no token");
    cluster.holm(1, "compact --token-file token").ok();
    server.abort();
    poll(|| TcpStream::connect(cluster.endpoint(1).to_string()), Result::is_err).unwrap_err();
    RUNTIME.block_on(node.shutdown());
    assert_contains(&cluster.holm(1, CHECK).ok(), "runs an unnamed state machine");
    // The releases did not record the state machine.
    std::fs::remove_file(cluster.data_of(1).join("state-machine")).unwrap();
    assert_contains(&cluster.holm(1, CHECK).ok(), "runs another state machine");
}

#[test]
fn starting_member_is_live_but_not_ready() {
    admit_alone();
    let cluster = TestCluster::new(1, "");
    let admin = Admin::from_dir(cluster.path("node1")).unwrap();
    let builder = NodeBuilder::from_dir(cluster.path("node1")).unwrap().form_at_once_if_new();

    // The state is loaded on a blocking thread, so occupying the only one holds up the start.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.max_blocking_threads(1).enable_all().build().unwrap();
    let (release, blocked) = channel::<()>();
    let _blocker = runtime.spawn_blocking(move || blocked.recv());
    let member = std::thread::spawn(move || {
        let node = runtime.block_on(admin.open(builder, Counter::default())).unwrap();
        runtime.block_on(node.shutdown());
        runtime.block_on(admin.serve(&node)).expect("the address is free again");
    });

    cluster.wait_for_status(1, |status| status.role == "starting");
    assert_eq!(cluster.send_once(1, &request("GET /health/live")).0, 200);
    let (status, problem) = cluster.send_once(1, &request("GET /health/ready"));
    assert!(status == 503 && problem.contains("is starting"), "{problem}");

    drop(release);
    member.join().unwrap();
}

#[test]
fn stalled_state_machine_is_reported() {
    admit_alone();
    let cluster = TestCluster::new(1, "");
    let (node, admin) = (open(&cluster), Admin::from_dir(cluster.path("node1")).unwrap());
    let (served, reader, (release, blocked)) = (node.clone(), node.clone(), channel::<()>());
    let server = RUNTIME.spawn(async move { admin.serve(&served).await });
    cluster.json(1, &request("GET /v1/members"));
    let hang = move |_: &_| tokio::task::block_in_place(|| blocked.recv());
    RUNTIME.spawn(async move { reader.with_request_timeout(WAIT_TIMEOUT).read(hang).await });
    cluster.wait_for_status(1, |status| status.members[0].last_error.is_some());
    for line in ["GET /health/ready", "GET /v1/backup"] {
        let (request, timeout) = (request(line), Duration::from_secs(5));
        let send = || RUNTIME.block_on(Cluster::send(&cluster, 1, &request, timeout));
        let response = poll(send, Result::is_ok).unwrap();
        let (status, body) = (response.status, String::from_utf8_lossy(&response.body));
        assert!(status == 503 && body.contains("is stalled"), "{line}: {status} {body}");
    }
    assert_eq!(cluster.json(1, &request("GET /v1/status"))["state_problem"]["kind"], "stalled");
    assert_eq!(cluster.metric(1, "holm_state_problem{kind=\"stalled\"}"), Some(1));
    assert_contains(&cluster.holm(1, "status").ok(), "problem: member 1: the member's state");
    drop(release);
    cluster.json(1, &request("GET /health/ready"));
    assert_eq!(RUNTIME.block_on(node.shutdown()), RUNTIME.block_on(server).unwrap().unwrap());
}

#[test]
fn mounted_routes_keep_their_roles() {
    let (cluster, _runtime) = (TestCluster::new(1, ""), RUNTIME.enter());
    let node = open(&cluster);
    let routes = |settings: &str| Admin::from_toml(settings)?.router(&node);
    assert_eq!(routes("").unwrap_err().key, "auth");
    let routes = routes(&new_token(&cluster, "read")).unwrap();
    let app = Router::new().nest_service("/holm", routes.clone()).merge(routes);
    let address = cluster.endpoint(1).to_string();
    let listener = RUNTIME.block_on(tokio::net::TcpListener::bind(&address)).unwrap();
    let server = RUNTIME.spawn(axum::serve(listener, app).into_future());
    for prefix in ["", "/holm"] {
        for (path, status) in [("/", 200), ("/page.js", 200), ("/v1/status", 401)] {
            assert_eq!(cluster.send_once(1, &request(&format!("GET {prefix}{path}"))).0, status);
        }
        let flags = format!("--endpoint {address}{prefix} --token-file token");
        cluster.holm(1, &format!("members list {flags}")).ok();
        cluster.holm(1, &format!("backup saved {flags}")).fails(1, "requires admin");
    }
    server.abort();
}

#[test]
fn remote_presents_token_and_certificate() {
    admit_alone();
    let cluster = crate::security::tls::create("tls_client_ca = '../clients.pem'\n");
    cluster.configure(1, &(cluster.config(1) + &new_token(&cluster, "write")));
    let token = std::fs::read_to_string(cluster.path("token")).unwrap();

    let node = open(&cluster);
    let served = node.clone();
    let api = Admin::from_dir(cluster.path("node1")).unwrap().with_commands::<Counter>();
    RUNTIME.spawn(async move { api.serve(&served).await });

    let ca = cluster.path("authority.pem");
    let plain = Remote::<Counter>::new([format!("https://{}", cluster.endpoint(1))]);
    let anonymous = plain.mutual_tls(ca, cluster.path("client.pem"), cluster.path("client.key"));
    let anonymous = anonymous.unwrap();
    let remote = anonymous.clone().token(format!("{token}\n"));
    assert_eq!(RUNTIME.block_on(remote.propose(2)).unwrap().reply, 2);
    assert_eq!(RUNTIME.block_on(remote.query(())), Ok(2));
    assert!(!format!("{remote:?}").contains(&token));

    let distrusting = remote.tls(cluster.path("untrusted.pem")).unwrap();
    for (client, expected) in [(anonymous, "unauthorized"), (distrusting, "tls")] {
        let error = RUNTIME.block_on(client.propose(1)).unwrap_err();
        assert!(matches!(&error, Error::Rejected { code, .. } if code == expected), "{error:?}");
    }
    RUNTIME.block_on(node.shutdown());
}
