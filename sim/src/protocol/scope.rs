//! [`Scope`]: the clusters and faults that seeds may have.

/// Narrows the seeds of [`sweep_with`](super::sweep_with). The default leaves out nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    pub(super) members: Option<u64>,
    pub(super) omits_restarts: bool,
    pub(super) omits_minority: bool,
}

impl Scope {
    /// The size of the largest cluster.
    pub const MEMBERS_MAX: u64 = 9;
    /// The size that any protocol should accept.
    pub(super) const USUAL_MEMBERS: u64 = 3;

    /// Gives each seed this many members, instead of one to five.
    ///
    /// # Panics
    /// Panics unless `members` is from 1 to [`MEMBERS_MAX`](Self::MEMBERS_MAX).
    #[must_use]
    pub fn with_members(self, members: u64) -> Self {
        assert!((1..=Self::MEMBERS_MAX).contains(&members), "a seed can't have {members} members");
        Self { members: Some(members), ..self }
    }

    /// Isolates a member where it would restart, for a protocol that does not persist yet.
    #[must_use]
    pub const fn without_restarts(self) -> Self {
        Self { omits_restarts: true, ..self }
    }

    /// Requires progress only once all members are back, for a protocol that tolerates no failure.
    #[must_use]
    pub const fn without_permanent_failures(self) -> Self {
        Self { omits_minority: true, ..self }
    }
}
