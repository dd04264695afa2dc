//! Both thread layouts of the server, whatever the number of cores. With `HOLM_THREAD_LAYOUT` set,
//! the other tests run their members in that layout.

use crate::looking::STUCK;
use crate::security::member::Member;
use holm::server::client::{Ask, Client};

#[tokio::test]
async fn thread_layout_when_set_decides_which_thread_serves_http() {
    for (layout, thread) in [("shared", "holm-member"), ("separate", "main")] {
        let member = Member::start(&format!("thread_layout = \"{layout}\"\n")).await;
        let (client, endpoints) = (Client::new(), [member.endpoint.clone()]);
        // The first two bypass the router.
        for request in [Ask::put("key", "v", None), Ask::get("/v1/kv/key"), Ask::get("/v1/kv")] {
            let response = client.ask_until_answered(&endpoints, &request, STUCK).await.unwrap();
            assert_eq!(response.status, 200, "{layout}: {response:?}");
        }
        let log = member.log();
        assert!(log.contains(&format!("accepting HTTP on thread {thread}")), "{layout}: {log}");
    }
}
