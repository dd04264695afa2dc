//! [`Activity`]: what a courier records for its operators, such as the time of the last import and
//! the keys that were replaced. None of this data affects imported keys or requests.

use super::Payload;
use super::chunk::Manifest;
use super::import::ImportStatus;
use super::limits::{CLOCK_SKEW_MS_MAX, OUTLINE_BYTES_KEPT, REPLACED_KEYS_KEPT, REPLIES_KEPT};
use super::queue::Queue;
use holm_raft_core::bug;
use holm_transport::PublicKey;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Empty in the released [`Format`](crate::legacy::Format).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "Q: Payload")]
pub(super) struct Activity<Q> {
    /// The newest imported bundle.
    pub(super) last_import: Option<ImportRecord>,
    /// The public key with which the latest export was authenticated, if the exporter stated it.
    pub(super) export_key: Option<PublicKey>,
    /// The remote cluster's former public keys, oldest first.
    pub(super) replaced_keys: Vec<PublicKey>,
    /// The latest answered requests, without their values.
    pub(super) outlines: Queue<Q>,
}

/// Describes an imported bundle that was newer than all earlier ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportRecord {
    /// The export time by the remote cluster's clock, in milliseconds since the Unix epoch.
    pub(super) packed_at_ms: u64,
    /// The highest export time among the imported bundles of this revision.
    highest_ms: u64,
    /// The import time by the clock of the member that proposed the import.
    pub(super) imported_at_ms: u64,
    /// The prefixes that the remote cluster exports.
    pub(super) gives: Vec<String>,
    /// The public key by which the remote cluster addresses this cluster.
    pub(super) to: PublicKey,
}

impl ImportRecord {
    /// Describes the bundle with this `manifest`, imported at the local time `imported_at_ms`.
    pub(super) fn new(manifest: &Manifest, mut imported_at_ms: u64) -> Self {
        let Manifest { packed_at_ms, to, .. } = *manifest;
        bug!(CourierTrustsExportTime => imported_at_ms = packed_at_ms);
        Self {
            packed_at_ms,
            highest_ms: packed_at_ms,
            imported_at_ms,
            gives: manifest.gives.clone(),
            to,
        }
    }

    /// Returns whether the export times show that this bundle is newer than the `last` one, which
    /// has the same revision. This comparison is the fallback for bundles without checkpoints.
    /// Also takes over the highest export time so far from `last`.
    pub(super) fn follows(&mut self, last: &Self) -> bool {
        self.highest_ms = self.highest_ms.max(last.highest_ms);

        let is_future = |at_ms| at_ms > self.imported_at_ms.saturating_add(CLOCK_SKEW_MS_MAX);
        match (is_future(last.packed_at_ms), is_future(self.packed_at_ms)) {
            // The sender's clock was ahead, and has been corrected.
            (true, false) => true,
            (false, false) => self.packed_at_ms > last.packed_at_ms,
            // The sender's clock is ahead. This may be an old bundle from before a correction, so
            // it must be later than every bundle so far.
            (_, true) => self.packed_at_ms > last.highest_ms,
        }
    }
}

impl<Q: Payload> Activity<Q> {
    /// Records that the remote cluster's public key changes from `old` to `new`. Former keys are
    /// kept so that their bundles are reported as possibly forged, and not as from an unknown
    /// sender.
    pub(super) fn replace_key(&mut self, old: PublicKey, new: PublicKey) {
        bug!(CourierForgetsReplacedKey => return);

        // An operator may return to an earlier key, which then no longer counts as replaced.
        self.replaced_keys.retain(|key| *key != new);
        self.replaced_keys.push(old);

        if self.replaced_keys.len() > REPLACED_KEYS_KEPT {
            self.replaced_keys.remove(0);
        }
    }

    /// Keeps the answered request `number`, so that operators can still list the keys that it
    /// changed. `request` has its values removed. Evicts the oldest requests beyond the limits.
    pub(super) fn push_outline(&mut self, number: u64, request: Q) {
        bug!(CourierForgetsAnswered => return);
        // The queue numbers its items consecutively. If the preceding requests were not kept,
        // restart the queue at `number`.
        let answered = &mut self.outlines;
        if answered.last() + 1 != number {
            answered.drop_through(number - 1);
        }
        answered.push(request);

        while answered.len() > REPLIES_KEPT || answered.bytes() > OUTLINE_BYTES_KEPT {
            let oldest = answered.dropped() + 1;
            answered.drop_through(oldest);
        }
    }
}

impl<Q> Default for Activity<Q> {
    fn default() -> Self {
        let outlines = Queue::default();
        Self { last_import: None, export_key: None, replaced_keys: Vec::new(), outlines }
    }
}

/// The log message about the latest step, until the member takes the message. The message is not
/// part of the replicated state, so all values compare as equal.
#[derive(Clone, Debug, Default, Eq)]
pub(super) struct Event(pub(super) Option<String>);

impl Event {
    pub(super) fn set(&mut self, courier: &str, message: impl fmt::Display) {
        self.0 = Some(format!("courier {courier}: {message}"));
    }

    /// Describes a completed import of the remote cluster's `revision`.
    pub(super) fn set_imported(&mut self, status: &ImportStatus, revision: u64) {
        let ImportStatus { name, keys, requests, refused, answers, .. } = status;
        let counts = format!(
            "keys changed: {keys}, requests applied: {requests}, requests refused: {refused}, \
             responses: {answers}"
        );
        self.set(name, format_args!("imported a bundle of revision {revision} ({counts})"));
    }
}

impl PartialEq for Event {
    /// A pending log message is local to a member, so it must not make two states differ.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
