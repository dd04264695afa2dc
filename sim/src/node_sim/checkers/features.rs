//! Compares what members receive and apply with their declared builds. The checker decodes entries
//! and messages itself, and takes each feature's release from the manual.
//!
//! Invariant: no member receives or applies an entry, a snapshot or a message that its build can't
//! decode, unless it has returned with an older build while the feature was first being used.

use super::confirmations;
use crate::common::excuse::Excuse;
use crate::node_sim::context::builds::{self, Build, Release};
use crate::node_sim::context::conditions::{is_witness, uses_store};
use crate::node_sim::context::findings::ensure;
use crate::node_sim::context::{RunState, cluster};
use holm_raft_core::probe::Probe;
use holm_raft_core::{Body, Entry, EntryKind, Index, Message};
use holm_runtime::Status;
use std::collections::BTreeMap;
use std::fmt::Arguments;

const DECODABLE: &str = "a member gets only what its build has";

/// The format of the snapshots of an upgraded store.
const UPGRADED_SNAPSHOT: u8 = 4;

/// The features in the logs.
#[derive(Default)]
struct Features {
    /// The oldest build that can apply every entry of every log, committed or not.
    proposed: Build,
    /// For each member, the index that each peer had applied when the member started. A peer that
    /// has restarted since is missing.
    applied_at_start: BTreeMap<u64, BTreeMap<u64, u64>>,
    /// Each entry from which on the log needs a newer build, and that build.
    first_uses: Vec<(Index, Build)>,
}

impl RunState for Features {}

/// Records that a member starts with its declared build.
pub(crate) fn record_start(member: u64) {
    confirmations::record(member, builds::of(member));

    Features::with(|features| {
        for peers in features.applied_at_start.values_mut() {
            peers.remove(&member);
        }
        features.applied_at_start.insert(member, cluster::applied_indexes());
    });
}

/// Returns the oldest build that can apply every entry of every log.
pub(crate) fn proposed() -> Build {
    Features::with(|features| features.proposed)
}

fn record_proposed(needed: Build) {
    if !proposed().includes(needed) {
        Features::with(|features| features.proposed = features.proposed.union(needed));
        confirmations::check_first_use(needed);
    }
}

/// Returns the oldest build that can apply the committed log.
pub(crate) fn required() -> Build {
    required_at(Index(u64::MAX))
}

fn required_at(index: Index) -> Build {
    Features::with(|features| {
        let latest = features.first_uses.iter().rfind(|(first, _)| *first <= index);
        latest.map(|(_, build)| *build).unwrap_or_default()
    })
}

pub(crate) fn observe(probe: Probe<'_>) {
    match probe {
        Probe::Committed { node, entry } => check_committed(node.0, entry),
        Probe::Output(_, output) if let Some(persist) = &output.persist => {
            persist.entries.iter().filter_map(needed_by_entry).for_each(record_proposed);
        }
        Probe::Received(message) => check_received(message),
        Probe::ControlReceived { from, to, bytes } => check_control(from.0, to.0, bytes),
        _ => {}
    }
}

fn check_committed(member: u64, entry: &Entry) {
    let Some(needed) = needed_by_entry(entry) else { return };
    let index = entry.id.index;
    check_data(member, member, needed, format_args!("applies entry {index}"));

    let before = required();
    if before.includes(needed) {
        return;
    }

    Features::with(|features| features.first_uses.push((index, before.union(needed))));
}

fn check_received(message: &Message) {
    let from = message.from.node.0;
    let member = message.to.node.0;
    match &message.body {
        Body::Append { entries, .. } => {
            for entry in entries {
                let Some(needed) = needed_by_entry(entry) else { continue };
                check_data(from, member, needed, format_args!("receives entry {}", entry.id.index));
            }
        }
        Body::Snapshot(chunk) => {
            let index = chunk.meta.last.index;
            let mut needed = required_at(index);
            if chunk.offset == 0 && chunk.data.starts_with(&[UPGRADED_SNAPSHOT]) {
                needed = needed.union(Build::with_release(Release::V0_1_2));
            }
            check_data(from, member, needed, format_args!("receives the snapshot at {index}"));
        }
        _ => {}
    }
}

/// Checks the control messages whose loss would do harm. Older releases may ignore the others.
fn check_control(from: u64, to: u64, bytes: &[u8]) {
    const RESPONSE: u8 = 17;
    const BATCH: u8 = 35;
    const FETCH_CALL: u8 = 37;

    if builds::of(to) == Build::CURRENT || is_witness(from) {
        return;
    }

    let (name, release) = match bytes {
        [BATCH, ..] => ("a batch of messages", Release::V0_1_2),
        [FETCH_CALL, ..] => ("a call for its database", Release::V0_1_3),
        [RESPONSE, response @ ..] if is_status_with_causes(from, response) => {
            ("a status with the causes of errors", Release::V0_1_4)
        }
        _ => return,
    };
    check_build(
        to,
        Build::with_release(release),
        format_args!("receives from member {from} {name}"),
    );
}

fn is_status_with_causes(from: u64, response: &[u8]) -> bool {
    /// The boot id, the call number and the status byte.
    const HEADER_BYTES: usize = 17;
    const URL_END: u8 = u8::MAX;

    let body = response.get(HEADER_BYTES..).unwrap_or_default();
    postcard::take_from_bytes::<Status>(body).is_ok_and(|(status, trailer)| {
        status.node == from && !status.cluster.is_empty() && trailer.contains(&URL_END)
    })
}

/// Checks data that a member has from a peer, or from its own log.
fn check_data(from: u64, member: u64, needed: Build, action: Arguments<'_>) {
    if is_witness(member) || builds::of(member).includes(needed) {
        return;
    }

    // A sender knows that a feature is in use only once it has applied the first such entry.
    let applied =
        Features::with(|features| features.applied_at_start.get(&member)?.get(&from).copied());
    let is_informed = required_at(Index(applied.unwrap_or(0))).includes(needed);
    if !Excuse::OutdatedReturn.applies_if(!is_informed && confirmations::may_have(member, needed)) {
        check_build(member, needed, action);
    }
}

fn check_build(member: u64, needed: Build, action: Arguments<'_>) {
    let build = builds::of(member);
    ensure(build.includes(needed), DECODABLE, || {
        format!("member {member} has {build}, but {action}, which needs {needed}")
    });
}

/// Returns the oldest build that can apply an entry, or `None` if every build can.
pub(super) fn needed_by_entry(entry: &Entry) -> Option<Build> {
    // The kinds of an envelope's body.
    const SYSTEM: u8 = 1;
    const FENCED: u8 = 2;
    const BATCH: u8 = 3;
    // The system commands, which follow a version byte.
    const RAISE_VERSION: u8 = 5;
    const EVICT_REPLIES: u8 = 6;
    const SET_INITIAL_VERSION: u8 = 7;

    if entry.kind != EntryKind::Command {
        return None;
    }

    match open_envelope(&entry.data)? {
        (BATCH, _) => Some(Build::with_release(Release::V0_1_2)),
        (SYSTEM, &[_, RAISE_VERSION, version]) => Some(Build::with_state_version(version.into())),
        (SYSTEM, [_, EVICT_REPLIES]) => Some(Build::with_release(Release::V0_1_3)),
        (SYSTEM, &[_, SET_INITIAL_VERSION, version]) => {
            Some(Build { release: Release::V0_1_4, state_version: version.into() })
        }
        (SYSTEM, _) => None,
        _ if !uses_store() => None,
        (FENCED, body) => {
            let (key_bytes, rest) = body.split_first_chunk()?;
            let fence_bytes = usize::from(u16::from_le_bytes(*key_bytes)) + size_of::<u64>();
            Some(Build::with_release(release_of_store_command(rest.get(fence_bytes..)?)))
        }
        (_, command) => Some(Build::with_release(release_of_store_command(command))),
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

fn release_of_store_command(command: &[u8]) -> Release {
    const CHANGE: u8 = 3;
    const COURIER_STEP: u8 = 4;
    const UPGRADE: u8 = 5;
    const EDIT: u8 = 6;
    // The edits and the newest extension of 0.1.2.
    const TRANSACTION: u8 = 0;
    const RENEWAL: u8 = 1;
    const CHECKPOINTS: u8 = 3;

    match command {
        [CHANGE | COURIER_STEP, ..] => Release::V0_1_1,
        [EDIT, TRANSACTION | RENEWAL, ..] => Release::V0_1_2,
        [UPGRADE, CHECKPOINTS, rest @ ..] => release_of_store_command(rest).max(Release::V0_1_2),
        [UPGRADE | EDIT, ..] => Release::V0_1_3,
        _ => Release::V0_1_0,
    }
}
