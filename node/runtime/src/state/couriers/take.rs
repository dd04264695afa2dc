//! Taking a bundle, one piece for each entry of the log. The first piece decides whether the bundle
//! fits. Keys are staged, and switched at one index. Answers and requests follow.
//!
//! How far a bundle has come is part of the state, so any piece may be proposed twice, and a take
//! that was interrupted can go on through any member.

use super::held::{Imported, Staged};
use super::limits::{ANSWERS_KEPT, Limit};
use super::piece::{Delivery, Manifest, NewOrigin, Origin, Piece, Receipt};
use super::queue::Queue;
use super::refusal::Refusal;
use super::terms::Terms;
use super::{Cargo, Courier, Couriers};
use crate::state::table::size;
use crate::state::tree::Tree;
use holm_raft_core::bug;
use serde::{Deserialize, Serialize};

/// No correct sender reaches this revision or number, and sums of lower ones don't overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// How far a bundle is taken, and what it has brought.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Taken {
    /// The name of its courier.
    pub name: String,
    /// The number of the piece that is needed next; `None` if no more is.
    pub next: Option<u64>,
    /// Whether it has replaced the keys of another origin.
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

impl<V: Cargo, Q: Cargo, A: Cargo> Couriers<V, Q, A> {
    pub(super) fn take(
        &mut self,
        epoch: u64,
        delivery: Delivery<V, Q, A>,
        mut serve: impl FnMut(&Terms, Q) -> Result<A, A>,
    ) -> Result<Taken, Refusal> {
        let Delivery { from, bundle, number, new_origin, piece } = delivery;
        let name = self.name_of(from)?;
        let courier = self.by_name.get_mut(&name).expect("it was just found");
        if let Piece::Begin(manifest) = &piece {
            courier.admit(&name, manifest, new_origin)?;
        }
        let begun = courier.taking.as_ref().filter(|taking| taking.bundle == bundle);
        let (mut taking, piece) = match (begun.map(|taking| (taking.taken.next, taking)), piece) {
            (None | Some((None, _)), Piece::Begin(manifest)) => {
                return Ok(courier.begin(name, epoch, bundle, *manifest));
            }
            (Some((next, taking)), _) if next.is_none_or(|next| number < next) => {
                return Ok(taking.taken.clone());
            }
            // A refusal from here on ends the bundle, and frees what was staged.
            (Some((next, _)), piece) if next == Some(number) => {
                (courier.taking.take().expect("it was begun"), piece)
            }
            _ => return Err(Refusal::Interrupted),
        };
        taking.taken.next = Some(number + 1);
        match (piece, taking.is_switched) {
            (Piece::Keys(keys), false) => {
                if let Some(staged) = &mut taking.staged {
                    keys.into_iter().try_for_each(|key| staged.add(&taking.manifest, key))?;
                    bug!(CourierSwitchesEarly => courier.held.keys = staged.held.keys.clone());
                }
            }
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
                courier.serve(requests, &mut self.served, &mut serve, &mut taking.taken)?;
            }
            (Piece::End, true) => taking.taken.next = None,
            _ => return Err(Refusal::malformed("a piece out of place")),
        }
        Ok(courier.taking.insert(taking).taken.clone())
    }
}

impl<V: Cargo, Q: Cargo, A: Cargo> Courier<V, Q, A> {
    /// Checks that a bundle fits what is held.
    fn admit(&self, name: &str, manifest: &Manifest, mut new: NewOrigin) -> Result<(), Refusal> {
        let (name, since) = (name.to_owned(), manifest.since);
        let is_known = self.held.origin == Some(manifest.origin);
        let mut held = if is_known { self.held.keys.revision() } else { 0 };
        bug!(CourierResetsUnasked => new = NewOrigin::Reset);
        bug!(CourierIgnoresGap => held = since);
        if manifest.revision.max(manifest.answered).max(manifest.requests) > NUMBER_MAX {
            Err(Refusal::malformed("a number that is too high"))
        } else if self.retired.contains_key(&manifest.origin) {
            Err(Refusal::OldOrigin { name })
        } else if manifest.one_way != self.terms.one_way {
            Err(Refusal::OtherWay { name })
        } else if !is_known && self.held.origin.is_some() && new == NewOrigin::Refuse {
            Err(Refusal::OtherOrigin { name })
        } else if since > held {
            Err(Refusal::Gap { name, since, held })
        } else {
            Ok(())
        }
    }

    fn begin(&mut self, name: String, epoch: u64, bundle: u64, manifest: Manifest) -> Taken {
        let staged = if self.held.origin == Some(manifest.origin) {
            let mut is_newer = manifest.revision > self.held.keys.revision();
            bug!(CourierGoesBack => is_newer = true);
            is_newer.then(|| Staged::new(self.held.clone()))
        } else {
            Some(Staged::new(Imported::new(0)))
        };
        let has_requests = manifest.answered + manifest.requests > self.unconfirmed.last();
        let receipt = self.receipt(epoch, &manifest);
        let mut has_answers = receipt.is_some_and(|receipt| receipt.served > self.open.dropped());
        bug!(CourierSkipsAnswers => has_answers = false);
        if staged.is_none() && !has_requests && !has_answers {
            self.confirm(epoch, &manifest);
            return Taken { name, ..Taken::default() };
        }
        let taken = Taken { name, next: Some(1), ..Taken::default() };
        let taking = Taking { bundle, manifest, staged, is_switched: false, taken };
        self.taking.insert(taking).taken.clone()
    }

    /// Lets readers see the staged keys. Those of a new origin get this generation.
    fn switch(&mut self, taking: &mut Taking<V>, generation: u64) -> Result<(), Refusal> {
        taking.is_switched = true;
        let Some(mut staged) = taking.staged.take() else { return Ok(()) };
        staged.finish(&taking.manifest)?;
        taking.taken.keys = staged.changed;
        let before = std::mem::replace(&mut self.held, staged.held).origin;
        if before != self.held.origin {
            self.held.generation = generation;
        }
        if let Some(before) = before.filter(|before| *before != taking.manifest.origin) {
            // The other side may have lost what it had confirmed, and may use numbers again.
            self.retired.insert(before, ());
            self.base = self.base.filter(|_| self.terms.one_way);
            self.unconfirmed = Queue::default();
            taking.taken.reset = true;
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
        served: &mut Tree<Origin, u64>,
        serve: &mut impl FnMut(&Terms, Q) -> Result<A, A>,
        taken: &mut Taken,
    ) -> Result<(), Refusal> {
        for (number, (origin, request)) in requests {
            if number <= self.unconfirmed.last() {
                bug!(CourierServesTwice => _ = serve(&self.terms, request));
                continue;
            }
            if number != self.unconfirmed.last() + 1 {
                return Err(Refusal::malformed("requests out of order"));
            }
            Limit::Requests.check(self.unconfirmed.len() + 1)?;
            // The answer must fit, and its size is known only when it is too late.
            Limit::AnswerBytes.check(self.unconfirmed.bytes() + Limit::ItemBytes.max())?;
            let mut last = served.get(&origin).copied();
            bug!(CourierForgetsServed => last = None);
            Limit::Origins.check(served.len() as u64 + u64::from(last.is_none()))?;
            let answer = (last < Some(number)).then(|| {
                served.insert(origin, number);
                let result = serve(&self.terms, request);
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
