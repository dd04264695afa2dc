//! Encodes the core's messages as JSON, so that they are readable in Maelstrom's diagrams. An entry
//! id is encoded as `[term, index]`.

use bytes::Bytes;
use holm_raft_core::{
    Ballot, Body, Boot, Cause, Entry, EntryId, EntryKind, Index, Input, LogTime, MemberId, Message,
    RequestNumber, Term,
};
use serde_json::{Value, json};

/// Encodes a Raft message as the body of a Maelstrom message.
pub(crate) fn body(message: &Message) -> Value {
    let mut body = match &message.body {
        Body::PreVote { last } => json!({ "last": id(*last) }),
        Body::Vote { last, cause } => {
            json!({ "last": id(*last), "transfer": *cause == Cause::Transfer })
        }
        Body::PreVoted(ballot) | Body::Voted(ballot) => {
            json!({ "granted": *ballot == Ballot::Granted })
        }

        Body::Append { prev, entries, commit } => {
            let entries: Vec<Value> = entries.iter().map(entry).collect();
            json!({ "prev": id(*prev), "entries": entries, "commit": commit.0 })
        }
        Body::Appended { matched } => json!({ "matched": matched.0 }),
        Body::Rejected { prev, hint } => json!({ "prev": prev.0, "hint": id(*hint) }),
        Body::Committed { commit } => json!({ "commit": commit.0 }),
        Body::Heartbeat { round, commit } => json!({ "round": round, "commit": commit.0 }),
        Body::HeartbeatAck { round } => json!({ "round": round }),
        Body::TimeoutNow => json!({}),

        Body::Propose { boot, number, data } => {
            json!({ "boot": boot.0, "number": number.0, "data": text(data) })
        }
        Body::Proposed { boot, number, appended } => {
            json!({ "boot": boot.0, "number": number.0, "appended": appended.map(id) })
        }
        Body::Read { boot, number } => json!({ "boot": boot.0, "number": number.0 }),
        Body::ReadAt { boot, number, index } => {
            json!({ "boot": boot.0, "number": number.0, "index": index.map(|index| index.0) })
        }
        Body::Snapshot(_) | Body::Received { .. } => unreachable!("no log is compacted"),
    };

    body["type"] = json!(format!("raft-{}", message.body.name()));
    body["term"] = json!(message.term.0);
    body
}

/// Encodes a control message as the body of a Maelstrom message.
pub(crate) fn control(data: &[u8]) -> Value {
    json!({ "type": "raft-control", "data": text(data) })
}

/// Decodes a Raft message or a control message from the body of a Maelstrom message.
pub(crate) fn input(body: &Value, from: MemberId, to: MemberId) -> Option<Input> {
    if body["type"] == "raft-control" {
        return Some(Input::Control { from, data: decode_data(&body["data"])? });
    }
    message(body, from, to).map(Input::Message)
}

fn message(body: &Value, from: MemberId, to: MemberId) -> Option<Message> {
    let number = |key: &str| body[key].as_u64();
    let index = |key: &str| number(key).map(Index);
    let request = || Some((Boot(number("boot")?), RequestNumber(number("number")?)));
    let ballot =
        || Some(if body["granted"].as_bool()? { Ballot::Granted } else { Ballot::Refused });

    let decoded = match body["type"].as_str()?.strip_prefix("raft-")? {
        "pre-vote" => Body::PreVote { last: decode_id(&body["last"])? },
        "vote" => {
            let is_transfer = body["transfer"].as_bool()?;
            let cause = if is_transfer { Cause::Transfer } else { Cause::Timeout };
            Body::Vote { last: decode_id(&body["last"])?, cause }
        }
        "pre-voted" => Body::PreVoted(ballot()?),
        "voted" => Body::Voted(ballot()?),

        "append" => Body::Append {
            prev: decode_id(&body["prev"])?,
            entries: body["entries"].as_array()?.iter().map(decode_entry).collect::<Option<_>>()?,
            commit: index("commit")?,
        },
        "appended" => Body::Appended { matched: index("matched")? },
        "rejected" => Body::Rejected { prev: index("prev")?, hint: decode_id(&body["hint"])? },
        "committed" => Body::Committed { commit: index("commit")? },
        "heartbeat" => Body::Heartbeat { round: number("round")?, commit: index("commit")? },
        "heartbeat-ack" => Body::HeartbeatAck { round: number("round")? },
        "timeout-now" => Body::TimeoutNow,

        "propose" => {
            let (boot, number) = request()?;
            Body::Propose { boot, number, data: decode_data(&body["data"])? }
        }
        "proposed" => {
            let (boot, number) = request()?;
            Body::Proposed { boot, number, appended: decode_id(&body["appended"]) }
        }
        "read" => {
            let (boot, number) = request()?;
            Body::Read { boot, number }
        }
        "read-at" => {
            let (boot, number) = request()?;
            Body::ReadAt { boot, number, index: index("index") }
        }
        _ => return None,
    };

    Some(Message { from, to, term: Term(number("term")?), body: decoded })
}

fn id(id: EntryId) -> Value {
    json!([id.term.0, id.index.0])
}

fn decode_id(value: &Value) -> Option<EntryId> {
    Some(EntryId::new(Term(value[0].as_u64()?), Index(value[1].as_u64()?)))
}

fn entry(entry: &Entry) -> Value {
    let kind = match entry.kind {
        EntryKind::Noop => "noop",
        EntryKind::Command => "command",
        EntryKind::Configuration => "configuration",
    };
    json!({ "id": id(entry.id), "time": entry.time.0, "kind": kind, "data": text(&entry.data) })
}

fn decode_entry(value: &Value) -> Option<Entry> {
    let kind = match value["kind"].as_str()? {
        "noop" => EntryKind::Noop,
        "command" => EntryKind::Command,
        "configuration" => EntryKind::Configuration,
        _ => return None,
    };
    let time = LogTime(value["time"].as_u64()?);
    Some(Entry { id: decode_id(&value["id"])?, time, kind, data: decode_data(&value["data"])? })
}

/// Encodes each byte as one character, so that JSON commands stay readable.
fn text(data: &[u8]) -> String {
    data.iter().copied().map(char::from).collect()
}

fn decode_data(value: &Value) -> Option<Bytes> {
    value.as_str()?.chars().map(|byte| u8::try_from(byte).ok()).collect()
}
