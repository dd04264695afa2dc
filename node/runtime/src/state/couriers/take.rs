//! Taking a bundle, one piece for each entry of the log. The first piece decides whether the bundle
//! fits. Keys are staged, and switched at one index. Answers and requests follow.
//!
//! How far a bundle has come is part of the state, so any piece may be proposed twice, and a take
//! that was interrupted can go on through any member.

use super::admit::{Admission, Arrival, Checks};
use super::held::{Imported, Staged};
use super::history::{Basis, Chain, History, Seen};
use super::limits::{ANSWERS_KEPT, Limit};
use super::lineage::Ancestry;
use super::piece::{Delivery, Given, Manifest, Origin, Piece, Receipt};
use super::queue::Queue;
use super::refusal::Refusal;
use super::served::Served;
use super::terms::Terms;
use super::{Cargo, Courier, Couriers};
use crate::state::table::size;
use holm_raft_core::bug;
use serde::{Deserialize, Serialize};

/// How far a bundle is taken, and what it has brought.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Taken {
    /// The name of its courier.
    pub name: String,
    /// The number of the piece that is needed next; `None` if no more is.
    pub next: Option<u64>,
    /// Whether it has replaced the keys of another origin or history.
    pub reset: bool,
    /// How many held keys it has written or removed.
    pub keys: u64,
    /// How many of its requests took effect.
    pub requests: u64,
    /// How many were refused.
    pub refused: u64,
    /// How many of its answers were new.
    pub answers: u64,
}

/// A bundle that was begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Cargo")]
pub(super) struct Taking<V> {
    bundle: u64,
    manifest: Manifest,
    /// `None` after the switch, or if the bundle's keys are not newer than the held ones.
    staged: Option<Staged<V>>,
    is_switched: bool,
    taken: Taken,
}

/// What the pieces of a bundle are checked against, if `Step::TakeChecked` has begun it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Verification {
    pub(super) history: Option<History>,
    pub(super) ancestry: Ancestry,
    /// What the sender held when it packed the bundle. It stands in for requests without an id.
    pub(super) seen: Seen,
    /// For a whole bundle that checkpoints can't verify, whose keys are compared with the held
    /// ones instead: whether a difference leads to a reset or to a refusal.
    pub(super) on_difference: Option<Result<(), Refusal>>,
    /// Whether the switch is a reset within the held origin.
    pub(super) is_fork: bool,
}

/// The state machine that has the couriers.
pub(super) struct Host<'a, V, Q, A> {
    /// The revision of its own keys.
    pub(super) revision: u64,
    pub(super) is_equal: fn(&V, &V) -> bool,
    pub(super) serve: &'a mut dyn FnMut(&Terms, Q, Basis) -> Result<A, A>,
}

impl Verification {
    /// Handles a difference between the held keys and a whole bundle of the same origin.
    fn found_difference(&mut self) -> Result<(), Refusal> {
        self.is_fork |= self.on_difference.clone().transpose()?.is_some();
        Ok(())
    }
}

impl<V: Cargo, Q: Cargo, A: Cargo> Couriers<V, Q, A> {
    pub(super) fn take(
        &mut self,
        epoch: u64,
        delivery: Delivery<V, Q, A>,
        checks: Option<Checks>,
        mut host: Host<V, Q, A>,
    ) -> Result<Taken, Refusal> {
        let Delivery { from, bundle, number, new_origin, piece } = delivery;
        let name = self.name_of(from)?;
        let courier = self.by_name.get_mut(&name).expect("it was just found");
        let begun = courier.taking.as_ref().filter(|taking| taking.bundle == bundle);
        let begun = begun.map(|taking| taking.taken.clone());
        if let Piece::Begin(manifest) = &piece {
            let arrival = Arrival { name: &name, manifest, new_origin, checks: checks.as_ref() };
            let admission = courier.admit(&arrival)?;
            if begun.as_ref().is_none_or(|taken| taken.next.is_none()) {
                return Ok(courier.begin(&arrival, admission, bundle, (epoch, host.revision)));
            }
        }
        let mut taking = match begun {
            Some(taken) if taken.next.is_none_or(|next| number < next) => return Ok(taken),
            // A refusal from here on ends the bundle, and frees what was staged.
            Some(taken) if taken.next == Some(number) => {
                courier.taking.take().expect("it was begun")
            }
            _ => return Err(Refusal::Interrupted),
        };
        taking.taken.next = Some(number + 1);
        match (piece, taking.is_switched) {
            (Piece::Keys(keys), false) => courier.stage(keys, &mut taking, host.is_equal)?,
            (Piece::Switch, false) => {
                self.changes += 1;
                courier.switch(&mut taking, self.changes)?;
                courier.confirm(epoch, &taking.manifest);
            }
            (Piece::Answers(answers), true) => {
                if courier.receipt(epoch, &taking.manifest).is_some() {
                    taking.taken.answers += courier.keep_answers(answers);
                }
            }
            (Piece::Requests(requests), true) if !courier.terms.one_way => {
                courier.serve(requests, epoch, &mut self.served, &mut host, &mut taking.taken)?;
            }
            (Piece::End, true) => taking.taken.next = None,
            _ => return Err(Refusal::malformed("a piece out of place")),
        }
        Ok(courier.taking.insert(taking).taken.clone())
    }
}

impl<V: Cargo, Q: Cargo, A: Cargo> Courier<V, Q, A> {
    fn begin(
        &mut self,
        arrival: &Arrival,
        admission: Admission,
        bundle: u64,
        (epoch, revision): (u64, u64),
    ) -> Taken {
        let (name, mut manifest) = (arrival.name.to_owned(), arrival.manifest.clone());
        let verification = self.verification(arrival, admission);
        if let Some(verification) = &verification {
            self.verify_receipt(&mut manifest, verification, bundle, (epoch, revision));
        }
        let staged = if admission == Admission::Continues {
            let mut is_newer = manifest.revision > self.held.keys.revision();
            bug!(CourierGoesBack => is_newer = true);
            let compares = verification.as_ref().is_some_and(|it| it.on_difference.is_some());
            (is_newer || compares).then(|| Staged::new(self.held.clone()))
        } else {
            Some(Staged::new(Imported::new(0)))
        };
        let has_requests = manifest.answered + manifest.requests > self.unconfirmed.last();
        let receipt = self.receipt(epoch, &manifest);
        let mut has_answers = receipt.is_some_and(|receipt| receipt.served > self.open.dropped());
        bug!(CourierSkipsAnswers => has_answers = false);
        if staged.is_none() && !has_requests && !has_answers {
            let verification = verification.filter(|it| it.ancestry != Ancestry::Ancestor);
            if let Some(history) = verification.and_then(|it| it.history) {
                self.lineage.hold(&history.checkpoints);
                // A bundle that is still staged was admitted against the previous checkpoint.
                self.taking.take_if(|taking| !taking.is_switched);
            }
            self.confirm(epoch, &manifest);
            return Taken { name, ..Taken::default() };
        }
        self.verification = verification;
        let taken = Taken { name, next: Some(1), ..Taken::default() };
        let taking = Taking { bundle, manifest, staged, is_switched: false, taken };
        self.taking.insert(taking).taken.clone()
    }

    /// Removes a receipt that confirms a state that this side has lost in a rollback. Its revision
    /// and the bundle's answers belong to other keys and requests than those known here.
    fn verify_receipt(
        &mut self,
        manifest: &mut Manifest,
        verification: &Verification,
        bundle: u64,
        (epoch, revision): (u64, u64),
    ) {
        let is_lost = match (self.receipt(epoch, manifest), verification.seen) {
            (None, _) => {
                manifest.receipt.is_some_and(|it| Some(it.origin) == self.lineage.abandoned)
            }
            (_, Seen::Checkpoint(checkpoint)) if !self.lineage.confirm(checkpoint) => true,
            (Some(receipt), _) => {
                let is_ahead = receipt.revision > revision || receipt.served > self.open.last();
                if is_ahead {
                    // The other side has no checkpoint that shows the fork, so a new origin must.
                    (self.lineage.abandoned, self.drawn) = (Some(receipt.origin), bundle);
                }
                is_ahead
            }
        };
        if verification.ancestry != Ancestry::Ancestor {
            self.lineage.is_rolled_back = is_lost;
        }
        if is_lost {
            manifest.receipt = None;
        }
    }

    fn stage(
        &mut self,
        keys: Vec<Given<V>>,
        taking: &mut Taking<V>,
        is_equal: fn(&V, &V) -> bool,
    ) -> Result<(), Refusal> {
        let Some(staged) = &mut taking.staged else { return Ok(()) };
        for key in keys {
            if let Some(verification) = &mut self.verification
                && verification.on_difference.is_some()
                && staged.repair(&key, is_equal)
            {
                verification.found_difference()?;
            }
            staged.add(&taking.manifest, key)?;
        }
        bug!(CourierSwitchesEarly => self.held.keys = staged.held.keys.clone());
        Ok(())
    }

    /// Lets readers see the staged keys. Those of a new origin or history get this generation.
    fn switch(&mut self, taking: &mut Taking<V>, generation: u64) -> Result<(), Refusal> {
        taking.is_switched = true;
        if let Some(mut staged) = taking.staged.take() {
            staged.finish(&taking.manifest)?;
            if let Some(verification) = &mut self.verification
                && staged.changed > 0
                && taking.manifest.revision == self.held.keys.revision()
            {
                verification.found_difference()?;
            }
            taking.taken.keys = staged.changed;
            let before = std::mem::replace(&mut self.held, staged.held).origin;
            let is_fork = self.verification.as_ref().is_some_and(|it| it.is_fork);
            if is_fork || before != self.held.origin {
                self.held.generation = generation;
                taking.taken.reset = before.is_some();
            }
            if let Some(before) = before.filter(|before| *before != taking.manifest.origin) {
                self.retired.insert(before, ());
                self.retired.remove(&taking.manifest.origin);
            }
        }
        if taking.taken.reset {
            // The other side may have lost what it had confirmed, and may use numbers again.
            self.base = self.base.filter(|_| self.terms.one_way);
            self.unconfirmed = Queue::default();
        }
        match self.verification.as_ref().and_then(|it| it.history.as_ref()) {
            Some(history) => self.lineage.hold(&history.checkpoints),
            None if taking.taken.reset => self.lineage.hold(&Chain { after: 0, ids: Vec::new() }),
            None => {}
        }
        Ok(())
    }

    /// The bundle's receipt, unless it is for another origin of this side.
    fn receipt(&self, epoch: u64, manifest: &Manifest) -> Option<Receipt> {
        manifest.receipt.filter(|receipt| receipt.origin == self.origin(epoch))
    }

    /// Notes what the other side has got. An old bundle takes nothing back.
    fn confirm(&mut self, epoch: u64, manifest: &Manifest) {
        if let Some(receipt) = self.receipt(epoch, manifest) {
            self.base = Some((receipt.origin, receipt.revision.max(self.base(epoch))));
        }
        self.unconfirmed.drop_through(manifest.answered);
        if manifest.revision == self.held.keys.revision() {
            self.held.packed_at_ms = self.held.packed_at_ms.max(manifest.packed_at_ms);
        }
    }

    /// Closes open requests, and returns how many.
    fn keep_answers(&mut self, answers: Vec<(u64, Option<A>)>) -> u64 {
        let before = self.open.dropped();
        for (number, answer) in answers {
            if number == self.open.dropped() + 1 && self.open.len() > 0 {
                self.open.drop_through(number);
                self.lineage.requests.remove(&number);
                self.answers.push(answer);
            }
        }
        while self.answers.len() > ANSWERS_KEPT || self.answers.bytes() > Limit::AnswerBytes.max() {
            self.answers.drop_through(self.answers.dropped() + 1);
        }
        self.open.dropped() - before
    }

    /// Serves the requests that are new, and counts them.
    fn serve(
        &mut self,
        requests: Vec<(u64, (Origin, Q))>,
        epoch: u64,
        served: &mut Served,
        host: &mut Host<V, Q, A>,
        taken: &mut Taken,
    ) -> Result<(), Refusal> {
        for (number, (origin, request)) in requests {
            let verification = self.verification.as_ref();
            let info = verification.and_then(|it| it.history.as_ref()?.requests.get(&number));
            let seen = info.map(|it| it.seen).or(verification.map(|it| it.seen));
            let basis = self.lineage.basis(seen.unwrap_or(Seen::Nothing), epoch, host.revision);
            if number <= self.unconfirmed.last() {
                bug!(CourierServesTwice => _ = (host.serve)(&self.terms, request, basis));
                continue;
            }
            if number != self.unconfirmed.last() + 1 {
                return Err(Refusal::malformed("requests out of order"));
            }
            Limit::Requests.check(self.unconfirmed.len() + 1)?;
            // The answer must fit, and its size is known only when it is too late.
            Limit::AnswerBytes.check(self.unconfirmed.bytes() + Limit::ItemBytes.max())?;
            let is_new = served.insert(self.terms.key, (origin, number, info.map(|it| it.id)))?;
            let answer = is_new.then(|| {
                let result = (host.serve)(&self.terms, request, basis);
                taken.requests += u64::from(result.is_ok());
                taken.refused += u64::from(result.is_err());
                result.unwrap_or_else(|refusal| refusal)
            });
            let fits = |answer: &A| size(answer) as u64 <= Limit::ItemBytes.max();
            self.unconfirmed.push(answer.filter(fits));
        }
        Ok(())
    }
}
