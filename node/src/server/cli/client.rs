//! `holm counter`, and how commands ask members.

use super::status::aligned;
use super::{ClientArgs, Consistency, CounterAction, Failure, Output, cell, print};
use crate::server::client::{Answer, Ask, Sent, encoded, random_key};
use axum::http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(super) const COUNTER_EXAMPLES: &str = "\
Examples:
  holm counter add orders
  holm counter add orders -5 --key cancel-4711
  holm counter get orders --consistency local --endpoint north:7680,south:7680
  holm counter list orders/ -o json";

/// The body of every error of the HTTP interface.
#[derive(Deserialize)]
struct ErrorBody {
    error: String,
    detail: String,
    mend: String,
}

/// Runs a `holm counter` command.
pub(super) async fn counter(at: &ClientArgs, action: &CounterAction) -> Result<(), Failure> {
    let ask = match action {
        CounterAction::Add { name, by, key } => {
            Ask::add(name, *by, Some(key.clone().unwrap_or_else(random_key)))
        }
        CounterAction::Get { name, consistency } => {
            Ask::get(format!("/v1/counters/{}{}", encoded(name), query(*consistency)))
        }
        CounterAction::List { prefix, output } => return list(at, prefix, *output).await,
    };
    let value = request(at, &ask).await?.counter().ok_or(NOT_HOLM)?;
    print(format!("{value}\n").as_bytes())
}

/// A page of counters.
#[derive(Deserialize)]
struct Counters {
    counters: Vec<Counter>,
    more: bool,
}

#[derive(Serialize, Deserialize)]
struct Counter {
    name: String,
    value: i64,
}

async fn list(at: &ClientArgs, prefix: &str, output: Output) -> Result<(), Failure> {
    let (begin, mut after) = (format!("/v1/counters?prefix={}", encoded(prefix)), String::new());
    loop {
        let page: Counters = request_json(at, &Ask::get(format!("{begin}{after}"))).await?;
        let lines: Vec<String> = match output {
            Output::Json => {
                page.counters.iter().map(serde_json::to_string).collect::<Result<_, _>>()?
            }
            Output::Table => {
                let row = |counter: &Counter| vec![cell(&counter.name), counter.value.to_string()];
                aligned(&page.counters.iter().map(row).collect::<Vec<_>>())
            }
        };
        lines.iter().try_for_each(|line| print(format!("{line}\n").as_bytes()))?;
        match page.counters.last() {
            Some(last) if page.more => after = format!("&after={}", encoded(&last.name)),
            _ => return Ok(()),
        }
    }
}

/// Asks until a member answers, and reads the JSON.
pub(super) async fn request_json<T: DeserializeOwned>(
    at: &ClientArgs,
    ask: &Ask,
) -> Result<T, Failure> {
    Ok(request(at, ask).await?.json().ok_or(NOT_HOLM)?)
}

/// Asks until a member answers.
pub(super) async fn request(at: &ClientArgs, ask: &Ask) -> Result<Answer, Failure> {
    let answer = at.client()?.ask_until_answered(&at.endpoint, ask, at.timeout).await;
    let answer = answer.map_err(|error| match (&ask.method, error.sent) {
        (&Method::GET, _) | (_, Sent::No) => {
            format!("{error}; is a member running there? Name others with --endpoint")
        }
        (_, Sent::Perhaps) => format!("{error}; {UNKNOWN_OUTCOME}"),
    })?;
    Ok(checked(answer)?)
}

pub(super) const NOT_HOLM: &str = "the answer is not from a member of holm";

/// The answer, unless it is an error.
pub(super) fn checked(answer: Answer) -> Result<Answer, String> {
    match answer.status {
        StatusCode::OK | StatusCode::ACCEPTED => Ok(answer),
        status => Err(match answer.json::<ErrorBody>() {
            Some(ErrorBody { error, detail, .. }) if status == StatusCode::GATEWAY_TIMEOUT => {
                format!("{error}: {detail}; {UNKNOWN_OUTCOME}")
            }
            Some(ErrorBody { error, detail, mend }) => format!("{error}: {detail}; {mend}"),
            None => format!("the answer is {status}, and not from a member of holm"),
        }),
    }
}

/// Over HTTP a retry under the same key would help, but that key ends with this command.
const UNKNOWN_OUTCOME: &str = "it may or may not take effect: read before you try again";

pub(super) fn query(consistency: Consistency) -> &'static str {
    match consistency {
        Consistency::Linearizable => "",
        Consistency::Lease => "?consistency=lease",
        Consistency::Local => "?consistency=local",
    }
}
