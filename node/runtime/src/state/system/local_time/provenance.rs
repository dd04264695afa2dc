//! [`Provenance`], which tells where and when a session token was sealed.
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
//! A token of 0.1.6 has random bits here, which almost certainly are neither a real index nor a
//! real tag. Such a token is dated by its log time alone.

use super::LocalMs;
use holm_raft_core::{Index, MemberId};
use holm_state::digest;

const TAG_SHIFT: u32 = 32;
/// The bit of a tag that no index has in that position.
const TAG_FLAG: u32 = 1 << 31;
const MILLIS_PER_SECOND: LocalMs = 1_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Provenance(pub(crate) u64);

impl Provenance {
    pub(crate) const fn of_index(index: Index) -> Self {
        Self(index.0)
    }

    /// Returns a provenance that only the member with this `tag` can interpret.
    pub(crate) fn of_member(tag: u32, origin: LocalMs) -> Self {
        Self(u64::from(tag) << TAG_SHIFT | u64::from(wrapping_seconds(origin)))
    }

    pub(crate) fn tag(self) -> u32 {
        u32::try_from(self.0 >> TAG_SHIFT).expect("32 bits")
    }

    /// Returns how far the member's origin has risen since it sealed the token, rounded down.
    pub(crate) fn lost_ms(self, origin: LocalMs) -> LocalMs {
        let earlier_s = u32::try_from(self.0 & u64::from(u32::MAX)).expect("32 bits");
        let lost_s = wrapping_seconds(origin).wrapping_sub(earlier_s).cast_signed();

        // The difference of two rounded times may be a second too high.
        (LocalMs::from(lost_s) - 1).max(0) * MILLIS_PER_SECOND
    }
}

fn wrapping_seconds(time: LocalMs) -> u32 {
    let seconds = time.div_euclid(MILLIS_PER_SECOND).rem_euclid(1 << u32::BITS);
    u32::try_from(seconds).expect("a remainder of 32 bits")
}

/// The tags by which a member recognizes its own tokens. They are consecutive numbers that begin at
/// a hash of its id, so a crash can't lose them.
#[derive(Clone, Copy, Default)]
pub(crate) struct MemberTags {
    first: u32,
}

impl MemberTags {
    pub(crate) fn new(me: MemberId) -> Self {
        let hash = digest::hash_parts(&[&me.node.0.to_le_bytes(), &me.incarnation.0.to_le_bytes()]);
        Self { first: u32::from_le_bytes(*hash.first_chunk().expect("32 bytes")) }
    }

    /// Returns the tag of the tokens that the member seals while it still opens all others.
    pub(crate) const fn ordinary(self) -> u32 {
        self.first | TAG_FLAG
    }

    /// Returns the tag of the tokens that it seals while it is cut off, in the isolation `number`.
    pub(crate) const fn cut_off(self, number: u32) -> u32 {
        self.first.wrapping_add(number).wrapping_add(1) | TAG_FLAG
    }

    /// Whether the member has sealed the token, at any time up to the isolation `number`.
    pub(crate) fn has_sealed(self, provenance: Provenance, number: u32) -> bool {
        let tag = provenance.tag();
        tag & TAG_FLAG != 0 && tag.wrapping_sub(self.first) & !TAG_FLAG <= number.saturating_add(1)
    }
}
