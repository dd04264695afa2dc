//! [`Claim`], the holder's side of a lease on a key.
//!
//! A claim expires on the holder's clock before the cluster can grant the key to another holder. A
//! command can carry the claim's [`Fence`] (its key and fencing token), so that the command has no
//! effect after the claim has ended.

use super::{ClaimError, Fence};
use crate::Consistency;
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::config::environment::Clock;
use crate::config::metrics::CredentialKind;
use crate::handle::{Handle, Node, ProposeOptions, Untyped};
use crate::state::reply::Applied;
use crate::state::system;
use crate::state::system::claims::{CLAIM_MS_MAX, CLAIMS_MAX, Command, Reply, is_valid_key};
use bytes::Bytes;
use holm_raft_core::{Index, bug};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The minimum duration of a claim.
pub const CLAIM_TIME_MIN: Duration = Duration::from_millis(100);
/// The maximum duration of a claim or a renewal: one day.
pub const CLAIM_TIME_MAX: Duration = Duration::from_millis(CLAIM_MS_MAX);

/// Of every [`GRANTED_PARTS`] milliseconds of a granted lease, the holder relies on only
/// [`USABLE_PARTS`]. The ratio 9/11 is 0.9/1.1: the lease is safe even if the holder's clock runs
/// 10% slow and the leader's clock runs 10% fast.
const GRANTED_PARTS: u64 = 11;
const USABLE_PARTS: u64 = 9;
/// The worst rounding error from reading two clocks in whole milliseconds.
const ROUNDING_ERROR_MS: u64 = 2;

/// The longest sleep in [`Claim::keep_alive`]. Timers stop while the machine is suspended, but the
/// clock on which a lease expires keeps running. A long sleep could therefore miss the expiry.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pause before [`Claim::keep_alive`] retries a failed renewal.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How often a claim that is kept alive is renewed within its duration.
const RENEWALS_PER_DURATION: u64 = 3;

/// An exclusive, time-limited lease on a key, held by this member. Created by [`Node::claim`].
///
/// The claim expires on this member's own clock, with a margin for clock drift, before the log
/// grants the key to another holder. That clock keeps running while the process or the machine is
/// suspended. If every member checks [`is_held`](Self::is_held) *before each response*, no two
/// members respond for the same key at the same time.
///
/// Data that the kernel was already sending when the process was suspended cannot be recalled. To
/// reject such late messages, the receiver compares fencing [`token`](Self::token)s, as
/// [`propose_fenced`](Node::propose_fenced) does for commands.
///
/// Clones share the same claim. Dropping a claim does not end it: call [`release`](Self::release),
/// or let the claim expire.
pub struct Claim<S: StateMachine> {
    node: Node<S>,
    fence: Fence,
    duration_ms: u64,
    lease: Arc<Lease>,
}

/// The holder of a key, according to this member's applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The id of the member that holds the claim.
    pub member: u64,
    /// The claim's fencing token.
    pub token: u64,
}

/// The expiry of a claim on the holder's clock, shared between the clones of a [`Claim`].
struct Lease {
    clock: Arc<dyn Clock>,
    /// The expiry on `clock`, in milliseconds, or [`ENDED`].
    expires_at: AtomicU64,
    /// Notified when the claim is released or lost.
    ended: Notify,
}

/// The value of `expires_at` for a claim that was released or lost. A late reply to an earlier
/// renewal cannot revive such a claim.
const ENDED: u64 = u64::MAX;

impl Lease {
    /// Returns whether the lease has neither ended nor expired on the holder's clock.
    fn is_held(&self) -> bool {
        let expires_at = self.expires_at.load(Ordering::Acquire);
        bug!(ClaimHeldForEver => return expires_at != ENDED);
        expires_at != ENDED && self.clock.now() < expires_at
    }

    /// Extends the local lease after the cluster has granted `duration_ms`. The duration is reduced
    /// by a margin for clock drift, and counts from `requested_at`, the time in milliseconds at
    /// which the request was sent. Never shortens the lease.
    fn extend(&self, mut requested_at: u64, duration_ms: u64) {
        bug!(ClaimCountedFromItsAnswer => requested_at = self.clock.now());
        bug!(ClaimMarginTooSmall => requested_at += duration_ms / 12);

        // `ENDED` (`u64::MAX`) marks a released or lost claim, so a real expiry must stay below it.
        let granted = requested_at.saturating_add(usable_ms(duration_ms)).min(ENDED - 1);
        let extend_expiry = |expires_at| (expires_at != ENDED).then_some(granted.max(expires_at));
        // The update fails only if the claim has ended, which is permanent.
        let _ = self.expires_at.fetch_update(Ordering::AcqRel, Ordering::Acquire, extend_expiry);
    }

    fn end(&self) {
        self.expires_at.store(ENDED, Ordering::Release);
        self.ended.notify_waiters();
    }

    /// Waits until the claim has at most `margin` remaining.
    async fn wait_until_remaining(&self, margin: Duration) {
        loop {
            // Create the future before the check, so that no notification is missed.
            let ended = self.ended.notified();
            let delay = self.remaining().saturating_sub(margin);
            if delay.is_zero() {
                return;
            }

            tokio::select! {
                biased;
                () = ended => {}
                () = sleep(delay.min(CLOCK_CHECK_INTERVAL)) => {}
            }
        }
    }

    /// Waits until the lease has expired or ended. Every poll reads the clock instead of relying on
    /// the timer, which stops while the machine is suspended. After a suspension, a `select!` that
    /// polls this future first therefore sees the expiry before its other branches continue.
    async fn expired(&self) {
        let mut timer = pin!(self.wait_until_remaining(Duration::ZERO));
        poll_fn(|cx| if self.is_held() { timer.as_mut().poll(cx) } else { Poll::Ready(()) }).await;
    }

    fn remaining(&self) -> Duration {
        let expires_at = self.expires_at.load(Ordering::Acquire);
        let remaining =
            if expires_at == ENDED { 0 } else { expires_at.saturating_sub(self.clock.now()) };
        Duration::from_millis(remaining)
    }
}

/// Returns the part of a granted duration that the holder may rely on despite clock drift, in
/// milliseconds.
const fn usable_ms(duration_ms: u64) -> u64 {
    (duration_ms * USABLE_PARTS / GRANTED_PARTS).saturating_sub(ROUNDING_ERROR_MS)
}

fn check_key(key: &[u8]) -> Result<(), ClaimError> {
    if is_valid_key(key) { Ok(()) } else { Err(ClaimError::Key { bytes: key.len() }) }
}

/// Checks that `duration` is allowed for a claim, and converts it to milliseconds.
fn validate_duration(duration: Duration) -> Result<u64, ClaimError> {
    if !(CLAIM_TIME_MIN..=CLAIM_TIME_MAX).contains(&duration) {
        return Err(ClaimError::Time { time: duration });
    }
    Ok(u64::try_from(duration.as_millis()).expect("the duration is at most one day"))
}

impl<S: StateMachine> Clone for Claim<S> {
    fn clone(&self) -> Self {
        self.node.handle.adopt_claim(self)
    }
}

impl<S: StateMachine> std::fmt::Debug for Claim<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Claim")
            .field("fence", &self.fence)
            .field("left", &self.remaining())
            .finish()
    }
}

impl ClaimError {
    /// Converts the error of a write that has a fence.
    pub(crate) fn of_fenced_write(error: Error) -> Self {
        if error == Error::ClaimOver { Self::Lost } else { error.into() }
    }
}

impl Handle {
    /// Returns a clone of `claim` that uses this handle, and so its timeout. `S` is the member's
    /// state machine, or [`Untyped`].
    pub fn adopt_claim<S: StateMachine>(&self, claim: &Claim<impl StateMachine>) -> Claim<S> {
        Claim {
            node: self.clone().into_node(),
            fence: claim.fence.clone(),
            duration_ms: claim.duration_ms,
            lease: Arc::clone(&claim.lease),
        }
    }

    /// Implements [`Node::propose_fenced`]. `S` is the member's state machine.
    pub(crate) async fn propose_fenced<S: StateMachine>(
        &self,
        fence: Fence,
        command: S::Command,
        options: ProposeOptions,
    ) -> Result<Applied<S::Reply>, ClaimError> {
        let write = self.encode::<S>(command, Some(fence), options)?;
        Ok(self.submit(write).await.map_err(ClaimError::of_fenced_write)?.downcast())
    }

    /// Implements [`Node::holder`].
    pub fn holder(&self, key: &[u8]) -> Option<Holder> {
        self.system.with_state(|state, _| {
            let claim = state.claims.get(key)?;
            bug!(HolderIdTakenForMember =>
                return Some(Holder { member: claim.holder, token: claim.token }));
            Some(Holder { member: claim.member, token: claim.token })
        })
    }

    /// Proposes a claim command, and returns its reply.
    async fn propose_claim(&self, command: Command) -> Result<Reply, ClaimError> {
        match self.propose_system(&system::Command::Claim(command)).await?.reply {
            system::Reply::Claim(reply) => Ok(reply),
            other => unreachable!("unexpected reply to a claim command: {other:?}"),
        }
    }
}

impl<S: StateMachine> Claim<S> {
    /// Proposes a claim (an exclusive lease) on `key` for the member `node`. If the cluster grants
    /// the claim, tracks its expiry on the member's own clock. A repeated call with the same
    /// `holder_id` is granted the same claim.
    pub(crate) async fn acquire(
        node: &Handle,
        key: Bytes,
        duration: Duration,
        holder_id: u64,
    ) -> Result<Self, ClaimError> {
        check_key(&key)?;
        let duration_ms = validate_duration(duration)?;

        // The lease counts from the request, because the reply may be delayed for any time.
        let member = node.id();
        let command = Command::Claim { key: key.to_vec(), member, holder: holder_id, duration_ms };
        let requested_at = node.clock.now();
        let reply = node.propose_claim(command).await?;

        match reply {
            Reply::Granted { token } => {
                let claim = Self::expired(node, Fence { key, token }, duration_ms);
                claim.lease.extend(requested_at, duration_ms);
                bug!(ClaimMarginAdded => claim.lease.extend(requested_at, duration_ms * 3 / 2));
                Ok(claim)
            }
            Reply::HeldByOther { member, token, remaining_ms } => {
                node.metrics.record_refusal(CredentialKind::Claim);
                bug!(TakenKeyReportedAsLost => return Err(ClaimError::Lost));
                Err(ClaimError::Taken { member, token, left: Duration::from_millis(remaining_ms) })
            }
            Reply::Full => Err(ClaimError::Full { limit: CLAIMS_MAX }),
            // A new claim is never `NotHeld`, and the arguments were validated.
            Reply::NotHeld | Reply::Malformed => unreachable!("checked above: {reply:?}"),
        }
    }

    /// Creates a claim that is not held until its lease is extended.
    fn expired(node: &Handle, fence: Fence, duration_ms: u64) -> Self {
        let lease = Arc::new(Lease {
            clock: Arc::clone(&node.clock),
            expires_at: AtomicU64::new(0),
            ended: Notify::new(),
        });
        Self { node: node.clone().into_node(), fence, duration_ms, lease }
    }

    /// Returns the claimed key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.fence.key
    }

    /// Returns the claim's fencing token. Each claim on a key has a higher token than the previous
    /// claim, so a receiver can recognize messages from an earlier holder.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.fence.token
    }

    /// Returns the id of the member that holds the claim.
    #[must_use]
    pub const fn member(&self) -> u64 {
        self.node.handle.id()
    }

    /// Returns the duration that was requested for the claim.
    #[must_use]
    pub const fn duration(&self) -> Duration {
        Duration::from_millis(self.duration_ms)
    }

    /// Returns the claim's key and fencing token, for [`Node::propose_fenced`].
    #[must_use]
    pub const fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Returns whether this member still holds the key. Call this method immediately before each
    /// response, because another member may hold the key shortly afterwards.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    /// Like [`is_held`](Self::is_held), but returns a `Result` for use with `?`.
    ///
    /// # Errors
    /// [`ClaimError::Lost`] if the claim has ended.
    pub fn guard(&self) -> Result<(), ClaimError> {
        if self.is_held() { Ok(()) } else { Err(ClaimError::Lost) }
    }

    /// Returns how long the claim remains valid without a renewal.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.lease.remaining()
    }

    /// Renews the claim for its original duration, counted from now. If the future is dropped, the
    /// claim may or may not be renewed.
    ///
    /// # Errors
    /// [`ClaimError::Lost`] if the claim has ended. After any other error, the claim keeps its
    /// previous expiry.
    pub async fn renew(&self) -> Result<(), ClaimError> {
        self.renew_for_ms(self.duration_ms).await
    }

    /// Renews the claim for `duration`, between [`CLAIM_TIME_MIN`] and [`CLAIM_TIME_MAX`]. A
    /// renewal never shortens the claim.
    ///
    /// # Errors
    /// As for [`renew`](Self::renew), or [`ClaimError::Time`].
    pub async fn renew_for(&self, duration: Duration) -> Result<(), ClaimError> {
        self.renew_for_ms(validate_duration(duration)?).await
    }

    /// Proposes a renewal of the claim. Extends the expiry on this member's clock if the cluster
    /// grants the renewal, and ends the claim if the cluster refuses it.
    async fn renew_for_ms(&self, duration_ms: u64) -> Result<(), ClaimError> {
        let Fence { key, token } = &self.fence;
        let token = *token;
        let requested_at = self.lease.clock.now();
        let command = Command::Renew { key: key.to_vec(), token, duration_ms };

        match self.node.handle.propose_claim(command).await? {
            Reply::Granted { .. } => {
                self.lease.extend(requested_at, duration_ms);
                Ok(())
            }
            _ => {
                self.lease.end();
                self.node.handle.metrics.record_refusal(CredentialKind::Claim);
                Err(ClaimError::Lost)
            }
        }
    }

    /// Renews the claim whenever a third of its duration has passed, and returns when the claim is
    /// lost.
    ///
    /// The method returns as soon as [`is_held`](Self::is_held) becomes false, even while a renewal
    /// is in flight, and therefore before the key can be granted to another member. If the member
    /// stops, the claim ends and the method returns. If the future is dropped, the claim expires.
    pub async fn keep_alive(&self) {
        bug!(KeepWaitsForRenewal => return self.renew_until_lost().await);
        tokio::select! {
            biased;
            () = self.lease.expired() => {}
            // The driver's request channel closes when the member stops.
            () = self.node.handle.requests.closed() => self.lease.end(),
            () = self.renew_until_lost() => {}
        }
    }

    /// Renews the claim whenever a third of its duration has passed, and retries failed renewals
    /// until the claim expires.
    async fn renew_until_lost(&self) {
        // The margin is the time that remains on the local lease when a renewal is due.
        let mut interval_ms = self.duration_ms / RENEWALS_PER_DURATION;
        bug!(KeepRenewsLate => interval_ms = self.duration_ms / 2);
        let margin = Duration::from_millis(usable_ms(self.duration_ms) - interval_ms);

        while self.is_held() {
            self.lease.wait_until_remaining(margin).await;
            if self.renew().await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Releases the key. Other members can claim the key as soon as the release is committed.
    ///
    /// # Errors
    /// If the release could not be committed. The claim then ends when it expires.
    pub async fn release(self) -> Result<(), ClaimError> {
        // Stop relying on the claim before another member can get the key.
        self.lease.end();

        release_with_token(&self.node.handle, self.fence).await
    }

    /// Proposes a command that is applied only while the claim is valid. The claim is checked
    /// twice: now on this member's clock, and against the log entry's timestamp when the command is
    /// applied.
    ///
    /// # Errors
    /// As for [`Node::propose_fenced`].
    pub async fn propose(&self, command: S::Command) -> Result<Applied<S::Reply>, ClaimError> {
        if !self.is_held() {
            self.node.handle.metrics.record_refusal(CredentialKind::Claim);
            return Err(ClaimError::Lost);
        }

        let fence = self.fence.clone();
        self.node.handle.propose_fenced::<S>(fence, command, ProposeOptions::default()).await
    }
}

/// Like [`Node::claim`], which acquires a lease on a key, but idempotent: if `holder_id` already
/// holds the lease, the same lease is granted again. Internal to Holm's HTTP interface.
///
/// # Errors
/// As for [`Node::claim`].
pub async fn claim_with_holder_id(
    node: &Handle,
    key: Bytes,
    duration: Duration,
    holder_id: u64,
) -> Result<Claim<Untyped>, ClaimError> {
    Claim::acquire(node, key, duration, holder_id).await
}

/// Returns the `holder_id` with which the claim of `fence` was acquired, unless it has ended.
/// Internal to Holm's HTTP interface.
///
/// # Errors
/// If this member does not apply the claim's entry in time.
pub async fn holder_id_of(node: &Handle, fence: Fence) -> Result<Option<u64>, Error> {
    let Fence { key, token } = fence;
    let read = node.read_system(Consistency::From(Index(token)), move |state, _| {
        state.claims.get(&key).filter(|grant| grant.token == token).map(|grant| grant.holder)
    });
    Ok(read.await?.value)
}

/// Renews a claim (a lease on a key) that was acquired through any member. `fence` has the claim's
/// key and fencing token. Internal to Holm's HTTP interface.
///
/// # Errors
/// As for [`Claim::renew_for`].
pub async fn renew_with_token(
    node: &Handle,
    fence: Fence,
    duration: Duration,
) -> Result<Claim<Untyped>, ClaimError> {
    check_key(&fence.key)?;

    // This member does not know the expiry, so the claim counts as expired until it is renewed.
    let claim = Claim::expired(node, fence, validate_duration(duration)?);
    claim.renew().await.map(|()| claim)
}

/// Releases the claim of `fence`, which was acquired through any member. Succeeds even if that
/// claim has ended. Internal to Holm's HTTP interface.
///
/// # Errors
/// As for [`Claim::release`].
pub async fn release_with_token(node: &Handle, fence: Fence) -> Result<(), ClaimError> {
    check_key(&fence.key)?;
    bug!(ReleaseKeepsClaim => return Ok(()));
    let command = Command::Release { key: fence.key.to_vec(), token: fence.token };
    node.propose_claim(command).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_expires_before_log_despite_drift() {
        // The worst case in real time, in units of 10 µs: the holder's clock is 10% slow and the
        // leader's clock is 10% fast.
        for duration_ms in (100..20_000).chain([CLAIM_MS_MAX]) {
            let held = (usable_ms(duration_ms) + 1) * 100 * 100 / 90;
            let granted = (duration_ms - 1) * 100 * 100 / 110;
            assert!(held < granted, "{duration_ms} ms: {held} and {granted}");
        }
        assert!(usable_ms(10_000) > 8_000, "most of the granted time is usable");
    }
}
