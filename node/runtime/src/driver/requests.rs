//! Requests of this member's callers. `Waiting` keeps them by number until the command is applied,
//! the read is confirmed, or neither can happen any more.

use super::rpc::RpcCaller;
use super::{CallId, Driver, IncomingCall};
use crate::cluster::endorsement::Credential;
use crate::cluster::error::Error;
use crate::cluster::members::{LeaderAnswer, LeaderRequest, Members};
use crate::cluster::note::{Call, CallFailed};
use crate::config::stop::Stop;
use crate::config::time::millis;
use crate::driver::room::Reservation;
use crate::state::answer::{AnyProposer, Failed, Serve, Watcher};
use crate::state::applier::Copied;
use crate::state::envelope::{Body, Envelope, Once};
use bytes::{Bytes, BytesMut};
use holm_raft_core::{Configuration, EntryId, Event, Fate, Index, MemberId, NodeId, bug};
use holm_raft_core::{RequestNumber, Term};
use holm_transport::{KeyRing, PublicKey};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// What a handle to the node asks of the driver.
pub(crate) enum DriverRequest {
    Propose(Proposal),
    /// A linearizable read.
    Read {
        confirm: Confirm,
        until: u64,
        serve: Serve,
    },
    /// A read of what is applied here, once that includes the index `from`.
    ReadLocal {
        from: Index,
        until: u64,
        serve: Serve,
    },
    /// Shows the state here to a watcher, until it has found something.
    Watch(Box<dyn Watcher>),
    /// Uses these secrets for handshakes from now on.
    ChangeSecrets {
        ring: KeyRing,
        reply: oneshot::Sender<Result<(), Error>>,
    },
    /// The members, as they are known here.
    Members {
        reply: oneshot::Sender<Members>,
    },
    /// This member's id, and the configuration that is committed here, with its index.
    Committed {
        reply: oneshot::Sender<(MemberId, Index, Configuration)>,
    },
    /// A caller with this proved key presents a credential, and asks for this member's.
    Introduce {
        from: NodeId,
        key: Option<PublicKey>,
        credential: Box<Credential>,
        reply: oneshot::Sender<Option<Credential>>,
    },
    /// A change of the members or of the leader. It is passed on to the leader.
    Membership {
        request: LeaderRequest,
        /// By the node's clock.
        until: u64,
        reply: oneshot::Sender<LeaderAnswer>,
    },
    /// A copy of the whole state; `None` if there is no cluster yet.
    Copy {
        reply: oneshot::Sender<Option<Copied>>,
    },
    /// Calls another member.
    Call {
        to: NodeId,
        call: Call,
        /// By the node's clock.
        until: u64,
        reply: oneshot::Sender<Result<Bytes, CallFailed>>,
    },
    /// Sends the calls of other members there from now on.
    ServeCalls(mpsc::Sender<IncomingCall>),
    /// Answers one of them.
    AnswerCall(CallId, Bytes),
    Shutdown,
}

pub(crate) struct Proposal {
    /// The command and the memory that it takes up. All attempts share them.
    pub(crate) command: Arc<(Body, Reservation)>,
    pub(crate) once: Once,
    /// When the caller gives up.
    pub(crate) deadline: Instant,
    pub(crate) reply: AnyProposer,
}

/// How to make sure that a read does not see an old state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirm {
    /// The leader asks a majority (thesis §6.4).
    ByRound,
    /// By the leader's lease if this member leads, else by a round.
    ByLease,
}

/// Requests that are not answered yet.
#[derive(Default)]
pub(crate) struct Waiting {
    last_number: u64,
    /// The tick at which abandoned requests were last removed to make room.
    cleared: u64,
    pub(super) proposals_seen: u64,
    proposals: BTreeMap<RequestNumber, PendingProposal>,
    /// Reads that are not confirmed yet.
    reads: BTreeMap<RequestNumber, PendingRead>,
    /// Reads that wait until this index is applied.
    confirmed: BTreeMap<(Index, RequestNumber), PendingRead>,
}

struct PendingProposal {
    until: u64,
    /// The term in which it was proposed. It is appended by the leader of this term, or never.
    term: Term,
    /// Its index in that leader's log, once known.
    index: Option<Index>,
    repeats: Repeats,
    reply: AnyProposer,
}

/// Whether the caller may repeat a proposal whose outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repeats {
    Safely,
    Never,
}

struct PendingRead {
    until: u64,
    serve: Serve,
}

impl Waiting {
    pub(super) fn number(&mut self) -> RequestNumber {
        self.last_number += 1;
        RequestNumber(self.last_number)
    }

    fn count(&self) -> usize {
        self.proposals.len() + self.reads.len() + self.confirmed.len()
    }

    /// The caller of a proposal that is about to be applied.
    pub(super) fn take(&mut self, number: RequestNumber) -> Option<AnyProposer> {
        self.proposals.remove(&number).map(|pending| pending.reply)
    }

    fn fail(&mut self, number: RequestNumber, failed: Failed) {
        if let Some(pending) = self.proposals.remove(&number) {
            pending.reply.fail(failed);
        }
    }

    /// A snapshot has replaced all entries up to `to`, so their replies are unknown.
    pub(super) fn skipped(&mut self, to: EntryId) {
        self.fail_those(Failed::Unknown, |pending| {
            pending.term <= to.term && pending.index.is_none_or(|index| index <= to.index)
        });
    }

    /// An entry of this term is committed. A proposal of an earlier term that was not among the
    /// entries before it will never take effect, since terms never fall within a log (paper §5.3).
    pub(super) fn outlived(&mut self, term: Term) {
        self.fail_those(Failed::Refused, |pending| pending.term < term);
    }

    fn fail_those(&mut self, failed: Failed, which: impl Fn(&PendingProposal) -> bool) {
        for (_, pending) in self.proposals.extract_if(.., |_, pending| which(pending)) {
            pending.reply.fail(failed);
        }
    }

    /// Removes requests whose caller has timed out or gone. Returns the numbers that the core can
    /// forget. This clock may be a little ahead of a caller's, so that it still listens.
    fn give_up(&mut self, now: u64) -> Vec<RequestNumber> {
        let over = |pending: &PendingProposal| pending.until < now || pending.reply.is_gone();
        let mut forgotten = Vec::new();
        for (number, pending) in self.proposals.extract_if(.., |_, pending| over(pending)) {
            pending.reply.fail(Failed::Unknown);
            forgotten.push(number);
        }
        let over = |reader: &PendingRead| reader.until < now || reader.serve.is_abandoned();
        for (number, reader) in self.reads.extract_if(.., |_, reader| over(reader)) {
            reader.serve.serve(Err(Failed::Refused));
            forgotten.push(number);
        }
        for (_, reader) in self.confirmed.extract_if(.., |_, reader| over(reader)) {
            reader.serve.serve(Err(Failed::Refused));
        }
        forgotten
    }

    /// Whether a caller waits for a proposal.
    pub(super) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }
}

impl Driver {
    pub(super) fn on_request(&mut self, request: DriverRequest) -> Result<(), Stop> {
        let full = self.is_full_of_callers();
        match request {
            DriverRequest::Propose(proposal) if full => {
                proposal.reply.fail(Failed::Busy);
            }
            // An entry that can't be written here can't be applied here either.
            DriverRequest::Propose(proposal) if self.health.is_full() => {
                proposal.reply.fail(Failed::DiskFull);
            }
            // This member would be gone before it could answer, or would never apply the entry.
            DriverRequest::Propose(proposal)
                if self.shutdown.is_some() || self.raft.has_diverged() =>
            {
                proposal.reply.fail(Failed::Refused);
            }
            DriverRequest::Propose(proposal) => self.batching.proposals.push(proposal),
            DriverRequest::Read { serve, .. } if full => serve.serve(Err(Failed::Busy)),
            DriverRequest::Read { confirm, until, serve } => {
                bug!(ReadAtTheOwnCommit => self.applying.read(serve); return Ok(()));
                let number = self.waiting.number();
                self.waiting.reads.insert(number, PendingRead { until, serve });
                self.raft.handle(match confirm {
                    Confirm::ByRound => Event::Read { number },
                    Confirm::ByLease => Event::ReadByLease { number, now: self.edges.clock.now() },
                });
            }
            DriverRequest::ReadLocal { serve, .. } if full => serve.serve(Err(Failed::Busy)),
            DriverRequest::ReadLocal { from, until, serve } => {
                let from = from.max(self.applying.recalled);
                if from > self.applying.sent {
                    let number = self.waiting.number();
                    self.waiting.confirmed.insert((from, number), PendingRead { until, serve });
                } else {
                    self.applying.read(serve);
                }
            }
            DriverRequest::Watch(watcher) => self.applying.watch(watcher),
            DriverRequest::ChangeSecrets { ring, reply } => {
                // A caller that no longer listens can see it in the status.
                let _ = reply.send(self.change_secrets(ring));
            }
            DriverRequest::Call { to, call, until, reply } => {
                self.call(to, call, until, RpcCaller::Member(reply));
            }
            DriverRequest::ServeCalls(service) => self.serve_calls(service),
            DriverRequest::AnswerCall(id, answer) => self.answer_served(id, answer),
            DriverRequest::Members { reply } => {
                let _ = reply.send(self.members());
            }
            DriverRequest::Committed { reply } => {
                let (index, members) = self.raft.configuration_at(self.raft.glance().committed);
                let _ = reply.send((self.me, index, members.clone()));
            }
            DriverRequest::Introduce { from, key, credential, reply } => {
                let _ = reply.send(self.on_introduction(from, key, &credential));
            }
            DriverRequest::Membership { request, until, reply } => {
                self.ask_leader(request, until, reply);
            }
            DriverRequest::Copy { reply } => self.copy(reply)?,
            DriverRequest::Shutdown => self.begin_shutdown(Stop::Shutdown),
        }
        Ok(())
    }

    /// Gives these proposals to the core. Their envelopes share one allocation.
    pub(super) fn propose(&mut self, proposals: Vec<Proposal>) {
        self.waiting.proposals_seen += proposals.len() as u64;
        if self.raft.leader().is_none() {
            // The core would refuse them too, but only after they were copied. Their callers try
            // again and again.
            return proposals.into_iter().for_each(|it| it.reply.fail(Failed::Refused));
        }
        let (now, instant) = (self.read_clock(), Instant::now());
        let term = self.raft.glance().term;
        let bytes = |proposal: &Proposal| Envelope::bytes_max(&proposal.once, &proposal.command.0);
        let mut buffer = BytesMut::with_capacity(proposals.iter().map(bytes).sum());
        for Proposal { command, once, deadline, reply } in proposals {
            let number = self.waiting.number();
            let repeats = if once.is_repeatable() { Repeats::Safely } else { Repeats::Never };
            let until = now.saturating_add(millis(deadline.saturating_duration_since(instant)));
            let pending = PendingProposal { until, term, index: None, repeats, reply };
            self.waiting.proposals.insert(number, pending);
            Envelope { boot: self.boot, number, once, body: &command.0 }.put(&mut buffer);
            self.raft.handle(Event::Propose { number, data: buffer.split().freeze() });
        }
    }

    /// The core says what has become of a proposal.
    pub(super) fn on_fate(&mut self, number: RequestNumber, fate: Fate) {
        let Some(pending) = self.waiting.proposals.get_mut(&number) else { return };
        match fate {
            Fate::Appended(id) => pending.index = Some(id.index),
            Fate::Refused => self.waiting.fail(number, Failed::Refused),
            // A proposal that takes effect only once can be repeated at once. Others may still be
            // applied, so their callers wait.
            Fate::Unknown if pending.repeats == Repeats::Safely => {
                self.waiting.fail(number, Failed::Unknown);
            }
            Fate::Unknown => {}
        }
    }

    /// A read may be served once `index` is applied, or was refused.
    pub(super) fn on_read_index(&mut self, number: RequestNumber, index: Option<Index>) {
        let Some(reader) = self.waiting.reads.remove(&number) else { return };
        match index {
            None => reader.serve.serve(Err(Failed::Refused)),
            Some(index) if index <= self.applying.sent => self.applying.read(reader.serve),
            Some(index) => {
                self.waiting.confirmed.insert((index, number), reader);
            }
        }
    }

    /// Serves the reads whose index was sent to the state's task: it serves them after that entry.
    pub(super) fn serve_reads(&mut self) {
        while let Some(first) = self.waiting.confirmed.first_entry()
            && first.key().0 <= self.applying.sent
        {
            self.applying.read(first.remove().serve);
        }
    }

    /// Whether `waiting_requests_max` callers wait. If so, those that have gone are removed first,
    /// at most once a tick.
    fn is_full_of_callers(&mut self) -> bool {
        let max = self.config.waiting_requests_max;
        let others = self.batching.proposals.len() + self.applying.callers();
        if self.waiting.count() + others >= max && self.waiting.cleared != self.ticks {
            self.waiting.cleared = self.ticks;
            self.forget_abandoned(self.edges.clock.now());
        }
        self.waiting.count() + others >= max
    }

    /// Forgets requests whose caller has timed out or gone.
    pub(super) fn forget_abandoned(&mut self, now: u64) {
        for number in self.waiting.give_up(now) {
            self.raft.handle(Event::Forget { number });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::reading::Reading;
    use crate::state::answer::Answered;
    use crate::state::store::Store;
    use tokio::sync::oneshot;

    type Answer = oneshot::Receiver<Result<Answered<crate::state::store::Reply>, Failed>>;

    fn waits(waiting: &mut Waiting, term: u64) -> (RequestNumber, Answer) {
        let (reply, answer) = oneshot::channel();
        let number = waiting.number();
        let (term, repeats) = (Term(term), Repeats::Never);
        let pending =
            PendingProposal { until: u64::MAX, term, index: None, repeats, reply: Box::new(reply) };
        waiting.proposals.insert(number, pending);
        (number, answer)
    }

    #[test]
    fn proposals_of_earlier_terms_are_refused_once_a_later_term_commits() {
        let mut waiting = Waiting::default();
        let (_, mut old) = waits(&mut waiting, 2);
        let (_, mut new) = waits(&mut waiting, 3);
        waiting.outlived(Term(3));
        assert_eq!(old.try_recv().unwrap().unwrap_err(), Failed::Refused);
        assert!(new.try_recv().is_err(), "it may still be appended in this term");
    }

    #[test]
    fn a_caller_that_timed_out_by_the_members_clock_is_told_so() {
        let mut waiting = Waiting::default();
        let (late, mut answer) = waits(&mut waiting, 2);
        let (_, mut patient) = waits(&mut waiting, 2);
        let (gone, _) = waits(&mut waiting, 2);
        waiting.proposals.get_mut(&late).unwrap().until = 5;
        assert_eq!(waiting.give_up(5), [gone]);
        assert_eq!(waiting.give_up(6), [late]);
        assert_eq!(answer.try_recv().unwrap().unwrap_err(), Failed::Unknown);
        assert!(patient.try_recv().is_err());
        let (_seen, reading) = Reading::new(|_: &Store| ());
        let (serve, mut refused) = reading.serve();
        waiting.confirmed.insert((Index(9), late), PendingRead { until: 5, serve });
        waiting.give_up(6);
        assert_eq!(refused.try_recv(), Ok(Failed::Refused));
    }

    #[test]
    fn proposals_that_a_snapshot_may_cover_are_unknown() {
        let mut waiting = Waiting::default();
        let (within, mut placed_within) = waits(&mut waiting, 2);
        let (behind, mut placed_behind) = waits(&mut waiting, 2);
        let (_, mut anywhere) = waits(&mut waiting, 2);
        let (_, mut later) = waits(&mut waiting, 3);
        for (number, index) in [(within, 5), (behind, 6)] {
            waiting.proposals.get_mut(&number).unwrap().index = Some(Index(index));
        }
        waiting.skipped(EntryId { term: Term(2), index: Index(5) });
        assert_eq!(placed_within.try_recv().unwrap().unwrap_err(), Failed::Unknown);
        assert_eq!(anywhere.try_recv().unwrap().unwrap_err(), Failed::Unknown);
        assert!(placed_behind.try_recv().is_err());
        assert!(later.try_recv().is_err());
    }
}
