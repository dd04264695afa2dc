//! Compares what members receive and apply with their declared builds. The checker decodes entries
//! and messages itself, and takes each feature's release from the manual.
//!
//! Invariants:
//! - No feature enters the committed log while a member that must confirm it lacks it.
//! - No member receives or applies an entry, a snapshot or a message that its build can't decode.

use crate::node_sim::context::RunState;
use crate::node_sim::context::builds::{self, Build, Declared, Release};
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::ensure;
use holm_raft_core::probe::Probe;
use holm_raft_core::{Body, Entry, EntryKind, Index, Message};
use holm_runtime::Status;
use std::fmt::Arguments;

pub(crate) const REFUSED: &str = "a feature waits for all members";
const DECODABLE: &str = "a member gets only what its build has";

/// The format of the snapshots of an upgraded store.
const UPGRADED_SNAPSHOT: u8 = 4;

/// The features in the committed log.
#[derive(Default)]
struct Features {
    is_store: bool,
    /// Each entry from which on the log needs a newer build, and that build.
    first_uses: Vec<(Index, Build)>,
}

impl RunState for Features {}

/// Begins to check a new cluster that replicates registers.
pub(crate) fn begin() {
    Features::take();
    Declared::take();
}

/// Makes the checker decode commands as those of the built-in store.
pub(crate) fn expect_store() {
    Features::with(|features| features.is_store = true);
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
        Probe::Received(message) => check_received(message),
        Probe::ControlReceived { from, to, bytes } => check_control(from.0, to.0, bytes),
        _ => {}
    }
}

fn check_committed(member: u64, entry: &Entry) {
    let Some(needed) = needed_by_entry(entry) else { return };
    let index = entry.id.index;
    check_build(member, needed, format_args!("applies entry {index}"));

    let before = required();
    if before.includes(needed) {
        return;
    }

    Features::with(|features| features.first_uses.push((index, before.union(needed))));
    for (other, build) in Declared::with(|Declared(builds)| builds.clone()) {
        ensure(build.includes(needed), REFUSED, || {
            format!("the committed entry {index} needs {needed}, but member {other} has {build}")
        });
    }
}

fn check_received(message: &Message) {
    let member = message.to.node.0;
    match &message.body {
        Body::Append { entries, .. } => {
            for entry in entries {
                let Some(needed) = needed_by_entry(entry) else { continue };
                check_build(member, needed, format_args!("receives entry {}", entry.id.index));
            }
        }
        Body::Snapshot(chunk) => {
            let index = chunk.meta.last.index;
            let mut needed = required_at(index);
            if chunk.offset == 0 && chunk.data.starts_with(&[UPGRADED_SNAPSHOT]) {
                needed = needed.union(Release::V0_1_2.build());
            }
            check_build(member, needed, format_args!("receives the snapshot at {index}"));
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
            ("a status with the causes of errors", Release::Current)
        }
        _ => return,
    };
    check_build(to, release.build(), format_args!("receives from member {from} {name}"));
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
        (BATCH, _) => Some(Release::V0_1_2.build()),
        (SYSTEM, &[_, RAISE_VERSION, version]) => Some(Build::with_state_version(version.into())),
        (SYSTEM, [_, EVICT_REPLIES]) => Some(Release::V0_1_3.build()),
        (SYSTEM, &[_, SET_INITIAL_VERSION, version]) => {
            Some(Build { release: Release::Current, state_version: version.into() })
        }
        (SYSTEM, _) => None,
        _ if !Features::with(|features| features.is_store) => None,
        (FENCED, body) => {
            let (key_bytes, rest) = body.split_first_chunk()?;
            let fence_bytes = usize::from(u16::from_le_bytes(*key_bytes)) + size_of::<u64>();
            Some(release_of_store_command(rest.get(fence_bytes..)?).build())
        }
        (_, command) => Some(release_of_store_command(command).build()),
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
