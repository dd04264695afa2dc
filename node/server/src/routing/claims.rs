//! [`ClaimCache`], a member's claims (exclusive leases) on the keys by which requests are routed.
//! The member renews a claim as long as requests for its key keep arriving.

use bytes::Bytes;
use holm_runtime::handle::{Handle, Untyped};
use holm_runtime::rendezvous::{Claim, ClaimError, claim_with_holder_id};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::OnceCell;

/// The maximum number of claims that one member holds for routing.
const CLAIMS_MAX: usize = 10_000;
/// The number of times that a routing key's claim is renewed within the claim's duration.
const RENEWALS_PER_DURATION: u32 = 3;

/// The claims that this member holds for routing, by key.
#[derive(Default)]
pub(super) struct ClaimCache(Mutex<BTreeMap<Bytes, Arc<CachedClaim>>>);

/// A claim that is held or being requested.
struct CachedClaim {
    /// The random id by which the cluster recognizes a repeated request for this claim.
    holder_id: u64,
    /// The first request initializes the cell while concurrent requests wait, so that all share one
    /// claim.
    claim: OnceCell<Claim<Untyped>>,
    /// The time of the last request for the key, in milliseconds on the member's clock.
    last_used_ms: AtomicU64,
}

impl ClaimCache {
    /// Acquires a claim (an exclusive lease) on the key by which a request is routed, or returns
    /// the existing claim. A background task renews the claim for `duration` at a time, until no
    /// request has used the key for `idle_timeout`.
    pub(super) async fn claim_for_routing(
        self: &Arc<Self>,
        node: &Handle,
        key: &Bytes,
        duration: Duration,
        idle_timeout: Duration,
    ) -> Result<Claim<Untyped>, ClaimError> {
        let entry = self.entry_for_request(node, key)?;

        // Concurrent requests share the entry, so only one of them at a time runs this closure.
        let claim = || async {
            let claim = claim_with_holder_id(node, key.clone(), duration, entry.holder_id).await?;
            tokio::task::spawn(renew_while_used(
                Arc::downgrade(self),
                node.clone(),
                Arc::clone(&entry),
                claim.clone(),
                idle_timeout,
            ));
            Ok(claim)
        };
        entry.claim.get_or_try_init(claim).await.cloned()
    }

    /// Returns the cache entry for this member's claim (lease) on a request's routing key, and
    /// records the time of use. If there is no entry or its claim has expired, creates an entry
    /// whose claim the caller has yet to acquire.
    fn entry_for_request(
        &self,
        node: &Handle,
        key: &Bytes,
    ) -> Result<Arc<CachedClaim>, ClaimError> {
        let now = node.clock().now();
        let mut entries = self.lock();
        let holder_id = match entries.get(key) {
            // Reuse the entry if its claim is still being acquired, or is still valid.
            Some(entry) if entry.claim.get().is_none_or(Claim::is_held) => {
                entry.last_used_ms.store(now, Ordering::Relaxed);
                return Ok(Arc::clone(entry));
            }
            // The claim has expired locally, but may still be valid in the replicated state. Reuse
            // its holder id, because the cluster would refuse any other id until then.
            Some(entry) => entry.holder_id,
            None => node.random(),
        };

        let entry = Arc::new(CachedClaim {
            holder_id,
            claim: OnceCell::new(),
            last_used_ms: AtomicU64::new(now),
        });
        insert(&mut entries, key.clone(), Arc::clone(&entry))?;
        Ok(entry)
    }

    /// Removes `entry` if no request has used it for `idle_timeout_ms`. Returns whether the entry
    /// was removed.
    fn remove_idle(
        &self,
        key: &Bytes,
        entry: &Arc<CachedClaim>,
        now: u64,
        idle_timeout_ms: u64,
    ) -> bool {
        let mut entries = self.lock();
        let idle_ms = now.saturating_sub(entry.last_used_ms.load(Ordering::Relaxed));
        if idle_ms <= idle_timeout_ms {
            return false;
        }

        // A newer entry may have replaced `entry` under the same key, and must not be removed.
        let is_current = entries.get(key).is_some_and(|cached| Arc::ptr_eq(cached, entry));
        if is_current {
            entries.remove(key);
        }
        is_current
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, Arc<CachedClaim>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Inserts an entry. If the cache is full, evicts expired entries first, and fails if the cache is
/// still full.
fn insert(
    entries: &mut BTreeMap<Bytes, Arc<CachedClaim>>,
    key: Bytes,
    entry: Arc<CachedClaim>,
) -> Result<(), ClaimError> {
    if entries.len() >= CLAIMS_MAX {
        entries.retain(|_, entry| match entry.claim.get() {
            Some(claim) => claim.is_held(),
            // Keep an entry without a claim only while a request is still waiting for the claim.
            None => Arc::strong_count(entry) > 1,
        });
    }

    if entries.len() >= CLAIMS_MAX && !entries.contains_key(&key) {
        return Err(ClaimError::Full { limit: CLAIMS_MAX });
    }
    entries.insert(key, entry);
    Ok(())
}

/// Renews a claim (a lease on a key) after each third of its duration, until the claim is lost or
/// the cache is dropped. If no request has used the key for `idle_timeout`, releases the claim
/// instead.
async fn renew_while_used(
    claims: Weak<ClaimCache>,
    node: Handle,
    entry: Arc<CachedClaim>,
    claim: Claim<Untyped>,
    idle_timeout: Duration,
) {
    let idle_timeout_ms = u64::try_from(idle_timeout.as_millis()).unwrap_or(u64::MAX);
    loop {
        tokio::time::sleep(claim.duration() / RENEWALS_PER_DURATION).await;

        let Some(claims) = claims.upgrade() else { return };
        if claims.remove_idle(claim.key(), &entry, node.clock().now(), idle_timeout_ms) {
            // If the release fails, the claim simply expires.
            let _ = claim.release().await;
            return;
        }

        if claim.renew().await == Err(ClaimError::Lost) || !claim.is_held() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_runtime::handle::NodeInternals;
    use holm_runtime::store::Store;
    use holm_runtime::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn waiter_after_failed_claim_caches_its_claim() {
        let node = Cluster::<Store>::start(1).await.take(1);
        let (claims, key) = (Arc::new(ClaimCache::default()), Bytes::from_static(b"k"));
        let entry = claims.entry_for_request(node.handle(), &key).expect("the cache has space");
        let (fail, fail_signal) = tokio::sync::oneshot::channel::<()>();
        let first = tokio::spawn({
            let entry = Arc::clone(&entry);
            let failing_claim = || async move {
                fail_signal.await.expect("the test sends the signal");
                Err(ClaimError::Lost)
            };
            async move { entry.claim.get_or_try_init(failing_claim).await.cloned() }
        });
        let waiting = tokio::spawn({
            let (claims, key) = (Arc::clone(&claims), key.clone());
            let duration = Duration::from_secs(60);
            async move {
                claims
                    .claim_for_routing(node.handle(), &key, duration, duration)
                    .await
                    .expect("free")
                    .token()
            }
        });
        // Four references: the cache, this test and both tasks.
        while Arc::strong_count(&entry) < 4 {
            tokio::task::yield_now().await;
        }
        fail.send(()).expect("it waits");
        assert_eq!(first.await.expect("no panic").unwrap_err(), ClaimError::Lost);
        let token = waiting.await.expect("no panic");
        assert_eq!(claims.lock()[&key].claim.get().map(Claim::token), Some(token));
    }
}
