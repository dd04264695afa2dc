//! The ids that bind a remote client to its cluster. Inside a cluster, a session's id is a log
//! index. In another cluster, or after a restore, that index may be another client's session.

use crate::cluster::member_info::recovery_count;
use holm_raft_core::Index;
use holm_transport::Epoch;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies a cluster from its formation, restore or recovery until the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryId {
    /// The checksum of the cluster's name.
    name: u32,
    /// The internal epoch, which also differs between clusters that were formed separately.
    epoch: u64,
}

impl HistoryId {
    pub(super) fn new(name: &str, epoch: u64) -> Self {
        Self { name: crc32fast::hash(name.as_bytes()), epoch }
    }

    /// Parses the text that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (name, epoch) = text.split_once('-')?;
        let name = u32::from_str_radix(name, 16).ok()?;
        let epoch = u64::from_str_radix(epoch, 16).ok()?;
        Some(Self { name, epoch })
    }

    pub(super) const fn has_same_name(self, other: Self) -> bool {
        self.name == other.name
    }

    /// Returns whether this history is `earlier`, or has the same name and more restores and
    /// recoveries.
    pub(super) fn continues(self, earlier: Self) -> bool {
        let is_later = recovery_count(Epoch(self.epoch)) > recovery_count(Epoch(earlier.epoch));
        self == earlier || (self.has_same_name(earlier) && is_later)
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.name, self.epoch)
    }
}

/// Identifies a client session among those of all clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionId {
    /// The history in which the session was opened.
    pub history: HistoryId,
    /// The index of the entry that opened the session.
    pub index: Index,
}

impl SessionId {
    /// Parses the text that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (history, index) = text.rsplit_once('-')?;
        Some(Self { history: HistoryId::parse(history)?, index: Index(index.parse().ok()?) })
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.history, self.index.0)
    }
}
