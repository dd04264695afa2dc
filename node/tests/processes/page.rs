//! The page of a member in a real browser, which sees members die, changes data, logs in, and
//! operates the cluster.

use crate::browser::Browser;
use crate::looking::STUCK;
use crate::security::{drawn, entry, member::Member};
use axum::http::StatusCode;
use holm::server::client::Ask;
use holm::server::cluster::Cluster;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

const IS_WELL: &str = "document.getElementById('verdict').className === 'well'";

async fn three() -> Cluster {
    Cluster::start(Path::new(env!("CARGO_BIN_EXE_holm")), 3, "", STUCK).await.unwrap()
}

fn page_of(cluster: &Cluster, id: u64) -> String {
    cluster.endpoint(id).to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
async fn a_browser_sees_a_leader_die_and_goes_on_when_its_own_member_does() {
    let mut cluster = three().await;
    let leader = cluster.leader(STUCK).await.unwrap();
    let asked = leader % 3 + 1;
    let mut browser = Browser::open(&page_of(&cluster, asked));
    browser.until(IS_WELL);
    let leads = |id| format!("document.querySelector('.member.leader')?.dataset.member === '{id}'");
    browser.until(&leads(leader));
    cluster.kill(leader).unwrap();
    browser
        .until(&format!("document.querySelector('.member.down')?.dataset.member === '{leader}'"));
    let told = format!("Member {leader} does not answer");
    browser.until(&format!("document.getElementById('troubles').textContent.includes('{told}')"));
    let next = cluster.leader(STUCK).await.unwrap();
    browser.until(&leads(next));
    cluster.restart(leader).unwrap();
    browser.until(IS_WELL);
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());

    let before = browser.look("location.host");
    cluster.kill(asked).unwrap();
    browser.until(&format!("location.host !== {before} && document.querySelector('.member.down')"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
async fn a_browser_shows_markup_in_data_as_text_and_follows_and_changes_keys() {
    let cluster = three().await;
    let mut browser = Browser::open(&page_of(&cluster, 1));
    browser.until(IS_WELL);
    let evil = "<img src=x onerror=\"document.title='owned'\">";
    browser.click("New");
    browser.fill("key", evil);
    browser.fill("value", evil);
    browser.click("Save");
    let rows = "[...document.querySelectorAll('#data tbody tr')]";
    browser.until(&format!("{rows}.some((row) => row.innerText.split('onerror').length === 3)"));
    assert_eq!(browser.look("document.querySelectorAll('#data img').length"), 0);
    assert_ne!(browser.look("document.title"), "owned");

    // Somebody else writes it, and the page follows.
    let key = "/v1/kv/other".to_owned();
    let put = Ask { method: axum::http::Method::PUT, key: None, path: key, body: "7".into() };
    let answer = cluster.ask(2, &put, STUCK).await.unwrap();
    assert_eq!(answer.status, StatusCode::OK);
    browser.until(&format!("{rows}.some((row) => row.innerText.startsWith('other'))"));
    browser.click("other");
    browser.click("Remove the key");
    browser.until(&format!("{rows}.length === 1"));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
async fn a_browser_invites_and_removes_members_and_shows_the_commands_for_that() {
    let cluster = three().await;
    let mut browser = Browser::open(&page_of(&cluster, 1));
    browser.until(IS_WELL);
    browser.click("Invite a member");
    browser.click("Invite");
    browser
        .until("document.querySelector('#command pre').textContent.includes('--ticket local/4/')");
    browser.click("Close");
    browser.click("Remove member 3");
    browser
        .until("document.querySelector('#command pre').textContent.includes('members remove 3')");
    browser.until("document.getElementById('dialog').open");
    browser.look("document.querySelector('#dialog button.danger').click()");
    browser.until("document.querySelectorAll('#members tbody tr').length === 2");
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
async fn a_browser_logs_in_and_may_do_what_the_tokens_role_allows() {
    let [reads, rules] = [drawn(), drawn()];
    let settings = entry("reader", "read", &reads) + &entry("ruler", "admin", &rules);
    let member = Member::start(&settings).await;
    let mut browser = Browser::open(&member.endpoint.to_string());
    for (token, refused) in [("nonsense", true), (reads.reveal(), false)] {
        browser.until("document.getElementById('dialog').open");
        browser.fill("token", token);
        browser.click("Log in");
        if refused {
            browser.until("document.getElementById('dialog').innerText.includes('does not know')");
        }
    }
    browser.until(IS_WELL);
    assert_eq!(browser.look("document.getElementById('invite').disabled"), true);
    assert_eq!(browser.look("document.getElementById('new').disabled"), true);
    browser.click("Log out");
    browser.until("document.getElementById('dialog').open");
    browser.fill("token", rules.reveal());
    browser.click("Log in");
    browser.until(&format!("{IS_WELL} && !document.getElementById('invite').disabled"));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

/// The running demonstration. A failed test ends it too, with its members.
struct Demo(Child);

impl Demo {
    fn interrupt(&mut self) -> ExitStatus {
        if self.0.try_wait().unwrap().is_none() {
            kill_process(Pid::from_child(&self.0), Signal::INT).unwrap();
        }
        self.0.wait().unwrap()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        self.interrupt();
    }
}

/// Starts the demonstration, calls `visit` with its address, and checks that it ends cleanly.
fn with_demo(visit: impl FnOnce(&str)) {
    let mut demo = Command::new(env!("CARGO_BIN_EXE_holm"));
    let mut demo = Demo(demo.args(["demo", "--page"]).stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(demo.0.stdout.take().unwrap()).lines();
    let at = lines.find_map(|line| {
        let line = line.unwrap();
        line.strip_prefix("open http://")?.split_once('/').map(|(at, _)| at.to_owned())
    });
    visit(&at.expect("it says where"));
    assert!(demo.interrupt().success());
    let last = lines.last().unwrap().unwrap();
    assert!(last.ends_with("increments were acknowledged; everything is cleaned up"), "{last}");
}

#[test]
fn demo_page_when_interrupted_ends_cleanly() {
    with_demo(|at| drop(std::net::TcpStream::connect(at).expect("the page is served")));
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn in_the_demonstration_one_kills_revives_and_cuts_and_it_ends_cleanly() {
    with_demo(|at| {
        let mut browser = Browser::open(at);
        browser.until(IS_WELL);
        browser.click("Kill 2");
        browser.until("document.querySelector('.member.down')?.dataset.member === '2'");
        browser.click("Revive 2");
        browser.until("!document.querySelector('.member.down')");
        browser.click("Cut off plant");
        browser.until("document.querySelector('.member.down')?.textContent.includes('cut off')");
        browser.click("Reconnect plant");
        browser.until("!document.querySelector('.member.down')");
        let before = browser.look("Number(document.getElementById('acknowledged').textContent)");
        browser.until(&format!(
            "Number(document.getElementById('acknowledged').textContent) > {before}"
        ));
        assert!(browser.errors().is_empty(), "{:?}", browser.errors());
    });
}
