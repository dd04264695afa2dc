//! A linearizable key-value store on the Raft core, for Maelstrom's `lin-kv` workload. The example
//! lets you test a change to the core with Maelstrom:
//!
//! ```sh
//! cargo build --release -p holm-raft-core --example maelstrom
//! ./maelstrom test -w lin-kv --bin target/release/examples/maelstrom --node-count 5 \
//!     --concurrency 4n --rate 100 --time-limit 60 --nemesis partition
//! ```
//!
//! Maelstrom does not restart its nodes, so the log is in memory and every write counts as durable
//! immediately. For the same reason, one boot id and one connection per peer are enough.

mod store;
mod wire;

use bytes::Bytes;
use holm_raft_core::{
    Body, Boot, Config, Configuration, Entry, EntryKind, Incarnation, Index, Input, Member,
    MemberId, Message, NodeId, Outbound, Output, ProposalOutcome, Raft, RequestNumber, Stored,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, Write, stdin, stdout};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use store::{Reply, Store, TIMEOUT, UNAVAILABLE};

const TICK: Duration = Duration::from_millis(10);
/// The number of ticks after which a pending request is dropped, because its client has timed out.
const REQUEST_TIMEOUT_TICKS: u64 = 500;

fn main() -> std::io::Result<()> {
    let (lines, inbox) = channel();
    std::thread::spawn(move || {
        for line in stdin().lock().lines().map_while(Result::ok) {
            if lines.send(line).is_err() {
                return;
            }
        }
    });

    let start_time = Instant::now();
    let mut node: Option<Node> = None;
    let mut ticks = 0;
    loop {
        let next_tick = TICK * (ticks + 1);
        match inbox.recv_timeout(next_tick.saturating_sub(start_time.elapsed())) {
            Ok(line) => match serde_json::from_str::<Value>(&line) {
                Ok(envelope) if envelope["body"]["type"] == "init" => {
                    node = Node::new(&envelope["body"]);
                    if let Some(node) = &node {
                        node.reply(
                            &Client::from_envelope(&envelope),
                            json!({ "type": "init_ok" }),
                        )?;
                    }
                }
                Ok(envelope) => {
                    if let Some(node) = &mut node {
                        node.receive(&envelope, now(start_time))?;
                    }
                }
                Err(error) => eprintln!("not JSON: {error}: {line}"),
            },

            Err(RecvTimeoutError::Timeout) => {
                ticks += 1;
                if let Some(node) = &mut node {
                    node.tick(now(start_time))?;
                }
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

fn now(start_time: Instant) -> u64 {
    u64::try_from(start_time.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// The client that sent a request, and the request's message id.
struct Client {
    name: Value,
    message: Value,
}

impl Client {
    fn from_envelope(envelope: &Value) -> Self {
        Self { name: envelope["src"].clone(), message: envelope["body"]["msg_id"].clone() }
    }
}

/// A client request that awaits its response.
struct PendingRequest {
    client: Client,
    /// For a read: the key, and the read index once it is known. `None` for a write.
    read: Option<(String, Option<Index>)>,
    /// The tick at which the request arrived.
    arrival_tick: u64,
}

struct Node {
    names: Vec<String>,
    me: MemberId,
    raft: Raft,
    log: Vec<Entry>,
    applied: Index,
    store: Store,
    pending: BTreeMap<RequestNumber, PendingRequest>,
    requests: u64,
    ticks: u64,
}

impl Node {
    /// Creates a node from Maelstrom's `init` message. Member ids are the positions in `node_ids`,
    /// from 1.
    fn new(init: &Value) -> Option<Self> {
        let names: Vec<String> = serde_json::from_value(init["node_ids"].clone()).ok()?;
        let id = |position: usize| MemberId::new(NodeId(position as u64 + 1), Incarnation(1));
        let me = id(names.iter().position(|name| init["node_id"] == name.as_str())?);

        let mut raft = Raft::start(Config::new(me, Boot(1), me.node.0), Stored::default()).ok()?;
        let members =
            (0..names.len()).map(|position| Member { id: id(position), info: Bytes::new() });
        raft.step(Input::Form(Configuration::new(members)));
        for peer in (0..names.len()).map(id).filter(|peer| *peer != me) {
            raft.step(Input::Connected(peer));
        }

        Some(Self {
            names,
            me,
            raft,
            log: Vec::new(),
            applied: Index(0),
            store: Store::default(),
            pending: BTreeMap::new(),
            requests: 0,
            ticks: 0,
        })
    }

    fn tick(&mut self, now: u64) -> std::io::Result<()> {
        self.ticks += 1;
        let is_expired =
            |pending: &PendingRequest| pending.arrival_tick + REQUEST_TIMEOUT_TICKS < self.ticks;
        while let Some(oldest) = self.pending.first_entry().filter(|first| is_expired(first.get()))
        {
            let (number, _) = oldest.remove_entry();
            self.raft.step(Input::Forget { number });
        }

        self.raft.step(Input::Tick { now });
        self.process_output()
    }

    /// Handles a Raft message from another member, or a request from a client.
    fn receive(&mut self, envelope: &Value, now: u64) -> std::io::Result<()> {
        let from = self.names.iter().position(|name| envelope["src"] == name.as_str());
        if let Some(from) = from {
            let from = MemberId::new(NodeId(from as u64 + 1), Incarnation(1));
            match wire::input(&envelope["body"], from, self.me) {
                Some(input) => self.raft.step(input),
                None => eprintln!("not a message: {envelope}"),
            }
            return self.process_output();
        }

        self.requests += 1;
        let number = RequestNumber(self.requests);
        let arrival_tick = self.ticks;
        let client = Client::from_envelope(envelope);
        let body = &envelope["body"];
        let read = match body["type"].as_str() {
            Some("read") => Some((body["key"].to_string(), None)),
            Some("write" | "cas") => None,
            _ => return self.reply(&client, store::not_supported()),
        };

        // An entry's timestamp must not precede the arrival of its request.
        self.raft.step(Input::Clock { now });
        self.raft.step(if read.is_some() {
            Input::Read { number }
        } else {
            // The member that received the request responds when it applies the command.
            let command = json!({ "at": self.me.node.0, "number": self.requests, "does": body });
            Input::Propose { number, data: command.to_string().into() }
        });

        self.pending.insert(number, PendingRequest { client, read, arrival_tick });
        self.process_output()
    }

    /// Executes the core's pending work, then serves the reads that have become ready.
    fn process_output(&mut self) -> std::io::Result<()> {
        let mut output = Output::default();
        while self.raft.poll(&mut output) {
            for (to, data) in output.control.drain(..) {
                self.write_envelope(&self.name(to), &wire::control(&data))?;
            }

            if output.metadata.is_some() {
                self.raft.step(Input::MetadataSaved);
            }
            if let Some(write) = output.persist.take() {
                if let Some(from) = write.truncate {
                    self.log.retain(|entry| entry.id.index < from);
                }
                self.log.extend(write.entries);
                self.raft.step(Input::Persisted(write.number));
                for message in write.then {
                    self.send(&message)?;
                }
            }

            for outbound in output.send.drain(..) {
                self.send(&self.to_message(outbound))?;
            }

            for (number, outcome) in output.proposals.drain(..) {
                match outcome {
                    ProposalOutcome::Appended(_) => {}
                    ProposalOutcome::Refused => self.respond(number, store::error(UNAVAILABLE))?,
                    ProposalOutcome::Unknown => self.respond(number, store::error(TIMEOUT))?,
                }
            }
            for (number, index) in output.reads.drain(..) {
                match (index, self.pending.get_mut(&number)) {
                    (Some(index), Some(PendingRequest { read: Some((_, read_index)), .. })) => {
                        *read_index = Some(index)
                    }
                    _ => self.respond(number, store::error(UNAVAILABLE))?,
                }
            }

            if let Some(committed) = output.committed.take() {
                self.apply(*committed.end())?;
            }
        }

        self.serve_reads()
    }

    fn to_message(&self, outbound: Outbound) -> Message {
        match outbound {
            Outbound::Message(message) => message,
            Outbound::Entries { to, term, prev, last, commit } => {
                // The log begins with entry 1.
                let position = |index: Index| usize::try_from(index.0).expect("it is in memory");
                let entries = self.log[position(prev.index)..position(last.index)].to_vec();
                let body = Body::Append { prev, entries, commit };
                Message { from: self.me, to, term, body }
            }
            Outbound::Snapshot { .. } => unreachable!("no log is compacted, so none is needed"),
        }
    }

    /// Applies the entries up to index `to`, and responds to the commands that this member
    /// proposed.
    fn apply(&mut self, to: Index) -> std::io::Result<()> {
        while self.applied < to {
            let entry = &self.log[usize::try_from(self.applied.0).expect("it is in memory")];
            self.applied = entry.id.index;
            if entry.kind != EntryKind::Command {
                continue;
            }

            let command: Value = serde_json::from_slice(&entry.data)?;
            let reply = self.store.apply(&command["does"]);
            if command["at"] == self.me.node.0 {
                let number = command["number"].as_u64().map_or(RequestNumber(0), RequestNumber);
                self.respond(number, reply)?;
            }
        }
        Ok(())
    }

    /// Responds to the reads whose read index has been applied.
    fn serve_reads(&mut self) -> std::io::Result<()> {
        let is_due = |pending: &PendingRequest| {
            pending.read.as_ref().is_some_and(|(_, read_index)| {
                read_index.is_some_and(|read_index| read_index <= self.applied)
            })
        };
        let due: Vec<_> = self.pending.extract_if(.., |_, pending| is_due(pending)).collect();
        for (_, PendingRequest { client, read, .. }) in due {
            let (key, _) = read.expect("only reads are due");
            self.reply(&client, self.store.read(&key))?;
        }
        Ok(())
    }

    fn respond(&mut self, number: RequestNumber, reply: Reply) -> std::io::Result<()> {
        match self.pending.remove(&number) {
            Some(pending) => self.reply(&pending.client, reply),
            None => Ok(()),
        }
    }

    fn reply(&self, client: &Client, mut body: Reply) -> std::io::Result<()> {
        body["in_reply_to"] = client.message.clone();
        self.write_envelope(&client.name, &body)
    }

    fn send(&self, message: &Message) -> std::io::Result<()> {
        self.write_envelope(&self.name(message.to), &wire::body(message))
    }

    fn name(&self, member: MemberId) -> Value {
        let position = usize::try_from(member.node.0 - 1).expect("one of the members");
        json!(self.names[position])
    }

    fn write_envelope(&self, to: &Value, body: &Value) -> std::io::Result<()> {
        let me = self.name(self.me);
        writeln!(stdout().lock(), "{}", json!({ "src": me, "dest": to, "body": body }))
    }
}
