//! What the released API and the released schedule formats require. No other module mentions an
//! earlier version. This file has hidden aliases for former paths.

pub(crate) mod core_sim;
pub mod encodings;
mod methods;
pub mod numeric;
pub mod reports;
pub mod schedule;
pub(crate) mod superseded;

/// The former names in `core_sim`.
pub(crate) mod in_core_sim {

    #[doc(hidden)]
    #[deprecated = "use `FixedTopology`"]
    pub type Given = crate::core_sim::FixedTopology;

    #[doc(hidden)]
    #[deprecated = "use `core_sim::action`"]
    pub mod happening {

        pub use crate::core_sim::action::{Action as Happening, Class};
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
    #[deprecated = "use `checkers::durable` and `checkers::election`"]
    pub mod answers {
        use crate::checkers::Check;
        use crate::checkers::log_model::LogModel;
        use holm_raft_core::Message;

        #[deprecated = "use `checkers::durable::check_outgoing`"]
        pub fn leaves(message: &Message, log: &LogModel) -> Check {
            crate::checkers::durable::check_outgoing(message, log)
        }

        pub use crate::checkers::election::UpToDate;
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::replication`"]
    pub mod committed {

        pub use crate::checkers::replication::Committed;
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::election`"]
    pub mod completeness {
        use crate::checkers::Check;
        use crate::checkers::log_model::LogModel;
        use crate::checkers::replication::Committed;
        use holm_raft_core::{MemberId, Term};

        #[deprecated = "use `checkers::election::check_new_leader`"]
        pub fn leads(term: Term, me: MemberId, log: &LogModel, committed: &Committed) -> Check {
            crate::checkers::election::check_new_leader(term, me, log, committed)
        }

        #[deprecated = "use `checkers::election::check_transfer`"]
        pub fn hands_over(me: MemberId, log: &LogModel, target: (MemberId, &LogModel)) -> Check {
            crate::checkers::election::check_transfer(me, log, target)
        }
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::membership`"]
    pub mod configuration {
        use crate::checkers::Check;
        use crate::checkers::log_model::LogModel;
        use holm_raft_core::{Configuration, Entry, Index, MemberId, SnapshotMeta, StatusSummary};

        #[deprecated = "use `checkers::membership::check_append`"]
        pub fn appends(
            status: &StatusSummary,
            log: &LogModel,
            previous: (Index, &Configuration),
            entry: &Entry,
        ) -> Check {
            crate::checkers::membership::check_append(status, log, previous, entry)
        }

        #[deprecated = "use `checkers::membership::check_install`"]
        pub fn installs(
            me: MemberId,
            meta: &SnapshotMeta,
            configuration: (Index, &Configuration),
        ) -> Check {
            crate::checkers::membership::check_install(me, meta, configuration)
        }
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::reads`"]
    pub mod fresh_reads {

        pub use crate::checkers::reads::{FreshReads, ReadMethod as By};
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::reads`"]
    pub mod leases {

        pub use crate::checkers::reads::Leases;
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::replication`"]
    pub mod matching {

        pub use crate::checkers::replication::LogMatching;
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::replication`"]
    pub mod monotonic {
        use crate::checkers::Check;
        use holm_raft_core::{MemberId, StatusSummary};

        #[deprecated = "use `checkers::replication::check_transition`"]
        pub fn moves(me: MemberId, before: &StatusSummary, after: &StatusSummary) -> Check {
            crate::checkers::replication::check_transition(me, before, after)
        }
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::replication`"]
    pub mod quorum {
        use crate::checkers::Check;
        use crate::checkers::log_model::LogModel;
        use holm_raft_core::{Configuration, MemberId};
        use std::collections::BTreeSet;

        pub use crate::checkers::replication::Commit;

        #[deprecated = "use `checkers::replication::check_commit`"]
        pub fn commits<'a>(
            commit: &Commit<'_>,
            logs: impl Iterator<Item = (MemberId, &'a LogModel)>,
        ) -> Check {
            crate::checkers::replication::check_commit(commit, logs)
        }

        #[deprecated = "use `checkers::replication::is_quorum`"]
        pub fn decide(configuration: &Configuration, predicate: impl Fn(MemberId) -> bool) -> bool {
            crate::checkers::replication::is_quorum(configuration, predicate)
        }

        #[deprecated = "use `checkers::replication::voter_halves`"]
        #[must_use]
        pub fn halves(configuration: &Configuration) -> [BTreeSet<MemberId>; 2] {
            crate::checkers::replication::voter_halves(configuration)
        }
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::reads`"]
    pub mod rounds {

        pub use crate::checkers::reads::Rounds;
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::log_model`"]
    pub mod shadow {

        pub use crate::checkers::log_model::PrefixHash as Chain;

        #[deprecated = "use `checkers::log_model::DurableState`"]
        pub type Acked = crate::checkers::log_model::DurableState;

        #[deprecated = "use `checkers::log_model::LogModel`"]
        pub type Shadow = crate::checkers::log_model::LogModel;
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::membership`"]
    pub mod strangers {
        use crate::checkers::Check;
        use holm_raft_core::{Configuration, Message};

        #[deprecated = "use `checkers::membership::check_dropped`"]
        pub fn dropped(message: &Message, dropped_before: u64, dropped_after: u64) -> Check {
            crate::checkers::membership::check_dropped(message, dropped_before, dropped_after)
        }

        #[deprecated = "use `checkers::membership::is_non_member_response`"]
        #[must_use]
        pub fn is_strange(message: &Message, configuration: &Configuration) -> bool {
            crate::checkers::membership::is_non_member_response(message, configuration)
        }
    }

    #[doc(hidden)]
    #[deprecated = "use `checkers::election`"]
    pub mod votes {

        pub use crate::checkers::election::OneVote;
    }
}

pub(crate) mod contact {

    #[doc(hidden)]
    #[deprecated = "use `MessageInfo`"]
    pub type Said = crate::checkers::contact::MessageInfo;
}

pub(crate) mod durable {
    use crate::checkers::Check;
    use crate::checkers::durable::{Crash, Opened, Tail};
    use crate::checkers::log_model::LogModel;
    use holm_raft_core::{Index, MemberId};

    #[doc(hidden)]
    #[deprecated = "use `check_apply`"]
    pub fn applies(me: MemberId, index: Index, log: &LogModel) -> Check {
        crate::checkers::durable::check_apply(me, index, log)
    }

    #[doc(hidden)]
    #[deprecated = "use `check_recovered_was_written`"]
    pub fn was_written(
        me: MemberId,
        before: &LogModel,
        recovered: &LogModel,
        recovery: (Crash, Tail),
    ) -> Check {
        crate::checkers::durable::check_recovered_was_written(me, before, recovered, recovery)
    }

    #[doc(hidden)]
    #[deprecated = "use `check_recovery`"]
    pub fn finds(me: MemberId, before: &LogModel, recovered: &LogModel) -> Check {
        crate::checkers::durable::check_recovery(me, before, recovered)
    }

    #[doc(hidden)]
    #[deprecated = "use `check_reopen`"]
    pub fn recovers(me: MemberId, first: &Opened, second: &Opened) -> Check {
        crate::checkers::durable::check_reopen(me, first, second)
    }
}

pub(crate) mod linearizable {
    use crate::checkers::linearizable::Operation;

    #[doc(hidden)]
    pub use crate::checkers::linearizable::OperationKind as What;

    #[doc(hidden)]
    #[deprecated = "use `first_violation`"]
    #[must_use]
    pub fn culprit(operations: &[Operation], steps_max: u64) -> Option<Operation> {
        crate::checkers::linearizable::first_violation(operations, steps_max)
    }
}
