//! [`History`] records what the clients send and receive, once for each checker. Holm's checker
//! gets operations on registers. Porcupine gets a file with the uninterpreted HTTP messages, which
//! has one event per line, in the order of their occurrence:
//!
//! ```text
//! {"body":"7","client":3,"event":"request","method":"PUT","ms":41,"url":"/v1/kv/load-4"}
//! {"description":"partition of member 2 begins","event":"fault","ms":42}
//! {"body":"…","client":3,"event":"response","ms":44,"status":200,"url":"/v1/kv/load-4"}
//! ```
//!
//! A client has one request in flight, whose retries are not recorded. A request gets no response
//! if its client gives up. Both checkers use the line number as the time of an event.

use holm::server::client::{ClientRequest, ClientResponse};
use holm_sim::checkers::linearizable::{Operation, OperationKind};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The operations on each key, by the key's path.
pub(crate) type Keys = BTreeMap<String, Vec<Operation>>;

/// The events of all clients and the nemesis.
pub(crate) struct History(Mutex<Events>);

struct Events {
    file: BufWriter<File>,
    lines: u64,
    start_time: Instant,
    keys: Keys,
}

/// A recorded request, for recording its response.
pub(crate) struct Call<'a> {
    client: u64,
    request: &'a ClientRequest,
    /// The position among the operations of the key.
    position: usize,
}

impl History {
    pub(crate) fn create(path: &Path) -> Result<Self, String> {
        let file = BufWriter::new(File::create(path).map_err(write_error)?);
        let events = Events { file, lines: 0, start_time: Instant::now(), keys: Keys::new() };
        Ok(Self(Mutex::new(events)))
    }

    /// Records a request, before it is sent.
    pub(crate) fn request<'a>(
        &self,
        client: u64,
        request: &'a ClientRequest,
        kind: OperationKind,
    ) -> Result<Call<'a>, String> {
        let mut events = self.lock();
        let line = events.append(json!({
            "event": "request",
            "client": client,
            "method": request.method.as_str(),
            "url": request.path,
            "body": String::from_utf8_lossy(&request.body),
        }))?;

        let operations = events.operations_of(request);
        operations.push(Operation { what: kind, begun: line, ended: None });
        Ok(Call { client, request, position: operations.len() - 1 })
    }

    /// Records a response. `result` is its meaning for Holm's checker, if the outcome is known.
    pub(crate) fn response(
        &self,
        call: &Call,
        response: &ClientResponse,
        result: Option<u64>,
    ) -> Result<(), String> {
        let mut events = self.lock();
        let line = events.append(json!({
            "event": "response",
            "client": call.client,
            "url": call.request.path,
            "status": response.status.as_u16(),
            "body": String::from_utf8_lossy(&response.body),
        }))?;

        events.operations_of(call.request)[call.position].ended = result.map(|value| (line, value));
        Ok(())
    }

    /// Records the beginning or the end of a fault, which only people read.
    pub(crate) fn fault(&self, description: &str) -> Result<(), String> {
        self.lock().append(json!({"event": "fault", "description": description}))?;
        Ok(())
    }

    /// Returns the number of events so far.
    pub(crate) fn events(&self) -> u64 {
        self.lock().lines
    }

    /// Completes the file, and takes the operations for Holm's checker.
    pub(crate) fn finish(&self) -> Result<Keys, String> {
        let mut events = self.lock();
        events.file.flush().map_err(write_error)?;
        Ok(std::mem::take(&mut events.keys))
    }

    fn lock(&self) -> MutexGuard<'_, Events> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Events {
    /// Writes an event, and returns its line number.
    fn append(&mut self, mut event: Value) -> Result<u64, String> {
        event["ms"] = json!(self.start_time.elapsed().as_millis());
        writeln!(self.file, "{event}").map_err(write_error)?;

        self.lines += 1;
        Ok(self.lines)
    }

    fn operations_of(&mut self, request: &ClientRequest) -> &mut Vec<Operation> {
        let path = request.path.split_once('?').map_or(&*request.path, |(path, _)| path);
        self.keys.entry(path.into()).or_default()
    }
}

fn write_error(error: std::io::Error) -> String {
    format!("cannot write the history: {error}")
}
