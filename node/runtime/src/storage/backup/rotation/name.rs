//! The name of a rotated backup, such as `000012-member-1-index-4711-3fa2c1d0.backup`.
//!
//! A name has a number in place of a date, because a clock may be wrong. It ends with a hash of its
//! other parts and of the member's incarnation. The name alone therefore proves that a rotation for
//! this data directory has chosen it, even if the file is corrupt.

use holm_raft_core::{Index, MemberId};
use holm_state::digest::hash_parts;

/// The parts in which the names of one member's backups differ. They sort from old to new.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) number: u64,
    /// The index of the last change that the backup contains.
    pub(super) changed: Index,
}

impl Name {
    /// Reads the name of any member's backup, or of a file that only looks like one.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let parts: Vec<_> = text.split('-').collect();
        let [number, "member", _, "index", changed, _] = parts[..] else { return None };
        Some(Self { number: number.parse().ok()?, changed: Index(changed.parse().ok()?) })
    }

    pub(super) fn format(self, member: MemberId) -> String {
        let Self { number, changed } = self;
        let start = format!("{number:06}-member-{}-index-{changed}", member.node);
        format!("{start}-{}.backup", check(&start, member))
    }
}

/// Returns the name under which a backup of `member` is written.
pub(super) fn unfinished(member: MemberId) -> String {
    let start = format!("member-{}", member.node);
    format!("{start}-{}.unfinished", check(&start, member))
}

fn check(start: &str, member: MemberId) -> String {
    let hash = hash_parts(&[start.as_bytes(), &member.incarnation.0.to_le_bytes()]);
    format!("{:08x}", u32::from_be_bytes(*hash.first_chunk().expect("32 bytes")))
}
