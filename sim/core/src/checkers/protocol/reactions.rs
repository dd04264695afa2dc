//! The specification says what a member may do. These checks say what it must do in response to an
//! input. Timeouts and retries would hide such faults from the other checkers.

use super::messages::Outputs;
use crate::checkers::replication::is_quorum;
use crate::checkers::{Check, ensure};
use holm_raft_core::probe::{self, View};
use holm_raft_core::{Ballot, Body, EntryId, Index, Input, MemberId, Message, NodeId, Outbound};
use holm_raft_core::{RequestNumber, Switch, Term};
use std::collections::BTreeMap;

const PRE_VOTE: &str = "a pre-vote precedes each campaign";
const TRANSFER: &str = "a due transfer begins";
const REFUSAL: &str = "refusals are prompt and accurate";
/// The ticks by which this checker's timer may differ from the core's.
const TOLERANCE_TICKS: u32 = 2;

/// What has been observed of a member since its start.
#[derive(Clone, Default)]
pub(super) struct Reactions {
    /// The input being handled, and the length of the outbox before it.
    input: Option<(Trigger, usize)>,
    /// The latest term for which each peer has granted a pre-vote.
    pre_votes: BTreeMap<NodeId, Term>,
    /// The latest term in which this member has received `TimeoutNow`.
    transferred_term: Term,
    /// The latest proposal that each peer has forwarded.
    proposals: BTreeMap<MemberId, RequestNumber>,
    /// The ticks for which this leader's handover has been due without beginning.
    overdue_ticks: u32,
}

/// An input that requires a reaction.
#[derive(Clone)]
enum Trigger {
    Transfer(NodeId),
    UnsentRead(RequestNumber),
    ReadAtNonLeader(MemberId),
    Append(Term, EntryId),
    Withdrawal(MemberId, Index),
    ReorderedProposal(Box<Message>),
}

impl Reactions {
    /// Records an event that requires a reaction, and checks a leader's disk at each tick.
    pub(super) fn before_event(&mut self, view: View<'_>, event: &Input) -> Check {
        // Only a leader has a heartbeat round. The outbox position 0 is unused, because these
        // events get no response message.
        match *event {
            Input::Transfer { to } => self.input = Some((Trigger::Transfer(to), 0)),
            Input::Unsent { number } if view.has_forwarded_read(number) => {
                self.input = Some((Trigger::UnsentRead(number), 0));
            }
            Input::Tick { .. } if view.round().is_some() => return self.check_stall(view),
            _ => {}
        }
        Ok(())
    }

    /// Records a message that requires a reaction, or that permits a later campaign.
    pub(super) fn before_message(&mut self, view: View<'_>, message: &Message) {
        let Message { from, term, .. } = *message;
        let input = match message.body {
            Body::PreVoted(Ballot::Granted) => {
                let granted = self.pre_votes.entry(from.node).or_default();
                *granted = term.max(*granted);
                return;
            }
            Body::TimeoutNow => {
                self.transferred_term = term;
                return;
            }
            ref body
                if let Some(verified) = probe::withdrawal(body)
                    && term == view.0.status_summary().term =>
            {
                Trigger::Withdrawal(from, verified)
            }
            Body::Append { prev, .. } => Trigger::Append(term, prev),
            // Only a leader has a heartbeat round.
            Body::Read { .. } if view.round().is_none() && term == view.0.status_summary().term => {
                Trigger::ReadAtNonLeader(from)
            }
            Body::Propose { number, .. } if self.proposals.insert(from, number) > Some(number) => {
                Trigger::ReorderedProposal(message.clone().into())
            }
            _ => return,
        };

        self.input = Some((input, Outputs::in_outbox(view).messages.len()));
    }

    /// Checks that the member has reacted to the recorded input as it must.
    pub(super) fn after_step(&mut self, view: View<'_>) -> Check {
        let Some((input, queued_before)) = self.input.take() else { return Ok(()) };
        let me = view.config().me.node;
        let configuration = view.0.configuration();

        // A response is the first message that the step has queued.
        let outbox = Outputs::in_outbox(view);
        let response = match outbox.messages.get(queued_before) {
            Some(Outbound::Message(message)) => Some((message.term, &message.body)),
            _ => None,
        };

        match (input, response) {
            // A leader, which alone has a heartbeat round, must begin a requested transfer.
            (Trigger::Transfer(to), _) if view.round().is_some() && to != me => {
                let is_eligible = configuration.data_voters().any(|voter| voter == to);
                ensure(
                    (!is_eligible || view.transfer_target() == Some(to)).into(),
                    TRANSFER,
                    || format!("member {me} ignores the request for a transfer to member {to}"),
                )
            }
            (Trigger::UnsentRead(number), _) => {
                ensure(outbox.reads.contains(&(number, None)).into(), REFUSAL, || {
                    format!("member {me} does not refuse a read that it could not forward")
                })
            }
            (Trigger::ReadAtNonLeader(from), None) if configuration.contains(from) => {
                // Only a member that has detected a divergence or a rollback may stay silent.
                let is_withdrawn = view.0.has_diverged() || view.0.rollbacks().next().is_some();
                ensure(is_withdrawn.into(), REFUSAL, || {
                    format!("member {me} is no leader, and ignores a read of member {}", from.node)
                })
            }
            (Trigger::Append(term, prev), Some((own, &Body::Rejected { hint, .. })))
                if own == term =>
            {
                // The hint must name the last entry that can still match the leader's log.
                let may_match = |id: EntryId| id.index <= prev.index && id.term <= prev.term;
                let is_last = !view.entry(hint.index.next()).is_some_and(may_match);
                let is_start = hint == view.0.status_summary().start;
                ensure((is_last && (may_match(hint) || is_start)).into(), REFUSAL, || {
                    format!("member {me} rejects an append after {prev} with the hint {hint}")
                })
            }
            (Trigger::Withdrawal(from, verified), _) => check_withdrawal(view, from, verified),
            // Few messages are both reordered and duplicated, so a copy of the core gets this one.
            (Trigger::ReorderedProposal(message), _) => {
                let mut copy = view.0.clone();
                copy.step(Input::Message(*message));
                let is_dropped = copy.status_summary().last == view.0.status_summary().last;
                ensure(is_dropped.into(), "proposal outcome is accurate", || {
                    format!("member {me} would append the duplicate of a reordered proposal")
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks that a campaign that has just begun follows a quorum of pre-votes (thesis §9.6),
    /// unless pre-vote is off or the previous leader has transferred its leadership.
    pub(super) fn check_campaign(&self, view: View<'_>) -> Check {
        let me = view.config().me;
        let term = view.0.status_summary().term;

        let has_granted = |id: MemberId| id == me || self.pre_votes.get(&id.node) >= Some(&term);
        let is_allowed = view.config().pre_vote == Switch::Off
            || self.transferred_term.next() == term
            || is_quorum(view.0.configuration(), has_granted);
        ensure(is_allowed.into(), PRE_VOTE, || {
            format!("member {} campaigns in term {term} without a quorum of pre-votes", me.node)
        })
    }

    /// Checks that a leader with a stalled disk yields to a fast quorum in time.
    fn check_stall(&mut self, view: View<'_>) -> Check {
        let is_overdue =
            view.0.is_disk_stalled() && view.handover().is_none() && has_fast_successor(view);
        self.overdue_ticks = if is_overdue { self.overdue_ticks + 1 } else { 0 };

        let me = view.config().me.node;
        ensure((self.overdue_ticks <= TOLERANCE_TICKS).into(), TRANSFER, || {
            format!("member {me} begins no transfer, although its disk has stalled")
        })
    }
}

/// Whether a leader hears from a nearby data voter that has the whole log and a fast quorum.
fn has_fast_successor(view: View<'_>) -> bool {
    let config = view.config();
    let configuration = view.0.configuration();
    let last = view.0.status_summary().last.index;
    let short_millis = u64::from(config.election_ticks) * config.tick_millis / 2;

    let is_successor = |node| {
        let announced = view.0.announcement_of(node).and_then(|voter| voter.quorum_sync_millis);
        let link = view.links().get(&node);
        announced.is_some_and(|millis| millis < short_millis)
            && link
                .is_some_and(|link| link.round_trip_millis.max(link.silence_millis) < short_millis)
            && view.matched(node).is_some_and(|(_, matched)| matched == last)
    };
    is_quorum(configuration, |id: MemberId| id != config.me)
        && configuration.data_voters().any(is_successor)
}

/// Checks that a leader has dropped the acknowledgements that a follower has withdrawn, unless it
/// ignores that follower because of a rollback.
fn check_withdrawal(view: View<'_>, from: MemberId, verified: Index) -> Check {
    let is_kept =
        view.followers().any(|follower| follower.member == from && follower.matched > verified);
    let is_ignored = view.0.rollbacks().any(|(member, _)| member == from);

    ensure((!is_kept || is_ignored).into(), "a leader accepts a withdrawal", || {
        format!(
            "member {} still counts the lost entries of member {}",
            view.config().me.node,
            from.node
        )
    })
}
