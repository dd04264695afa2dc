//! A login across three members, in virtual time.

use axum::http::header::{CONTENT_TYPE, COOKIE, SET_COOKIE};
use axum::{Router, body::Body, http::Request};
use connector::{Command, Policies, web};
use holm::testing::Cluster;
use tower::ServiceExt;

#[derive(Default)]
struct Browser {
    cookie: String,
}

impl Browser {
    /// Sends a request such as `POST /login`, and checks that the page contains `text`.
    async fn expect(&mut self, member: &Router, request: &str, text: &str) {
        let (method, path) = request.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(path).header(COOKIE, &self.cookie);
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let request = request.body(Body::from("user=<ada>")).unwrap();

        let response = member.clone().oneshot(request).await.unwrap();
        if let Some(header) = response.headers().get(SET_COOKIE) {
            self.cookie = header.to_str().unwrap().split(';').next().unwrap().into();
        }

        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let page = String::from_utf8_lossy(&body);
        assert!(page.contains(text), "{path}: {page}");
    }
}

#[tokio::test(start_paused = true)]
async fn login_needs_approval_survives_failover_and_can_be_revoked() {
    let cluster = Cluster::start(3, Policies::default).await;
    let (sender, messages) = std::sync::mpsc::channel();
    let mut members = Vec::new();
    for id in 1..=3 {
        let sender = sender.clone();
        let phone: web::Phone = Box::new(move |_, path| sender.send(path.to_owned()).unwrap());
        members.push(web::routes(cluster.node(id), phone).await.unwrap());
    }

    let mut browser = Browser::default();
    browser.expect(&members[0], "POST /login", "No policy has").await;
    let allow = Command::Allow { user: "<ada>".into(), app: "wiki".into(), by: None };
    let _ = cluster.node(1).propose(allow).await.unwrap();
    browser.expect(&members[0], "POST /login", "Approve this login").await;
    browser.expect(&members[0], "GET /enter?app=wiki", "Log in first").await;

    let approval = format!("POST {}", messages.try_recv().unwrap());
    Browser::default().expect(&members[1], &approval, "Approved").await;
    Browser::default().expect(&members[2], &approval, "link is used").await;
    browser.expect(&members[0], "GET /finish", "").await;

    cluster.kill(1);
    browser.expect(&members[2], "GET /", "Hello, &lt;ada&gt;").await;
    browser.expect(&members[2], "GET /enter?app=wiki", "Welcome").await;

    let _ =
        cluster.node(2).propose(Command::Revoke { user: "<ada>".into(), by: None }).await.unwrap();
    tokio::time::sleep(web::POLICY_STALENESS_MAX).await;
    browser.expect(&members[2], "GET /enter?app=wiki", "No policy allows").await;
    browser.expect(&members[2], "POST /logout", "").await;
    browser.expect(&members[2], "GET /", "Log in at member 3").await;
}

#[tokio::test(start_paused = true)]
async fn login_from_another_site_is_refused() {
    let cluster = Cluster::start(1, Policies::default).await;
    let allow = Command::Allow { user: "ada".into(), app: "wiki".into(), by: None };
    let _ = cluster.node(1).propose(allow).await.unwrap();
    let member = web::routes(cluster.node(1), Box::new(|_, _| ())).await.unwrap();

    for (name, value, is_accepted) in [
        ("sec-fetch-site", "same-origin", true),
        ("sec-fetch-site", "same-site", false),
        ("sec-fetch-site", "cross-site", false),
        ("origin", "https://gate.example", true),
        ("origin", "https://gate.example.org", false),
        ("origin", "null", false),
    ] {
        let request = Request::post("/login").header("host", "gate.example").header(name, value);
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let request = request.body(Body::from("user=ada")).unwrap();

        let response = member.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status().is_success(), is_accepted, "{name}: {value}");
        assert_eq!(response.headers().contains_key(SET_COOKIE), is_accepted, "{name}: {value}");
    }
}
