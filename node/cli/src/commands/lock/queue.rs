//! The order of a lock's waiters. Each holds a claim of its own as its place, so their fencing
//! tokens give an order on which all members agree. Only the lock's claim excludes anyone.

use super::LockArgs;
use super::holder::now;
use crate::client::{ClientRequest, percent_encode, random_key};
use crate::commands::locks::read::read_claims;
use crate::commands::locks::{HeldLock, Page, page_request};
use crate::commands::{Consistency, Failure};
use axum::http::{Method, StatusCode};
use futures_util::future::join_all;
use holm_runtime::rendezvous::WAITER_MARKER;
use std::collections::BTreeSet;
use std::time::Duration;

/// A place lasts for the time waited, multiplied by this number, within the following bounds.
const PLACE_TTL_FACTOR: u32 = 4;
const PLACE_TTL_MIN: Duration = Duration::from_secs(20);
const PLACE_TTL_MAX: Duration = Duration::from_hours(1);
/// A place is renewed after its TTL, divided by this number.
const RENEWAL_DIVISOR: u32 = 2;
/// The pause after a failed renewal.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which a free lock is left to one earlier waiter, which may have been killed.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
/// The extra time for each further one. It exceeds the difference between two waiters' timers.
const TURN_STAGGER: Duration = Duration::from_secs(1);
const TURN_TIMEOUT_MAX: Duration = Duration::from_secs(4);
/// Releasing a place is worth only a short wait, because the next waiter would release it too.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// One contender's view of the queue.
pub(super) struct Queue<'a> {
    args: &'a LockArgs,
    /// The prefix of the keys of all places.
    prefix: String,
    /// The rest of this contender's key, and its idempotency key.
    id: String,
    /// The fencing token of this contender's place, once it has one.
    token: Option<u64>,
    /// An earlier listing of the places ahead, with the token that this contender's place had.
    remembered: Option<(u64, Vec<HeldLock>)>,
    arrived_at: Duration,
    renew_at: Duration,
}

/// Returns the TTL of a place. Each renewal is a write on every member, so a standby that waits for
/// months must renew seldom. With the default `--ttl`, a waiter renews after 10 s, 30 s, 90 s,
/// 4.5 min, 13.5 min and 40.5 min, and then twice an hour.
fn place_ttl(lock_ttl: Duration, waited: Duration) -> Duration {
    (waited * PLACE_TTL_FACTOR).clamp(PLACE_TTL_MIN, PLACE_TTL_MAX).max(lock_ttl)
}

/// Returns the time for which a waiter leaves a free lock to the places ahead. An earlier waiter
/// times out sooner, so that the live ones keep their order.
pub(super) fn turn_timeout(places_ahead: usize) -> Duration {
    let further = u32::try_from(places_ahead.saturating_sub(1)).unwrap_or(u32::MAX);
    (TURN_TIMEOUT + TURN_STAGGER * further).min(TURN_TIMEOUT_MAX)
}

/// Returns whether a live waiter has left between two listings. A place that was about to expire
/// doesn't count, because a live waiter would have renewed it.
pub(super) fn has_moved(earlier: &[HeldLock], later: &[HeldLock]) -> bool {
    let remaining: BTreeSet<_> = later.iter().map(|place| place.token).collect();
    let was_alive = |place: &HeldLock| Duration::from_millis(place.left_ms) > TURN_TIMEOUT_MAX;
    earlier.iter().any(|place| was_alive(place) && !remaining.contains(&place.token))
}

impl<'a> Queue<'a> {
    pub(super) fn new(args: &'a LockArgs) -> Self {
        Self {
            args,
            prefix: format!("{}{WAITER_MARKER}", args.name),
            id: random_key(),
            token: None,
            remembered: None,
            arrived_at: now(),
            renew_at: Duration::ZERO,
        }
    }

    /// Returns the places of the waiters that came earlier, from a member's local state.
    /// A refused listing counts as empty.
    pub(super) async fn list_ahead(&mut self) -> Result<Vec<HeldLock>, Failure> {
        let mut places = Vec::new();
        loop {
            let request = page_request(&self.prefix, places.last());
            let response =
                read_claims(&self.args.client_args, &request, Consistency::LOCAL).await?;
            let Some(page) = response.json::<Page>() else { return Ok(Vec::new()) };

            places.extend(page.claims);
            if !page.more {
                break;
            }
        }

        // The listing has the current token, which a restore changes.
        if let Some(own) = places.iter().find(|place| place.key.ends_with(&self.id)) {
            let token = own.token;
            self.token = Some(token);
            places.retain(|place| place.token < token);
        } else if self.token.take().is_some() {
            // The place has expired, or another waiter has released it after a missed turn.
            self.renew_at = Duration::ZERO;
        }

        Ok(places)
    }

    /// Keeps a listing of the places ahead, or forgets it. One from before the lock's release saves
    /// round trips, of which a waiter on a long link has only a few to take its turn.
    pub(super) fn remember(&mut self, ahead: Option<Vec<HeldLock>>) {
        self.remembered = self.token.zip(ahead);
    }

    /// Returns that listing once, unless this contender has since queued again, behind others.
    pub(super) fn take_remembered(&mut self) -> Option<Vec<HeldLock>> {
        let (token, ahead) = self.remembered.take()?;
        (self.token == Some(token)).then_some(ahead)
    }

    pub(super) const fn has_place(&self) -> bool {
        self.token.is_some()
    }

    /// Takes or renews this contender's place, if that is due. Returns false if a request failed.
    pub(super) async fn keep_place(&mut self) -> bool {
        let sent_at = now();
        if sent_at < self.renew_at {
            return true;
        }

        let client_args = &self.args.client_args;
        let ttl = place_ttl(self.args.ttl, sent_at - self.arrived_at);
        let mut request =
            request(Method::PUT, &self.key(), &format!("time_ms={}", ttl.as_millis()));
        request.key = Some(self.id.clone());
        let response = client_args.send_within(&request, client_args.timeout).await;

        let granted = response.ok().filter(|response| response.status == StatusCode::OK);
        let Some(place) = granted.and_then(|response| response.json::<HeldLock>()) else {
            self.renew_at = now() + RETRY_INTERVAL;
            return false;
        };
        self.token = Some(place.token);
        self.renew_at = sent_at + ttl / RENEWAL_DIVISOR;
        true
    }

    /// Releases this contender's place, and those of the waiters that have `missed` their turn. A
    /// killed waiter would otherwise delay each holder until its place expires.
    ///
    /// That delay remains in a program that embeds Holm if the holders use other members than the
    /// killed waiter, because only the member that granted a place can release it there.
    pub(super) async fn leave(&mut self, missed: &[HeldLock]) {
        let own_key = self.key();
        let own = self.token.take().map(|token| (&own_key, token));
        self.renew_at = Duration::ZERO;

        let client_args = &self.args.client_args;
        let places = missed.iter().map(|place| (&place.key, place.token)).chain(own);
        let requests: Vec<_> = places
            .map(|(key, token)| request(Method::DELETE, key, &format!("token={token}")))
            .collect();
        let release = |request| client_args.send_within(request, RELEASE_TIMEOUT);
        join_all(requests.iter().map(release)).await;
    }

    fn key(&self) -> String {
        format!("{}{}", self.prefix, self.id)
    }
}

fn request(method: Method, key: &str, query: &str) -> ClientRequest {
    let path = format!("/v1/claims/{}?{query}", percent_encode(key));
    ClientRequest { method, ..ClientRequest::get(path) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::mock::MockServer;
    use crate::client::mock::Reaction::{Json, Member};
    use crate::commands::{Cli, Command};
    use clap::Parser;

    const GRANTED: &str = r#"{"member":1,"token":7,"left_ms":1}"#;
    const NO_PLACES: &str = r#"{"claims":[],"more":false}"#;

    fn parse(mock: &MockServer) -> LockArgs {
        let line = format!("holm lock a --ttl 1h --endpoint {} -- true", mock.endpoint);
        let Command::Lock(args) = Cli::parse_from(line.split(' ')).command else { panic!() };
        args
    }

    /// Counts the writes of a waiter in each of its first two hours.
    fn writes_per_hour(lock_ttl: Duration) -> [u32; 2] {
        let hour = Duration::from_hours(1);
        let mut writes = [0; 2];
        let mut waited = Duration::ZERO;
        while waited < 2 * hour {
            writes[usize::from(waited >= hour)] += 1;
            waited += place_ttl(lock_ttl, waited) / RENEWAL_DIVISOR;
        }
        writes
    }

    #[test]
    fn writes_fall_with_time_waited_and_with_ttl() {
        assert_eq!(writes_per_hour(Duration::from_secs(1)), [7, 2]);
        assert_eq!(writes_per_hour(Duration::from_secs(20)), [7, 2]);
        assert_eq!(writes_per_hour(Duration::from_mins(10)), [4, 2]);
        assert_eq!(writes_per_hour(Duration::from_hours(24)), [1, 0]);
    }

    #[test]
    fn earlier_waiter_times_out_sooner_and_none_waits_long() {
        assert_eq!([1, 2, 3, usize::MAX].map(|ahead| turn_timeout(ahead).as_secs()), [2, 3, 4, 4]);
    }

    #[test]
    fn expiry_of_a_place_is_no_movement() {
        let place = |token: u64, left_ms: u64| {
            let fields = serde_json::json!({ "member": 1, "token": token, "left_ms": left_ms });
            serde_json::from_value::<HeldLock>(fields).unwrap()
        };

        let earlier = [place(1, 500), place(2, 10_000)];
        assert!(!has_moved(&earlier, &earlier[1..]));
        assert!(has_moved(&earlier, &earlier[..1]));
    }

    #[tokio::test]
    async fn refused_place_is_not_requested_after_each_listing() {
        let (granted, empty) = (Json(GRANTED), Json(NO_PLACES));
        let mock = MockServer::start(&[granted, empty, Member(409), empty]).await;
        let args = parse(&mock);
        let mut queue = Queue::new(&args);

        assert!(queue.keep_place().await && queue.list_ahead().await.is_ok());
        assert!(!queue.keep_place().await);

        let retry_at = queue.renew_at;
        assert!(queue.list_ahead().await.is_ok());
        assert_eq!(queue.renew_at, retry_at);
    }

    #[tokio::test]
    async fn place_is_taken_again_only_once_it_is_gone() {
        let mock = MockServer::start(&[GRANTED, NO_PLACES, GRANTED].map(Json)).await;
        let args = parse(&mock);
        let mut queue = Queue::new(&args);

        assert!(queue.keep_place().await && queue.keep_place().await);
        assert_eq!(mock.heads().len(), 1);
        assert!(mock.heads()[0].contains("time_ms=3600000"));

        assert!(queue.list_ahead().await.is_ok() && queue.keep_place().await);
        assert_eq!(mock.heads().len(), 3);
    }
}
