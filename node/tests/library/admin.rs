//! Tests of `Admin` beside an application's own service.

use axum::body::Body;
use axum::http::Request;
use holm::Stop;
use holm::admin::{Admin, Stopping};
use holm::members::Change;
use holm::store::Store;
use holm::testing::Cluster;
use std::time::Duration;
use tower::ServiceExt;

#[tokio::test(start_paused = true)]
async fn admin_router_responds_after_idle_time() {
    let cluster = Cluster::start(3, Store::default).await;
    let admin = Admin::from_toml("auth = 'off'").unwrap();
    let router = admin.router(&cluster.node(1)).unwrap();
    cluster.advance(Duration::from_secs(600)).await;

    for path in ["/health/ready", "/v1/status", "/v1/members"] {
        let request = Request::get(path).header("host", "localhost").body(Body::empty()).unwrap();
        assert_eq!(router.clone().oneshot(request).await.unwrap().status(), 200, "{path}");
    }
}

/// Sockets and signals need real time.
#[tokio::test]
async fn service_finishes_after_the_removal_of_its_member() {
    let cluster = holm_runtime::testing::Cluster::<Store>::start(2).await;
    let admin = Admin::from_toml("http = '127.0.0.1:0'\nauth = 'off'").unwrap();

    let mut has_finished = false;
    let service = async |stopping: Stopping| {
        let first = cluster[1].clone();
        tokio::spawn(async move { first.change_members(Change::Remove { node: 2 }, None).await });
        stopping.await;
        tokio::task::yield_now().await;
        has_finished = true;
        Err("a consequence of the removal".into())
    };

    let error = admin.run(&cluster[2], service).await.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(Stop::Removed(_))), "{error}");
    assert!(has_finished);
}

#[tokio::test(start_paused = true)]
async fn own_metrics_route_has_the_problems() {
    let cluster = Cluster::start(3, Store::default).await;
    let node = cluster.node(1);
    let problems = async || {
        cluster.advance(Duration::from_secs(30)).await;
        let text = holm::admin::metrics(&node);
        let samples = text.lines().filter_map(|line| line.strip_prefix("holm_problems{code=\""));
        samples.map(|sample| sample.split('"').next().unwrap().to_owned()).collect::<Vec<_>>()
    };

    assert_eq!(problems().await, [""; 0]);
    cluster.kill(3);
    assert_eq!(problems().await, ["unreachable"]);
    cluster.kill(2);
    assert_eq!(problems().await, ["no_quorum", "unreachable", "unreachable"]);
}

#[tokio::test(start_paused = true)]
async fn stopped_member_calls_its_cluster_unavailable() {
    let cluster = Cluster::start(3, Store::default).await;
    let node = cluster.node(cluster.leader().await % 3 + 1);
    node.shutdown().await;
    assert!(holm::admin::metrics(&node).contains("holm_verdict{verdict=\"unavailable\"} 1"));
}

#[tokio::test]
async fn service_fails_after_a_shutdown_only_by_its_own_error() {
    let cluster = holm_runtime::testing::Cluster::<Store>::start(1).await;
    let node = &cluster[1];
    let admin = Admin::from_toml("http = '127.0.0.1:0'\nauth = 'off'").unwrap();

    let service = async |stopping: Stopping| {
        node.shutdown().await;
        stopping.await;
        Ok(node.read(|_| ()).await?)
    };
    admin.run(node, service).await.unwrap();

    let error = admin.run(node, async |_| Err("the flush has failed".into())).await.unwrap_err();
    assert_eq!(error.to_string(), "the flush has failed");
}
