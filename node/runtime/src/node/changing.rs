//! Membership, as a handle shows and changes it: `Node::members`, `Node::change_members`,
//! `Node::transfer`. Any member passes a change on to the leader. If the answer is lost, the change
//! is requested again, and takes effect once, as it names the configuration that it expects.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::members::{
    Attempt, Change, ChangeOptions, LeaderAnswer, LeaderRequest, Members, NotChanged, Refusal,
};
use crate::driver::DriverRequest;
use crate::node::reading::{Consistency, ReadOptions};
use crate::node::{Node, Wait};
use holm_raft_core::Index;
use tokio::sync::oneshot;

impl<S: StateMachine> Node<S> {
    /// The members, from a configuration no older than the one in force before the call.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no leader with a quorum confirms this in time;
    /// [`members_local`](Self::members_local) shows the members that are known here.
    pub async fn members(&self) -> Result<Members, Error> {
        self.members_with(ReadOptions::default()).await
    }

    /// The members, with the given consistency and time-out.
    ///
    /// # Errors
    /// As for [`members`](Self::members).
    pub async fn members_with(&self, options: ReadOptions) -> Result<Members, Error> {
        if options.consistency != Consistency::Local {
            // A member that has applied this index has its configuration.
            self.read_with(options, |_| ()).await?;
        }
        self.members_local().await
    }

    /// The members as this member knows them, however old that is. Needs no leader.
    ///
    /// # Errors
    /// [`Error::Busy`] or [`Error::Stopped`].
    pub async fn members_local(&self) -> Result<Members, Error> {
        let (reply, answer) = oneshot::channel();
        self.ask(DriverRequest::Members { reply })?;
        answer.await.map_err(|_| self.stopped_error())
    }

    /// Changes the members, on any member of the cluster, and waits until that is committed.
    /// Returns the index of the new configuration. With `expect`, the change is made only if the
    /// present configuration has this index ([`Members::index`]).
    ///
    /// Dropping the future does not cancel the change.
    ///
    /// # Errors
    /// [`NotChanged::Refused`] with the reason: nothing was changed. [`Error::Unknown`] if the
    /// change may or may not take effect; with any other error it never will.
    pub async fn change_members(
        &self,
        change: Change,
        expect: Option<Index>,
    ) -> Result<Index, NotChanged> {
        self.change_members_with(change, ChangeOptions { expect, ..Default::default() }).await
    }

    /// Changes the members with its own time-out, or in spite of a
    /// [`Risk`](crate::members::Risk).
    ///
    /// # Errors
    /// As for [`change_members`](Self::change_members).
    pub async fn change_members_with(
        &self,
        change: Change,
        options: ChangeOptions,
    ) -> Result<Index, NotChanged> {
        let expect = match options.expect {
            Some(index) => index,
            None => Index(self.members_local().await?.index),
        };
        self.change_members_from(change, options, expect, Attempt::First).await
    }

    /// Repeats a change whose outcome is unknown, unless it has taken effect. `since` is the index
    /// of the configuration before the first attempt.
    #[doc(hidden)]
    pub async fn change_members_again(
        &self,
        change: Change,
        options: ChangeOptions,
        since: Index,
    ) -> Result<Index, NotChanged> {
        let expect = options.expect.unwrap_or(since);
        self.change_members_from(change, options, expect, Attempt::Again).await
    }

    async fn change_members_from(
        &self,
        change: Change,
        options: ChangeOptions,
        expect: Index,
        mut attempt: Attempt,
    ) -> Result<Index, NotChanged> {
        let wait = Wait::new(options.timeout.unwrap_or_else(|| self.request_timeout()));
        let mut expect = expect.0;
        let mut pending = false;
        loop {
            let (change, allow) = (change.clone(), options.allow.clone());
            match self
                .call_leader(LeaderRequest::Change { change, expect, allow, attempt }, &wait)
                .await?
            {
                LeaderAnswer::Changed { index } => return Ok(Index(index)),
                // The caller expects no particular configuration: the newest will do.
                LeaderAnswer::Refused(Refusal::Moved { now })
                    if options.expect.is_none() && attempt == Attempt::First && now > expect =>
                {
                    expect = now;
                    continue;
                }
                // Another change is in progress: wait for it.
                LeaderAnswer::Refused(Refusal::Pending)
                    if options.expect.is_none() && attempt == Attempt::First =>
                {
                    pending = true;
                }
                LeaderAnswer::Refused(refusal) => return Err(refusal.into()),
                LeaderAnswer::NotBegun => pending = false,
                LeaderAnswer::Unclear | LeaderAnswer::Transferring { .. } => {
                    attempt = Attempt::Again
                }
            }
            if !self.pause(&wait).await {
                return Err(match attempt {
                    Attempt::First if pending => Refusal::Pending.into(),
                    Attempt::First => wait.unavailable().into(),
                    Attempt::Again => wait.unknown().into(),
                });
            }
        }
    }

    /// Transfers leadership, on any member of the cluster: to voter `to`, or to the voter with the
    /// longest log. Waits until there is a new leader, and returns it.
    ///
    /// Meanwhile proposals wait. If the transfer fails, the old leader takes them again after two
    /// election time-outs.
    ///
    /// # Errors
    /// [`NotChanged::Refused`] with the reason; [`Refusal::NotTakenOver`] if `to` does not take
    /// over, which is not tried again. [`Error::Unknown`] if `to` is `None`, the leader's answer
    /// was lost, and it still leads.
    pub async fn transfer(&self, to: Option<u64>) -> Result<u64, NotChanged> {
        let wait = Wait::new(self.request_timeout());
        loop {
            let before = self.status().borrow().leader;
            match self.call_leader(LeaderRequest::Transfer { to }, &wait).await? {
                LeaderAnswer::Transferring { to, .. } => {
                    return self.taken_over(Some(to), None, &wait).await;
                }
                LeaderAnswer::Refused(refusal) => return Err(refusal.into()),
                LeaderAnswer::NotBegun => {}
                // The transfer may have begun. If it was requested again, the next leader would
                // transfer leadership too.
                LeaderAnswer::Unclear | LeaderAnswer::Changed { .. } => {
                    return self.taken_over(to, before, &wait).await;
                }
            }
            if !self.pause(&wait).await {
                return Err(wait.unavailable().into());
            }
        }
    }

    /// Waits until `to` leads or, if it is `None`, any other member than `before`. While there is
    /// no leader, the transfer may still succeed.
    async fn taken_over(
        &self,
        to: Option<u64>,
        before: Option<u64>,
        wait: &Wait,
    ) -> Result<u64, NotChanged> {
        let waited = self.hand_over_timeout();
        let patience = wait.at_most(waited);
        loop {
            let leader = self.status().borrow().leader;
            let is_next = |leader: &u64| match to {
                Some(to) => *leader == to,
                None => before.is_some_and(|before| *leader != before),
            };
            if let Some(next) = leader.filter(is_next) {
                return Ok(next);
            }
            let over = patience.left().is_zero() && leader.is_some();
            if over || !self.pause(wait).await {
                return Err(match to {
                    Some(to) => Refusal::NotTakenOver { to }.into(),
                    None => Error::Unknown { waited }.into(),
                });
            }
        }
    }

    /// One attempt to get an answer from the leader.
    async fn call_leader(
        &self,
        request: LeaderRequest,
        wait: &Wait,
    ) -> Result<LeaderAnswer, Error> {
        let (reply, answer) = oneshot::channel();
        let attempt = wait.attempt();
        self.ask(DriverRequest::Membership { request, until: self.until(&attempt), reply })?;
        match attempt.within(answer).await {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(_)) => Err(self.stopped_error()),
            None => Ok(LeaderAnswer::Unclear),
        }
    }
}
