//! Waits for the lock of `holm lock`, also through an outage of the cluster.
//!
//! A waiter long-polls a member's local state, which is stale if that member is cut off. It
//! therefore fails only if the quorum has refused its claim, and keeps waiting only while a quorum
//! confirms the member.

use super::holder::{Lock, POLL_INTERVAL, now};
use super::queue::{Queue, has_moved, turn_timeout};
use super::{EXIT_NOT_STARTED, LockArgs};
use crate::client::{ClientRequest, ClientResponse, percent_encode, tls_hint};
use crate::commands::client::{NOT_HOLM_ERROR, check_status};
use crate::commands::locks::read::{decode, read_claims};
use crate::commands::locks::{HeldLock, Page, page_request};
use crate::commands::{Consistency, Failure, print_error};
use crate::interrupt;
use axum::http::{Method, StatusCode};
use holm_raft_core::Backoff;
use serde_json::Value;
use std::time::Duration;
use tokio::time::sleep;

const EXIT_BUSY: u8 = 124;

/// Short jobs need quick reads, so their interval is the time waited, divided by this number.
const POLL_DIVISOR: u32 = 4;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The longest wait for the place ahead, after which a waiter checks that the queue still moves.
const PLACE_POLL_PERIOD: Duration = Duration::from_secs(1);
/// The time after which a waiter's member must confirm again that it reaches a quorum.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time for which a member that has failed silently delays a waiter.
const LONG_POLL_PERIOD: Duration = Duration::from_secs(4);
/// The time for which an interrupted waiter awaits a response, which may grant it the lock.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Acquires the lock. Fails after `--wait`, or on a stop signal.
pub(super) async fn acquire(args: &LockArgs) -> Result<Lock<'_>, Failure> {
    args.client_args.client().map_err(not_started)?;

    let mut waiter = Waiter::new(args);

    interrupt::defer();
    let abandoned = async {
        interrupt::wait().await;
        sleep(LAST_RESPONSE_TIMEOUT).await;
    };
    let result = tokio::select! {
        result = waiter.run() => result,
        () = abandoned => Err(interrupted()),
    };

    waiter.queue.leave(&[]).await;
    result
}

/// Sleeps until the next read of a waiter for which nothing has changed `since` that time.
async fn pause(since: Duration) {
    sleep(((now() - since) / POLL_DIVISOR).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL)).await;
}

fn holder_path(key: &str) -> String {
    format!("/v1/rendezvous/{}", percent_encode(key))
}

/// Returns the holder's fencing token in a response of `/v1/rendezvous`.
fn holder_token(response: ClientResponse) -> Result<Option<u64>, Failure> {
    Ok(decode::<Value>(response)?["holder"]["token"].as_u64())
}

pub(super) fn not_started(failure: Failure) -> Failure {
    Failure { code: EXIT_NOT_STARTED, ..failure }
}

fn interrupted() -> Failure {
    not_started("interrupted; the command was not started".into())
}

struct Waiter<'a> {
    args: &'a LockArgs,
    claim: ClientRequest,
    deadline: Option<Duration>,
    queue: Queue<'a>,
}

/// The outcome of an attempt to acquire the lock.
enum Attempt<'a> {
    Acquired(Lock<'a>),
    /// The quorum has refused the claim.
    Refused(HeldLock),
    /// No claim was requested, because other waiters are ahead, and a member shows this holder.
    Deferred(HeldLock),
    Unavailable(Failure),
}

/// The end of the wait for a turn.
enum Turn {
    /// This contender may request the claim. The earlier waiters with these places have not.
    Own { missed: Vec<HeldLock> },
    /// A member's local state shows this holder.
    Other(HeldLock),
}

impl<'a> Waiter<'a> {
    fn new(args: &'a LockArgs) -> Self {
        // The idempotency key identifies the holder, so it is random despite `--idempotency-key`.
        let path =
            format!("/v1/claims/{}?time_ms={}", percent_encode(&args.name), args.ttl.as_millis());
        Self {
            args,
            claim: ClientRequest::idempotent(Method::PUT, path, ""),
            deadline: args.wait.map(|wait| now() + wait),
            queue: Queue::new(args),
        }
    }

    async fn run(&mut self) -> Result<Lock<'a>, Failure> {
        let name = &self.args.name;
        let mut previous = None;
        let mut backoff = Backoff::NEW;
        while interrupt::received().is_none() {
            let started_at = now();
            let attempt = self.attempt().await.map_err(not_started)?;
            let is_first = previous.is_none();
            let is_available = !matches!(attempt, Attempt::Unavailable(_));
            let is_news = previous != Some(is_available);
            previous = Some(is_available);

            match attempt {
                Attempt::Acquired(lock) => return Ok(lock),
                Attempt::Refused(mut held) if !self.has_time() => {
                    let holder = held.describe(&self.args.client_args, name).await;
                    let hint = "try again, or use a longer --wait";
                    let message = format!("the lock `{name}` is held {holder}; {hint}");
                    return Err(Failure { code: EXIT_BUSY, message });
                }
                Attempt::Refused(mut held) | Attempt::Deferred(mut held) => {
                    backoff = Backoff::NEW;
                    self.queue.keep_place().await;
                    if is_news {
                        let holder = held.describe(&self.args.client_args, name).await;
                        print_error(&format!("waiting for the lock `{name}`, held {holder}"));
                    }

                    // Only a release that a confirmed member reports can replace the next listing.
                    let ahead = self.queue.list_ahead().await.ok();
                    self.queue.remember(ahead);
                    if !self.wait_for_release(held.token).await {
                        self.queue.remember(None);
                    }
                }
                Attempt::Unavailable(failure) => {
                    if !self.has_time() || is_first && !self.is_outage(&failure).await {
                        return Err(not_started(failure));
                    }
                    if is_news {
                        print_error(&format!("waiting for the cluster: {}", failure.message));
                    }
                    self.pause_after_failure(started_at, &mut backoff).await;
                }
            }
        }
        Err(interrupted())
    }

    /// Waits before the attempt that follows a failed one, but not beyond `--wait`.
    async fn pause_after_failure(&self, started_at: Duration, backoff: &mut Backoff) {
        let pause = self.args.client_args.pause_after_failure(now() - started_at, backoff);
        sleep(self.deadline.map_or(pause, |at| pause.min(at.saturating_sub(now())))).await;
    }

    /// Requests the claim. Fails on a refusal that no waiting can change.
    async fn attempt(&mut self) -> Result<Attempt<'a>, Failure> {
        let missed = match self.wait_for_turn().await {
            Ok(Turn::Own { missed }) => missed,
            Ok(Turn::Other(held)) => return Ok(Attempt::Deferred(held)),
            Err(failure) => return Ok(Attempt::Unavailable(failure)),
        };

        let client_args = &self.args.client_args;
        let sent_at = now();
        let response = match client_args.send_within(&self.claim, client_args.timeout).await {
            Ok(response) => response,
            Err(failure) => return Ok(Attempt::Unavailable(failure)),
        };
        if response.status == StatusCode::CONFLICT {
            return Ok(Attempt::Refused(response.json().ok_or(NOT_HOLM_ERROR)?));
        }

        let granted: HeldLock = check_status(response)?.json().ok_or(NOT_HOLM_ERROR)?;
        self.queue.leave(&missed).await;
        let lock = Lock::confirm(self.args, granted.token, sent_at).await;
        Ok(lock.map_or_else(Attempt::Unavailable, Attempt::Acquired))
    }

    /// Leaves a free lock to the earlier waiters, until the queue has stood still for too long.
    async fn wait_for_turn(&mut self) -> Result<Turn, Failure> {
        let (mut ahead, is_confirmed) = match self.queue.take_remembered() {
            Some(ahead) => (ahead, true),
            None => {
                let ahead = self.queue.list_ahead().await?;
                let is_confirmed = ahead.is_empty() || self.confirm_member().await?;
                (ahead, is_confirmed)
            }
        };

        let mut since = now();
        let mut is_moving_late = false;
        while let Some(previous) = ahead.iter().max_by_key(|place| place.token) {
            if !(is_confirmed && self.wait_for_departure(previous).await) {
                match self.read_holder().await? {
                    Some(held) if is_confirmed && self.has_time() => return Ok(Turn::Other(held)),
                    // The holder may be stale, so the claim decides.
                    Some(_) => break,
                    None => {}
                }
                self.queue.keep_place().await;
                pause(since).await;
            } else if ahead.len() == 1 {
                break;
            }

            let earlier = std::mem::replace(&mut ahead, self.queue.list_ahead().await?);
            let has_moved = has_moved(&earlier, &ahead);
            if has_moved && self.has_time() {
                since = now();
                continue;
            }

            // After `--wait`, the timer runs on although the queue moves. No turn was missed.
            is_moving_late |= has_moved;
            if now() >= since + turn_timeout(ahead.len()) {
                return Ok(Turn::Own { missed: if is_moving_late { Vec::new() } else { ahead } });
            }
        }
        Ok(Turn::Own { missed: Vec::new() })
    }

    /// Returns the lock's claim from a member's local state.
    async fn read_holder(&self) -> Result<Option<HeldLock>, Failure> {
        let LockArgs { name, client_args, .. } = self.args;
        let request = page_request(name, None);
        let page: Page = decode(read_claims(client_args, &request, Consistency::LOCAL).await?)?;
        Ok(page.claims.into_iter().find(|claim| claim.key == *name))
    }

    /// Waits a moment for an earlier waiter to leave its `place`, and returns whether it has. If
    /// each waiter followed the lock instead, all of them would list the queue at every turn.
    async fn wait_for_departure(&self, place: &HeldLock) -> bool {
        // A newcomer must first learn whether the lock is held.
        let is_too_long = self.deadline.is_some_and(|at| at <= now() + PLACE_POLL_PERIOD);
        if !self.queue.has_place() || is_too_long {
            return false;
        }

        let path = format!("{}?while_token={}", holder_path(&place.key), place.token);
        let request = Consistency::LOCAL.name_in(&path);
        let response = self.args.client_args.long_poll_for(&request, PLACE_POLL_PERIOD).await;
        response.and_then(holder_token).is_ok_and(|token| token != Some(place.token))
    }

    /// Makes a linearizable read, which writes nothing. Later requests go to the member that has
    /// responded, whose state is then current. Returns false if the read is forbidden, as by a
    /// proxy.
    async fn confirm_member(&self) -> Result<bool, Failure> {
        let response = self.args.client_args.send(&ClientRequest::get("/v1/members")).await?;
        Ok(response.status == StatusCode::OK)
    }

    /// Returns whether a failure of the first attempt is worth waiting out. A mistake in the
    /// endpoints must not cause an endless wait.
    async fn is_outage(&self, failure: &Failure) -> bool {
        let is_limited = self.deadline.is_some() && tls_hint(&failure.message).is_none();
        is_limited || self.read_token().await.is_ok()
    }

    /// Waits until the holder with `token` is gone, and returns true. Returns false once the reads
    /// may be stale, or the wait must end.
    async fn wait_for_release(&mut self, token: u64) -> bool {
        let since = now();
        let mut poll_until = Duration::ZERO;
        while self.has_time() && interrupt::received().is_none() && self.queue.keep_place().await {
            // The member may hold the request for longer than this waiter has time. The place has
            // time to spare, and a request that was cancelled for its renewal could cost the turn.
            let sent_at = now();
            let time_left = self.deadline.map_or(Duration::MAX, |at| at.saturating_sub(sent_at));
            let holder = tokio::select! {
                holder = self.next_token(token, &mut poll_until) => holder,
                () = sleep(time_left) => Ok(Some(token)),
                () = interrupt::wait() => break,
            };

            // The claim that follows is a log entry, which a refused read must not cause in a loop.
            let Ok(holder) = holder else {
                sleep(POLL_INTERVAL).await;
                break;
            };
            if holder != Some(token) {
                return true;
            }

            // A member that does not hold the request must not cause a busy loop.
            if now() < sent_at + POLL_INTERVAL {
                pause(since).await;
            }
        }
        false
    }

    /// Returns the holder's fencing token once it is no longer `token`, or after some seconds.
    ///
    /// A member of 0.1.6 can't hold the request, and a slow link may need more time for the
    /// confirmation. The member is then confirmed separately, and polled until `poll_until`.
    async fn next_token(
        &self,
        token: u64,
        poll_until: &mut Duration,
    ) -> Result<Option<u64>, Failure> {
        if now() < *poll_until {
            return self.read_token().await;
        }

        let path = format!("{}?while_token={token}", holder_path(&self.args.name));
        let request = Consistency::bounded(CONFIRMATION_INTERVAL).read(path);
        let is_confirmed =
            match self.args.client_args.long_poll_for(&request, LONG_POLL_PERIOD).await {
                Ok(response) if response.status != StatusCode::BAD_REQUEST => {
                    return holder_token(response);
                }
                // The attempt before this wait has just confirmed the member.
                Ok(_) if poll_until.is_zero() => true,
                _ => self.confirm_member().await?,
            };
        if !is_confirmed {
            return Err("the member's quorum can't be confirmed".into());
        }

        *poll_until = now() + CONFIRMATION_INTERVAL;
        self.read_token().await
    }

    /// Returns the holder's fencing token from a member's local state, which needs no quorum.
    async fn read_token(&self) -> Result<Option<u64>, Failure> {
        let request = ClientRequest::get(holder_path(&self.args.name));
        holder_token(read_claims(&self.args.client_args, &request, Consistency::LOCAL).await?)
    }

    fn has_time(&self) -> bool {
        self.deadline.is_none_or(|deadline| now() < deadline)
    }
}

#[cfg(test)]
mod tests;
