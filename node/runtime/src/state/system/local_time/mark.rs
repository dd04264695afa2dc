//! [`Mark`], which tells where and when a session token was sealed.
//!
//! The token's log time can't do that, because it is an estimate: a token from just before an
//! outage has a later time than one from just after it.
//!
//! ```text
//!                       63  62             32                    0
//!                      ┌───┬──────────────────────────────────────┐
//! sealed in contact    │ 0 │ the index of the last applied entry  │
//!                      ├───┼────────────────┬─────────────────────┤
//! sealed otherwise     │ 1 │ a member's tag │ origin in seconds   │
//!                      └───┴────────────────┴─────────────────────┘
//! ```
//!
//! A token of 0.1.6 has a random mark, which almost certainly is neither a real index nor has a
//! real tag. Such a token is dated by its log time alone.

use super::LocalMs;
use holm_raft_core::{Index, MemberId};
use holm_state::digest;

const TAG_SHIFT: u32 = 32;
/// The bit of a tag that no index has in that position.
const TAG_FLAG: u32 = 1 << 31;
const MILLIS_PER_SECOND: LocalMs = 1_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark(pub(crate) u64);

impl Mark {
    pub(crate) const fn of_index(index: Index) -> Self {
        Self(index.0)
    }

    /// Returns a mark that only the member with this `tag` can interpret.
    pub(crate) fn of_member(tag: u32, origin: LocalMs) -> Self {
        Self(u64::from(tag) << TAG_SHIFT | u64::from(wrapping_seconds(origin)))
    }

    pub(crate) fn has_tag(self, tag: u32) -> bool {
        self.0 >> TAG_SHIFT == u64::from(tag)
    }

    /// Returns how far the member's origin has risen since it made this mark, rounded down.
    pub(crate) fn lost_ms(self, origin: LocalMs) -> LocalMs {
        let marked = u32::try_from(self.0 & u64::from(u32::MAX)).expect("32 bits");
        let lost_s = wrapping_seconds(origin).wrapping_sub(marked).cast_signed();

        // The difference of two rounded times may be a second too high.
        (LocalMs::from(lost_s) - 1).max(0) * MILLIS_PER_SECOND
    }
}

fn wrapping_seconds(time: LocalMs) -> u32 {
    let seconds = time.div_euclid(MILLIS_PER_SECOND).rem_euclid(1 << u32::BITS);
    u32::try_from(seconds).expect("a remainder of 32 bits")
}

/// The tags by which a member recognizes its own tokens. They are derived from its id, so a crash
/// can't lose them.
#[derive(Clone, Copy, Default)]
pub(crate) struct MemberTags([u8; 32]);

impl MemberTags {
    pub(crate) fn new(me: MemberId) -> Self {
        Self(digest::hash_parts(&[&me.node.0.to_le_bytes(), &me.incarnation.0.to_le_bytes()]))
    }

    /// Returns the tag of the tokens that the member seals while it still opens all others.
    pub(crate) fn ordinary(&self) -> u32 {
        tag_of(&self.0)
    }

    /// Returns the tag of the tokens that it seals while it is cut off, in the isolation `number`.
    pub(crate) fn cut_off(&self, number: u64) -> u32 {
        tag_of(&digest::hash_parts(&[&self.0, &number.to_le_bytes()]))
    }
}

fn tag_of(hash: &[u8; 32]) -> u32 {
    u32::from_le_bytes(*hash.first_chunk().expect("32 bytes")) | TAG_FLAG
}
