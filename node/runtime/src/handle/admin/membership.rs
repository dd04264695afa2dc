//! The membership API of a handle: `Node::members`, `Node::change_members` and `Node::transfer`.
//!
//! Any member forwards a membership change to the leader. If the leader's response is lost, the
//! handle repeats the request. The change still takes effect only once, because the request
//! includes the index of the configuration that the change applies to.

use crate::cluster::error::Error;
use crate::cluster::members::{
    Attempt, Change, ChangeOptions, LeaderRequest, LeaderResponse, Members, MembershipError,
    Refusal,
};
use crate::driver::DriverRequest;
use crate::handle::read::{Consistency, ReadOptions};
use crate::handle::{Deadline, Effect, Handle};
use holm_raft_core::{Index, bug};
use tokio::sync::oneshot;

impl Handle {
    /// Implements [`Node::members`](crate::Node::members).
    pub async fn members(&self) -> Result<Members, Error> {
        self.members_with(ReadOptions::default()).await
    }

    /// Implements [`Node::members_with`](crate::Node::members_with).
    pub async fn members_with(&self, options: ReadOptions) -> Result<Members, Error> {
        bug!(MembersSkipReadIndex => return self.members_local().await);
        if options.consistency != Consistency::Local {
            // After the read, this member has applied the read index and knows the configuration at
            // that index.
            self.read_barrier(options).await?;
        }
        self.members_local().await
    }

    /// Returns the members according to this member's latest configuration, which may be stale.
    pub async fn members_local(&self) -> Result<Members, Error> {
        let (reply, response) = oneshot::channel();
        self.send_request(DriverRequest::Members { reply })?;
        response.await.map_err(|_| self.stopped_error())
    }

    /// Implements [`Node::change_members`](crate::Node::change_members).
    pub async fn change_members(
        &self,
        change: Change,
        expect: Option<Index>,
    ) -> Result<Index, MembershipError> {
        bug!(ChangeReturnsEarly => return Ok(Index(self.members_local().await?.index)));
        self.change_members_with(change, ChangeOptions { expect, ..Default::default() }).await
    }

    /// Implements [`Node::change_members_with`](crate::Node::change_members_with).
    pub async fn change_members_with(
        &self,
        change: Change,
        mut options: ChangeOptions,
    ) -> Result<Index, MembershipError> {
        bug!(StaleChangeAccepted => options.expect = None);

        // Every request names the configuration that it changes, so a retry can't apply twice.
        let expect = match options.expect {
            Some(index) => index,
            None => Index(self.members_local().await?.index),
        };
        self.request_change(change, options, expect, Attempt::First).await
    }

    /// Sends a membership change to the leader, and retries until the change is committed, refused
    /// or timed out. `expect` is the log index of the configuration that the change applies to.
    /// `attempt` is `Retry` once an earlier request may have taken effect; the leader then checks
    /// whether the change was already made.
    pub(crate) async fn request_change(
        &self,
        change: Change,
        options: ChangeOptions,
        expect: Index,
        attempt: Attempt,
    ) -> Result<Index, MembershipError> {
        let deadline = Deadline::new(self.caller_timeout(options.timeout));
        let mut effect = Effect::None;
        let attempts =
            self.attempt_change(change, options, expect.0, attempt, &deadline, &mut effect);
        attempts.await.map_err(|error| match error {
            MembershipError::Failed(error) => deadline.final_error(effect, error).into(),
            MembershipError::Refused(refusal)
                if effect == Effect::None || applies_to_every_attempt(&refusal) =>
            {
                refusal.into()
            }
            // The success of an earlier attempt may be the very reason for this refusal.
            MembershipError::Refused(_) => deadline.unknown().into(),
        })
    }

    /// Makes the attempts of a membership change, and returns the result of the last one. Records
    /// in `effect` whether an earlier attempt may have taken effect. `expect` is the log index of
    /// the configuration to change, and `attempt` tells whether the caller has tried before.
    async fn attempt_change(
        &self,
        change: Change,
        options: ChangeOptions,
        mut expect: u64,
        mut attempt: Attempt,
        deadline: &Deadline,
        effect: &mut Effect,
    ) -> Result<Index, MembershipError> {
        let mut other_change_pending = false;
        loop {
            let change = change.clone();
            let allow = options.allow.clone();
            let request = LeaderRequest::Change { change, expect, allow, attempt };

            match self.call_leader(request, deadline).await? {
                LeaderResponse::Changed { index } => return Ok(Index(index)),
                // The configuration has changed, and its index is `now`. The caller did not require
                // a specific configuration, so retry with that index.
                LeaderResponse::Refused(Refusal::Moved { now })
                    if options.expect.is_none() && attempt == Attempt::First && now > expect =>
                {
                    expect = now;
                    continue;
                }
                // A change is in progress, perhaps that of an earlier attempt. Retry after a pause.
                LeaderResponse::Refused(Refusal::Pending)
                    if options.expect.is_none() || attempt == Attempt::Retry =>
                {
                    other_change_pending = true;
                }
                LeaderResponse::Refused(refusal) => return Err(refusal.into()),
                // The request had no effect, so it can be repeated.
                LeaderResponse::NotStarted => other_change_pending = false,
                // The change may have taken effect. `Transferring` is not a valid response to a
                // change, and is treated the same way.
                LeaderResponse::OutcomeUnknown | LeaderResponse::Transferring { .. } => {
                    attempt = Attempt::Retry;
                    *effect = Effect::Possible;
                }
            }

            if !self.pause_before_retry(deadline).await {
                return Err(match attempt {
                    Attempt::First if other_change_pending => Refusal::Pending.into(),
                    Attempt::First => deadline.unavailable().into(),
                    Attempt::Retry => deadline.unknown().into(),
                });
            }
        }
    }

    /// Implements [`Node::transfer`](crate::Node::transfer).
    pub async fn transfer(&self, to: Option<u64>) -> Result<u64, MembershipError> {
        let deadline = Deadline::new(self.default_timeout());
        loop {
            let old_leader = self.status().borrow().leader;
            match self.call_leader(LeaderRequest::Transfer { to }, &deadline).await? {
                LeaderResponse::Transferring { to, .. } => {
                    return self.await_new_leader(Some(to), None, &deadline).await;
                }
                LeaderResponse::Refused(refusal) => return Err(refusal.into()),
                LeaderResponse::NotStarted => {}
                // The transfer may have started. Do not repeat the request, because the next leader
                // would then transfer leadership as well.
                LeaderResponse::OutcomeUnknown | LeaderResponse::Changed { .. } => {
                    return self.await_new_leader(to, old_leader, &deadline).await;
                }
            }

            if !self.pause_before_retry(&deadline).await {
                return Err(deadline.unavailable().into());
            }
        }
    }

    /// Waits for a leadership transfer to finish, and returns the new leader's id. The transfer has
    /// finished when `to` is the leader or, if `to` is `None`, when the leader differs from
    /// `old_leader`.
    ///
    /// Fails after the transfer timeout. While no leader is known, an election may still succeed,
    /// so the wait then continues until `deadline`.
    async fn await_new_leader(
        &self,
        to: Option<u64>,
        old_leader: Option<u64>,
        deadline: &Deadline,
    ) -> Result<u64, MembershipError> {
        let waited = self.transfer_timeout();
        let transfer_deadline = Deadline::new(waited);
        loop {
            let leader = self.status().borrow().leader;
            bug!(TransferReturnsEarly => if let Some(leader) = leader { return Ok(leader) });
            let is_new_leader = |leader: &u64| match to {
                Some(to) => *leader == to,
                None => old_leader.is_some_and(|old_leader| *leader != old_leader),
            };
            if let Some(new_leader) = leader.filter(is_new_leader) {
                return Ok(new_leader);
            }

            if transfer_deadline.remaining().is_zero() && leader.is_some() {
                return Err(match to {
                    Some(to) => Refusal::NotTakenOver { to }.into(),
                    None => Error::Unknown { waited }.into(),
                });
            }

            if !self.pause_before_retry(deadline).await {
                return Err(deadline.unknown().into());
            }
        }
    }

    /// Sends one membership request to the leader. Returns `LeaderResponse::OutcomeUnknown` if the
    /// attempt times out.
    async fn call_leader(
        &self,
        request: LeaderRequest,
        deadline: &Deadline,
    ) -> Result<LeaderResponse, Error> {
        // The request is not a command, so the log can't refuse it after a revocation.
        if !self.confirm_client_token(deadline).await? {
            return Ok(LeaderResponse::NotStarted);
        }

        let (reply, response) = oneshot::channel();
        let attempt = self.attempt_within(deadline);
        self.send_request(DriverRequest::Membership {
            request,
            deadline: self.clock_deadline_ms(&attempt),
            reply,
        })?;

        match attempt.run(response).await {
            Some(Ok(response)) => Ok(response),
            Some(Err(_)) => Err(self.stopped_error()),
            None => Ok(LeaderResponse::OutcomeUnknown),
        }
    }
}

/// Whether a refusal follows from the change and the expected configuration alone, so that no
/// earlier attempt can have succeeded.
const fn applies_to_every_attempt(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::Unknown { .. }
            | Refusal::Already { .. }
            | Refusal::Nothing { .. }
            | Refusal::Fixed { .. }
            | Refusal::KindFixed { .. }
            | Refusal::LastVoter { .. }
            | Refusal::MemoryMajority { .. }
    )
}
