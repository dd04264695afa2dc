//! The invariants. Each file checks one, and names its section in the paper (Ongaro and Ousterhout
//! 2014) or the thesis (Ongaro 2014), and its name in TLA+ (the protocol is in the thesis'
//! `raft.tla`; the invariants are named as in etcd's `etcdraft.tla`, or else as in the thesis'
//! proof). `linearizable`, `exactly_once` and `fresh_reads` check the answers to clients.

pub mod answers;
pub mod committed;
pub mod completeness;
pub mod configuration;
pub mod contact;
pub mod durable;
pub mod election;
pub mod exactly_once;
pub mod fresh_reads;
pub mod leases;
pub mod linearizable;
pub mod machine;
pub mod matching;
pub mod monotonic;
pub mod quorum;
pub mod rounds;
pub mod shadow;
pub mod strangers;
pub mod votes;

use std::fmt;

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The checker that found it.
    pub checker: &'static str,
    /// The finding.
    pub says: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.says)
    }
}

/// The result of a check.
pub type Check = Result<(), Violation>;

/// Returns an error unless something holds.
///
/// # Errors
/// If it does not hold.
pub fn ensure(holds: Holds, checker: &'static str, says: impl FnOnce() -> String) -> Check {
    match holds {
        Holds::Yes => Ok(()),
        Holds::No => Err(Violation { checker, says: says() }),
    }
}

/// Whether something holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holds {
    /// It does.
    Yes,
    /// It does not.
    No,
}

impl From<bool> for Holds {
    fn from(holds: bool) -> Self {
        if holds { Self::Yes } else { Self::No }
    }
}

/// All checkers of the core world.
#[derive(Debug, Default)]
pub struct Checkers {
    /// At most one leader in a term.
    pub election: election::ElectionSafety,
    /// One vote in a term.
    pub votes: votes::OneVote,
    /// Votes only for up-to-date candidates.
    pub up_to_date: answers::UpToDate,
    /// The promises that leases rely on.
    pub leases: leases::Leases,
    /// Reads wait for a heartbeat round.
    pub rounds: rounds::Rounds,
    /// Equal entry ids, equal logs.
    pub matching: matching::LogMatching,
    /// Committed entries never change.
    pub committed: committed::Committed,
    /// Equal states at each index.
    pub machine: machine::StateMachineSafety,
    /// Reads see everything applied before them.
    pub fresh_reads: fresh_reads::FreshReads,
    /// Retried commands take effect once.
    pub exactly_once: exactly_once::ExactlyOnce,
    /// What clients saw is linearizable.
    pub history: linearizable::History,
}
