//! [`PreviousRun`]: what a restarted member may have applied before, but has not applied again.
//!
//! The stored commit index can be up to two seconds old after a power cut. Only a leader can tell
//! whether the later entries of the log, its *tail*, are committed.

use super::epochs::Subject;
use super::{Command, keys};
use holm_raft_core::{EntryId, Index, bug};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct PreviousRun {
    /// The last entry that the member may have applied.
    pub(crate) last: EntryId,
    /// The index up to which the log must be replayed before any session token is accepted.
    pub(crate) replay_end: Index,
    /// The last entry after `replay_end` that revokes each subject, and each session key.
    subjects: BTreeMap<Subject, Index>,
    keys: BTreeMap<u32, Index>,
}

impl PreviousRun {
    pub(crate) fn new(last: EntryId, replay_end: Index) -> Self {
        Self { last, replay_end, ..Self::default() }
    }

    /// Notes a system command of the tail.
    pub(crate) fn record(&mut self, index: Index, command: &Command) {
        bug!(UnconfirmedRevocationIgnored => return);
        match command {
            Command::Revoke(subject) => {
                self.subjects.insert(*subject, index);
            }
            Command::Key(keys::Command::Revoke { key }) => {
                self.keys.insert(*key, index);
            }
            _ => {}
        }
    }

    /// Whether the member may have refused a token with this `key` and `subject` because of an
    /// entry after `applied`.
    pub(super) fn may_have_revoked(
        &self,
        applied: Index,
        key: u32,
        subject: Option<Subject>,
    ) -> bool {
        let of_subject = subject.and_then(|subject| self.subjects.get(&subject));
        let required = self.keys.get(&key).max(of_subject).unwrap_or(&self.replay_end);
        applied < self.last.index.min(*required)
    }

    /// Records that an entry is committed. One of a later term replaces the rest of the tail.
    pub(super) fn on_committed(&mut self, entry: EntryId) {
        if entry.term > self.last.term {
            self.last.index = self.last.index.min(entry.index);
        }
    }
}
