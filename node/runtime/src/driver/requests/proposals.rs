//! The proposals of local callers, from their submission to the Raft core until they fail or reach
//! the applier.

use super::memory_budget::Reservation;
use crate::driver::context::Context;
use crate::driver::machine::applier_handle::PendingProposals;
use crate::state::envelope::{Body, Dedup, Envelope};
use crate::state::reply::{Proposer, RequestError};
use crate::state::system::Command;
use bytes::BytesMut;
use holm_raft_core::{EntryId, Index, Input, PeerLink, ProposalOutcome, RequestNumber, Term, bug};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// The shortest wait for the leader's response to a forwarded proposal, in milliseconds.
const RESPONSE_MS_MIN: u64 = 1_000;
/// The limit up to which repeated losses prolong that wait, in milliseconds.
const BACKOFF_MS_MAX: u64 = 16_000;
/// The wait for that response on a slow link, in round trips.
const RESPONSE_ROUND_TRIPS: u64 = 4;

/// A command that a local caller has submitted for replication.
pub(crate) struct Proposal {
    /// The command and its share of the memory budget. All attempts to propose the command share
    /// both.
    pub(crate) command: Arc<(Body, Reservation)>,
    pub(crate) deduplication: Dedup,
    /// The number of revoked access tokens against which the caller has checked its client.
    pub(crate) revocations: u32,
    /// The name for the entry's note.
    pub(crate) author: Option<Arc<str>>,
    /// The time at which the caller times out.
    pub(crate) deadline: Instant,
    /// If set, the command is appended only while this member is the leader of this term.
    pub(crate) leader_term: Option<Term>,
    pub(crate) reply: Proposer,
}

impl Proposal {
    pub(crate) fn fail_all(group: impl IntoIterator<Item = Self>, failure: RequestError) {
        for proposal in group {
            proposal.reply.fail(failure);
        }
    }
}

/// The submitted proposals that have no response yet.
#[derive(Default)]
pub(crate) struct Proposals {
    /// The number of proposals that were submitted since startup.
    total: u64,
    /// The groups with waiting callers, by their first request number.
    groups: BTreeMap<RequestNumber, ProposalGroup>,
    /// The number of waiting callers in all groups.
    count: usize,
    /// The proposals that ended before the leader's response arrived. The Raft core must forget
    /// them, because that response may be lost.
    overtaken: Vec<RequestNumber>,
    /// The latest proposal that the leader has confirmed.
    last_appended: Option<RequestNumber>,
    /// The response timeout after a retry, in milliseconds, until the leader confirms a proposal.
    backoff_ms: u64,
}

/// Proposals that were submitted together, and have consecutive request numbers.
struct ProposalGroup {
    /// The place of a proposal is empty once it has ended.
    callers: Vec<Option<PendingProposal>>,
    count: usize,
}

struct PendingProposal {
    deadline: Instant,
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

impl PendingProposals for Proposals {
    fn take_proposer(&mut self, number: RequestNumber) -> Option<Proposer> {
        let pending = self.remove(number)?;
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

impl Proposals {
    /// The number of callers that wait for the outcome of a proposal.
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    fn insert_group(&mut self, first: RequestNumber, callers: Vec<Option<PendingProposal>>) {
        self.count += callers.len();
        self.groups.insert(first, ProposalGroup { count: callers.len(), callers });
    }

    /// Returns the only group that can have `number`: its key, itself, and the position in it.
    fn locate(
        &mut self,
        number: RequestNumber,
    ) -> Option<(RequestNumber, &mut ProposalGroup, usize)> {
        let (first, group) = self.groups.range_mut(..=number).next_back()?;
        Some((*first, group, usize::try_from(number.0 - first.0).ok()?))
    }

    fn get_mut(&mut self, number: RequestNumber) -> Option<&mut PendingProposal> {
        let (_, group, position) = self.locate(number)?;
        group.callers.get_mut(position)?.as_mut()
    }

    fn remove(&mut self, number: RequestNumber) -> Option<PendingProposal> {
        let (first, group, position) = self.locate(number)?;
        let pending = group.callers.get_mut(position)?.take()?;

        group.count -= 1;
        if group.count == 0 {
            self.groups.remove(&first);
        }
        self.count -= 1;
        Some(pending)
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = (RequestNumber, &mut PendingProposal)> {
        self.groups.iter_mut().flat_map(|(first, group)| {
            let places = (first.0..).zip(&mut group.callers);
            places.filter_map(|(number, place)| Some((RequestNumber(number), place.as_mut()?)))
        })
    }

    fn fail(&mut self, number: RequestNumber, failure: RequestError) {
        if let Some(pending) = self.remove(number) {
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
            let last_appended = self.last_appended;
            for (_, pending) in self.iter_mut().filter(|(number, _)| Some(*number) > last_appended)
            {
                pending.sent_ms = now;
            }
        }

        let link_timeout_ms = link.round_trip_millis.saturating_mul(RESPONSE_ROUND_TRIPS);
        let timeout_ms = link_timeout_ms.max(RESPONSE_MS_MIN).max(self.backoff_ms);
        let count = self.count;
        self.fail_matching(RequestError::Unknown, |pending| {
            let is_overdue = now.saturating_sub(pending.sent_ms) >= timeout_ms;
            is_overdue && pending.retry == Retry::Safe && pending.index.is_none()
        });

        if self.count < count {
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
        let matching = self.iter_mut().filter(|(_, pending)| predicate(pending));
        let numbers: Vec<_> = matching.map(|(number, _)| number).collect();
        for number in numbers {
            self.take_proposer(number).expect("it was just listed").fail(failure);
        }
    }

    /// Fails and removes the proposals whose caller has timed out or disconnected. Returns the
    /// request numbers that the Raft core can forget.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<RequestNumber> {
        self.fail_matching(RequestError::Unknown, |pending| {
            pending.deadline < now || pending.reply.is_abandoned()
        });
        std::mem::take(&mut self.overtaken)
    }

    /// The number of proposals that were submitted since startup.
    pub(crate) const fn total(&self) -> u64 {
        self.total
    }

    /// Encodes a group of proposals and submits them to the Raft core. The encoded commands share
    /// one allocation.
    pub(crate) fn propose(&mut self, cx: &mut Context, mut proposals: Vec<Proposal>) {
        self.total += proposals.len() as u64;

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
            return Proposal::fail_all(proposals, RequestError::Refused);
        }

        let now = cx.read_clock();
        let notes = cx.note_writer();
        let encoded_bytes_max = |proposal: &Proposal| {
            let (body, _reservation) = &*proposal.command;
            let author = proposal.author.as_deref().unwrap_or_default();
            let note_bytes = notes.as_ref().map_or(0, |notes| notes.bytes(author));
            note_bytes + Envelope::bytes_max(&proposal.deduplication, body)
        };
        let mut buffer = BytesMut::with_capacity(proposals.iter().map(encoded_bytes_max).sum());

        let mut first = None;
        let mut callers = Vec::with_capacity(proposals.len());
        for Proposal { command, deduplication, revocations, author, deadline, reply, .. } in
            proposals
        {
            let number = cx.next_request_number();
            first.get_or_insert(number);

            let mut retry = if deduplication.is_retryable() { Retry::Safe } else { Retry::Never };
            bug!(KeyedProposalNotRetried => retry = Retry::Never);
            let pending =
                PendingProposal { deadline, sent_ms: now, term, index: None, retry, reply };
            callers.push(Some(pending));
            bug!(ProposalSometimesLost => if cx.env.entropy.draw().is_multiple_of(50) { continue });

            let (body, _reservation) = &*command;
            let is_periodic = matches!(body, Body::System(bytes) if Command::is_periodic(bytes));
            let notes = notes.as_ref().filter(|_| !is_periodic);
            if let Some(notes) = notes {
                notes.write(author.as_deref().unwrap_or_default(), &mut buffer);
            }

            // The boot id and the number let this member find the caller when the entry is applied.
            let has_note = notes.is_some();
            Envelope {
                boot: cx.boot_id,
                number,
                revocations,
                has_note,
                dedup: deduplication,
                body,
            }
            .encode_into(&mut buffer);
            cx.raft.step(Input::Propose { number, data: buffer.split().freeze() });
        }

        if let Some(first) = first {
            self.insert_group(first, callers);
        }
    }

    /// Handles the Raft core's report that a proposal was appended, was refused, or has an unknown
    /// outcome.
    pub(crate) fn on_proposal_outcome(&mut self, number: RequestNumber, outcome: ProposalOutcome) {
        let Some(pending) = self.get_mut(number) else { return };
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::reply::AnyApplied;
    use std::time::Duration;
    use tokio::sync::oneshot;

    type ReplyReceiver = oneshot::Receiver<Result<AnyApplied, RequestError>>;

    fn add_proposal(requests: &mut Proposals, term: u64) -> (RequestNumber, ReplyReceiver) {
        let (reply, response) = oneshot::channel();
        let number = RequestNumber(requests.count as u64 + 1);
        let (term, retry) = (Term(term), Retry::Never);
        let pending = PendingProposal {
            deadline: Instant::now() + Duration::from_secs(3_600),
            sent_ms: 0,
            term,
            index: None,
            retry,
            reply: Proposer(reply),
        };

        // Each group gets two proposals.
        match requests.groups.values_mut().find(|group| group.count == 1) {
            Some(group) => {
                group.callers.push(Some(pending));
                group.count += 1;
                requests.count += 1;
            }
            None => requests.insert_group(number, vec![Some(pending)]),
        }
        (number, response)
    }

    #[test]
    fn new_term_fails_older_proposals() {
        let mut requests = Proposals::default();
        let (_, mut old) = add_proposal(&mut requests, 2);
        let (_, mut new) = add_proposal(&mut requests, 3);
        requests.fail_before_term(Term(3));
        assert_eq!(old.try_recv().unwrap().unwrap_err(), RequestError::Refused);
        assert!(new.try_recv().is_err(), "the proposal may still be appended in this term");
    }

    #[test]
    fn lost_proposals_are_retried_with_backoff() {
        let (mut requests, mut link) = (Proposals::default(), PeerLink::default());
        let [plain, lost, appended, queued] = [(); 4].map(|()| add_proposal(&mut requests, 2).0);
        requests.iter_mut().skip(1).for_each(|(_, it)| it.retry = Retry::Safe);
        requests.on_proposal_outcome(appended, ProposalOutcome::Appended(EntryId::ZERO));
        for (now, is_sending, waiting) in [
            (999, true, &[plain, lost, appended, queued][..]),
            (1_000, true, &[plain, appended, queued]),
            (2_999, false, &[plain, appended, queued]),
            (3_000, false, &[plain, appended]),
        ] {
            link.is_sending = is_sending;
            requests.retry_lost(&link, now);
            let numbers: Vec<_> = requests.iter_mut().map(|(number, _)| number).collect();
            assert_eq!(numbers, waiting, "at {now} ms");
        }
    }

    #[test]
    fn overtaken_proposals_are_forgotten() {
        let mut requests = Proposals::default();
        let [applied, answered, covered] = [(); 3].map(|()| add_proposal(&mut requests, 2).0);
        let id = EntryId::new(Term(2), Index(7));
        requests.on_proposal_outcome(answered, ProposalOutcome::Appended(id));
        requests.take_proposer(applied);
        requests.take_proposer(answered);
        requests.fail_covered_by_snapshot(id);
        assert_eq!(requests.expire(Instant::now()), [applied, covered]);
        assert_eq!(requests.expire(Instant::now()), []);
        assert_eq!((requests.count, requests.groups.len()), (0, 0));
    }

    #[test]
    fn expired_requests_get_a_failure() {
        let mut requests = Proposals::default();
        let (late, mut response) = add_proposal(&mut requests, 2);
        let (_, mut unexpired) = add_proposal(&mut requests, 2);
        let (abandoned, _) = add_proposal(&mut requests, 2);
        let now = Instant::now();
        requests.get_mut(late).unwrap().deadline = now;
        assert_eq!(requests.expire(now), [abandoned]);
        assert_eq!(requests.expire(now + Duration::from_millis(1)), [late]);
        assert_eq!(response.try_recv().unwrap().unwrap_err(), RequestError::Unknown);
        assert!(unexpired.try_recv().is_err());
    }

    #[test]
    fn snapshot_makes_covered_proposals_unknown() {
        let mut requests = Proposals::default();
        let (within, mut placed_within) = add_proposal(&mut requests, 2);
        let (after, mut placed_after) = add_proposal(&mut requests, 2);
        let (_, mut unplaced) = add_proposal(&mut requests, 2);
        let (_, mut later) = add_proposal(&mut requests, 3);
        for (number, index) in [(within, 5), (after, 6)] {
            requests.get_mut(number).unwrap().index = Some(Index(index));
        }
        requests.fail_covered_by_snapshot(EntryId { term: Term(2), index: Index(5) });
        assert_eq!(placed_within.try_recv().unwrap().unwrap_err(), RequestError::Unknown);
        assert_eq!(unplaced.try_recv().unwrap().unwrap_err(), RequestError::Unknown);
        assert!(placed_after.try_recv().is_err());
        assert!(later.try_recv().is_err());
    }

    #[test]
    fn snapshot_of_later_term_refuses_proposals_beyond_it() {
        let mut requests = Proposals::default();
        let (within, mut placed_within) = add_proposal(&mut requests, 2);
        let (after, mut placed_after) = add_proposal(&mut requests, 2);
        for (number, index) in [(within, 5), (after, 6)] {
            requests.get_mut(number).unwrap().index = Some(Index(index));
        }

        requests.fail_covered_by_snapshot(EntryId::new(Term(3), Index(5)));
        assert_eq!(placed_within.try_recv().unwrap().unwrap_err(), RequestError::Unknown);
        assert_eq!(placed_after.try_recv().unwrap().unwrap_err(), RequestError::Refused);
    }
}
