//! The result of a diagnosis: a verdict, and the problems with their codes.

use serde::Serialize;
use std::fmt;

/// The state of a cluster. Returned by [`Node::diagnose`](crate::Node::diagnose).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The summary.
    pub verdict: Verdict,
    /// The problems and the warnings, those of the whole cluster first.
    pub problems: Vec<Problem>,
}

/// The summary of a [`Diagnosis`]. It is displayed and serialized in lowercase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verdict {
    /// Every member has responded, and there are at most warnings.
    Healthy,
    /// The cluster commits entries, but has problems.
    Degraded,
    /// The members that responded can't commit entries.
    Unavailable,
}

impl Verdict {
    /// Returns the verdict on a cluster that commits entries.
    pub(crate) fn of_available(problems: &[Problem]) -> Self {
        let is_healthy = problems.iter().all(|problem| problem.severity == Severity::Warning);
        if is_healthy { Self::Healthy } else { Self::Degraded }
    }
}

/// Something that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Problem {
    /// The kind of problem. Unlike the texts, it is the same in all versions.
    pub code: ProblemCode,
    /// How the problem affects the verdict.
    pub severity: Severity,
    /// The id of the affected member, or of the first of several. `None` for the whole cluster.
    pub node: Option<u64>,
    /// What is wrong. The texts may quote other members, so escape them for a terminal or a page.
    pub description: String,
    /// What the operator should do.
    pub hint: String,
}

impl Problem {
    pub(super) fn at(self, node: impl Into<Option<u64>>) -> Self {
        Self { node: node.into(), ..self }
    }
}

/// How a [`Problem`] affects the verdict. It is displayed and serialized in lowercase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// Needs attention, but does not affect the verdict.
    Warning,
    /// Also occurs for a few seconds in a healthy cluster, such as during an election.
    Transient,
    /// Does not occur in a healthy cluster.
    Persistent,
}

impl Severity {
    pub(super) fn problem(
        self,
        code: ProblemCode,
        description: impl Into<String>,
        hint: impl Into<String>,
    ) -> Problem {
        Problem {
            code,
            severity: self,
            node: None,
            description: description.into(),
            hint: hint.into(),
        }
    }

    pub(super) fn problem_at(
        self,
        node: impl Into<Option<u64>>,
        code: ProblemCode,
        description: impl Into<String>,
        hint: impl Into<String>,
    ) -> Problem {
        self.problem(code, description, hint).at(node)
    }

    /// Converts a member's report of the form `problem; hint`.
    pub(super) fn reported(self, code: ProblemCode, text: &str) -> Problem {
        let (description, hint) = text.rsplit_once("; ").unwrap_or((text, "check its log output"));
        self.problem(code, description, hint)
    }
}

/// The kind of a [`Problem`]. It is displayed and serialized in snake case, such as `no_quorum`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(any(test, feature = "testing"), derive(serde::Deserialize))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProblemCode {
    /// Separate clusters have the same name and secret.
    Split,
    /// No member that responded belongs to a cluster.
    NotFormed,
    /// No member that responded has opened its log.
    MembersUnknown,
    /// Too few voters still have their data.
    QuorumLost,
    /// Too few voters can be reached.
    NoQuorum,
    /// A quorum is running, but has no leader.
    NoLeader,
    /// The running members lack entries that the witness has acknowledged.
    WritesMissing,
    /// Too few voters accept new entries.
    QuorumFailed,
    /// The leader commits nothing.
    CommitStalled,
    /// Commits depend on the witness.
    WitnessActive,
    /// The cluster would not survive a loss that it should survive.
    FaultTolerance,
    /// Another voter is much closer to a quorum than the leader.
    DistantLeader,
    /// A member did not respond.
    Unreachable,
    /// A member is connected to the leader, but could not be asked.
    ReportMissing,
    /// A member has lost data that it acknowledged.
    RolledBack,
    /// A member's build is too old, is another program, or fails its handshakes.
    Refused,
    /// A member's log contradicts the leader's.
    Diverged,
    /// A member has lost entries to corruption.
    Repairing,
    /// A member loads its log and its state.
    Starting,
    /// A member has stopped.
    Stopped,
    /// A member has missed a recovery or a restore.
    OtherEpoch,
    /// A process that responded is not in the cluster.
    NotMember,
    /// A member has lost its disk, and is not readmitted yet.
    EmptyStorage,
    /// A member does not follow the leader.
    NotFollowing,
    /// A member has yet to get the state, is far behind, or is behind and applies nothing.
    Lagging,
    /// Two processes run on copies of one member's storage.
    RunsTwice,
    /// A member's state machine or database has a problem.
    StateMachine,
    /// A member's disk is full.
    DiskFull,
    /// A member's disk is about to be full, or is too small for the state.
    DiskLow,
    /// A member's disk does not complete a sync.
    DiskStalled,
    /// A member's disk is slow.
    DiskSlow,
    /// The built-in store is full, or nearly so.
    StoreFull,
    /// A member holds back a version of the state.
    UpgradeHeldBack,
    /// Two running members can't reach each other.
    NoRoute,
    /// Two members of one island reach each other only through a relay.
    LinkDown,
    /// A member uses a secret that another does not accept.
    SecretMismatch,
    /// A member has no authentication, although others have.
    NoAuthentication,
    /// The members accept different tokens or client certificates.
    AccessDiffers,
    /// A member has no TLS, although others have.
    NoTls,
    /// A certificate is invalid, or expires soon.
    Certificate,
    /// A member has rejected its latest reload.
    ReloadRejected,
    /// The leader has pending events, but has delivered none for a minute.
    DeliveryStalled,
    /// An endpoint of `holm status` did not respond, refused access, or belongs to another cluster.
    Endpoint,
    /// Several directories hold a member's data.
    DuplicateData,
    /// The leader's undelivered events exceed the capacity of their outbox.
    DeliveryBacklog,
    /// The program acknowledges events wrongly, or the leader lacks a delivery of other members.
    DeliveryFault,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for ProblemCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
