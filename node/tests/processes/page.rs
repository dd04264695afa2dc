//! Tests of a member's web page in a real browser: observing member failures, editing data, logging
//! in, and operating the cluster.

mod behind_proxy;
mod editing;
mod exact_text;
mod outages;

use crate::browser::Browser;
use crate::security::member::Member;
use crate::security::{entry, new_token};
use crate::support::{PROGRAM, Run, TestCluster, admit, command, poll, request};
use holm::server::access::Token;
use holm::server::client::ClientRequest;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Map, json};

const IS_HEALTHY: &str = "document.getElementById('verdict').className === 'well'";

/// Waits until the page shows the current leader, and returns that member.
fn wait_for_leader(browser: &mut Browser, cluster: &mut TestCluster) -> u64 {
    let shown = "Number(document.querySelector('.member.leader')?.dataset.member)";
    poll(|| (cluster.leader(), browser.evaluate(shown)), |(leader, shown)| shown == leader).0
}

fn page_of(cluster: &TestCluster, id: u64) -> String {
    cluster.endpoint(id).to_string()
}

/// Writes the keys `k0000` to `k1099`, which are more than one response lists.
fn put_long_list(cluster: &TestCluster) {
    for hundred in 0..11 {
        let key = |nth: u32| (format!("k{hundred:02}{nth:02}"), json!({ "text": "v" }));
        let put: Map<_, _> = (0..100).map(key).collect();
        let body = json!({ "put": put }).to_string().into();
        cluster.json(1, &ClientRequest { body, ..request("POST /v1/kv") });
    }
}

fn log_in(browser: &mut Browser, token: &Token) {
    browser.fill("token", token.reveal());
    browser.click("Log in");
    browser.wait_until("!document.getElementById('token')?.checkVisibility()");
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_tracks_leader() {
    let mut cluster = TestCluster::start(3, "");
    let leader = cluster.leader();
    let visited = leader % 3 + 1;
    let mut browser = Browser::open(&page_of(&cluster, visited));
    browser.wait_until(IS_HEALTHY);
    wait_for_leader(&mut browser, &mut cluster);
    cluster.kill(leader);
    browser.wait_until(&format!(
        "document.querySelector('.member.down')?.dataset.member === '{leader}'"
    ));
    let warning = format!("Member {leader} is unreachable");
    browser.wait_until(&format!(
        "document.getElementById('troubles').textContent.includes('{warning}')"
    ));
    poll(|| wait_for_leader(&mut browser, &mut cluster), |next| *next != leader);
    cluster.restart(leader);
    browser.wait_until(IS_HEALTHY);
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_escapes_markup_and_edits_keys() {
    let cluster = TestCluster::new(3, "").bootstrap_with_stable_leader();
    let mut browser = Browser::open(&page_of(&cluster, 1));
    browser.wait_until(IS_HEALTHY);
    let evil = "<img src=x onerror=\"document.title='owned'\">";
    browser.click("New");
    browser.fill("key", evil);
    browser.fill("value", evil);
    browser.click("Save");
    browser.click(&format!("Show the value of {evil}"));
    let rows = "[...document.querySelectorAll('#data tbody tr')]";
    browser
        .wait_until(&format!("{rows}.some((row) => row.innerText.split('onerror').length === 3)"));
    assert_eq!(browser.evaluate("document.querySelectorAll('#data img').length"), 0);
    assert_ne!(browser.evaluate("document.title"), "owned");

    // Another client writes a key, and the page updates.
    cluster.put(2, "other", "7");
    browser.wait_until(&format!("{rows}.some((row) => row.innerText.startsWith('other'))"));
    browser.click("other");
    browser.click("Remove the key");
    browser.click("Remove");
    browser.wait_until(&format!("{rows}.length === 1"));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_invites_and_removes_members() {
    let cluster = TestCluster::new(3, "").bootstrap_with_stable_leader();
    let mut browser = Browser::open(&page_of(&cluster, 1));
    browser.wait_until(IS_HEALTHY);
    browser.click("Invite a member");
    browser.click("Invite");
    browser.wait_until(
        "document.querySelector('#command pre').textContent.includes('--ticket local/4/')",
    );
    browser.click("Close");
    browser.click("Remove member 3");
    browser.wait_until(
        "document.querySelector('#command pre').textContent.includes('members remove 3')",
    );
    browser.wait_until("document.getElementById('dialog').open");
    browser.evaluate("document.querySelector('#dialog button.danger').click()");
    browser.wait_until("document.querySelectorAll('#members tbody tr').length === 2");
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_login_enforces_token_role() {
    let [reader, admin] = [new_token(), new_token()];
    let settings = entry("reader", "read", &reader) + &entry("ruler", "admin", &admin);
    let member = Member::start(&settings);
    let mut browser = Browser::open(&member.address);
    browser.fill("token", &format!("“{}”", reader.reveal()));
    browser.click("Log in");
    browser.wait_for_text("#dialog-problem", "without quotes");
    assert_eq!(browser.evaluate("sessionStorage.length"), 0);
    for (token, refused) in [("nonsense", true), (reader.reveal(), false)] {
        browser.wait_until("document.getElementById('dialog').open");
        browser.fill("token", token);
        browser.click("Log in");
        if refused {
            browser.wait_until(
                "document.getElementById('dialog').innerText.includes('does not know')",
            );
        }
    }
    browser.wait_until(IS_HEALTHY);
    assert_eq!(browser.evaluate("document.getElementById('invite').disabled"), true);
    assert_eq!(browser.evaluate("document.getElementById('new').disabled"), true);
    browser.click("Log out");
    browser.wait_until("document.getElementById('dialog').open");
    browser.fill("token", admin.reveal());
    browser.click("Log in");
    browser.wait_until(&format!("{IS_HEALTHY} && !document.getElementById('invite').disabled"));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

/// Starts the demo, calls `visit` with its address, and checks that the demo exits cleanly.
fn with_demo(visit: impl FnOnce(&str)) {
    admit();

    // Tests that a script starts in the background ignore SIGINT, and the demo would inherit that.
    let flags = if cfg!(target_os = "linux") { "--default-signal=INT" } else { "" };
    let mut demo = command("env", flags).args([PROGRAM, "demo", "--page"]).background();
    let mut lines = demo.lines();
    let address = lines.find_map(|line| {
        line.strip_prefix("open http://")?.split_once('/').map(|(address, _)| address.to_owned())
    });
    visit(&address.expect("it says where"));
    kill_process(Pid::from_child(&demo.0), Signal::INT).unwrap();
    assert_eq!(demo.wait_for_signal(), Some(Signal::INT));
    let last = lines.last().unwrap();
    assert!(last.ends_with("increments were acknowledged; everything is cleaned up"), "{last}");
}

#[test]
fn demo_exits_cleanly_on_interrupt() {
    with_demo(|address| drop(std::net::TcpStream::connect(address).expect("the page is served")));
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn demo_page_kills_revives_and_partitions() {
    with_demo(|address| {
        let mut browser = Browser::open(address);
        browser.wait_until(IS_HEALTHY);
        browser.click("Kill 2");
        browser.wait_until("document.querySelector('.member.down')?.dataset.member === '2'");
        browser.click("Revive 2");
        browser.wait_until("!document.querySelector('.member.down')");
        browser.click("Cut off plant");
        browser
            .wait_until("document.querySelector('.member.down')?.textContent.includes('cut off')");
        browser.click("Reconnect plant");
        browser.wait_until("!document.querySelector('.member.down')");
        let before =
            browser.evaluate("Number(document.getElementById('acknowledged').textContent)");
        browser.wait_until(&format!(
            "Number(document.getElementById('acknowledged').textContent) > {before}"
        ));
        assert!(browser.errors().is_empty(), "{:?}", browser.errors());
    });
}
