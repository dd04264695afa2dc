//! The revocations of access tokens in the committed log, and the entries that they leave without
//! effect. The checker decodes entries itself.

use crate::node_sim::context::RunState;
use holm_raft_core::{Entry, EntryKind, Index};
use std::borrow::Cow;
use std::collections::BTreeMap;

const ENVELOPE_V2: u8 = 2;
const ENVELOPE_V3: u8 = 3;
const NOTE: u8 = 4;
const SYSTEM: u8 = 1;
/// The size of an envelope of version 2 without an idempotency key.
const HEADER_BYTES: usize = 19;
/// The start of a command that revokes one token: its version, its tag, and the count.
const REVOKE_ONE: [u8; 3] = [1, 8, 1];

/// The index of the entry that has revoked each token, by the token's hash.
#[derive(Default)]
struct Revocations(BTreeMap<Vec<u8>, Index>);

impl RunState for Revocations {}

/// Returns the number of revocations that an entry's proposer knew, and the rest of the envelope
/// in version 2, without the note.
pub(super) fn split_envelope(data: &[u8]) -> (u32, Cow<'_, [u8]>) {
    let data = match data {
        [NOTE, length, rest @ ..] => rest.get(usize::from(*length)..).unwrap_or(data),
        _ => data,
    };

    match data.strip_prefix(&[ENVELOPE_V3]).and_then(<[u8]>::split_first_chunk) {
        Some((known, rest)) => (u32::from_le_bytes(*known), [&[ENVELOPE_V2], rest].concat().into()),
        None => (0, data.into()),
    }
}

/// Returns whether a committed command has no effect, because its proposer had missed a revocation.
pub(super) fn is_refused(entry: &Entry) -> bool {
    let (known, _) = split_envelope(&entry.data);
    let earlier = Revocations::with(|Revocations(tokens)| {
        tokens.values().filter(|index| **index < entry.id.index).count()
    });
    entry.kind == EntryKind::Command && (known as usize) < earlier
}

pub(super) fn record_committed(entry: &Entry) {
    let (_, envelope) = split_envelope(&entry.data);
    if entry.kind == EntryKind::Command
        && let Some(([_, SYSTEM, ..], command)) = envelope.split_at_checked(HEADER_BYTES)
        && let Some(token) = command.strip_prefix(&REVOKE_ONE)
        && !is_refused(entry)
    {
        Revocations::with(|Revocations(tokens)| {
            tokens.entry(token.to_vec()).or_insert(entry.id.index);
        });
    }
}

/// Returns the index of the entry that has revoked the token with this `hash`.
pub(crate) fn revoked_at(hash: &[u8]) -> Option<Index> {
    Revocations::with(|Revocations(tokens)| tokens.get(hash).copied())
}
