//! Compares what members receive and apply with their declared builds. The checker decodes entries
//! itself.
//!
//! Invariants:
//! - A member whose release is too old receives no entry, snapshot or proposal.
//! - No member receives or applies an entry or a snapshot of a state version that its build lacks,
//!   unless it has returned with an older build while that version was being raised.

use super::{confirmations, revocations};
use crate::common::excuse::Excuse;
use crate::node_sim::context::builds::{self, Release};
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::ensure;
use crate::node_sim::context::{RunState, cluster};
use holm_raft_core::probe::Probe;
use holm_raft_core::{Body, Entry, EntryKind, Index, Message};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;

const DECODABLE: &str = "a member gets only what its build has";

/// The state versions in the logs.
#[derive(Default)]
struct Features {
    /// The highest version in any log, committed or not.
    proposed: u32,
    /// For each member, the index that each peer had applied when the member started. A peer that
    /// has restarted since is missing.
    applied_at_start: BTreeMap<u64, BTreeMap<u64, u64>>,
    /// For each member, the peers that have sent it data since its start.
    senders: BTreeMap<u64, BTreeSet<u64>>,
    /// Each committed entry that raises the version, and that version.
    first_uses: Vec<(Index, u32)>,
}

impl RunState for Features {}

/// Records that a member starts with its declared build.
pub(crate) fn record_start(member: u64) {
    confirmations::record(member, builds::of(member).state_version);

    Features::with(|features| {
        for peers in features.applied_at_start.values_mut() {
            peers.remove(&member);
        }
        features.applied_at_start.insert(member, cluster::applied_indexes());
        features.senders.remove(&member);
    });
}

/// Returns the lowest state version that can apply every entry of every log.
pub(crate) fn proposed() -> u32 {
    Features::with(|features| features.proposed)
}

fn record_proposed(needed: u32) {
    if needed > proposed() {
        Features::with(|features| features.proposed = needed);
        confirmations::check_first_use(needed);
    }
}

/// Returns the lowest state version that can apply the committed log.
pub(crate) fn required() -> u32 {
    required_at(Index(u64::MAX))
}

fn required_at(index: Index) -> u32 {
    Features::with(|features| {
        let latest = features.first_uses.iter().rfind(|(first, _)| *first <= index);
        latest.map_or(0, |(_, version)| *version)
    })
}

pub(crate) fn observe(probe: Probe<'_>) {
    match probe {
        Probe::Committed { node, entry } => check_committed(node.0, entry),
        Probe::Output(_, output) if let Some(persist) = &output.persist => {
            persist.entries.iter().map(needed_by_entry).for_each(record_proposed);
        }
        Probe::Sent(Message { from, to, body, .. }) if has_data(body) => {
            Features::with(|it| it.senders.entry(to.node.0).or_default().insert(from.node.0));
        }
        Probe::Received(message) if has_data(&message.body) => check_received(message),
        _ => {}
    }
}

fn has_data(body: &Body) -> bool {
    match body {
        Body::Append { entries, .. } => !entries.is_empty(),
        body => matches!(body, Body::Snapshot(_) | Body::Propose { .. }),
    }
}

fn check_committed(member: u64, entry: &Entry) {
    if revocations::is_refused(entry) {
        return;
    }

    let needed = needed_by_entry(entry);
    let index = entry.id.index;
    check_data(member, member, needed, format_args!("applies entry {index}"));

    if needed > required() {
        Features::with(|features| features.first_uses.push((index, needed)));
    }
}

fn check_received(message: &Message) {
    let from = message.from.node.0;
    let member = message.to.node.0;
    match &message.body {
        Body::Append { entries, .. } => {
            for entry in entries {
                let action = format_args!("receives entry {}", entry.id.index);
                check_data(from, member, needed_by_entry(entry), action);
            }
        }
        Body::Snapshot(chunk) => {
            let index = chunk.meta.last.index;
            let action = format_args!("receives the snapshot at {index}");
            check_data(from, member, required_at(index), action);
        }
        _ => {}
    }

    // Without encryption, a relay may deliver what was sent to the member's previous process.
    if !Features::with(|it| it.senders.get(&member).is_some_and(|all| all.contains(&from))) {
        return;
    }

    // A witness gets no commands, so it need not confirm its release first.
    let build = builds::of(member);
    ensure(build.release == Release::Current || is_witness(member), DECODABLE, || {
        format!("member {member} has {build}, but member {from} sends it {}", message.body)
    });
}

/// Checks data that a member has from a peer, or from its own log.
fn check_data(from: u64, member: u64, needed: u32, action: Arguments<'_>) {
    let build = builds::of(member);
    if needed <= build.state_version || is_witness(member) {
        return;
    }

    // A sender knows that a version is in use only once it has applied the entry that raises it.
    let applied =
        Features::with(|features| features.applied_at_start.get(&member)?.get(&from).copied());
    let is_informed = required_at(Index(applied.unwrap_or(0))) >= needed;
    let is_excused = !is_informed && confirmations::may_have(member, needed);
    ensure(Excuse::OutdatedReturn.applies_if(is_excused), DECODABLE, || {
        format!("member {member} has {build}, but {action}, which needs version {needed}")
    });
}

/// Returns the state version that an entry sets, or else 0.
pub(super) fn needed_by_entry(entry: &Entry) -> u32 {
    // The kind of an envelope's body, and the system commands, which follow a version byte.
    const SYSTEM: u8 = 1;
    const RAISE_VERSION: u8 = 5;
    const SET_INITIAL_VERSION: u8 = 7;

    let (_, envelope) = revocations::split_envelope(&entry.data);
    match open_envelope(&envelope).filter(|_| entry.kind == EntryKind::Command) {
        Some((SYSTEM, &[_, RAISE_VERSION | SET_INITIAL_VERSION, version])) => version.into(),
        _ => 0,
    }
}

/// Returns the kind and the bytes of an envelope's body.
fn open_envelope(envelope: &[u8]) -> Option<(u8, &[u8])> {
    const HEADER_BYTES: usize = 19;
    // The ways to detect retries that add fields, and the fixed sizes of those fields.
    const KEYED: u8 = 1;
    const IN_SESSION: u8 = 2;
    const OPENS_SESSION: u8 = 3;
    const KEY_HEADER_BYTES: usize = 24;
    const SESSION_BYTES: usize = 24;

    let (&[_, kind, dedup, ..], rest) = envelope.split_first_chunk::<HEADER_BYTES>()?;
    let body = match dedup {
        KEYED => {
            let (key_bytes, rest) = rest.get(KEY_HEADER_BYTES..)?.split_first()?;
            rest.get(usize::from(*key_bytes)..)?
        }
        IN_SESSION => rest.get(SESSION_BYTES..)?,
        OPENS_SESSION => return None,
        _ => rest,
    };
    Some((kind, body))
}
