//! Requests that wait for a change of keys: [`Waits`]. One task for all of them watches the store,
//! and wakes only those whose keys have changed.

use crate::web::answer::Problem;
use holm_runtime::Watch;
use holm_runtime::node::Node;
use holm_runtime::state::store::Store;
use holm_runtime::state::store::page::{Names, Wanted};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// `http_waiting_requests_max`: the most requests that wait for a change at a time.
const WAITING_REQUESTS_MAX: usize = 512;

/// The requests that wait on this member.
#[derive(Default)]
pub(super) struct Waits(Mutex<WaitingRequest>);

#[derive(Default)]
struct WaitingRequest {
    /// By the key or prefix that they want, then by number.
    requests: BTreeMap<String, BTreeMap<u64, Arc<Waiter>>>,
    count: usize,
    last_number: u64,
    /// Whether the task runs.
    watched: bool,
    /// All requests have been woken for changes up to this revision.
    notified: u64,
    /// Whether the member stops, so that nothing may wait.
    over: bool,
}

struct Waiter {
    wanted: Wanted,
    /// Keeps a notice until the request waits again.
    woken: Notify,
    /// Whether it was woken since it began to look for changes.
    changed: AtomicBool,
}

/// A request that waits; it is forgotten when this is dropped.
pub(super) struct Wait {
    waits: Arc<Waits>,
    number: u64,
    waiter: Arc<Waiter>,
}

impl Waits {
    /// Registers a request. It is woken by each change of its keys that is applied from now on.
    pub(super) fn register(
        self: &Arc<Self>,
        node: &Node<Store>,
        wanted: Wanted,
    ) -> Result<Wait, Problem> {
        let mut waiting = self.lock();
        if waiting.over {
            return Err(stopping());
        }
        if waiting.count >= WAITING_REQUESTS_MAX {
            let detail = format!("{WAITING_REQUESTS_MAX} requests wait on this member already");
            let problem = Problem::unavailable(detail, "ask another member, or try again later");
            return Err(problem.of_limit("http_waiting_requests_max"));
        }
        if !waiting.watched {
            // Changes before the stream's first result are not known, so that wakes everybody.
            let (mut seen, mut couriers) = (u64::MAX, 0);
            let changes = node.watch(move |store: &Store| match store.changed(&mut seen) {
                // Bundles are rare, so each of them wakes everybody.
                _ if couriers != store.couriers().changes() => {
                    couriers = store.couriers().changes();
                    Some(Names::TooMany)
                }
                Names::UpTo(_, names) if names.is_empty() => None,
                names => Some(names),
            });
            let changes = changes.map_err(|error| Problem::of_read(&error))?;
            tokio::spawn(Arc::clone(self).watch(changes));
            waiting.watched = true;
        }
        waiting.last_number += 1;
        waiting.count += 1;
        let number = waiting.last_number;
        let waiter = Arc::new(Waiter::new(wanted));
        let text = waiter.text().to_owned();
        waiting.requests.entry(text).or_default().insert(number, Arc::clone(&waiter));
        Ok(Wait { waits: Arc::clone(self), number, waiter })
    }

    /// Wakes requests as the store changes, until a change finds none.
    async fn watch(self: Arc<Self>, mut changes: Watch<Store, Names>) {
        loop {
            let changed = changes.next().await;
            let mut waiting = self.lock();
            match &changed {
                Some(Names::UpTo(revision, names)) => {
                    names.iter().for_each(|name| waiting.wake(name));
                    waiting.notified = *revision;
                }
                Some(Names::TooMany) | None => waiting.wake_all(),
            }
            if changed.is_none() || waiting.count == 0 {
                waiting.watched = false;
                return;
            }
        }
    }

    /// The member stops: ends all waits, and allows no others.
    pub(super) fn end(&self) {
        let mut waiting = self.lock();
        waiting.over = true;
        waiting.wake_all();
    }

    fn lock(&self) -> MutexGuard<'_, WaitingRequest> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WaitingRequest {
    fn wake_all(&self) {
        self.requests.values().flat_map(BTreeMap::values).for_each(|waiter| waiter.wake());
    }

    /// Wakes the requests that want this key.
    fn wake(&self, key: &str) {
        let mut end = Included(key);
        while let Some((text, waiters)) =
            self.requests.range::<str, _>((Unbounded, end)).next_back()
        {
            if key.starts_with(text.as_str()) {
                let concerned = waiters.values().filter(|waiter| waiter.wanted.has(key));
                concerned.for_each(|waiter| waiter.wake());
                end = Excluded(text.as_str());
            } else {
                // A beginning of the key that comes before this text is also one of the text.
                let same = key.bytes().zip(text.bytes()).take_while(|(one, other)| one == other);
                end = Included(&key[..key.floor_char_boundary(same.count())]);
            }
        }
    }
}

impl Waiter {
    fn new(wanted: Wanted) -> Self {
        Self { wanted, woken: Notify::new(), changed: AtomicBool::new(false) }
    }

    /// Called with the lock held.
    fn wake(&self) {
        self.changed.store(true, Ordering::Relaxed);
        self.woken.notify_one();
    }

    fn text(&self) -> &str {
        match &self.wanted {
            Wanted::Key(text) | Wanted::Prefix(text) => text,
        }
    }
}

impl Wait {
    /// Returns once one of the keys may have changed since the last call.
    pub(super) async fn woken(&self) -> Result<(), Problem> {
        self.waiter.woken.notified().await;
        if self.waits.lock().over { Err(stopping()) } else { Ok(()) }
    }
}

impl Wait {
    /// The request looks for changes from now on.
    pub(super) fn looks(&self) {
        self.waiter.changed.store(false, Ordering::Relaxed);
    }

    /// The revision up to which none of its keys have changed since it looked; `None` if one may
    /// have. So these changes need not be read to find nothing.
    pub(super) fn quiet_until(&self) -> Option<u64> {
        let waiting = self.waits.lock();
        (!self.waiter.changed.load(Ordering::Relaxed)).then_some(waiting.notified)
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        let mut waiting = self.waits.lock();
        let text = self.waiter.text();
        waiting.count -= 1;
        if let Some(waiters) = waiting.requests.get_mut(text) {
            waiters.remove(&self.number);
            if waiters.is_empty() {
                waiting.requests.remove(text);
            }
        }
    }
}

fn stopping() -> Problem {
    Problem::unavailable("the member stops", "ask another member")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_wakes_those_that_want_its_key_and_no_others() {
        let mut waiting = WaitingRequest::default();
        let prefixes = ["", "a", "a/", "a/b", "a/b/c", "a/d", "b", "ä", "äß", "ü"];
        let wanted = prefixes.map(|text| Wanted::Prefix(text.into())).into_iter();
        let keys = ["a", "a/b", "äß"].map(|text| Wanted::Key(text.into()));
        for (number, wanted) in (0..).zip(wanted.chain(keys)) {
            let waiter = Arc::new(Waiter::new(wanted));
            waiting.requests.entry(waiter.text().into()).or_default().insert(number, waiter);
        }
        for key in ["a", "a/b", "a/b/x", "a/c", "ab", "b/", "c", "äß/", "äß", "å", "z", "ÿ"] {
            waiting.wake(key);
            for (number, waiter) in waiting.requests.values().flatten() {
                let woken = waiter.changed.swap(false, Ordering::Relaxed);
                assert_eq!(woken, waiter.wanted.has(key), "{key} and {number}");
            }
        }
    }
}
