//! The claims that a member holds for others: [`ClaimCache`]. Clients renew their explicit claims
//! themselves. A request's routing key is claimed automatically, and renewed while requests keep
//! coming.

use crate::rendezvous::{Claim, ClaimError};
use bytes::Bytes;
use holm_runtime::StateMachine;
use holm_runtime::node::Node;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::OnceCell;

/// The most keys that one member holds for others.
const CLAIMS_MAX: usize = 10_000;

/// The claims, by their keys.
pub(crate) struct ClaimCache<S: StateMachine>(Mutex<BTreeMap<Bytes, Arc<CachedClaim<S>>>>);

/// A key that is claimed, or about to be.
struct CachedClaim<S: StateMachine> {
    client: Claimant,
    /// The first request sets it and the others wait, so that many at once make one claim.
    claim: OnceCell<Claim<S>>,
    /// When a request last used it, by the node's clock, in milliseconds.
    used: AtomicU64,
}

/// Whom a key is claimed for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claimant {
    /// Made of its idempotency key, or drawn.
    pub(crate) id: Option<u64>,
    /// Its connection, unless that is shared.
    pub(crate) connection: Option<u64>,
}

impl Claimant {
    fn is(&self, other: &Self) -> bool {
        match (self.id, other.id) {
            (Some(one), Some(other)) => one == other,
            _ => self.connection.is_some() && self.connection == other.connection,
        }
    }

    /// Claims a key for this client. If the log has granted it already, that claim is granted
    /// again.
    async fn claim<S: StateMachine>(
        &self,
        node: &Node<S>,
        (key, time): (&Bytes, Duration),
    ) -> Result<Claim<S>, ClaimError> {
        let holder = self.id.or(self.connection).unwrap_or_else(|| node.entropy.draw());
        node.claim_as(key.clone(), time, holder).await
    }
}

impl<S: StateMachine> Default for ClaimCache<S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<S: StateMachine> ClaimCache<S> {
    /// Claims a key for a client, or renews the claim that the client has: the one with this token,
    /// if it names one.
    pub(crate) async fn claim(
        &self,
        node: &Node<S>,
        (key, time): (Bytes, Duration),
        (client, token): (Claimant, Option<u64>),
    ) -> Result<Claim<S>, ClaimError> {
        let known = self.lock().get(&key).cloned();
        if let Some((entry, claim)) = known.as_ref().and_then(|it| Some((it, it.claim.get()?)))
            && token.map_or_else(|| entry.client.is(&client), |token| token == claim.token())
        {
            // It may have expired by this member's clock but not in the log.
            match claim.with_node(node).renew_for(time).await {
                Err(ClaimError::Lost) => {}
                renewed => return renewed.map(|()| claim.clone()),
            }
        }
        if token.is_some() {
            return Err(ClaimError::Lost);
        }
        let claim = client.claim(node, (&key, time)).await?;
        let entry = CachedClaim { client, claim: claim.clone().into(), used: AtomicU64::new(0) };
        insert(&mut self.lock(), key, Arc::new(entry))?;
        Ok(claim)
    }

    /// The claim on a key, if valid by this member's clock.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Claim<S>> {
        self.lock().get(key)?.claim.get().filter(|claim| claim.still_mine()).cloned()
    }

    /// Releases a key; if a token is named, only the claim with that token.
    pub(crate) async fn release(
        &self,
        node: &Node<S>,
        key: &[u8],
        token: Option<u64>,
    ) -> Result<Claim<S>, ClaimError> {
        let claim = {
            let mut entries = self.lock();
            let claim = entries.get(key).and_then(|entry| entry.claim.get()).cloned();
            let named = |claim: &Claim<S>| token.is_none_or(|token| token == claim.token());
            let claim = claim.filter(named).ok_or(ClaimError::Lost)?;
            entries.remove(key);
            claim
        };
        claim.with_node(node).release().await?;
        Ok(claim)
    }

    /// Claims a key for the requests that carry it, for `time`, and renews the claim until none has
    /// come for `kept`.
    pub(super) async fn hold(
        self: &Arc<Self>,
        node: &Node<S>,
        key: &Bytes,
        (time, kept): (Duration, Duration),
    ) -> Result<Claim<S>, ClaimError> {
        let entry = self.entry(node, key)?;
        let claim = || async {
            let claim = entry.client.claim(node, (key, time)).await?;
            let held = (Arc::clone(&entry), claim.clone());
            tokio::task::spawn(keep(Arc::downgrade(self), node.clone(), held, kept));
            Ok(claim)
        };
        entry.claim.get_or_try_init(claim).await.cloned()
    }

    /// The entry of a key that a request carries.
    fn entry(&self, node: &Node<S>, key: &Bytes) -> Result<Arc<CachedClaim<S>>, ClaimError> {
        let now = node.clock.now();
        let mut entries = self.lock();
        let client = match entries.get(key) {
            Some(entry) if entry.claim.get().is_none_or(Claim::still_mine) => {
                entry.used.store(now, Ordering::Relaxed);
                return Ok(Arc::clone(entry));
            }
            // The log may still hold the claim, and grants it only to the same client.
            Some(entry) => entry.client,
            None => Claimant { id: Some(node.entropy.draw()), connection: None },
        };
        let (claim, used) = (OnceCell::new(), AtomicU64::new(now));
        let entry = Arc::new(CachedClaim { client, claim, used });
        insert(&mut entries, key.clone(), Arc::clone(&entry))?;
        Ok(entry)
    }

    /// Removes an entry that no request has used for this many milliseconds. Says whether it did.
    fn remove_idle(&self, key: &Bytes, entry: &Arc<CachedClaim<S>>, now: u64, kept: u64) -> bool {
        let mut entries = self.lock();
        let idle = now.saturating_sub(entry.used.load(Ordering::Relaxed)) > kept;
        let idle = idle && entries.get(key).is_some_and(|known| Arc::ptr_eq(known, entry));
        if idle {
            entries.remove(key);
        }
        idle
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, Arc<CachedClaim<S>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Inserts an entry, evicting expired ones if the cache is full.
fn insert<S: StateMachine>(
    entries: &mut BTreeMap<Bytes, Arc<CachedClaim<S>>>,
    key: Bytes,
    entry: Arc<CachedClaim<S>>,
) -> Result<(), ClaimError> {
    if entries.len() >= CLAIMS_MAX {
        entries.retain(|_, entry| match entry.claim.get() {
            Some(claim) => claim.still_mine(),
            // A claim is in progress.
            None => Arc::strong_count(entry) > 1,
        });
    }
    if entries.len() >= CLAIMS_MAX && !entries.contains_key(&key) {
        return Err(ClaimError::Full { limit: CLAIMS_MAX });
    }
    entries.insert(key, entry);
    Ok(())
}

/// Renews a claim until it is over, no request has used it for `kept`, or the claims are dropped.
async fn keep<S: StateMachine>(
    claims: Weak<ClaimCache<S>>,
    node: Node<S>,
    (entry, claim): (Arc<CachedClaim<S>>, Claim<S>),
    kept: Duration,
) {
    let kept = u64::try_from(kept.as_millis()).unwrap_or(u64::MAX);
    loop {
        tokio::time::sleep(claim.time() / 3).await;
        let Some(claims) = claims.upgrade() else { return };
        if claims.remove_idle(claim.key(), &entry, node.clock.now(), kept) {
            // If this fails, the claim ends by its time.
            let _ = claim.release().await;
            return;
        }
        if claim.renew().await == Err(ClaimError::Lost) || !claim.still_mine() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_runtime::config::Config;
    use holm_runtime::state::store::Store;

    #[tokio::test]
    async fn a_request_that_waited_for_a_claim_that_failed_claims_where_others_find_it() {
        let config = Config::local_cluster(1).await.expect("a port").remove(0);
        let node = Node::open(config, Store::default()).await.expect("it opens");
        let (claims, key) = (Arc::new(ClaimCache::default()), Bytes::from_static(b"k"));
        let entry = claims.entry(&node, &key).expect("room");
        let (fail, failing) = tokio::sync::oneshot::channel::<()>();
        let first = tokio::spawn({
            let entry = Arc::clone(&entry);
            let failed = || async move {
                failing.await.expect("it is told to");
                Err(ClaimError::Lost)
            };
            async move { entry.claim.get_or_try_init(failed).await.cloned() }
        });
        let waiting = tokio::spawn({
            let (claims, key) = (Arc::clone(&claims), key.clone());
            let time = Duration::from_secs(60);
            async move { claims.hold(&node, &key, (time, time)).await.expect("free").token() }
        });
        // The map, this test, and both tasks.
        while Arc::strong_count(&entry) < 4 {
            tokio::task::yield_now().await;
        }
        fail.send(()).expect("it waits");
        assert_eq!(first.await.expect("no panic").unwrap_err(), ClaimError::Lost);
        let token = waiting.await.expect("no panic");
        assert_eq!(claims.get(&key).map(|claim| claim.token()), Some(token));
    }
}
