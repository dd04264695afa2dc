//! The holder's side of a claim: [`Claim`]. It ends by the holder's clock before the log grants the
//! key to anybody else. Commands can carry its [`Fence`], so that they have no effect once it is
//! over.

#[cfg(doc)]
use super::Placement;
use super::{ClaimError, Fence};
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::config::edges::Clock;
use crate::config::measures::Presented;
use crate::node::wait::Wait;
use crate::node::{Node, ProposeOptions};
use crate::state::answer::Applied;
use crate::state::envelope::{Body, Once};
use crate::state::system;
use crate::state::system::claims::{CLAIM_MS_MAX, CLAIMS_MAX, Command, Reply, is_key};
use bytes::Bytes;
use holm_raft_core::bug;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The shortest time a key is claimed for.
pub const CLAIM_TIME_MIN: Duration = Duration::from_millis(100);
/// The longest time a key is claimed for at once: one day.
pub const CLAIM_TIME_MAX: Duration = Duration::from_millis(CLAIM_MS_MAX);

/// The holder uses [`USED`] of every [`GRANTED`] milliseconds that the log grants. With 9 of 11 the
/// claim is safe if no clock gains or loses more than a tenth.
const GRANTED: u64 = 11;
const USED: u64 = 9;
/// The rounding error of reading two clocks in whole milliseconds.
const ROUNDED_MS: u64 = 2;

/// The longest sleep in [`Claim::keep`]. Timers stop while the machine is suspended, but the clock
/// of a claim does not.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pause before [`Claim::keep`] retries a failed renewal.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A lease on a key: for a time, this member is the only one that holds it.
///
/// The claim ends by this member's own clock, with a margin for clocks that differ, before the log
/// grants the key to anybody else. The clock also counts time in which the process or the machine
/// was suspended. So if you check [`still_mine`](Self::still_mine) *before each answer*, no two
/// members answer for a key.
///
/// Data that the kernel was already sending when the process was suspended can't be recalled. To
/// reject such late messages, a receiver compares [`token`](Self::token)s, as
/// [`propose_fenced`](Node::propose_fenced) does for commands.
///
/// Clones are the same claim. Dropping them does not end it: call [`release`](Self::release), or
/// wait until it expires.
pub struct Claim<S: StateMachine> {
    node: Node<S>,
    fence: Fence,
    millis: u64,
    lease: Arc<Validity>,
}

/// The holder of a key, as far as this member knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The member.
    pub member: u64,
    /// The claim's token.
    pub token: u64,
}

/// How long a claim is valid, by the holder's clock.
struct Validity {
    clock: Arc<dyn Clock>,
    /// By the clock, in milliseconds; or [`OVER`].
    until: AtomicU64,
    /// Notified when the claim is released or lost.
    ended: Notify,
}

/// The claim is over for good, even if the answer to an earlier renewal arrives later.
const OVER: u64 = u64::MAX;

impl Validity {
    fn still_mine(&self) -> bool {
        let until = self.until.load(Ordering::Acquire);
        bug!(ClaimHeldForEver => return until != OVER);
        until != OVER && self.clock.now() < until
    }

    /// Records a grant of this length, requested at `asked`.
    fn extend(&self, mut asked: u64, millis: u64) {
        bug!(ClaimCountedFromItsAnswer => asked = self.clock.now());
        let granted = asked.saturating_add(usable(millis)).min(OVER - 1);
        let longer = |until| (until != OVER).then_some(granted.max(until));
        // Fails only if the claim is over, and then it stays over.
        let _ = self.until.fetch_update(Ordering::AcqRel, Ordering::Acquire, longer);
    }

    fn end(&self) {
        self.until.store(OVER, Ordering::Release);
        self.ended.notify_waiters();
    }

    /// Waits until at most `margin` of the claim is left.
    async fn until_left(&self, margin: Duration) {
        loop {
            // Created first, so that no notification is missed after the check.
            let ended = self.ended.notified();
            let wait = self.left().saturating_sub(margin);
            if wait.is_zero() {
                return;
            }
            tokio::select! {
                biased;
                () = ended => {}
                () = sleep(wait.min(CLOCK_CHECK_INTERVAL)) => {}
            }
        }
    }

    /// Waits until the claim is over. Every poll checks the clock, so that other work in the same
    /// task does not continue after a suspension.
    async fn expired(&self) {
        let mut timer = pin!(self.until_left(Duration::ZERO));
        poll_fn(|cx| if self.still_mine() { timer.as_mut().poll(cx) } else { Poll::Ready(()) })
            .await;
    }

    fn left(&self) -> Duration {
        let until = self.until.load(Ordering::Acquire);
        let left = if until == OVER { 0 } else { until.saturating_sub(self.clock.now()) };
        Duration::from_millis(left)
    }
}

/// How much of the granted time the holder uses, in milliseconds.
const fn usable(millis: u64) -> u64 {
    (millis * USED / GRANTED).saturating_sub(ROUNDED_MS)
}

fn check_key(key: &[u8]) -> Result<(), ClaimError> {
    if is_key(key) { Ok(()) } else { Err(ClaimError::Key { bytes: key.len() }) }
}

/// The time in milliseconds, if it is allowed for a claim.
fn claim_millis(time: Duration) -> Result<u64, ClaimError> {
    if !(CLAIM_TIME_MIN..=CLAIM_TIME_MAX).contains(&time) {
        return Err(ClaimError::Time { time });
    }
    Ok(u64::try_from(time.as_millis()).expect("a day at most"))
}

impl<S: StateMachine> Clone for Claim<S> {
    fn clone(&self) -> Self {
        let (node, lease) = (self.node.clone(), Arc::clone(&self.lease));
        Self { node, fence: self.fence.clone(), millis: self.millis, lease }
    }
}

impl<S: StateMachine> std::fmt::Debug for Claim<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Claim").field("fence", &self.fence).field("left", &self.left()).finish()
    }
}

impl<S: StateMachine> Node<S> {
    /// Claims a key for this member. The claim is valid for `time`, unless it is
    /// [renewed](Claim::renew) or [released](Claim::release). While it is valid, every other claim
    /// on the key is refused, also one by the same member.
    ///
    /// The key has 1 to [`Placement::KEY_BYTES_MAX`] bytes; `time` is [`CLAIM_TIME_MIN`] to
    /// [`CLAIM_TIME_MAX`]. The cluster holds 100,000 claims at a time. If the future is dropped,
    /// the key may still be claimed, and is free again only when the claim expires.
    ///
    /// # Errors
    /// [`ClaimError::Taken`] if there is another claim on the key. Other errors say what was
    /// wrong with the request or the cluster.
    pub async fn claim(
        &self,
        key: impl Into<Bytes>,
        time: Duration,
    ) -> Result<Claim<S>, ClaimError> {
        self.claim_as(key.into(), time, self.entropy.draw()).await
    }

    /// Claims a key under the holder's own number. If that holder has the claim already, it is
    /// granted the same claim again.
    #[doc(hidden)]
    pub async fn claim_as(
        &self,
        key: Bytes,
        time: Duration,
        holder: u64,
    ) -> Result<Claim<S>, ClaimError> {
        check_key(&key)?;
        let millis = claim_millis(time)?;
        let member = self.number();
        let command = Command::Claim { key: key.to_vec(), member, holder, millis };
        let asked = self.clock.now();
        let reply = self.propose_claim(command).await?;
        match reply {
            Reply::Granted { token } => {
                let (clock, until) = (Arc::clone(&self.clock), AtomicU64::new(0));
                let lease = Arc::new(Validity { clock, until, ended: Notify::new() });
                lease.extend(asked, millis);
                Ok(Claim { node: self.clone(), fence: Fence { key, token }, millis, lease })
            }
            Reply::Taken { member, token, millis } => {
                self.measures.refused(Presented::Claim);
                Err(ClaimError::Taken { member, token, left: Duration::from_millis(millis) })
            }
            Reply::Full => Err(ClaimError::Full { limit: CLAIMS_MAX }),
            Reply::Gone | Reply::Malformed => unreachable!("checked above: {reply:?}"),
        }
    }

    /// Proposes a command that is applied only if the claim is still valid at the command's place
    /// in the log.
    ///
    /// # Errors
    /// [`ClaimError::Lost`] if it is not: nothing was changed. [`ClaimError::Node`] otherwise, as
    /// for [`propose_with`](Self::propose_with).
    pub async fn propose_fenced(
        &self,
        fence: Fence,
        command: S::Command,
        options: ProposeOptions,
    ) -> Result<Applied<S::Reply>, ClaimError> {
        check_key(&fence.key)?;
        let command = self.encode(&command)?;
        let key = options.key.map(|bytes| self.key(bytes, &command)).transpose()?;
        let once = key.map_or(Once::Anyway, Once::Keyed);
        let wait = Wait::new(options.timeout.unwrap_or(self.request_timeout()));
        let body = Body::Fenced(fence, command);
        match self.propose_once(body, once, &wait).await {
            Ok(answered) => Ok(answered.applied()),
            Err(Error::ClaimOver) => {
                self.measures.refused(Presented::Claim);
                Err(ClaimError::Lost)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// The holder of a key, as far as this member has applied the log. The claim may have expired,
    /// and a newer one may not have arrived yet. Use this to find the holder, not to decide who it
    /// is.
    #[must_use]
    pub fn holder(&self, key: &[u8]) -> Option<Holder> {
        self.system.look(|state, _| {
            let held = state.claims.get(key)?;
            Some(Holder { member: held.member, token: held.token })
        })
    }

    async fn propose_claim(&self, command: Command) -> Result<Reply, ClaimError> {
        match self.propose_system(&system::Command::Claim(command)).await?.reply {
            system::Reply::Claim(reply) => Ok(reply),
            other => unreachable!("{other:?} is another command's"),
        }
    }
}

impl<S: StateMachine> Claim<S> {
    /// The same claim, with the time-outs of this handle to the node.
    #[doc(hidden)]
    pub fn with_node(&self, node: &Node<S>) -> Self {
        Self { node: node.clone(), ..self.clone() }
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.fence.key
    }

    /// The claim's number. It grows from each claim on a key to the next, so that messages of an
    /// earlier holder can be recognized.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.fence.token
    }

    /// The member that holds the claim.
    #[must_use]
    pub const fn member(&self) -> u64 {
        self.node.number()
    }

    /// The time that was claimed.
    #[must_use]
    pub const fn time(&self) -> Duration {
        Duration::from_millis(self.millis)
    }

    /// The claim's key and token, to send with commands.
    #[must_use]
    pub const fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Whether this member still holds the key. Check this right before each answer: some time
    /// later, another member may hold it.
    #[must_use]
    pub fn still_mine(&self) -> bool {
        self.lease.still_mine()
    }

    /// [`still_mine`](Self::still_mine) as a `Result`, for `?`.
    ///
    /// # Errors
    /// [`ClaimError::Lost`].
    pub fn guard(&self) -> Result<(), ClaimError> {
        if self.still_mine() { Ok(()) } else { Err(ClaimError::Lost) }
    }

    /// How long the claim is still valid unless it is renewed.
    #[must_use]
    pub fn left(&self) -> Duration {
        self.lease.left()
    }

    /// Renews the claim: it is valid for its whole time again, from now on. If the future is
    /// dropped, it may or may not be renewed.
    ///
    /// # Errors
    /// [`ClaimError::Lost`] if the claim is over. After any other error it is valid as long as
    /// before.
    pub async fn renew(&self) -> Result<(), ClaimError> {
        self.renew_by(self.millis).await
    }

    /// Renews the claim for another time, [`CLAIM_TIME_MIN`] to [`CLAIM_TIME_MAX`]. This never
    /// shortens it.
    ///
    /// # Errors
    /// As for [`renew`](Self::renew), or [`ClaimError::Time`].
    pub async fn renew_for(&self, time: Duration) -> Result<(), ClaimError> {
        self.renew_by(claim_millis(time)?).await
    }

    async fn renew_by(&self, millis: u64) -> Result<(), ClaimError> {
        let Fence { key, token } = &self.fence;
        let token = *token;
        let asked = self.lease.clock.now();
        let command = Command::Renew { key: key.to_vec(), token, millis };
        match self.node.propose_claim(command).await? {
            Reply::Granted { .. } => {
                self.lease.extend(asked, millis);
                Ok(())
            }
            _ => {
                self.lease.end();
                self.node.measures.refused(Presented::Claim);
                Err(ClaimError::Lost)
            }
        }
    }

    /// Renews the claim at every third of its time. Returns as soon as
    /// [`still_mine`](Self::still_mine) is false, even while a renewal is in flight, and so before
    /// the key can be granted to another member. If the node stops, this ends the claim and
    /// returns. If the future is dropped, the claim expires.
    pub async fn keep(&self) {
        bug!(KeepWaitsForRenewal => return self.renew_until_lost().await);
        tokio::select! {
            biased;
            () = self.lease.expired() => {}
            () = self.node.requests.closed() => self.lease.end(),
            () = self.renew_until_lost() => {}
        }
    }

    async fn renew_until_lost(&self) {
        let margin = Duration::from_millis(usable(self.millis) - self.millis / 3);
        while self.still_mine() {
            self.lease.until_left(margin).await;
            if self.renew().await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Releases the key. Others can claim it as soon as the release is committed.
    ///
    /// # Errors
    /// If the cluster can't be reached: the claim then ends when it expires.
    pub async fn release(self) -> Result<(), ClaimError> {
        self.lease.end();
        let Fence { key, token } = &self.fence;
        let command = Command::Release { key: key.to_vec(), token: *token };
        self.node.propose_claim(command).await.map(|_| ())
    }

    /// Proposes a command that is applied only if the claim is still valid, by this member's clock
    /// now and by log time at the command's place in the log.
    ///
    /// # Errors
    /// As for [`Node::propose_fenced`].
    pub async fn propose(&self, command: S::Command) -> Result<Applied<S::Reply>, ClaimError> {
        self.guard()?;
        let options = ProposeOptions::default();
        self.node.propose_fenced(self.fence.clone(), command, options).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_stops_before_the_log_lets_another_have_it() {
        // In hundredths of a millisecond of real time, if the holder's clock loses a tenth and the
        // leader's gains a tenth.
        for millis in (100..20_000).chain([CLAIM_MS_MAX]) {
            let held = (usable(millis) + 1) * 100 * 100 / 90;
            let granted = (millis - 1) * 100 * 100 / 110;
            assert!(held < granted, "{millis} ms: {held} and {granted}");
        }
        assert!(usable(10_000) > 8_000, "and not much before it");
    }
}
