//! Passes requests to the driver without waiting. Each function fails if too many requests are
//! queued, if the member has stopped, or if it is a witness and the request needs the data.

use crate::cluster::error::Error;
use crate::driver::requests::group::{GroupQueue, JoinError};
use crate::driver::{DriverRequest, Proposal, ReadMode};
use crate::handle::Handle;
use crate::state::reply::ReadAttempt;
use holm_raft_core::limit::Limit;
use holm_raft_core::{Index, bug};
use std::sync::Arc;

/// The queues in which a member's callers form groups.
#[cfg_attr(test, derive(Clone))]
pub(crate) struct GroupQueues {
    proposals: Arc<GroupQueue<Proposal>>,
    reads: Arc<GroupQueue<ReadAttempt>>,
    lease_reads: Arc<GroupQueue<ReadAttempt>>,
    local_reads: Arc<GroupQueue<ReadAttempt>>,
}

impl GroupQueues {
    pub(crate) fn new(inbox_requests_max: usize) -> Self {
        Self {
            proposals: GroupQueue::new(inbox_requests_max),
            reads: GroupQueue::new(inbox_requests_max),
            lease_reads: GroupQueue::new(inbox_requests_max),
            local_reads: GroupQueue::new(inbox_requests_max),
        }
    }
}

impl Handle {
    pub(crate) fn send_proposal(&self, proposal: Proposal) -> Result<(), Error> {
        self.require_data()?;
        self.enqueue(|| {
            self.groups.proposals.join(proposal, &self.requests, DriverRequest::Propose)
        })
    }

    pub(crate) fn send_read(&self, mode: ReadMode, read: ReadAttempt) -> Result<(), Error> {
        self.require_data()?;

        let queue = match mode {
            ReadMode::ReadIndex => &self.groups.reads,
            ReadMode::Lease => &self.groups.lease_reads,
            ReadMode::Local(Index(0)) => &self.groups.local_reads,
            // Callers rarely wait for the same index, so each is a group of its own.
            ReadMode::Local(_) => &GroupQueue::new(1),
        };
        self.enqueue(|| queue.join(read, &self.requests, |group| DriverRequest::Read(mode, group)))
    }

    /// Sends a request that is neither a proposal nor a read.
    pub(crate) fn send_request(&self, request: DriverRequest) -> Result<(), Error> {
        if let DriverRequest::Copy { .. } | DriverRequest::Membership { .. } = request {
            self.require_data()?;
        }
        self.enqueue(|| Ok(self.requests.try_send(request)?))
    }

    fn enqueue(&self, send: impl FnOnce() -> Result<(), JoinError>) -> Result<(), Error> {
        bug!(BusyWithoutCause => if self.random().is_multiple_of(200) {
            return Err(Error::Busy { limit: Limit::InboxRequests.name() });
        });
        bug!(StoppedWithoutCause => if self.random().is_multiple_of(200) {
            return Err(self.stopped_error());
        });

        send().map_err(|error| match error {
            JoinError::Full(limit) => Error::Busy { limit: limit.name() },
            JoinError::Stopped => self.stopped_error(),
        })
    }
}
