//! Small histories with known verdicts, which test the model and the use of porcupine-rs.

use crate::{SEARCH_TIME_MAX, check, history};
use porcupine_rs::CheckResult;
use serde_json::json;
use std::time::Duration;

const KEY: &str = "/v1/kv/a";
const COUNTER: &str = "/v1/counters/a";
const ADD_TWO: &str = "/v1/counters/a?add=2";

fn request(client: u32, method: &str, url: &str, body: &str) -> String {
    let event =
        json!({"event": "request", "client": client, "method": method, "url": url, "body": body});
    format!("{event}\n")
}

fn response(client: u32, url: &str, status: u16, body: &str) -> String {
    let event =
        json!({"event": "response", "client": client, "url": url, "status": status, "body": body});
    format!("{event}\n")
}

fn put(value: &str) -> String {
    request(0, "PUT", KEY, value) + &response(0, KEY, 200, "")
}

fn get(status: u16, value: &str) -> String {
    request(0, "GET", KEY, "") + &response(0, KEY, status, value)
}

fn delete(status: u16) -> String {
    request(0, "DELETE", KEY, "") + &response(0, KEY, status, "")
}

fn counter(method: &str, url: &str, value: i64) -> String {
    request(0, method, url, "") + &response(0, url, 200, &json!({"value": value}).to_string())
}

fn verdict_within(events: &[String], timeout: Duration) -> CheckResult {
    let keys = history::read(events.concat().as_bytes()).unwrap();
    assert_eq!(keys.len(), 1);
    check(keys.values().next().unwrap(), timeout)
}

fn verdict(events: &[String]) -> CheckResult {
    verdict_within(events, SEARCH_TIME_MAX)
}

#[test]
fn read_after_write_must_be_fresh() {
    assert_eq!(verdict(&[get(404, ""), put("1"), put("2"), get(200, "2")]), CheckResult::Ok);
    assert_eq!(verdict(&[put("1"), put("2"), get(200, "1")]), CheckResult::Illegal);
    assert_eq!(verdict(&[put("1"), get(404, "")]), CheckResult::Illegal);
}

#[test]
fn lease_read_after_write_must_be_fresh() {
    let url = "/v1/kv/a?consistency=lease";
    let events = [put("1"), put("2"), request(1, "GET", url, ""), response(1, url, 200, "1")];
    assert_eq!(verdict(&events), CheckResult::Illegal);
}

#[test]
fn read_during_write_sees_either_value() {
    for value in ["1", "2"] {
        let events = [put("1"), request(1, "GET", KEY, ""), put("2"), response(1, KEY, 200, value)];
        assert_eq!(verdict(&events), CheckResult::Ok);
    }
}

#[test]
fn delete_reports_whether_key_existed() {
    assert_eq!(verdict(&[put("1"), delete(200), delete(404), get(404, "")]), CheckResult::Ok);
    assert_eq!(verdict(&[put("1"), delete(404)]), CheckResult::Illegal);
    assert_eq!(verdict(&[delete(200)]), CheckResult::Illegal);
}

#[test]
fn addition_takes_effect_once() {
    let add = |sum| counter("POST", ADD_TWO, sum);
    let read = |value| counter("GET", COUNTER, value);

    assert_eq!(verdict(&[read(0), add(2), add(4), read(4)]), CheckResult::Ok);
    assert_eq!(verdict(&[add(2), add(2)]), CheckResult::Illegal);
    assert_eq!(verdict(&[add(2), read(4)]), CheckResult::Illegal);
}

#[test]
fn write_with_unknown_outcome_takes_effect_late_or_never() {
    let read = |value| counter("GET", COUNTER, value);
    let endings = [String::new(), response(1, ADD_TWO, 503, ""), response(1, ADD_TWO, 504, "")];

    for ending in endings {
        let add = request(1, "POST", ADD_TWO, "") + &ending;
        assert_eq!(verdict(&[add.clone(), read(0), read(0)]), CheckResult::Ok);
        assert_eq!(verdict(&[add.clone(), read(0), read(2)]), CheckResult::Ok);
        assert_eq!(verdict(&[add.clone(), read(2), read(0)]), CheckResult::Illegal);
        assert_eq!(verdict(&[add.clone(), read(4)]), CheckResult::Illegal);
        assert_eq!(verdict(&[read(2), add]), CheckResult::Illegal);
    }
}

#[test]
fn search_beyond_timeout_is_undecided() {
    // No sum of even amounts is odd, which the search learns only from all 2^64 subsets.
    let mut events: Vec<_> = (1..=64).map(|client| request(client, "POST", ADD_TWO, "")).collect();
    events.push(counter("GET", COUNTER, 1));

    assert_eq!(verdict_within(&events, Duration::from_millis(10)), CheckResult::Unknown);
}

#[test]
fn malformed_history_is_an_error() {
    let read = request(0, "GET", KEY, "");
    for (text, expected) in [
        (String::new(), "the history has no operations"),
        (response(0, KEY, 200, ""), "line 1: the response has no request"),
        (read.clone() + &response(0, COUNTER, 200, ""), "line 2: the response has no request"),
        (read + &response(0, KEY, 500, ""), "line 2: the model has no status 500"),
        (request(0, "PATCH", KEY, ""), "line 1: the model has no request PATCH /v1/kv/a"),
    ] {
        assert_eq!(history::read(text.as_bytes()).unwrap_err(), expected);
    }
}
