//! Tests of session cookies over HTTP, with the members of the example.

#[path = "../processes/support/plain_http.rs"]
mod plain_http;

use super::Member;
use axum::body::Body;
use axum::http::Request;
use axum::http::header::{COOKIE, SET_COOKIE};
use holm::env::Environment;

async fn open() -> Vec<Member> {
    super::open(3, &*Environment::in_memory().entropy).await.unwrap()
}

/// A client that keeps the session cookie, and sends it to every member.
#[derive(Default)]
struct Browser {
    /// `NAME=VALUE`.
    cookie: Option<String>,
    /// The attributes with which the last response set the cookie, if it did.
    attributes: Option<String>,
}

impl Browser {
    async fn get(&mut self, member: &Member, path: &str) -> String {
        let mut request = Request::get(format!("http://{}{path}", member.address));
        if let Some(cookie) = &self.cookie {
            request = request.header(COOKIE, cookie);
        }
        let response = plain_http::send(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(response.status(), 200, "{path}");

        self.attributes = None;
        if let Some(header) = response.headers().get(SET_COOKIE) {
            let (cookie, attributes) = header.to_str().unwrap().split_once("; ").unwrap();
            self.cookie = Some(cookie.into());
            self.attributes = Some(attributes.into());
        }
        String::from_utf8(response.into_body().into()).unwrap()
    }
}

#[tokio::test]
async fn cookie_is_shared_across_members() {
    let members = open().await;
    let mut browser = Browser::default();
    let body = browser.get(&members[0], "/").await;
    assert_eq!(body, "member 1 reads no foo\n");
    let body = browser.get(&members[0], "/set/bar").await;
    assert_eq!(body, "member 1 set foo to bar, change 1\n");
    let body = browser.get(&members[1], "/").await;
    assert_eq!(body, "member 2 reads foo = bar after 1 changes\n");
    let body = browser.get(&members[2], "/set/baz").await;
    assert_eq!(body, "member 3 set foo to baz, change 2\n");
    let body = browser.get(&members[0], "/").await;
    assert_eq!(body, "member 1 reads foo = baz after 2 changes\n");

    // Another browser has its own session.
    let body = Browser::default().get(&members[0], "/").await;
    assert_eq!(body, "member 1 reads no foo\n");
}

#[tokio::test]
async fn cookie_is_resent_only_when_changed() {
    const SESSION: &str = "member 2 reads foo = bar after 1 changes\n";
    let members = open().await;
    let mut browser = Browser::default();
    browser.get(&members[0], "/set/bar").await;
    let cookie = browser.cookie.clone().unwrap();
    assert!(cookie.starts_with("__Host-visit="), "{cookie}");
    let attributes = "Path=/; HttpOnly; Secure; SameSite=Lax; Max-Age=43200";
    assert_eq!(browser.attributes.as_deref(), Some(attributes));

    assert_eq!(browser.get(&members[1], "/").await, SESSION);
    assert_eq!(browser.attributes, None);

    let truncated = cookie[..cookie.len() - 1].to_owned();
    let mut forger = Browser { cookie: Some(truncated), attributes: None };
    assert_eq!(forger.get(&members[1], "/").await, "member 2 reads no foo\n");
    assert_eq!(forger.attributes, None);

    // After a key rotation, the same session is resealed once.
    members[1].node.session_keys().rotate().await.unwrap();
    assert_eq!(browser.get(&members[1], "/").await, SESSION);
    assert_ne!(browser.cookie, Some(cookie));
    assert_eq!(browser.get(&members[1], "/").await, SESSION);
    assert_eq!(browser.attributes, None);
}

#[tokio::test]
async fn session_survives_rotation_and_failover() {
    let mut members = open().await;
    let mut browser = Browser::default();
    let mut count = 0;
    for round in 0..12 {
        if round == 6 {
            // Stop the leader and its web server.
            let leader = members[0].node.status().borrow().leader.unwrap();
            let leader = members.remove(usize::try_from(leader).unwrap() - 1);
            leader.serving.abort();
            leader.node.shutdown().await;
        }
        let rotating = members[round % members.len()].node.session_keys();
        let rotation = tokio::task::spawn(async move { rotating.rotate().await });
        for step in 0..20 {
            let member = &members[step % members.len()];
            count += 1;
            let body = browser.get(member, &format!("/set/{count}")).await;
            assert!(body.ends_with(&format!(" set foo to {count}, change {count}\n")), "{body}");
            let next = &members[(step + 1) % members.len()];
            let body = browser.get(next, "/").await;
            assert!(body.ends_with(&format!("foo = {count} after {count} changes\n")), "{body}");
        }
        rotation.await.unwrap().unwrap();
    }
    let keys = members[0].node.session_keys().list().await.unwrap();
    assert_eq!(keys.last().unwrap().key, 13);
}
