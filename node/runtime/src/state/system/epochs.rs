//! Session revocation. A *subject* is the owner of sessions, such as a user. `EpochTable` holds the
//! *epoch* of each subject: the index of the entry that last revoked the subject's sessions. A
//! session token that was sealed under an earlier epoch is rejected.
//!
//! An epoch is dropped once all sessions from before it have expired. The subject's next epoch is
//! still higher, because log indexes only increase. A counter for each subject would have to be
//! kept forever, or it could make a revoked token valid again.

use holm_raft_core::{Index, LogTime, bug};
use holm_state::collections::expiring::{Entry, Expiring};
use serde::{Deserialize, Serialize};

/// The maximum number of subjects with a stored epoch. All members must enforce the same limit, so
/// it is not configurable.
pub(crate) const REVOKED_SUBJECTS_MAX: usize = 100_000;

/// The hash of the name of a subject (the owner of sessions, such as a user), which keeps names out
/// of logs and snapshots. The hash is short because every session token contains it. Two subjects
/// with the same hash would be revoked together; finding a name with a given hash takes 2⁶⁴
/// attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject(pub(crate) [u8; 8]);

/// The reply to a revocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Revoked,
    /// The table already holds [`REVOKED_SUBJECTS_MAX`] subjects.
    Full,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EpochTable {
    revoked: Expiring<Subject, Revocation>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Revocation {
    epoch: u64,
    /// The log time at which the revocation is dropped, in milliseconds.
    expires: u64,
}

impl Entry<Subject> for Revocation {
    fn expires_at(&self) -> u64 {
        self.expires
    }
}

impl EpochTable {
    /// Revokes all session tokens that were issued to `subject` (their owner, such as a user)
    /// before the entry at `index`. The revocation is kept for `retention_ms` of log time.
    pub(super) fn revoke(
        &mut self,
        subject: Subject,
        index: Index,
        now: LogTime,
        mut retention_ms: u64,
    ) -> Reply {
        bug!(RevocationExpiresEarly => retention_ms = 1_000);
        self.expire(now);
        if !self.revoked.contains_key(&subject) && self.revoked.len() >= REVOKED_SUBJECTS_MAX {
            return Reply::Full;
        }

        // Each token stores its subject's epoch (the index of the last revocation) at issue time,
        // and is rejected once the stored epoch is higher.
        let revocation = Revocation { epoch: index.0, expires: now.0.saturating_add(retention_ms) };
        self.revoked.insert(subject, revocation);
        Reply::Revoked
    }

    /// Returns the subject's epoch, or 0 if no revocation is stored for the subject.
    pub(crate) fn epoch_of(&self, subject: Subject) -> u64 {
        bug!(RevocationHitsOtherSubjects => if !self.revoked.contains_key(&subject) {
            return self.revoked.first().map_or(0, |(_, revocation)| revocation.epoch);
        });
        self.revoked.get(&subject).map_or(0, |revocation| revocation.epoch)
    }

    pub(super) fn expire(&mut self, now: LogTime) {
        self.revoked.expire(now);
    }

    pub(super) fn next_expiry(&self) -> Option<LogTime> {
        self.revoked.next_expiry()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(number: u32) -> Subject {
        let mut bytes = [0; 8];
        bytes[..4].copy_from_slice(&number.to_le_bytes());
        Subject(bytes)
    }

    #[test]
    fn epoch_increases_and_expires() {
        let mut epochs = EpochTable::default();
        assert_eq!(epochs.epoch_of(subject(1)), 0);
        epochs.revoke(subject(1), Index(5), LogTime(0), 100);
        epochs.revoke(subject(1), Index(9), LogTime(50), 100);
        assert_eq!((epochs.epoch_of(subject(1)), epochs.epoch_of(subject(2))), (9, 0));
        let bytes = postcard::to_stdvec(&epochs).unwrap();
        let mut restored: EpochTable = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(restored, epochs);
        restored.expire(LogTime(149));
        assert_eq!(restored.epoch_of(subject(1)), 9);
        restored.expire(LogTime(150));
        assert_eq!(restored, EpochTable::default());
    }

    #[test]
    fn full_table_revokes_known_subjects_only() {
        let mut epochs = EpochTable::default();
        for number in 0..u32::try_from(REVOKED_SUBJECTS_MAX).unwrap() {
            let revoked = epochs.revoke(subject(number), Index(1), LogTime(0), 100);
            assert_eq!(revoked, Reply::Revoked);
        }
        let full = epochs.revoke(subject(u32::MAX), Index(2), LogTime(0), 100);
        assert_eq!(full, Reply::Full);
        assert_eq!(epochs.revoke(subject(7), Index(3), LogTime(0), 100), Reply::Revoked);
        assert_eq!(epochs.epoch_of(subject(7)), 3);
    }
}
