//! Requests from local callers. `PendingRequests` tracks each request by number until its command
//! is applied, its read is confirmed, or it fails.

use super::memory_budget::Reservation;
use super::rpc::{CallId, IncomingCall, Service};
use crate::cluster::capabilities::Survey;
use crate::cluster::control::{Call, CallError};
use crate::cluster::description::ClusterDescription;
use crate::cluster::endorsement::Credential;
use crate::cluster::error::Error;
use crate::cluster::members::{LeaderRequest, LeaderResponse, Members};
use crate::config::time::millis;
use crate::driver::context::Context;
use crate::driver::machine::applier::{ApplierHandle, PendingProposals};
use crate::driver::machine::snapshots::SnapshotReply;
use crate::state::applier::StateCopy;
use crate::state::envelope::{Body, Dedup, Envelope};
use crate::state::reply::{Proposer, ReadAttempt, RequestError, Watcher};
use bytes::{Bytes, BytesMut};
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{
    Configuration, EntryId, Index, Input, MemberId, NodeId, PeerLink, ProposalOutcome,
    RequestNumber, Term, bug,
};
use holm_transport::{KeyRing, PublicKey};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// The shortest wait for the leader's response to a forwarded proposal, in milliseconds.
const RESPONSE_MS_MIN: u64 = 1_000;
/// The limit up to which repeated losses prolong that wait, in milliseconds.
const BACKOFF_MS_MAX: u64 = 16_000;
/// The wait for that response on a slow link, in round trips.
const RESPONSE_ROUND_TRIPS: u64 = 4;

/// A request from a node handle to the driver.
pub(crate) enum DriverRequest {
    Propose(Proposal),
    /// A linearizable read.
    Read {
        mode: ReadMode,
        deadline: u64,
        serve: ReadAttempt,
    },
    /// A read of the local state, served once the index `from` is applied.
    ReadLocal {
        from: Index,
        deadline: u64,
        serve: ReadAttempt,
    },
    /// Registers a watcher that inspects the local state until it finds a result.
    Watch(Box<dyn Watcher>),
    /// Replaces the cluster secrets that are used in handshakes.
    ChangeSecrets {
        ring: KeyRing,
        reply: oneshot::Sender<Result<(), Error>>,
    },
    /// Returns the members' capabilities as this member knows them.
    Survey(oneshot::Sender<Survey>),
    /// Returns the member list as this member knows it.
    Members {
        reply: oneshot::Sender<Members>,
    },
    /// Publishes the status if it is outdated, and then replies.
    RefreshStatus(oneshot::Sender<()>),
    /// Returns this member's id, and the index and content of the locally committed configuration.
    Committed {
        reply: oneshot::Sender<(MemberId, Index, Configuration)>,
    },
    /// Presents the credential of a node that has authenticated with `key`, and returns this
    /// member's credential if the node is admitted.
    Introduce {
        from: NodeId,
        key: Option<PublicKey>,
        credential: Box<Credential>,
        reply: oneshot::Sender<Option<Credential>>,
    },
    /// Reports the cluster of the node `from`, and returns this member's cluster if it has one.
    Describe {
        from: NodeId,
        cluster: Box<ClusterDescription>,
        reply: oneshot::Sender<Option<ClusterDescription>>,
    },
    /// A membership change or a leadership transfer, which is forwarded to the leader.
    Membership {
        request: LeaderRequest,
        /// The deadline in milliseconds, on the node's clock.
        deadline: u64,
        reply: oneshot::Sender<LeaderResponse>,
    },
    /// Returns a copy of the whole state, or `None` if the cluster is not formed yet.
    Copy {
        reply: oneshot::Sender<Option<StateCopy>>,
    },
    /// Takes a snapshot of the applied state, and removes the files that are no longer needed.
    Snapshot(SnapshotReply),
    /// Shrinks the log as far as the existing snapshots allow.
    ReleaseSpace(SnapshotReply),
    /// Returns the total size of the member's files, in bytes.
    MeasureDisk(oneshot::Sender<u64>),
    /// Sends a remote procedure call to another member.
    Call {
        to: NodeId,
        call: Call,
        /// The deadline in milliseconds, on the node's clock.
        deadline: u64,
        reply: oneshot::Sender<Result<Bytes, CallError>>,
    },
    /// Registers the channel that receives calls from other members.
    ServeCalls(Service, mpsc::Sender<IncomingCall>),
    /// Sends the response to a call from another member.
    RespondToCall(CallId, Bytes),
    Shutdown,
    /// Stops the member at once, as a crash would.
    #[cfg(all(any(test, feature = "testing"), not(madsim)))]
    Kill,
}

impl DriverRequest {
    /// Fails a proposal or a read.
    pub(crate) fn fail(self, error: RequestError) {
        match self {
            Self::Propose(proposal) => proposal.reply.fail(error),
            Self::Read { serve, .. } | Self::ReadLocal { serve, .. } => serve.serve(Err(error)),
            _ => unreachable!("no other request is refused"),
        }
    }
}

/// A command that a local caller has submitted for replication.
pub(crate) struct Proposal {
    /// The command and its share of the memory budget. All attempts to propose the command share
    /// both.
    pub(crate) command: Arc<(Body, Reservation)>,
    pub(crate) deduplication: Dedup,
    /// The time at which the caller times out.
    pub(crate) deadline: Instant,
    /// If set, the command is appended only while this member is the leader of this term.
    pub(crate) leader_term: Option<Term>,
    pub(crate) reply: Proposer,
}

/// The way in which a linearizable read confirms that the leader is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// ReadIndex: the leader confirms its leadership with a quorum (Raft thesis §6.4).
    ReadIndex,
    /// The leader's lease if this member holds one, and otherwise ReadIndex.
    Lease,
}

/// The proposals and reads of local callers that have no response yet.
#[derive(Default)]
pub(crate) struct PendingRequests {
    /// The tick at which abandoned requests were last purged to free capacity.
    purged_at: u64,
    /// The number of proposals that were submitted since startup.
    proposals_total: u64,
    proposals: BTreeMap<RequestNumber, PendingProposal>,
    /// Reads that wait for their read index.
    reads: BTreeMap<RequestNumber, PendingRead>,
    /// Reads that have their read index and wait for it to be applied.
    confirmed: BTreeMap<(Index, RequestNumber), PendingRead>,
    /// The proposals that ended before the leader's response arrived. The Raft core must forget
    /// them, because that response may be lost.
    overtaken: Vec<RequestNumber>,
    /// The latest proposal that the leader has confirmed.
    last_appended: Option<RequestNumber>,
    /// The response timeout after a retry, in milliseconds, until the leader confirms a proposal.
    backoff_ms: u64,
}

struct PendingProposal {
    deadline_ms: u64,
    /// The latest time at which the command may have been in transit to the leader.
    sent_ms: u64,
    /// The term in which the command was proposed. Only the leader of this term can append it.
    term: Term,
    /// The index at which that leader appended the command, once known.
    index: Option<Index>,
    retry: Retry,
    reply: Proposer,
}

/// Whether the caller may retry a proposal whose outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    Safe,
    Never,
}

struct PendingRead {
    deadline_ms: u64,
    serve: ReadAttempt,
}

impl PendingProposals for PendingRequests {
    fn take_proposer(&mut self, number: RequestNumber) -> Option<Proposer> {
        let pending = self.proposals.remove(&number)?;
        if pending.index.is_none() {
            // The Raft core still waits for the leader's response, and must forget the proposal.
            self.overtaken.push(number);
        }
        Some(pending.reply)
    }

    fn fail_before_term(&mut self, term: Term) {
        self.fail_matching(RequestError::Refused, |pending| pending.term < term);
    }
}

impl PendingRequests {
    fn count(&self) -> usize {
        self.proposals.len() + self.reads.len() + self.confirmed.len()
    }

    fn fail(&mut self, number: RequestNumber, failure: RequestError) {
        if let Some(pending) = self.proposals.remove(&number) {
            pending.reply.fail(failure);
        }
    }

    /// Fails the proposals that an installed snapshot ending at `last` contains or excludes.
    pub(crate) fn fail_covered_by_snapshot(&mut self, last: EntryId) {
        // The snapshot's entries are never applied individually, so their outcome is unknown. A
        // proposal whose index is not known yet may be among them.
        self.fail_matching(RequestError::Unknown, |pending| {
            pending.term <= last.term && pending.index.is_none_or(|index| index <= last.index)
        });

        // On an idle cluster, no later entry would end the other proposals of earlier terms.
        self.fail_before_term(last.term);
    }

    /// Lets the callers retry the deduplicated proposals that the leader has not confirmed, which
    /// may have been lost with the connection.
    pub(crate) fn retry_forwarded(&mut self) {
        self.fail_matching(RequestError::Unknown, |pending| {
            pending.retry == Retry::Safe && pending.index.is_none()
        });
    }

    /// Lets the callers retry the deduplicated proposals whose confirmation is overdue. A relay or
    /// a change of route loses frames without any disconnection. `link` leads to the leader.
    pub(crate) fn retry_lost(&mut self, link: &PeerLink, now: u64) {
        bug!(LostProposalNotRetried => return);
        if link.is_sending {
            // Time in the send queue does not count towards the timeout. Proposals travel in
            // order, so only those after the last confirmed one can be queued.
            let newest_first = self.proposals.iter_mut().rev();
            let queued = newest_first.take_while(|(number, _)| Some(**number) > self.last_appended);
            for (_, pending) in queued {
                pending.sent_ms = now;
            }
        }

        let link_timeout_ms = link.round_trip_millis.saturating_mul(RESPONSE_ROUND_TRIPS);
        let timeout_ms = link_timeout_ms.max(RESPONSE_MS_MIN).max(self.backoff_ms);
        let count = self.proposals.len();
        self.fail_matching(RequestError::Unknown, |pending| {
            let is_overdue = now.saturating_sub(pending.sent_ms) >= timeout_ms;
            is_overdue && pending.retry == Retry::Safe && pending.index.is_none()
        });

        if self.proposals.len() < count {
            // Retries must not starve the callers of a leader that is only slow.
            self.backoff_ms = timeout_ms.saturating_mul(2).min(BACKOFF_MS_MAX);
        }
    }

    /// Removes the pending proposals that match `predicate`, and reports `failure` to their
    /// callers.
    fn fail_matching(
        &mut self,
        failure: RequestError,
        predicate: impl Fn(&PendingProposal) -> bool,
    ) {
        for (number, pending) in self.proposals.extract_if(.., |_, pending| predicate(pending)) {
            if pending.index.is_none() {
                // The Raft core still waits for the leader's response, and must forget it.
                self.overtaken.push(number);
            }
            pending.reply.fail(failure);
        }
    }

    /// Fails and removes the requests whose caller has timed out or disconnected. Returns the
    /// request numbers that the Raft core can forget.
    ///
    /// An expired request still gets an error response. Its caller may be waiting, because the
    /// node's clock may run slightly ahead of the caller's timer.
    fn expire(&mut self, now: u64) -> Vec<RequestNumber> {
        let is_expired =
            |pending: &PendingProposal| pending.deadline_ms < now || pending.reply.is_abandoned();
        // `overtaken` are the proposals that already ended without the leader's response.
        let mut expired = std::mem::take(&mut self.overtaken);
        for (number, pending) in self.proposals.extract_if(.., |_, pending| is_expired(pending)) {
            pending.reply.fail(RequestError::Unknown);
            expired.push(number);
        }

        let is_expired = |read: &PendingRead| read.deadline_ms < now || read.serve.is_abandoned();
        for (number, read) in self.reads.extract_if(.., |_, read| is_expired(read)) {
            read.serve.serve(Err(RequestError::Refused));
            expired.push(number);
        }

        // The Raft core has already finished with these reads, which wait only for the applier.
        for (_, read) in self.confirmed.extract_if(.., |_, read| is_expired(read)) {
            read.serve.serve(Err(RequestError::Refused));
        }
        expired
    }

    /// Whether a local caller waits for the outcome of a proposal.
    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.is_empty() || !self.confirmed.is_empty()
    }

    /// The number of proposals that were submitted since startup.
    pub(crate) const fn proposals_total(&self) -> u64 {
        self.proposals_total
    }

    /// Starts a linearizable read by requesting its read index from the Raft core.
    pub(crate) fn start_read(
        &mut self,
        cx: &mut Context,
        mode: ReadMode,
        deadline_ms: u64,
        serve: ReadAttempt,
    ) {
        let number = cx.next_request_number();
        self.reads.insert(number, PendingRead { deadline_ms, serve });
        bug!(ReadSometimesLost => if cx.env.entropy.draw().is_multiple_of(50) { return });
        cx.raft.step(match mode {
            ReadMode::ReadIndex => Input::Read { number },
            ReadMode::Lease => Input::ReadByLease { number, now: cx.env.clock.now() },
        });
    }

    /// Starts a read of the local state. The read waits until the state includes the index `from`
    /// and is at least as new as before the last restart.
    pub(crate) fn start_local_read(
        &mut self,
        cx: &mut Context,
        applier: &ApplierHandle,
        from: Index,
        deadline_ms: u64,
        serve: ReadAttempt,
    ) {
        bug!(ReadIgnoresIndex => return applier.read(serve));
        let from = from.max(applier.read_floor());
        if from > applier.sent() {
            let number = cx.next_request_number();
            // `confirmed` holds the reads that wait for an index to be sent to the applier task.
            self.confirmed.insert((from, number), PendingRead { deadline_ms, serve });
        } else {
            applier.read(serve);
        }
    }

    /// Encodes a batch of proposals and submits them to the Raft core. The encoded commands share
    /// one allocation.
    pub(crate) fn propose(&mut self, cx: &mut Context, mut proposals: Vec<Proposal>) {
        self.proposals_total += proposals.len() as u64;

        // A proposal that is tied to a term of leadership must not be forwarded to another leader.
        let term = cx.raft.status_summary().term;
        let own_term = (cx.raft.leader() == Some(cx.me)).then_some(term);
        let is_deposed = |proposal: &mut Proposal| {
            bug!(DeposedLeaderForwards => return false);
            proposal.leader_term.is_some_and(|required| Some(required) != own_term)
        };
        for Proposal { leader_term, reply, .. } in proposals.extract_if(.., is_deposed) {
            reply.fail(RequestError::NotLeader(leader_term.unwrap_or(term)));
        }

        if cx.raft.leader().is_none() {
            // Without a leader, the Raft core would refuse the proposals too, but only after they
            // were copied into a buffer. Callers retry until there is a leader, so refuse early and
            // avoid the repeated copies.
            for proposal in proposals {
                proposal.reply.fail(RequestError::Refused);
            }
            return;
        }

        let now = cx.read_clock();
        let now_instant = Instant::now();
        let encoded_bytes_max = |proposal: &Proposal| {
            let (body, _reservation) = &*proposal.command;
            Envelope::bytes_max(&proposal.deduplication, body)
        };
        let mut buffer = BytesMut::with_capacity(proposals.iter().map(encoded_bytes_max).sum());

        for Proposal { command, deduplication, deadline, reply, .. } in proposals {
            let number = cx.next_request_number();
            let mut retry = if deduplication.is_retryable() { Retry::Safe } else { Retry::Never };
            bug!(KeyedProposalNotRetried => retry = Retry::Never);
            let deadline_ms =
                now.saturating_add(millis(deadline.saturating_duration_since(now_instant)));
            let pending =
                PendingProposal { deadline_ms, sent_ms: now, term, index: None, retry, reply };
            self.proposals.insert(number, pending);
            bug!(ProposalSometimesLost => if cx.env.entropy.draw().is_multiple_of(50) { continue });

            // The boot id and the number let this member find the caller when the entry is applied.
            let (body, _reservation) = &*command;
            Envelope { boot: cx.boot_id, number, dedup: deduplication, body }
                .encode_into(&mut buffer);
            cx.raft.step(Input::Propose { number, data: buffer.split().freeze() });
        }
    }

    /// Handles the Raft core's report that a proposal was appended, was refused, or has an unknown
    /// outcome.
    pub(crate) fn on_proposal_outcome(&mut self, number: RequestNumber, outcome: ProposalOutcome) {
        let Some(pending) = self.proposals.get_mut(&number) else { return };
        match outcome {
            ProposalOutcome::Appended(id) => {
                pending.index = Some(id.index);
                self.last_appended = Some(number);
                self.backoff_ms = 0;
            }
            ProposalOutcome::Refused => self.fail(number, RequestError::Refused),
            // A deduplicated or idempotent proposal can be retried immediately. Any other proposal
            // may still be applied, so its caller keeps waiting.
            ProposalOutcome::Unknown if pending.retry == Retry::Safe => {
                self.fail(number, RequestError::Unknown);
            }
            ProposalOutcome::Unknown => {
                bug!(ForwardedProposalRefused => self.fail(number, RequestError::Refused));
            }
        }
    }

    /// Handles the result of a ReadIndex request. The read is served once `index` is applied, or
    /// fails if `index` is `None`.
    pub(crate) fn on_read_index(
        &mut self,
        applier: &ApplierHandle,
        number: RequestNumber,
        index: Option<Index>,
    ) {
        let Some(read) = self.reads.remove(&number) else { return };
        match index {
            None => read.serve.serve(Err(RequestError::Refused)),
            Some(index) if index <= applier.sent() => applier.read(read.serve),
            Some(index) => {
                self.confirmed.insert((index, number), read);
            }
        }
    }

    /// Passes waiting reads to the applier task, once the entry at their read index has been sent
    /// to that task. The applier works in order, so it serves each read after applying that entry.
    pub(crate) fn release_reads(&mut self, applier: &ApplierHandle) {
        // `confirmed` holds the waiting reads, keyed by read index and request number.
        while let Some(first) = self.confirmed.first_entry()
            && let (read_index, _) = *first.key()
            && read_index <= applier.sent()
        {
            applier.read(first.remove().serve);
        }
    }

    /// Whether the number of waiting callers has reached `waiting_requests_max`. At the limit,
    /// first purges abandoned requests, at most once per tick. `queued` is the number of callers
    /// that wait in the current batch or in the applier.
    pub(crate) fn is_at_limit(&mut self, cx: &mut Context, queued: usize) -> bool {
        let count_max = cx.config.waiting_requests_max;
        if self.count() + queued >= count_max && self.purged_at != cx.ticks() {
            self.purged_at = cx.ticks();
            self.expire_requests(cx, cx.env.clock.now());
        }
        limit::is_reached(Limit::WaitingRequests, self.count() + queued, count_max)
    }

    /// Fails the requests whose caller has timed out or disconnected, and removes them from the
    /// Raft core.
    pub(crate) fn expire_requests(&mut self, cx: &mut Context, now: u64) {
        for number in self.expire(now) {
            cx.raft.step(Input::Forget { number });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handle::read::SharedRead;
    use crate::state::reply::AnyApplied;
    use tokio::sync::oneshot;

    type ReplyReceiver = oneshot::Receiver<Result<AnyApplied, RequestError>>;

    fn add_proposal(requests: &mut PendingRequests, term: u64) -> (RequestNumber, ReplyReceiver) {
        let (reply, response) = oneshot::channel();
        let number = RequestNumber(requests.proposals.len() as u64 + 1);
        let (term, retry) = (Term(term), Retry::Never);
        let pending = PendingProposal {
            deadline_ms: u64::MAX,
            sent_ms: 0,
            term,
            index: None,
            retry,
            reply: Proposer(reply),
        };
        requests.proposals.insert(number, pending);
        (number, response)
    }

    #[test]
    fn new_term_fails_older_proposals() {
        let mut requests = PendingRequests::default();
        let (_, mut old) = add_proposal(&mut requests, 2);
        let (_, mut new) = add_proposal(&mut requests, 3);
        requests.fail_before_term(Term(3));
        assert_eq!(old.try_recv().unwrap().unwrap_err(), RequestError::Refused);
        assert!(new.try_recv().is_err(), "the proposal may still be appended in this term");
    }

    #[test]
    fn lost_proposals_are_retried_with_backoff() {
        let (mut requests, mut link) = (PendingRequests::default(), PeerLink::default());
        let [plain, lost, appended, queued] = [(); 4].map(|()| add_proposal(&mut requests, 2).0);
        requests.proposals.range_mut(lost..).for_each(|(_, it)| it.retry = Retry::Safe);
        requests.on_proposal_outcome(appended, ProposalOutcome::Appended(EntryId::ZERO));
        for (now, is_sending, waiting) in [
            (999, true, &[plain, lost, appended, queued][..]),
            (1_000, true, &[plain, appended, queued]),
            (2_999, false, &[plain, appended, queued]),
            (3_000, false, &[plain, appended]),
        ] {
            link.is_sending = is_sending;
            requests.retry_lost(&link, now);
            assert!(requests.proposals.keys().eq(waiting), "at {now} ms");
        }
    }

    #[test]
    fn overtaken_proposals_are_forgotten() {
        let mut requests = PendingRequests::default();
        let [applied, answered, covered] = [(); 3].map(|()| add_proposal(&mut requests, 2).0);
        let id = EntryId::new(Term(2), Index(7));
        requests.on_proposal_outcome(answered, ProposalOutcome::Appended(id));
        requests.take_proposer(applied);
        requests.take_proposer(answered);
        requests.fail_covered_by_snapshot(id);
        assert_eq!(requests.expire(0), [applied, covered]);
        assert_eq!(requests.expire(0), []);
    }

    #[test]
    fn expired_requests_get_a_failure() {
        let mut requests = PendingRequests::default();
        let (late, mut response) = add_proposal(&mut requests, 2);
        let (_, mut unexpired) = add_proposal(&mut requests, 2);
        let (abandoned, _) = add_proposal(&mut requests, 2);
        requests.proposals.get_mut(&late).unwrap().deadline_ms = 5;
        assert_eq!(requests.expire(5), [abandoned]);
        assert_eq!(requests.expire(6), [late]);
        assert_eq!(response.try_recv().unwrap().unwrap_err(), RequestError::Unknown);
        assert!(unexpired.try_recv().is_err());
        let (reading, _seen) = SharedRead::new(|_| ());
        let (serve, mut refused) = ReadAttempt::new(reading.clone());
        requests.confirmed.insert((Index(9), late), PendingRead { deadline_ms: 5, serve });
        requests.expire(6);
        assert_eq!(refused.try_recv(), Ok(RequestError::Refused));
    }

    #[test]
    fn snapshot_makes_covered_proposals_unknown() {
        let mut requests = PendingRequests::default();
        let (within, mut placed_within) = add_proposal(&mut requests, 2);
        let (after, mut placed_after) = add_proposal(&mut requests, 2);
        let (_, mut unplaced) = add_proposal(&mut requests, 2);
        let (_, mut later) = add_proposal(&mut requests, 3);
        for (number, index) in [(within, 5), (after, 6)] {
            requests.proposals.get_mut(&number).unwrap().index = Some(Index(index));
        }
        requests.fail_covered_by_snapshot(EntryId { term: Term(2), index: Index(5) });
        assert_eq!(placed_within.try_recv().unwrap().unwrap_err(), RequestError::Unknown);
        assert_eq!(unplaced.try_recv().unwrap().unwrap_err(), RequestError::Unknown);
        assert!(placed_after.try_recv().is_err());
        assert!(later.try_recv().is_err());
    }

    #[test]
    fn snapshot_of_later_term_refuses_proposals_beyond_it() {
        let mut requests = PendingRequests::default();
        let (within, mut placed_within) = add_proposal(&mut requests, 2);
        let (after, mut placed_after) = add_proposal(&mut requests, 2);
        for (number, index) in [(within, 5), (after, 6)] {
            requests.proposals.get_mut(&number).unwrap().index = Some(Index(index));
        }

        requests.fail_covered_by_snapshot(EntryId::new(Term(3), Index(5)));
        assert_eq!(placed_within.try_recv().unwrap().unwrap_err(), RequestError::Unknown);
        assert_eq!(placed_after.try_recv().unwrap().unwrap_err(), RequestError::Refused);
    }
}
