//! `Served`: the deduplication record for requests from remote clusters. The record survives resets
//! and the removal of couriers, so that no bundle can apply a request twice.

use super::chunk::Origin;
use super::error::CourierError;
use super::limits::{Limit, REQUEST_IDS_KEPT};
use super::queue::Queue;
use holm_raft_core::bug;
use holm_state::collections::tree::Tree;
use holm_transport::PublicKey;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Served {
    /// For each origin, the highest number among its served requests.
    pub(super) highest: Tree<Origin, u64>,
    /// `None` in the released [`Format`](crate::legacy::Format).
    pub(super) details: Option<Details>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Details {
    /// The number of origins that each sender has added.
    origins: Tree<PublicKey, u64>,
    /// The latest served requests that have an id.
    requests: Tree<RequestIdentity, ()>,
    /// The entries of `requests`, in the order in which they were served.
    order: Queue<RequestIdentity>,
    /// For each origin, a number above which `requests` contains every served request.
    complete_after: Tree<Origin, u64>,
}

/// A request's origin, number and id.
type RequestIdentity = (Origin, u64, u64);

impl Served {
    /// Records a remote cluster's request as served, unless the request may have been served
    /// before. Returns whether the caller should serve the request.
    ///
    /// Requests are numbered consecutively within an `origin`, so a number up to the highest served
    /// one normally marks a duplicate. But a sender that was rolled back reuses numbers, so such a
    /// request is still served if its random `id` is known to be new.
    pub(super) fn insert(
        &mut self,
        sender: PublicKey,
        origin: Origin,
        number: u64,
        id: Option<u64>,
    ) -> Result<bool, CourierError> {
        let highest = self.highest_of(origin);
        if highest.is_none() {
            self.count_origin(sender)?;
        }

        if highest >= Some(number) && !id.is_some_and(|id| self.is_new_id(origin, number, id)) {
            return Ok(false);
        }

        let highest = highest.unwrap_or(0);
        self.highest.insert(origin, highest.max(number));
        match (&mut self.details, id) {
            (Some(details), Some(id)) => details.insert(origin, number, id, highest),
            // A request without an id leaves a gap in the record of ids, so the record is no longer
            // complete.
            (Some(details), None) => {
                details.complete_after.remove(&origin);
            }
            (None, _) => {}
        }
        Ok(true)
    }

    /// Returns the highest number among the requests from `origin` that were served.
    fn highest_of(&self, origin: Origin) -> Option<u64> {
        bug!(CourierForgetsServed => return None);
        self.highest.get(&origin).copied()
    }

    /// Returns whether the request with this random `id` has certainly not been served. Ids are on
    /// record only for numbers above `complete_after`, so an older request may be a duplicate.
    fn is_new_id(&self, origin: Origin, number: u64, id: u64) -> bool {
        bug!(CourierIgnoresRequestIds => return false);
        let Some(details) = &self.details else { return false };
        details.complete_after.get(&origin).is_some_and(|after| number > *after)
            && !details.requests.contains_key(&(origin, number, id))
    }

    /// Counts a new origin (history id) of the remote cluster `sender` against [`Limit::Origins`],
    /// because origins are never forgotten. In the state of Holm 0.1.1, which has no `details`, the
    /// limit applies to all senders together.
    fn count_origin(&mut self, sender: PublicKey) -> Result<(), CourierError> {
        let Some(Details { origins, .. }) = &mut self.details else {
            return Limit::Origins.check(self.highest.len() as u64 + 1);
        };

        let count = origins.get(&sender).unwrap_or(&0) + 1;
        Limit::Origins.check(count)?;
        origins.insert(sender, count);
        Ok(())
    }
}

impl Details {
    /// Records a served request as (origin, number, id), and evicts the oldest record beyond
    /// [`REQUEST_IDS_KEPT`]. Maintains `complete_after`, the number per origin above which every
    /// served request is on record. That number starts at `highest`, the highest number previously
    /// served for the origin.
    fn insert(&mut self, origin: Origin, number: u64, id: u64, highest: u64) {
        if !self.complete_after.contains_key(&origin) {
            self.complete_after.insert(origin, highest);
        }

        let request = (origin, number, id);
        self.requests.insert(request, ());
        self.order.push(request);

        if self.order.len() > REQUEST_IDS_KEPT {
            let first = self.order.dropped() + 1;
            let oldest = *self.order.get(first).expect("the queue is not empty");
            self.order.drop_through(first);
            self.requests.remove(&oldest);

            // The evicted request is no longer on record, so the record is complete only above its
            // number.
            let (evicted_origin, evicted_number, _) = oldest;
            if let Some(after) = self.complete_after.get_mut(&evicted_origin) {
                *after = evicted_number.max(*after);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENDER: PublicKey = PublicKey([1; 32]);
    const ORIGIN: Origin = Origin { nonce: 1, epoch: 0 };

    fn served() -> Served {
        Served { details: Some(Details::default()), ..Served::default() }
    }

    #[test]
    fn origin_limit_applies_per_sender() {
        let mut served = served();
        served.details.as_mut().unwrap().origins.insert(SENDER, Limit::Origins.max() - 1);
        let other = Origin { nonce: 2, epoch: 0 };
        assert_eq!(served.insert(SENDER, ORIGIN, 1, None), Ok(true));
        let error = CourierError::Limit { limit: Limit::Origins, needed: Limit::Origins.max() + 1 };
        assert_eq!(served.insert(SENDER, other, 1, None), Err(error));
        assert_eq!(served.insert(SENDER, ORIGIN, 2, None), Ok(true));
        assert_eq!(served.insert(PublicKey([2; 32]), other, 1, None), Ok(true));
    }

    #[test]
    fn reused_number_needs_new_id() {
        let mut served = served();
        let mut insert = |number, id| served.insert(SENDER, ORIGIN, number, id).unwrap();
        assert!(insert(1, None) && insert(2, Some(7)));
        assert!(!insert(1, Some(8)), "request 1 was served without an id");
        assert!(!insert(2, Some(7)) && !insert(2, None));
        assert!(insert(2, Some(8)) && !insert(2, Some(8)));
        assert!((3..3 + REQUEST_IDS_KEPT).all(|number| insert(number, Some(7))));
        assert!(!insert(2, Some(7)), "its id is no longer remembered");
        assert!(insert(3, Some(8)));
    }
}
