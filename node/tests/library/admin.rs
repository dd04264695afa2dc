//! Tests of `Admin` beside an application's own service.

use axum::body::Body;
use axum::http::Request;
use holm::admin::Admin;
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
