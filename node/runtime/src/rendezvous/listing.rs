//! Reads the claims in a member's applied state, which is stale unless [`Handle::read_barrier`]
//! precedes the read. Internal to Holm's HTTP interface.

use crate::handle::Handle;
use crate::state::system::claims::Grant;
use crate::state::system::{LogPosition, State};
use holm_raft_core::LogTime;
use serde::Serialize;
use std::ops::Bound;
use std::time::Duration;
use tokio::time::timeout;

const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A claim in a listing.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct ListedClaim {
    /// The claimed key.
    pub key: String,
    /// The id of the member through which the claim was acquired.
    pub member: u64,
    /// The fencing token.
    pub token: u64,
    /// The estimated time until the claim expires, unless it is renewed.
    pub left_ms: u64,
}

impl ListedClaim {
    fn new(key: &str, grant: &Grant, now: LogTime) -> Self {
        let left_ms = grant.expires.saturating_sub(now.0);
        Self { key: key.to_owned(), member: grant.member, token: grant.token, left_ms }
    }
}

/// Returns the claim on `key`, if it was valid at the last applied entry.
pub fn find_claim(node: &Handle, key: &str) -> Option<ListedClaim> {
    let now = node.system.now();
    node.system.with_state(|state, applied| {
        let grant = state.claims.get(key.as_bytes()).filter(|grant| applied.time.0 < grant.expires);
        grant.map(|grant| ListedClaim::new(key, grant, now))
    })
}

/// Waits until this member has applied the end of the claim on `key` that has the fencing `token`.
pub async fn wait_for_claim_end(node: &Handle, key: &str, token: u64) {
    // A token is the index of its grant, which a member that lags has yet to apply.
    let has_ended = |state: &State, applied: LogPosition| {
        let is_held = |grant: &Grant| grant.token == token && applied.time.0 < grant.expires;
        let is_over = !state.claims.get(key.as_bytes()).is_some_and(is_held);
        (is_over && applied.index.0 >= token).then_some(())
    };

    // An application's command can end the claim by its log time alone, and wakes no task.
    while timeout(EXPIRY_CHECK_INTERVAL, node.system.wait_for(has_ended)).await.is_err() {}
}

/// Follows a lock's name in the keys of the claims with which `holm lock` orders its waiters.
pub const WAITER_MARKER: &str = "/.holm-waiter/";

/// Returns up to `count_max` claims that were valid at the last applied entry, and whose keys are
/// text, start with `prefix` and sort after `after`.
pub fn list_claims(
    node: &Handle,
    prefix: &str,
    after: Option<&str>,
    count_max: usize,
) -> Vec<ListedClaim> {
    let start = match after {
        Some(after) if after >= prefix => Bound::Excluded(after.as_bytes()),
        _ => Bound::Included(prefix.as_bytes()),
    };

    let now = node.system.now();
    node.system.with_state(|state, applied| {
        let claims = state.claims.range(start);
        let matching = claims.take_while(|(key, _)| key.starts_with(prefix.as_bytes()));
        let listed = matching.filter(|(_, grant)| applied.time.0 < grant.expires).filter_map(
            |(key, grant)| Some(ListedClaim::new(str::from_utf8(key).ok()?, grant, now)),
        );

        // A waiter holds no lock, so it is listed only on request.
        let shows_waiters = prefix.contains(WAITER_MARKER);
        listed
            .filter(|claim| shows_waiters || !claim.key.contains(WAITER_MARKER))
            .take(count_max)
            .collect()
    })
}
