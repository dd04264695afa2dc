//! The executable specification of Holm's protocol: Raft with asynchronous writes and joint
//! consensus, plus a witness, log repair, lease promises and rollback detection.
//!
//! [`Cluster`] is the state, and [`Cluster::step`] the transition function. Each [`Action`] is one
//! function, which states its guards and then its effects. `tests/models` model-checks the
//! invariants within bounds, and the simulators validate Holm's code against the same function.
//!
//! A message is a fact that stays in the state, such as "member 2 has acknowledged index 7 in term
//! 3". The receiver may act on it at any later time, repeatedly, or never, which covers delay,
//! duplication and loss. Commands, flow control, compaction and election timers are left out.
//!
//! "§" cites the extended Raft paper, and "thesis" Ongaro's dissertation. This crate shares no code
//! with Holm, and its API is not stable.

#![forbid(unsafe_code)]

mod action;
mod election;
mod invariants;
mod log;
mod reads;
mod replication;
mod rollback;
mod storage;

pub use action::Action;
pub use election::Candidacy;
pub use log::{Configuration, Entry};
pub use replication::{Leadership, Progress, WitnessMode};
pub use rollback::{Bound, Connection, Report};
pub use storage::Record;

use std::collections::{BTreeMap, BTreeSet};

/// An index into [`Cluster::members`]. A member whose disk is wiped returns with a new id.
pub type Id = usize;
/// A term (§5.1).
pub type Term = u64;
/// A position in a log, from 1.
pub type Index = u64;
/// A time or a duration, in any unit.
pub type Time = u64;
/// The error is the rule or invariant that is violated.
pub type Check = Result<(), &'static str>;

/// The state of all members and messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Cluster {
    /// All members that have ever existed. A member that is down takes no steps.
    pub members: Vec<Member>,
    /// The campaigns, by term and candidate.
    pub candidacies: BTreeMap<(Term, Id), Candidacy>,
    /// The log and the messages of each term's leader.
    pub leaderships: BTreeMap<Term, Leadership>,
    /// Real time, which may advance between any two steps.
    pub now: Time,
    /// History variable: the highest term that any member has had.
    pub latest_term: Term,
    /// History variable: the last entry that any leader has committed.
    pub committed: Entry,
    /// History variable: whether any term has had a second leader.
    pub has_second_leader: bool,
    /// The guards that are switched off.
    pub disabled: Vec<Guard>,
}

/// The state of one member. A restart keeps only the fields from `disk` on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    /// The term, the vote and the log in memory.
    pub state: Record,
    /// The role in the current term.
    pub role: Role,
    /// The commit index.
    pub commit: Index,
    /// The vote that it has granted in each term.
    pub granted: BTreeMap<Term, Id>,
    /// The index up to which its log has matched that of each term's leader.
    pub verified: BTreeMap<Term, Index>,
    /// Whether it waits for a leader to replace lost entries.
    pub is_repairing: bool,
    /// The time until which it has promised not to help elect another leader.
    pub promised_until: Time,
    /// The votes and acknowledgements of each member that it remembers.
    pub bounds: BTreeMap<Id, Bound>,
    /// The connected peers.
    pub connections: BTreeMap<Id, Connection>,
    /// Each term that it has entered, with its state just before.
    pub past: Vec<(Term, Record)>,
    /// Whether it has begun to accept the messages of leaders.
    pub has_followed: bool,
    /// Whether it has detected its own rollback.
    pub is_stopped: bool,
    /// The state after each write in flight, oldest first.
    pub writes: Vec<Record>,
    /// The durable state.
    pub disk: Record,
    /// The last entry that its log had before a corruption.
    pub lost: Entry,
    /// The longest promise that may be outstanding.
    pub recorded_promise: Time,
    /// Whether it is a witness, which holds entries without their commands.
    pub is_witness: bool,
    /// History variable: the members that have granted it a pre-vote since its last rollback.
    pub pre_voters: BTreeSet<Id>,
    /// History variable: whether its disk was ever reverted.
    pub is_reverted: bool,
}

/// A member's role (§5.1). A pre-candidate is a follower.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Role {
    /// A follower.
    #[default]
    Follower,
    /// A candidate, with the votes that it has counted.
    Candidate(BTreeSet<Id>),
    /// A leader.
    Leader,
}

/// The guards that Holm adds to Raft. Without any one of them, an invariant fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "each guard states its rule where it is checked")]
pub enum Guard {
    WitnessNeverCampaigns,
    WitnessStandby,
    WitnessCompletesQuorum,
    RedundancyCoversWitness,
    LossIsRecorded,
    VoteCoversLoss,
    CampaignCoversLoss,
    RepairCommitsVerified,
    RepairCoversLoss,
    PromiseIsKept,
    PromiseIsRecorded,
    RecordCoversPromises,
    LeaseNeedsPromises,
    LeaseOfCurrentVoters,
    TransferEndsLease,
    RollbackStopsMember,
    PeerIsChecked,
    CampaignNeedsPreVotes,
    ElectionAwaitsReports,
    FollowerAwaitsReports,
    ElectionCoversPeerCommits,
    PastTermsAreChecked,
    VoteCancelsAcknowledgements,
}

impl Guard {
    /// The guards that do not apply to members that exchange no reports.
    pub const OF_REPORTS: [Self; 2] = [Self::ElectionAwaitsReports, Self::CampaignNeedsPreVotes];
}

fn require(holds: bool, rule: &'static str) -> Check {
    if holds { Ok(()) } else { Err(rule) }
}

impl Cluster {
    /// Like `require`, for a rule that can be switched off.
    fn guard(&self, guard: Guard, holds: bool, rule: &'static str) -> Check {
        require(holds || self.disabled.contains(&guard), rule)
    }
}
