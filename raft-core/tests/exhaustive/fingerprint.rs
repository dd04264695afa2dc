//! Fingerprints of members and messages, which are equal for equivalent states. A core also holds
//! state that decides nothing in the model: its clock, its random number generator, its counters,
//! and its absolute write numbers. If the fingerprint included that state, almost no two executions
//! would reach the same state, and the exploration would not finish.
//!
//! The fingerprint hashes the core's `Debug` output without the fields named in `IGNORED_FIELDS`. A
//! new field is therefore included by default.

use super::cluster::Reports;
use super::member::{ELECTION_TICKS, Member, PreVotes};
use holm_raft_core::probe::View;
use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The fields that the fingerprint ignores: timers, because the model ticks until a timer expires;
/// counters, which affect no decision; the promises to a leader, because the model has no lease
/// reads; and the followers' activity flags, because the model runs one quorum check per timeout.
const IGNORED_FIELDS: [&str; 23] = [
    "active",
    "backoff",
    "config",
    "connected_at_tick",
    "disk",
    "dropped",
    "earlier_ticks",
    "elapsed_ticks",
    "elected_at",
    "has_data",
    "issued_at_tick",
    "elections",
    "may_be_pending",
    "now",
    "promises",
    "retry_at_tick",
    "rng",
    "since",
    "ticks_since_leader",
    "ticks",
    "timeout_ticks",
    "waited_ticks",
    "watchdog",
];
const WRITE_NUMBER: &str = "WriteNumber(";

pub(crate) fn of_message(message: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    message.hash(&mut hasher);
    hasher.finish()
}

pub(crate) fn of_member(member: &Member) -> u64 {
    let mut text = String::with_capacity(4096);
    write!(text, "{:?}", member.node.raft).expect("a string takes all");
    let mut hasher = DefaultHasher::new();
    let mut durable = member.node.durable.clone();

    if member.reports == Reports::Mocked {
        // Of the whole exchange, only the connections and the alarms can have an effect.
        let raft = &member.node.raft;
        let (before, exchange) = text.split_once(" exchange: ").expect("a field of the core");
        text = [before, after_value(exchange)].concat();
        durable.metadata = None;

        View(raft).connections().for_each(|(peer, _)| peer.hash(&mut hasher));
        (raft.has_diverged(), raft.rollbacks().count()).hash(&mut hasher);
    } else {
        // Reports contain the boot id.
        member.node.boots.hash(&mut hasher);
    }

    hash_relevant_fields(&text, acknowledged(member), &mut hasher);
    member.status.me.hash(&mut hasher);
    member.truncations.hash(&mut hasher);
    if member.pre_votes == PreVotes::Exchanged {
        (ticks_since_leader(&text) < ELECTION_TICKS).hash(&mut hasher);
    }
    (durable, &member.node.written, &member.node.pending_chunks).hash(&mut hasher);
    for persist in &member.node.pending_writes {
        (persist.hard_state, persist.truncate, persist.compact).hash(&mut hasher);
        (&persist.entries, &persist.then).hash(&mut hasher);
    }
    hasher.finish()
}

/// Extracts the ticks since the last leader contact from a core's `Debug` output. Leader stickiness
/// depends on this value.
fn ticks_since_leader(text: &str) -> u32 {
    let value = text.split_once("since_leader: ").expect("a field of the core").1;
    let end = value.find(',').expect("not the last field");
    value[..end].parse().expect("a number")
}

/// Returns the number of the last acknowledged write, or `u64::MAX` if no write is in flight.
fn acknowledged(member: &Member) -> u64 {
    member.node.pending_writes.front().map_or(u64::MAX, |persist| persist.number.0 - 1)
}

fn hash_relevant_fields(text: &str, acknowledged: u64, hasher: &mut DefaultHasher) {
    let (mut begin, mut position) = (0, 0);
    while let Some(offset) = text[position..].find(": ") {
        let colon = position + offset;
        let is_name = |byte: &u8| byte.is_ascii_lowercase() || *byte == b'_';
        let length = text.as_bytes()[..colon].iter().rev().take_while(|byte| is_name(byte)).count();
        position = colon + ": ".len();
        if IGNORED_FIELDS.contains(&&text[colon - length..colon]) {
            hash_numbered(&text[begin..position], acknowledged, hasher);
            position = text.len() - after_value(&text[position..]).len();
            begin = position;
        }
    }
    hash_numbered(&text[begin..], acknowledged, hasher);
}

/// Hashes `text`, with write numbers made relative to the last acknowledged write.
fn hash_numbered(text: &str, acknowledged: u64, hasher: &mut DefaultHasher) {
    let mut rest = text;
    while let Some(position) = rest.find(WRITE_NUMBER) {
        let (before, after) = rest.split_at(position + WRITE_NUMBER.len());
        before.hash(hasher);
        let end = after.find(')').expect("closed");
        let number: u64 = after[..end].parse().expect("a number");
        number.saturating_sub(acknowledged).hash(hasher);
        rest = &after[end..];
    }
    rest.hash(hasher);
}

/// Returns the rest of `text` after its first `Debug` value.
fn after_value(text: &str) -> &str {
    let mut depth = 0_u32;
    for (position, byte) in text.bytes().enumerate() {
        match byte {
            b'(' | b'[' | b'{' => depth += 1,
            b',' if depth == 0 => return &text[position..],
            b')' | b']' | b'}' if depth == 0 => return &text[position..],
            b')' | b']' | b'}' => depth -= 1,
            _ => {}
        }
    }
    ""
}
