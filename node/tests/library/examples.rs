//! Runs the programs in `examples/`, and checks their results.

#[allow(dead_code, reason = "the test does not call `main`")]
#[path = "../../examples/air_gap.rs"]
mod air_gap;
#[allow(dead_code, reason = "the test does not call `main`")]
#[path = "../../examples/groups.rs"]
mod groups;
#[cfg(feature = "server")]
#[allow(dead_code, reason = "the test does not call `main`")]
#[path = "../../examples/rendezvous.rs"]
mod rendezvous;
#[cfg(feature = "server")]
#[allow(dead_code, reason = "the test does not call `main`")]
#[path = "../../examples/routes.rs"]
mod routes;

use holm::courier::Outcome::Answered;

#[tokio::test]
async fn duplicated_order_takes_effect_once() {
    assert_eq!(air_gap::run().await.unwrap(), (Some(7), [Answered(true), Answered(false)]));
}

#[tokio::test]
async fn groups_share_one_port_but_no_state() {
    assert_eq!(groups::run().await.unwrap(), [10, 20, 30, 40]);
}

#[cfg(feature = "server")]
#[tokio::test]
async fn approval_completes_across_members() {
    let responses = rendezvous::run().await.unwrap();
    let expected = [
        "begin: 200 begun",
        "wait: 200 approved",
        "confirm: 200 confirmed",
        "none: 404 no such approval",
    ];
    assert_eq!(responses, expected);
}

#[cfg(feature = "server")]
#[tokio::test]
async fn proxies_follow_routes_across_failover() {
    let answers = routes::run().await.unwrap();
    let (shop, blog) = ("200 the shop", "200 the blog");
    assert_eq!(answers, [shop, shop, shop, blog, shop, blog, shop]);
}
