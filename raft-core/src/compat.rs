//! Hidden aliases that keep released names working after a rename.

use crate::{
    ChangeError, Configuration, Member, MemberId, MemberRole, Partial, Raft, StatusSummary,
};

pub(crate) mod root {
    #[doc(hidden)]
    pub use crate::MemberRole as Standing;
    #[doc(hidden)]
    pub use crate::ProposalOutcome as Fate;
    #[doc(hidden)]
    pub use crate::StatusSummary as Glance;
}

pub(crate) mod quorum {
    #[doc(hidden)]
    pub use crate::quorum::majority_value as reached;
}

impl MemberRole {
    #[doc(hidden)]
    pub fn votes(self) -> bool {
        self.is_new_voter()
    }

    #[doc(hidden)]
    pub fn voted(self) -> bool {
        self.is_old_voter()
    }
}

impl Configuration {
    #[doc(hidden)]
    pub fn with_standings(members: impl IntoIterator<Item = (Member, MemberRole)>) -> Self {
        Self::with_roles(members)
    }

    #[doc(hidden)]
    pub fn standing(&self, id: MemberId) -> Option<MemberRole> {
        self.role(id)
    }

    #[doc(hidden)]
    pub fn left(&self) -> Result<Self, ChangeError> {
        self.after_leaving_joint()
    }
}

impl Raft {
    #[doc(hidden)]
    pub fn glance(&self) -> StatusSummary {
        self.status_summary()
    }
}

impl Partial {
    #[doc(hidden)]
    pub const fn is_whole(&self) -> bool {
        self.is_complete()
    }
}
