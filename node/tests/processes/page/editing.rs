//! The page shows the user's edits, loses none, and makes none by accident.

use super::{IS_HEALTHY, log_in, put_long_list};
use crate::browser::Browser;
use crate::security::member::Member;
use crate::security::{entry, new_token};
use crate::support::{poll, request};
use serde_json::json;

const IS_CLOSED: &str = "!document.getElementById('dialog').open";
const FIRST_ROW: &str = "#data tbody .name";

fn open_key(browser: &mut Browser, name: &str) {
    browser.click(name);
    browser.wait_until("document.getElementById('value')");
}

fn create_key(browser: &mut Browser, name: &str) {
    browser.click("New");
    browser.fill("key", name);
    browser.click("Save");
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_long_list_shows_own_edits() {
    let member = Member::start("");
    put_long_list(&member);
    let mut browser = Browser::open(&member.address);

    create_key(&mut browser, "first");
    browser.wait_for_text(FIRST_ROW, "first");
    create_key(&mut browser, "earlier");
    browser.wait_for_text(FIRST_ROW, "earlier");
    assert!(!browser.text("#found").contains("live"));

    open_key(&mut browser, "earlier");
    browser.click("Remove the key");
    browser.click("Remove");
    browser.wait_for_text(FIRST_ROW, "first");

    // This name sorts after the last row.
    create_key(&mut browser, "last");
    browser.wait_for_text("#data", "last");
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

/// Presses a button, and checks that a second tap or Enter at that moment could press none of the
/// buttons that appear. Both happen in one task of the browser, so no timer runs between them.
#[track_caller]
fn assert_second_tap_is_ignored(browser: &mut Browser, label: &str) {
    let press = format!(
        "(async () => {{
            const pressed = [...document.querySelectorAll('button:enabled')]
                .findLast((button) => (button.ariaLabel ?? button.textContent) === {});
            if (!pressed) return null;
            await pressed.onclick(new Event('click'));
            const buttons = [...document.querySelectorAll('dialog[open] #dialog-buttons button')];
            return buttons.length > 1 && buttons.filter((button) => {{
                const {{ x, y, width, height }} = button.getBoundingClientRect();
                const hit = document.elementFromPoint(x + width / 2, y + height / 2);
                return button === hit || button === document.activeElement;
            }}).map((button) => button.textContent);
        }})()",
        json!(label)
    );
    let exposed = poll(|| browser.evaluate(&press), |exposed| !exposed.is_null());
    assert_eq!(exposed, json!([]), "after {label}");
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_double_tap_changes_nothing() {
    let member = Member::start("");
    member.put(1, "precious", "v");
    member.add(1, 1);
    let mut browser = Browser::open(&member.address);
    browser.wait_until(IS_HEALTHY);
    browser.resize(390);

    assert_second_tap_is_ignored(&mut browser, "precious");
    assert_second_tap_is_ignored(&mut browser, "Remove the key");
    browser.click("Cancel");
    browser.click("Remove the key");
    assert_eq!(member.get(1, "precious").status, 200);
    browser.tap("#dialog .danger");
    browser.wait_until(IS_CLOSED);
    assert_eq!(member.get(1, "precious").status, 404);

    browser.evaluate("kind.value = 'counters', kind.onchange()");
    for label in ["hits", "Remove member 1", "Replace member 1", "Invite a member"] {
        assert_second_tap_is_ignored(&mut browser, label);
        browser.click("Close");
    }
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_revoked_token_hides_data_and_keeps_edit() {
    let [revoked, next] = [new_token(), new_token()];
    let member = Member::start(&entry("writer", "write", &revoked));
    let mut browser = Browser::open(&member.address);
    log_in(&mut browser, &revoked);
    create_key(&mut browser, "secret");
    browser.wait_until(IS_CLOSED);
    open_key(&mut browser, "secret");
    browser.fill("value", "unsaved");

    let hashes = [&revoked, &next].map(|token| token.hash().to_string());
    member.configure(1, &member.config(1).replace(&hashes[0], &hashes[1]));
    member.reload(1, "were reloaded");
    browser.wait_for_text("#dialog-title", "Log in");
    assert!(!browser.text("body").contains("secret"));

    log_in(&mut browser, &next);
    browser.click("Save");
    browser.wait_until(IS_CLOSED);
    assert_eq!(member.send_as(&next, &request("GET /v1/kv/secret")), (200, "unsaved".into()));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_editor_reports_conflicts_and_changes_ttl() {
    let member = Member::start("");
    member.put(1, "note", "long ".repeat(1000));
    let mut browser = Browser::open(&member.address);
    browser.resize(390);

    // Even without an edit, the user learns that the key has changed, and sees the editor too.
    open_key(&mut browser, "note");
    member.put(1, "note", "new");
    browser.click("Save");
    browser.wait_for_text("#dialog-problem", "The key has changed");
    assert_eq!(browser.evaluate("document.querySelector('#command pre').offsetHeight < 200"), true);
    browser.click("Close");
    create_key(&mut browser, "note");
    browser.wait_for_text("#dialog-problem", "exists already");
    browser.click("Close");

    for (ttl, expires) in [("1h", true), ("never", false)] {
        open_key(&mut browser, "note");
        browser.fill("ttl", ttl);
        browser.click("Save");
        browser.wait_until(IS_CLOSED);
        let listing = member.json(1, &request("GET /v1/kv?key=note"));
        assert_eq!(listing["keys"][0]["ttl_ms"].is_u64(), expires);
    }
    assert_eq!(member.get(1, "note").body, "new");
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_updates_keep_focus() {
    let member = Member::start("");
    let mut browser = Browser::open(&member.address);
    browser.wait_until(IS_HEALTHY);
    browser.tap("#members button");
    browser.wait_for_text("#dialog-title", "Replace member 1");

    // The write changes the log's size in the member's row.
    member.put(1, "large", vec![0; 100_000]);
    browser.wait_for_text("#store", "1 key");
    browser.click("Close");
    assert_eq!(browser.evaluate("document.activeElement.ariaLabel"), "Replace member 1");
}
