//! The page while its member is down, or has no quorum.

use super::{IS_HEALTHY, log_in, page_of, put_long_list};
use crate::browser::Browser;
use crate::security::member::Member;
use crate::security::{entry, new_token};
use crate::support::{TestCluster, poll, request};
use holm::config::Start;
use serde_json::{Value, json};

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_link_to_other_member_clears_token() {
    let token = new_token();
    let mut cluster = TestCluster::new(3, &entry("ruler", "admin", &token));
    cluster.launch_all(Start::Bootstrap);
    assert_eq!(cluster.send(1, &request("GET /")).status, 200);
    let [first, second] = [1, 2].map(|id| page_of(&cluster, id));
    let mut browser = Browser::open(&first);
    log_in(&mut browser, &token);
    browser.wait_until(IS_HEALTHY);

    cluster.kill(1);
    browser.wait_for_text("#verdict", "member 1 does not respond");
    browser.tap(&format!("a[href='http://{second}/']"));
    browser.wait_until(&format!("location.host === '{second}'"));
    log_in(&mut browser, &token);
    browser.click("Log out");
    browser.wait_for_text("#dialog", "requires an access token");

    cluster.restart(1);
    assert_eq!(cluster.send(1, &request("GET /")).status, 200);
    browser.navigate(&first);
    browser.wait_until(&format!("location.host === '{first}'"));
    assert_eq!(browser.evaluate("sessionStorage.length"), 0);
    browser.wait_for_text("#dialog", "requires an access token");

    // The page may not reach another member by itself.
    let probe = format!(
        "fetch('http://{second}/health/live', {{ mode: 'no-cors' }}).then(() => true, () => false)"
    );
    assert_eq!(browser.evaluate(&probe), false);
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

/// Waits for the verdict `unavailable`, and checks what the page shows along with it.
fn assert_stale_with_verdict(browser: &mut Browser) {
    let observe = "document.getElementById('verdict').textContent.startsWith('Unavailable') && \
        [document.getElementById('found').textContent, document.getElementById('data').className]";
    let shown = poll(|| browser.evaluate(observe), Value::is_array);
    let status = "Stale: the cluster is unavailable, so the list is not updated";
    assert_eq!(shown, json!([status, "stale"]));
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_without_quorum_marks_data_stale() {
    let mut cluster = TestCluster::start(3, "");
    cluster.put(1, "short", "");
    put_long_list(&cluster);
    let mut browser = Browser::open(&page_of(&cluster, 1));

    for (prefix, status) in [("short", "1 key, live"), ("", "the first 500 keys")] {
        browser.wait_until(IS_HEALTHY);
        browser.fill("prefix", prefix);
        browser.wait_for_text("#found", status);

        cluster.kill(2);
        cluster.kill(3);
        assert_stale_with_verdict(&mut browser);
        browser.wait_for_text("#ways-out", "Open the page of member 3");

        cluster.restart(2);
        cluster.restart(3);
        browser.wait_for_text("#found", status);
    }

    // A page that is opened during the outage says why its table is empty.
    cluster.kill(2);
    cluster.kill(3);
    browser.navigate("about:blank");
    browser.navigate(&page_of(&cluster, 1));
    assert_stale_with_verdict(&mut browser);
    cluster.restart(2);
    browser.wait_for_text("#found", "the first 500 keys");
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_retries_back_off_until_success() {
    // This document runs no loop of its own, and its timers fire at once.
    let member = Member::start("");
    let mut browser = Browser::open(&format!("http://{}/page.css", member.address));
    browser.wait_until("location.pathname === '/page.css'");
    let delays = browser.evaluate(
        "import('/modules/retry.js').then(async ({ repeat }) => {
            const delays = [];
            window.setTimeout = (wake, ms) => (delays.push(ms), wake());
            const stop = new AbortController();
            await repeat(async () => {
                if (delays.length === 8) stop.abort();
                if (delays.length !== 7) throw new Error('refused');
            }, 200, stop.signal);
            return delays;
        })",
    );
    assert_eq!(delays, json!([1000, 2000, 4000, 8000, 16000, 30000, 30000, 200, 1000]));
}
