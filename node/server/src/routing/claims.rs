//! [`ClaimCache`], the claims (exclusive leases on keys) that a member holds on behalf of HTTP
//! clients.
//!
//! There are two kinds. A client can request a claim explicitly, and then renews the claim itself.
//! The member also claims the key by which a request is routed, and renews that claim as long as
//! requests for the key keep arriving.

use bytes::Bytes;
use holm_runtime::handle::{Handle, Untyped};
use holm_runtime::rendezvous::{Claim, ClaimError, Fence, holder_id_of, renew_with_token};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::OnceCell;

/// The maximum number of claims that one member holds on behalf of clients.
const CLAIMS_MAX: usize = 10_000;
/// The number of times that a routing key's claim is renewed within the claim's duration.
const RENEWALS_PER_DURATION: u32 = 3;

/// The claims that this member holds on behalf of HTTP clients, by key.
#[derive(Default)]
pub(crate) struct ClaimCache(Mutex<BTreeMap<Bytes, Arc<CachedClaim>>>);

/// A claim that is held or being requested.
struct CachedClaim {
    client: Claimant,
    /// The first request initializes the cell while concurrent requests wait, so that all share one
    /// claim.
    claim: OnceCell<Claim<Untyped>>,
    /// The time of the last request for the key, in milliseconds on the member's clock.
    last_used_ms: AtomicU64,
    /// The time at which the entry was created, on the same clock.
    created_ms: u64,
}

/// What only the member that acquired a claim knows about it.
#[derive(serde::Serialize)]
pub(crate) struct ClaimOrigin {
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<IpAddr>,
    held_ms: u64,
}

/// Identifies the client on whose behalf a key is claimed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claimant {
    /// An id derived from the client's idempotency key, or a random id.
    pub(crate) id: Option<u64>,
    /// The id of the client's connection, unless several clients share the connection.
    pub(crate) connection: Option<u64>,
    /// The address from which the request came. It is only shown to operators.
    pub(crate) address: Option<IpAddr>,
}

impl Claimant {
    /// Returns whether both values identify the same client: by id if both have one, otherwise by
    /// connection.
    fn is_same_client(&self, other: &Self) -> bool {
        match (self.id, other.id) {
            (Some(own_id), Some(other)) => own_id == other,
            _ => self.connection.is_some() && self.connection == other.connection,
        }
    }

    /// Acquires a claim (an exclusive lease) on a key for this client. If the cluster has already
    /// granted the key to this client, the same claim is granted again.
    async fn claim(
        &self,
        node: &Handle,
        key: &Bytes,
        duration: Duration,
    ) -> Result<Claim<Untyped>, ClaimError> {
        // The cluster recognizes the client by `holder_id`. An unidentified client gets a random
        // id.
        let holder_id = self.id.or(self.connection).unwrap_or_else(|| node.random());
        holm_runtime::rendezvous::claim_with_holder_id(node, key.clone(), duration, holder_id).await
    }

    /// Renews the claim of `fence` if this client has acquired it through another member. The state
    /// machine can't do that, because older members must apply each entry alike.
    async fn renew_own(
        &self,
        node: &Handle,
        fence: Fence,
        duration: Duration,
    ) -> Result<Option<Claim<Untyped>>, ClaimError> {
        if self.id.is_none() || holder_id_of(node, fence.clone()).await? != self.id {
            return Ok(None);
        }

        match renew_with_token(node, fence, duration).await {
            Err(ClaimError::Lost) => Ok(None),
            result => result.map(Some),
        }
    }
}

/// The result of a client's request for a claim.
pub(crate) struct Granted {
    pub(crate) claim: Claim<Untyped>,
    /// Whether the client already held the claim.
    pub(crate) is_renewal: bool,
}

impl Granted {
    const fn renewal(claim: Claim<Untyped>) -> Self {
        Self { claim, is_renewal: true }
    }
}

fn warn_of_renewal_by_connection() {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            "a client has renewed a claim by its connection alone, which is deprecated, because \
             workers that share a connection pool get the same claim; send an Idempotency-Key"
        );
    });
}

impl ClaimCache {
    /// Acquires a claim (an exclusive lease) on a key for a client, or renews the client's existing
    /// claim. If the fencing token `token` is set, only the claim with that token is renewed,
    /// whichever member acquired it, and no new claim is made.
    pub(crate) async fn claim(
        &self,
        node: &Handle,
        key: Bytes,
        duration: Duration,
        client: Claimant,
        token: Option<u64>,
    ) -> Result<Granted, ClaimError> {
        let cached = self.lock().get(&key).cloned();

        // Renew the cached claim if the caller has its token or, without a token, is the client
        // that acquired it.
        if let Some(entry) = &cached
            && let Some(claim) = entry.claim.get()
            && token.map_or_else(
                || entry.client.is_same_client(&client),
                |token| token == claim.token(),
            )
        {
            if token.is_none() && (client.id.is_none() || entry.client.id.is_none()) {
                warn_of_renewal_by_connection();
            }

            // Try to renew even if the claim has expired on this member's clock, because the
            // cluster expires the claim later.
            match node.adopt_claim::<Untyped>(claim).renew_for(duration).await {
                Err(ClaimError::Lost) if token.is_none() => {}
                renewed => return renewed.map(|()| Granted::renewal(claim.clone())),
            }
        }

        if let Some(token) = token {
            return renew_with_token(node, Fence { key, token }, duration)
                .await
                .map(Granted::renewal);
        }

        let previous = node.holder(&key);
        let claim = match client.claim(node, &key, duration).await {
            Err(taken @ ClaimError::Taken { token, .. }) => {
                let own = client.renew_own(node, Fence { key, token }, duration).await?;
                return own.map(Granted::renewal).ok_or(taken);
            }
            result => result?,
        };
        let is_renewal = previous.is_some_and(|holder| holder.token == claim.token());

        // `last_used_ms` is 0 because the client renews this claim itself: no idle timeout applies.
        let entry = CachedClaim {
            client,
            claim: claim.clone().into(),
            last_used_ms: AtomicU64::new(0),
            created_ms: node.clock().now(),
        };
        insert(&mut self.lock(), key, Arc::new(entry))?;
        Ok(Granted { claim, is_renewal })
    }

    /// Returns the claim on `key` if the claim is valid on this member's clock.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Claim<Untyped>> {
        self.lock().get(key)?.claim.get().filter(|claim| claim.is_held()).cloned()
    }

    /// Returns the origin of the claim on `key` with this fencing token, if it is in the cache.
    pub(crate) fn origin(&self, node: &Handle, key: &[u8], token: u64) -> Option<ClaimOrigin> {
        let entry = self.lock().get(key).cloned()?;
        if entry.claim.get()?.token() != token {
            return None;
        }

        let held_ms = node.clock().now().saturating_sub(entry.created_ms);
        Some(ClaimOrigin { client: entry.client.address, held_ms })
    }

    /// Releases the claim (lease) on `key`. If `token` is set, the claim must have that fencing
    /// token.
    pub(crate) async fn release(
        &self,
        node: &Handle,
        key: &[u8],
        token: Option<u64>,
    ) -> Result<Claim<Untyped>, ClaimError> {
        let claim = {
            let mut entries = self.lock();
            let claim = entries.get(key).and_then(|entry| entry.claim.get()).cloned();
            let matches_token =
                |claim: &Claim<Untyped>| token.is_none_or(|token| token == claim.token());
            let claim = claim.filter(matches_token).ok_or(ClaimError::Lost)?;
            entries.remove(key);
            claim
        };

        node.adopt_claim::<Untyped>(&claim).release().await?;
        Ok(claim)
    }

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
            let claim = entry.client.claim(node, key, duration).await?;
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
        let client = match entries.get(key) {
            // Reuse the entry if its claim is still being acquired, or is still valid.
            Some(entry) if entry.claim.get().is_none_or(Claim::is_held) => {
                entry.last_used_ms.store(now, Ordering::Relaxed);
                return Ok(Arc::clone(entry));
            }
            // The claim has expired locally, but may still be valid in the replicated state. Reuse
            // its client id, because the cluster would refuse any other id until then.
            Some(entry) => entry.client,
            None => Claimant { id: Some(node.random()), connection: None, address: None },
        };

        let entry = Arc::new(CachedClaim {
            client,
            claim: OnceCell::new(),
            last_used_ms: AtomicU64::new(now),
            created_ms: now,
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
        assert_eq!(claims.get(&key).map(|claim| claim.token()), Some(token));
    }
}
