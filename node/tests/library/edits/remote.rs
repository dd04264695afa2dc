//! The edits as remote clients see them, over HTTP.

use super::{assert_not_upgraded, new, new_put, old, old_put, timed_rule};
use axum::{Router, body::Body, http::Request};
use holm::{Queryable, Remote, StateMachine, admin::Admin};
use holm_runtime::testing::{Cluster, Counter};
use tower::ServiceExt;

async fn open<S: StateMachine + Queryable + Default>(
    cluster: &Cluster<Counter>,
    id: u64,
) -> Router {
    let node = cluster.builder(id).open(S::default()).await.unwrap();
    Admin::from_toml("auth = 'off'").unwrap().with_commands().router(&node).unwrap()
}

async fn serve(routes: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, routes).into_future());
    endpoint
}

#[tokio::test]
async fn old_clients_work_with_upgraded_cluster() {
    let cluster = Cluster::new(1);
    let routes = open::<new::Gate>(&cluster, 1).await;

    let remote = Remote::<old::Gate>::new([serve(routes.clone()).await]);
    assert_eq!(remote.propose(old_put(&[22])).await.unwrap().reply, old_put(&[22]));
    assert_eq!(remote.query(old_put(&[22])).await, Ok(old_put(&[22])));

    let json = Request::post("/v1/commands").body(Body::from(r#"{"Put": {"ports": [22]}}"#));
    assert_eq!(routes.oneshot(json.unwrap()).await.unwrap().status(), 200);
}

#[tokio::test]
async fn new_client_works_with_old_member() {
    let cluster = Cluster::new(2);
    let first = serve(open::<old::Gate>(&cluster, 1).await).await;
    let second = serve(open::<new::Gate>(&cluster, 2).await).await;

    let remote = Remote::<new::Gate>::new([&first]);
    assert_eq!(remote.propose(new_put(&[22])).await.unwrap().reply, new_put(&[22]));
    assert_eq!(remote.query(new_put(&[22])).await, Ok(new_put(&[22])));

    for request in [new::Request::Ping, new::Request::Put(timed_rule())] {
        assert_not_upgraded(remote.propose(request.clone()).await);
        assert_not_upgraded(remote.query(request.clone()).await);

        let with_new_member = Remote::<new::Gate>::new([&first, &second]);
        assert_eq!(with_new_member.query(request.clone()).await, Ok(request));
    }
}
