//! The order of a lock's waiters. Each holds a claim of its own as its place, so their fencing
//! tokens give an order on which all members agree. Only the lock's claim excludes anyone.

use super::LockArgs;
use super::holder::now;
use crate::client::{ClientRequest, percent_encode, random_key};
use crate::commands::Failure;
use crate::commands::locks::{HeldLock, Page, page_request};
use axum::http::{Method, StatusCode};
use holm_runtime::rendezvous::WAITER_MARKER;
use std::time::Duration;

/// The time after which the place of a killed waiter expires.
const PLACE_TTL: Duration = Duration::from_secs(20);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// Leaving is worth only a short wait, because a place expires anyway.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// One contender's view of the queue.
pub(super) struct Queue<'a> {
    args: &'a LockArgs,
    /// The prefix of the keys of all places.
    prefix: String,
    /// The rest of this contender's key, and its idempotency key.
    id: String,
    /// The fencing token of this contender's place, once it has one.
    token: Option<u64>,
    renew_at: Duration,
}

impl<'a> Queue<'a> {
    pub(super) fn new(args: &'a LockArgs) -> Self {
        let prefix = format!("{}{WAITER_MARKER}", args.name);
        Self { args, prefix, id: random_key(), token: None, renew_at: Duration::ZERO }
    }

    /// Counts the waiters that came earlier. A refused listing counts as empty.
    pub(super) async fn count_ahead(&self) -> Result<usize, Failure> {
        let is_ahead = |place: &&HeldLock| {
            !place.key.ends_with(&self.id) && self.token.is_none_or(|own| place.token < own)
        };

        let mut count = 0;
        let mut last = None;
        loop {
            let request = page_request(&self.prefix, last.as_ref());
            let response = self.args.client_args.send(&request).await?;
            let Some(mut page) = response.json::<Page>() else { return Ok(count) };

            count += page.claims.iter().filter(is_ahead).count();
            last = page.claims.pop();
            if !page.more {
                return Ok(count);
            }
        }
    }

    /// Takes or renews this contender's place, if that is due. Returns false if a request failed.
    pub(super) async fn keep_place(&mut self) -> bool {
        if now() < self.renew_at {
            return true;
        }

        let client_args = &self.args.client_args;
        let mut request = self.request(Method::PUT, &format!("time_ms={}", PLACE_TTL.as_millis()));
        request.key = Some(self.id.clone());
        let response = client_args.send_within(&request, client_args.timeout).await;
        self.renew_at = now() + RENEWAL_INTERVAL;

        let granted = response.ok().filter(|response| response.status == StatusCode::OK);
        let place = granted.and_then(|response| response.json::<HeldLock>());
        place.inspect(|place| self.token = Some(place.token)).is_some()
    }

    pub(super) async fn leave(&mut self) {
        let Some(token) = self.token.take() else { return };
        let request = self.request(Method::DELETE, &format!("token={token}"));
        let _ = self.args.client_args.send_within(&request, LEAVE_TIMEOUT).await;
    }

    fn request(&self, method: Method, query: &str) -> ClientRequest {
        let path = format!("/v1/claims/{}{}?{query}", percent_encode(&self.prefix), self.id);
        ClientRequest { method, ..ClientRequest::get(path) }
    }
}
