//! Decides from the first piece of a bundle whether it continues the held keys, replaces them in a
//! reset, or is refused.

use super::history::{History, Seen};
use super::limits::CHECKPOINTS_KEPT;
use super::lineage::Ancestry;
use super::piece::{Manifest, NewOrigin};
use super::refusal::Refusal;
use super::take::Verification;
use super::{Cargo, Courier};
use holm_raft_core::bug;

/// No correct sender reaches this revision or number, and sums of lower ones don't overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// The fields that [`Step::TakeChecked`](super::Step::TakeChecked) adds to a delivery.
pub(super) struct Checks {
    pub(super) history: Option<History>,
    pub(super) force: bool,
}

/// What an admitted bundle does to the held keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Continues,
    Replaces,
}

/// The first piece of a bundle, and what the operator allows.
pub(super) struct Arrival<'a> {
    pub(super) name: &'a str,
    pub(super) manifest: &'a Manifest,
    pub(super) new_origin: NewOrigin,
    /// `None` for [`Step::Take`](super::Step::Take), which behaves as in version 0.1.1.
    pub(super) checks: Option<&'a Checks>,
}

impl Arrival<'_> {
    fn history(&self) -> Option<&History> {
        self.checks?.history.as_ref()
    }

    fn is_malformed(&self) -> bool {
        let Manifest { revision, answered, requests, .. } = *self.manifest;
        let chain = self.history().map(|history| &history.checkpoints);
        revision.max(answered).max(requests) > NUMBER_MAX
            || chain.is_some_and(|chain| {
                chain.after > NUMBER_MAX || chain.ids.len() as u64 > CHECKPOINTS_KEPT
            })
    }
}

impl<V: Cargo, Q: Cargo, A: Cargo> Courier<V, Q, A> {
    /// Checks that a bundle fits what is held.
    pub(super) fn admit(&self, arrival: &Arrival) -> Result<Admission, Refusal> {
        let (name, manifest) = (arrival.name.to_owned(), arrival.manifest);
        if arrival.is_malformed() {
            return Err(Refusal::malformed("a number that is too high"));
        }
        let ancestry = self.lineage.ancestry(arrival.history(), &self.terms);
        let is_known = self.held.origin == Some(manifest.origin);
        let is_fork = is_known && arrival.checks.is_some() && self.is_fork(manifest, ancestry);
        let continues = is_known && !is_fork;
        let mut held = if continues { self.held.keys.revision() } else { 0 };
        bug!(CourierIgnoresGap => held = manifest.since);
        if !continues {
            self.check_order(arrival, ancestry)?;
        }
        if manifest.one_way != self.terms.one_way {
            return Err(Refusal::OtherWay { name });
        }
        if is_fork && (manifest.since > 0 || !allows_reset(arrival)) {
            return Err(Refusal::Forked { name });
        }
        if !is_known && self.held.origin.is_some() && !allows_reset(arrival) {
            return Err(Refusal::OtherOrigin { name });
        }
        if manifest.since > held {
            return Err(Refusal::Gap { name, since: manifest.since, held });
        }
        Ok(if continues { Admission::Continues } else { Admission::Replaces })
    }

    /// Whether a bundle of the held origin has another history than the held keys.
    fn is_fork(&self, manifest: &Manifest, ancestry: Ancestry) -> bool {
        match ancestry {
            Ancestry::Ancestor | Ancestry::Descendant => false,
            Ancestry::Replaced | Ancestry::DescendantOfReplaced | Ancestry::Diverged => true,
            Ancestry::Unknown => {
                manifest.packed_at_ms > self.held.packed_at_ms
                    && (manifest.revision < self.held.keys.revision()
                        || manifest.answered + manifest.requests < self.unconfirmed.last())
            }
        }
    }

    /// Refuses a bundle of another history that is older than the held keys, or may be. Checkpoints
    /// decide where they can. Two branches of a fork are ordered only by the sender's clock.
    fn check_order(&self, arrival: &Arrival, ancestry: Ancestry) -> Result<(), Refusal> {
        let (name, manifest) = (arrival.name.to_owned(), arrival.manifest);
        let is_retired = self.retired.contains_key(&manifest.origin);
        let Some(checks) = arrival.checks else {
            return if is_retired { Err(Refusal::OldOrigin { name }) } else { Ok(()) };
        };
        let is_earlier = manifest.packed_at_ms < self.held.packed_at_ms;
        bug!(CourierResetsToOlder => if !is_retired { return Ok(()) });
        match ancestry {
            Ancestry::Ancestor | Ancestry::Replaced => Err(Refusal::OldOrigin { name }),
            Ancestry::Descendant => Ok(()),
            _ if checks.force => Ok(()),
            Ancestry::Unknown if is_retired && manifest.packed_at_ms <= self.held.packed_at_ms => {
                Err(Refusal::OldOrigin { name })
            }
            Ancestry::DescendantOfReplaced => Err(Refusal::MaybeOlder { name }),
            _ if is_retired || is_earlier => Err(Refusal::MaybeOlder { name }),
            _ => Ok(()),
        }
    }

    /// What the later pieces of an admitted bundle are checked against.
    pub(super) fn verification(
        &self,
        arrival: &Arrival,
        admission: Admission,
    ) -> Option<Verification> {
        let (manifest, history) = (arrival.manifest, arrival.checks?.history.clone());
        let ancestry = self.lineage.ancestry(history.as_ref(), &self.terms);
        let compares = admission == Admission::Continues
            && ancestry == Ancestry::Unknown
            && manifest.since == 0
            && manifest.revision >= self.held.keys.revision();
        let on_difference = compares.then(|| {
            self.check_order(arrival, ancestry)?;
            let name = arrival.name.to_owned();
            if allows_reset(arrival) { Ok(()) } else { Err(Refusal::Forked { name }) }
        });
        let seen = match (history.as_ref().and_then(|it| it.received), manifest.receipt) {
            (Some(checkpoint), _) => Seen::Checkpoint(checkpoint),
            (None, Some(receipt)) => Seen::Revision(receipt.origin, receipt.revision),
            (None, None) => Seen::Nothing,
        };
        let is_fork = admission == Admission::Replaces && self.held.origin == Some(manifest.origin);
        Some(Verification { history, ancestry, seen, on_difference, is_fork })
    }
}

fn allows_reset(arrival: &Arrival) -> bool {
    bug!(CourierResetsUnasked => return true);
    arrival.new_origin == NewOrigin::Reset
}
