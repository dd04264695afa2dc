//! The page behind a reverse proxy, which serves a member under a sub-path and can replace the
//! member's responses. The checks share one browser and one member.

use super::IS_HEALTHY;
use crate::browser::Browser;
use crate::security::member::Member;
use crate::support::{RUNTIME, plain_http, request};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;

const LOGIN_PAGE: &str = "<!doctype html><title>Sign in</title>";
/// 2^53 + 1, the smallest integer that a JavaScript number can't represent.
const LARGE: u64 = (1 << 53) + 1;

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_behind_proxy_stays_truthful() {
    let member = Member::start("");
    let proxy = Arc::new(Proxy { member: member.address.clone(), ..Proxy::default() });
    let listener = RUNTIME.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://{}/holm", listener.local_addr().unwrap());
    let router = Router::new().fallback(forward).with_state(Arc::clone(&proxy));
    RUNTIME.spawn(async move { axum::serve(listener, router).await });

    // The URL lacks its trailing slash.
    let mut browser = Browser::open(&format!("{url}?from=wiki"));
    browser.wait_until(IS_HEALTHY);
    values_load_only_on_request(&mut browser, &proxy, &member);
    browser.click("Back up");
    assert_eq!(browser.text("#command pre"), format!("holm backup holm.backup --endpoint {url}"));
    login_page_is_no_success(&mut browser, &proxy);
    invitation_is_quoted(&mut browser, &proxy);
    large_revision_is_exact(&mut browser, &proxy);
    charts_have_a_scale(&mut browser, &proxy);
    reported_problems_are_shown(&mut browser, &proxy, &member);
    outage_is_shown_everywhere(&mut browser, &proxy);
    assert_eq!(browser.evaluate("location.pathname"), "/holm/", "it does not bypass the proxy");
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[derive(Default)]
struct Proxy {
    member: String,
    /// Replacements by prefix of the path, newest first.
    replacements: Mutex<Vec<(&'static str, Replacement)>>,
    /// The path and query of each request.
    requests: Mutex<Vec<String>>,
}

#[derive(Clone)]
enum Replacement {
    Respond(StatusCode, String),
    Hang,
}

impl Proxy {
    fn replace(&self, prefix: &'static str, replacement: Replacement) {
        self.replacements.lock().unwrap().insert(0, (prefix, replacement));
    }

    fn respond(&self, prefix: &'static str, body: &(impl ToString + ?Sized)) {
        self.replace(prefix, Replacement::Respond(StatusCode::OK, body.to_string()));
    }

    fn restore(&self) {
        self.replacements.lock().unwrap().clear();
    }
}

async fn forward(State(proxy): State<Arc<Proxy>>, mut request: Request) -> Response {
    let uri = request.uri().to_string();
    let Some(path) = uri.strip_prefix("/holm") else {
        return StatusCode::NOT_FOUND.into_response();
    };
    proxy.requests.lock().unwrap().push(path.to_owned());
    let replacements = proxy.replacements.lock().unwrap().clone();
    match replacements.into_iter().find(|(prefix, _)| path.starts_with(prefix)) {
        Some((_, Replacement::Respond(status, body))) => return (status, body).into_response(),
        Some((_, Replacement::Hang)) => return std::future::pending().await,
        None => {}
    }

    *request.uri_mut() = format!("http://{}{path}", proxy.member).parse().unwrap();
    match plain_http::send(request).await {
        Some(response) => response.map(axum::body::Body::from),
        None => StatusCode::BAD_GATEWAY.into_response(),
    }
}

/// A busy machine can make the page stale, after which it rebuilds its table with hidden values.
fn wait_for_password(browser: &mut Browser, password: &str) {
    let show = Browser::try_click("Show the value of password");
    let is_shown = format!("document.getElementById('data').textContent.includes('{password}')");
    browser.wait_until(&format!("({show}, {is_shown})"));
}

fn values_load_only_on_request(browser: &mut Browser, proxy: &Proxy, member: &Member) {
    member.put(1, "password", "first secret");
    browser.wait_for_text("#data", "password");
    let has_values = |path: &&String| path.starts_with("/v1/kv") && !path.contains("values=false");
    assert_eq!(proxy.requests.lock().unwrap().iter().find(has_values), None);
    wait_for_password(browser, "first secret");
    member.put(1, "password", "second secret");
    wait_for_password(browser, "second secret");
    let show = Browser::try_click("Show the value of password");
    let hide = Browser::try_click("Hide the value of password");
    browser.wait_until(&format!("({show}, {hide})"));
    assert!(!browser.text("#data").contains("secret"));
    // A failed download must not look like an empty value, which the user could save.
    proxy.respond("/v1/kv?key=", LOGIN_PAGE);
    browser.click("password");
    browser.wait_for_text("#dialog", "not from the member");
    assert_eq!(browser.text("#dialog-buttons"), "Close");
    browser.click("Close");
}

fn login_page_is_no_success(browser: &mut Browser, proxy: &Proxy) {
    proxy.respond("/v1/backup", LOGIN_PAGE);
    browser.click("Save the file");
    browser.wait_for_text("#dialog-problem", "not from the member");
    browser.click("Close");
    proxy.respond("/v1/kv/", LOGIN_PAGE);
    browser.click("New");
    browser.fill("key", "k");
    browser.click("Save");
    browser.wait_for_text("#dialog-problem", "may or may not have been applied");
    browser.click("Close");
}

fn invitation_is_quoted(browser: &mut Browser, proxy: &Proxy) {
    proxy.respond("/v1/members/invite", &json!({ "ticket": "-R&D/2/x", "node": 2 }));
    browser.click("Invite a member");
    browser.click("Invite");
    browser.wait_for_text("#command pre", "holm join '--ticket=-R&D/2/x' --member ");
    assert!(browser.text("#command pre").contains(" --insecure "));
    browser.click("Close");
}

fn large_revision_is_exact(browser: &mut Browser, proxy: &Proxy) {
    let key = json!({ "key": "big", "revision": LARGE, "value": "" });
    proxy.respond("/v1/kv?prefix=b&", &json!({ "since": "1", "more": false, "keys": [key] }));
    proxy.respond("/v1/kv?key=big", &json!({ "keys": [key] }));
    proxy.replace("/v1/kv?prefix=b&since", Replacement::Hang);
    proxy.respond("/v1/kv/", &json!({ "revision": 1 }));
    browser.fill("prefix", "b");
    browser.click("big");
    browser.click("Remove the key");
    browser.click("Remove");
    browser.wait_until("!document.getElementById('dialog').open");
    assert!(proxy.requests.lock().unwrap().contains(&format!("/v1/kv/big?expect={LARGE}")));
}

fn charts_have_a_scale(browser: &mut Browser, proxy: &Proxy) {
    let samples = [0, 1].map(|second| {
        json!({ "at_ms": second * 1000, "term": 1, "commit": second * 300,
            "log_bytes": 9 << 20, "p50_us": 900, "p99_us": 70_000 })
    });
    proxy.respond("/v1/history", &json!({ "samples": samples }));
    browser.wait_for_text("#curves", "9.0 MiB");
    let ticks = "[...document.querySelectorAll('.y-axis span')].map((it) => it.innerText).join()";
    assert_eq!(browser.evaluate(ticks), "400,200,0,80 ms,40 ms,0,2,1,0,16 MiB,8 MiB,0");
    let percent_from_top = browser.evaluate("document.querySelector('path.first').getBBox().y");
    assert_eq!(percent_from_top, 25);
}

fn reported_problems_are_shown(browser: &mut Browser, proxy: &Proxy, member: &Member) {
    let mut cluster = member.json(1, &request("GET /v1/cluster"));
    cluster["members"][0]["status"]["role"] = "diverged".into();
    cluster["members"][0]["status"]["members"][0]["trails"] = json!(null);
    cluster["store"] = json!({ "keys": 3, "bytes": 8e6, "limit_bytes": 1e7, "limit_node": 1 });
    (cluster["role"], cluster["prefixes"]) = ("write".into(), json!(["app/\u{202e}"]));
    cluster["verdict"] = "degraded".into();
    cluster["problems"] = json!([
        { "code": "diverged", "severity": "persistent", "description": "member 1 has diverged",
            "hint": "replace it" },
        { "code": "store_full", "severity": "warning", "description": "the store is 80 % full",
            "hint": "delete keys" },
    ]);

    // A member to which the page links during an outage.
    let mut peer = cluster["members"][0]["status"]["members"][0].clone();
    peer["node"] = 2.into();
    cluster["members"][0]["status"]["members"].as_array_mut().unwrap().push(peer);
    let other = json!({ "node": 2, "page": format!("http://{}", proxy.member) });
    cluster["members"].as_array_mut().unwrap().push(other);
    proxy.respond("/v1/cluster", &cluster);

    browser.wait_for_text("#troubles", "Member 1 has diverged. Replace it.");
    assert_eq!(browser.text("#verdict"), "Degraded", "the start of the problem is unknown");
    assert!(browser.text("#members td:nth-child(8)").starts_with("127."), "the peer address");
    assert_eq!(browser.text("#members td:nth-child(4)"), "?", "the lag is unknown");
    browser.wait_for_text("#troubles", "Warning: the store is 80 % full");
    browser.wait_for_text("#store.warn", "7.6 MiB of 9.5 MiB (80 %)");
    assert_eq!(browser.text("#role"), "Role: write, limited to app/\\u{202e}");
    browser.wait_for_text("#timeouts", "Its adaptive election timeout is");
}

fn outage_is_shown_everywhere(browser: &mut Browser, proxy: &Proxy) {
    let faults = [
        (Replacement::Respond(StatusCode::BAD_GATEWAY, "{}".into()), "status 502"),
        (Replacement::Hang, "did not respond"),
        (Replacement::Respond(StatusCode::OK, LOGIN_PAGE.into()), "status 200"),
    ];
    for (replacement, reason) in faults {
        proxy.replace("/", replacement);
        browser.click("Retry now");
        browser.wait_for_text("#troubles", reason);
        assert_eq!(browser.text("#verdict"), "State unknown: member 1 does not respond");
        assert_eq!(browser.text("#members tbody td:nth-child(3)"), "unreachable");
        assert_eq!(browser.text(".member.down .trouble"), "unreachable");
        assert!(browser.text("#asked").contains("stale"));
        assert!(!browser.text("#found").contains("live"));
    }
    let link = browser.evaluate("document.querySelector('#ways-out a').href");
    assert_eq!(link, format!("http://{}/", proxy.member));
    proxy.restore();
    browser.click("Retry now");
    browser.wait_until(IS_HEALTHY);
    browser.wait_for_text("#found", "0 keys, live");
}
