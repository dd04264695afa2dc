//! Formats messages, writes, entries and status changes as lines of script output.

use holm_raft_core::{Ballot, Body, Cause, Chunk, Entry, EntryKind, MemberId, Message, Persist};
use std::format;
use std::prelude::v1::*;

pub(crate) fn message(message: &Message) -> String {
    let from = message.from.node;
    let to = message.to.node;
    let head = format!("{from}->{to} {} term={}", message.body.name(), message.term);
    let rest = body(&message.body);
    if rest.is_empty() { head } else { format!("{head} {rest}") }
}

/// Formats the fields of a message body, without the message's kind.
fn body(body: &Body) -> String {
    // Rounds are printed without the bits of the promise.
    let round = body.round().unwrap_or_default();

    match body {
        Body::PreVote { last } => format!("last={last}"),
        Body::Vote { last, cause } => match cause {
            Cause::Timeout => format!("last={last}"),
            Cause::Transfer => format!("last={last} transfer"),
        },
        Body::TimeoutNow => String::new(),
        Body::PreVoted(ballot) | Body::Voted(ballot) => match ballot {
            Ballot::Granted => "granted".into(),
            Ballot::Refused => "refused".into(),
        },

        Body::Append { prev, entries, commit } => {
            format!("prev={prev} entries=[{}] commit={commit}", ids(entries))
        }
        Body::Appended { matched } => format!("matched={matched}"),
        Body::Rejected { prev, hint } => format!("prev={prev} hint={hint}"),
        Body::Committed { commit } => format!("commit={commit}"),
        Body::Heartbeat { commit, .. } => format!("round={round} commit={commit}"),
        Body::HeartbeatAck { .. } => format!("round={round}"),

        Body::Snapshot(snapshot_chunk) => chunk(snapshot_chunk),
        Body::Received { snapshot, stored } => {
            format!("last={} stored={stored}/{}", snapshot.last, snapshot.length)
        }

        Body::Propose { boot, number, data } => {
            format!("boot={boot} number={number} {}", self::data(data))
        }
        Body::Proposed { boot, number, appended } => match appended {
            Some(id) => format!("boot={boot} number={number} appended={id}"),
            None => format!("boot={boot} number={number} refused"),
        },
        Body::Read { boot, number } => format!("boot={boot} number={number}"),
        Body::ReadAt { boot, number, index } => match index {
            Some(index) => format!("boot={boot} number={number} index={index}"),
            None => format!("boot={boot} number={number} refused"),
        },
        #[allow(unreachable_patterns)] // A new kind of message falls back to `Debug`.
        other => format!("{other:?}"),
    }
}

/// Formats a snapshot chunk. The byte range is omitted if the chunk is the complete snapshot.
pub(crate) fn chunk(chunk: &Chunk) -> String {
    let last = chunk.meta.last;
    if chunk.data.len() as u64 == chunk.length {
        return format!("last={last}");
    }
    format!("last={last} bytes={}..{}/{}", chunk.offset, chunk.end(), chunk.length)
}

fn ids(entries: &[Entry]) -> String {
    let ids: Vec<String> = entries.iter().map(|entry| entry.id.to_string()).collect();
    ids.join(" ")
}

pub(crate) fn entry(entry: &Entry) -> String {
    match entry.kind {
        EntryKind::Noop => format!("{} noop", entry.id),
        EntryKind::Command => format!("{} {}", entry.id, data(&entry.data)),
        EntryKind::Configuration => format!("{} configuration", entry.id),
    }
}

/// Formats a payload, abbreviating 9,000 copies of a letter as `a*9000`.
fn data(data: &[u8]) -> String {
    match data {
        [first, .., _, _] if data.iter().all(|byte| byte == first) => {
            format!("{}*{}", char::from(*first), data.len())
        }
        _ => String::from_utf8_lossy(data).into_owned(),
    }
}

/// Formats a leader's view of the witness, as the end of a status line.
pub(crate) fn witness(status: holm_raft_core::WitnessStatus) -> String {
    let mode = if status.is_active { "active" } else { "standby" };
    format!(" witness={mode} redundant={}", status.is_redundant)
}

pub(crate) fn vote(vote: Option<MemberId>) -> String {
    vote.map_or_else(|| "-".into(), |vote| vote.node.to_string())
}

/// Formats a pending write, with its parts in the order in which they are stored.
pub(crate) fn persist(persist: &Persist) -> String {
    let mut line = format!("write {}:", persist.number);
    if let Some(hard_state) = persist.hard_state {
        line += &format!(" term={} vote={}", hard_state.term, vote(hard_state.vote));
    }
    if let Some(snapshot) = &persist.snapshot {
        line += &format!(" snapshot={}", snapshot.last);
    }
    if let Some(start) = persist.compact {
        line += &format!(" compact={}", start.id);
    }
    if let Some(from) = persist.truncate {
        line += &format!(" truncate={from}");
    }
    if !persist.entries.is_empty() {
        line += &format!(" entries=[{}]", ids(&persist.entries));
    }
    if !persist.then.is_empty() {
        let then: Vec<String> = persist.then.iter().map(message).collect();
        line += &format!(" then ({})", then.join("; "));
    }
    line
}

/// Returns the role and the `key=value` pairs that differ between two status lines. The applied
/// index is omitted, because each applied entry has its own line.
pub(crate) fn changes(before: &str, after: &str) -> Option<String> {
    let before = tokens(before);
    let after = tokens(after);
    let changed = after.iter().skip(1).filter(|token| !before.contains(token));
    let changed: Vec<&str> =
        changed.filter(|token| !token.starts_with("handed=")).map(String::as_str).collect();
    (!changed.is_empty()).then(|| format!("{} {}", after[0], changed.join(" ")))
}

/// Splits a status line at spaces, but keeps an interval such as `log=(0@0, 2@2]` in one token.
fn tokens(line: &str) -> Vec<String> {
    let mut tokens: Vec<String> = Vec::new();
    for word in line.split(' ') {
        match tokens.last_mut() {
            Some(open) if open.contains('(') && !open.ends_with([']', ')']) => {
                open.push(' ');
                open.push_str(word);
            }
            _ => tokens.push(word.to_string()),
        }
    }
    tokens
}
