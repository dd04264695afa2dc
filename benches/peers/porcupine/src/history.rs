//! Reads a history file into the operations of porcupine-rs. `benches/examples/load/history.rs`
//! describes the format.

use crate::model::{Exchange, Reply, Request, Store};
use porcupine_rs::Operation;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::BufRead;

/// The return time of an operation whose outcome is unknown. Porcupine-rs linearizes every
/// operation, so one that never took effect must fit after all others.
const NEVER: i64 = i64::MAX;

/// The operations on each key, by the key's path.
pub(crate) type Keys = BTreeMap<String, Vec<Operation<Store>>>;

/// Reads a history. The time of an event is its line number.
pub(crate) fn read(reader: impl BufRead) -> Result<Keys, String> {
    let mut history = History::default();
    for (time, line) in (1..).zip(reader.lines()) {
        let line = line.map_err(|error| error.to_string())?;
        history.add(time, &line).map_err(|error| format!("line {time}: {error}"))?;
    }

    if history.keys.is_empty() {
        return Err("the history has no operations".into());
    }
    Ok(history.keys)
}

#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Event {
    Request { client: u32, method: String, url: String, body: String },
    Response { client: u32, url: String, status: u16, body: String },
    Fault,
}

#[derive(Default)]
struct History {
    keys: Keys,
    /// The request that each client has in flight.
    pending: BTreeMap<u32, Pending>,
}

struct Pending {
    url: String,
    /// The position among the operations of the key.
    position: usize,
}

impl History {
    fn add(&mut self, time: i64, line: &str) -> Result<(), String> {
        match serde_json::from_str(line).map_err(|error| error.to_string())? {
            Event::Request { client, method, url, body } => {
                let request = parse_request(&method, &url, body)?;
                let operations = self.keys.entry(path_of(&url).into()).or_default();

                // If the client has given up on its previous request, that one never returns.
                self.pending.insert(client, Pending { url, position: operations.len() });
                operations.push(Operation {
                    client_id: Some(client),
                    call_time: time,
                    return_time: NEVER,
                    op: Exchange { request, reply: None },
                    metadata: None,
                });
            }
            Event::Response { client, url, status, body } => {
                let pending = self.pending.remove(&client).filter(|pending| pending.url == url);
                let pending = pending.ok_or("the response has no request")?;
                let operations = self.keys.get_mut(path_of(&url)).expect("added by the request");
                let operation = &mut operations[pending.position];

                operation.op.reply = parse_reply(&operation.op.request, status, body)?;
                if operation.op.reply.is_some() {
                    operation.return_time = time;
                }
            }
            Event::Fault => {}
        }
        Ok(())
    }
}

fn path_of(url: &str) -> &str {
    url.split_once('?').map_or(url, |(path, _)| path)
}

fn parse_request(method: &str, url: &str, body: String) -> Result<Request, String> {
    let is_key = url.starts_with("/v1/kv/");
    let is_counter = url.starts_with("/v1/counters/");
    let amount = url.split_once("?add=").and_then(|(_, amount)| amount.parse().ok());

    match (method, amount) {
        ("GET", None) if is_key => Ok(Request::GetKey),
        ("PUT", None) if is_key => Ok(Request::PutKey(body)),
        ("DELETE", None) if is_key => Ok(Request::DeleteKey),
        ("GET", None) if is_counter => Ok(Request::GetCounter),
        ("POST", Some(amount)) if is_counter => Ok(Request::AddToCounter(amount)),
        _ => Err(format!("the model has no request {method} {url}")),
    }
}

/// Returns `None` if the response leaves the outcome unknown.
fn parse_reply(request: &Request, status: u16, body: String) -> Result<Option<Reply>, String> {
    #[derive(Deserialize)]
    struct Counter {
        value: i64,
    }

    let reply = match (status, request) {
        // 503 rules out an effect of the last attempt, but the client may have made earlier ones.
        (503 | 504, _) => return Ok(None),
        (404, _) => Reply::NotFound,
        (200, Request::GetKey) => Reply::Text(body),
        (200, Request::PutKey(_) | Request::DeleteKey) => Reply::Done,
        (200, Request::GetCounter | Request::AddToCounter(_)) => {
            let counter: Counter =
                serde_json::from_str(&body).map_err(|error| error.to_string())?;
            Reply::Number(counter.value)
        }
        _ => return Err(format!("the model has no status {status}")),
    };
    Ok(Some(reply))
}
