//! What the released API and the released schedule formats require. No other module mentions an
//! earlier version. This file has hidden aliases for former paths.

mod encodings;
mod methods;

/// The targets of the node simulator's own log lines, which are part of each seed's trace.
#[cfg(madsim)]
pub(crate) mod targets {
    pub(crate) const CLIENTS: &str = "holm_sim::node_sim::clients";
    pub(crate) const PROCESS: &str = "holm_sim::node_sim::process";
}

/// The former modules of the crate's root.
pub(crate) mod root {
    #[doc(hidden)]
    pub use crate::{core_sim as core_world, node_sim as node_world};
}

/// The former names in `core_sim`.
pub(crate) mod in_core_sim {
    #[doc(hidden)]
    pub use crate::core_sim::FixedTopology as Given;

    #[doc(hidden)]
    pub mod happening {
        pub use crate::core_sim::action::{Action as Happening, Class};
    }
}

/// The former names in `node_sim`.
pub(crate) mod in_node_sim {
    #[doc(hidden)]
    pub mod happening {
        pub use crate::node_sim::action::{Action as Happening, Class};
    }
}

/// The former names in `trace`.
pub(crate) mod trace {
    #[doc(hidden)]
    pub use crate::trace::TraceEvent as What;
}

/// The former modules of `checkers`, with the former names of their items.
pub(crate) mod checkers {
    #[doc(hidden)]
    pub mod answers {
        pub use crate::checkers::durable::check_outgoing as leaves;
        pub use crate::checkers::election::UpToDate;
    }

    #[doc(hidden)]
    pub mod committed {
        pub use crate::checkers::replication::Committed;
    }

    #[doc(hidden)]
    pub mod completeness {
        pub use crate::checkers::election::{
            check_new_leader as leads, check_transfer as hands_over,
        };
    }

    #[doc(hidden)]
    pub mod configuration {
        pub use crate::checkers::membership::{check_append as appends, check_install as installs};
    }

    #[doc(hidden)]
    pub mod fresh_reads {
        pub use crate::checkers::reads::{FreshReads, ReadMethod as By};
    }

    #[doc(hidden)]
    pub mod leases {
        pub use crate::checkers::reads::Leases;
    }

    #[doc(hidden)]
    pub mod matching {
        pub use crate::checkers::replication::LogMatching;
    }

    #[doc(hidden)]
    pub mod monotonic {
        pub use crate::checkers::replication::check_transition as moves;
    }

    #[doc(hidden)]
    pub mod quorum {
        pub use crate::checkers::replication::{
            Commit, check_commit as commits, is_quorum as decide, voter_halves as halves,
        };
    }

    #[doc(hidden)]
    pub mod rounds {
        pub use crate::checkers::reads::Rounds;
    }

    #[doc(hidden)]
    pub mod shadow {
        pub use crate::checkers::log_model::{
            DurableState as Acked, LogModel as Shadow, PrefixHash as Chain,
        };
    }

    #[doc(hidden)]
    pub mod strangers {
        pub use crate::checkers::membership::{
            check_dropped as dropped, is_non_member_response as is_strange,
        };
    }

    #[doc(hidden)]
    pub mod votes {
        pub use crate::checkers::election::OneVote;
    }
}

pub(crate) mod contact {
    #[doc(hidden)]
    pub use crate::checkers::contact::MessageInfo as Said;
}

pub(crate) mod durable {
    #[doc(hidden)]
    pub use crate::checkers::durable::check_apply as applies;
    #[doc(hidden)]
    pub use crate::checkers::durable::check_recovered_was_written as was_written;
    #[doc(hidden)]
    pub use crate::checkers::durable::check_recovery as finds;
    #[doc(hidden)]
    pub use crate::checkers::durable::check_reopen as recovers;
}

pub(crate) mod linearizable {
    #[doc(hidden)]
    pub use crate::checkers::linearizable::OperationKind as What;
    #[doc(hidden)]
    pub use crate::checkers::linearizable::first_violation as culprit;
}
