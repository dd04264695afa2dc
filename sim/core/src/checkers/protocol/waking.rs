//! A quiet member wakes when a client or a peer needs a leader. It grants no pre-vote before its
//! leader could respond, and a leader that wakes gives its followers a whole election timeout.

use crate::checkers::contact::Contact;
use crate::checkers::replication::is_quorum;
use crate::checkers::{Check, ensure};
use holm_raft_core::probe::View;
use holm_raft_core::{Ballot, Body, Index, Input, Message, Outbound, Raft, Term};

/// The documented idle intervals for which each end of a quiet link waits for the other.
const SILENT_INTERVALS: u64 = 3;

/// What has been observed of a member since its start. Times are in its own ticks.
#[derive(Clone, Default)]
pub(super) struct Waking {
    /// The pre-vote that is being handled.
    pre_vote: Option<PreVote>,
    /// The latest request to this member as the leader of a quiet quorum.
    request: Option<Request>,
}

#[derive(Clone, Copy)]
struct PreVote {
    /// The length of the outbox before it.
    queued_before: usize,
    was_quiet: bool,
}

#[derive(Clone, Copy)]
struct Request {
    at: u64,
    /// The term, and the index of the configuration.
    leadership: (Term, Index),
}

fn leadership(raft: &Raft) -> (Term, Index) {
    let status = raft.status_summary();
    (status.term, raft.configuration_at(status.last.index).0)
}

/// Returns the ticks by which a member may wait longer after it has sent or received `message`.
pub(super) fn quiet_ticks(idle_ticks: u32, message: &Message) -> Option<u64> {
    message.body.is_quiet_heartbeat().then(|| SILENT_INTERVALS * u64::from(idle_ticks))
}

impl Waking {
    /// Records an input that is no message.
    pub(super) fn before_input(
        &mut self,
        raft: &Raft,
        input: &Input,
        contact: &mut Contact,
        now: u64,
    ) {
        match input {
            Input::Propose { .. } | Input::Read { .. } | Input::ReadByLease { .. } => {
                contact.record_waking(now);
                if is_quorum(raft.configuration(), |id| View(raft).is_quiet_voter(id.node)) {
                    self.request = Some(Request { at: now, leadership: leadership(raft) });
                }
            }
            Input::Disconnected(peer) if raft.leader() == Some(*peer) => contact.record_waking(now),
            _ => {}
        }
    }

    pub(super) fn before_message(&mut self, raft: &Raft, message: &Message) {
        let is_pre_vote = matches!(message.body, Body::PreVote { .. })
            && message.term >= raft.status_summary().term;
        self.pre_vote = is_pre_vote.then(|| PreVote {
            queued_before: View(raft).outbox().0.len(),
            was_quiet: View(raft).is_quiet_follower(),
        });
    }

    /// Records a pre-vote to which the member has responded, and checks that a leader that has just
    /// woken is still in office.
    pub(super) fn after_step(&mut self, raft: &Raft, contact: &mut Contact, now: u64) -> Check {
        let view = View(raft);
        let me = view.config().me.node;
        let (queued, _) = view.outbox();
        if let Some(pre_vote) = self.pre_vote.take()
            && let Some(Outbound::Message(response)) = queued[pre_vote.queued_before..].last()
        {
            contact.record_waking(now);
            let is_early = pre_vote.was_quiet && response.body == Body::PreVoted(Ballot::Granted);
            ensure((!is_early).into(), "a quiet follower asks its leader first", || {
                format!("member {me} grants a pre-vote without having waited for its leader")
            })?;
        }

        // A handover and a change of the voters are other reasons to step down.
        self.request.take_if(|request| {
            now >= request.at + u64::from(view.config().election_ticks)
                || request.leadership != leadership(raft)
                || view.handover().is_some()
        });
        let Some(request) = self.request else { return Ok(()) };

        let is_withdrawn = view.variables().is_withdrawn;
        ensure((view.round().is_some() || is_withdrawn).into(), "a waking leader stays", || {
            format!(
                "member {me} steps down {} ticks after a request has woken it",
                now - request.at
            )
        })
    }
}
