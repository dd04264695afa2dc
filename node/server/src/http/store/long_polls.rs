//! Long polling for key changes: [`LongPolls`]. One task watches the store on behalf of all waiting
//! requests, and wakes only the requests whose keys have changed.

use crate::limits::HttpLimit;
use crate::limits::{LongPollPermit, Slot};
use crate::web::response::Problem;
use axum::extract::Request;
use axum::http::Method;
use holm_runtime::Watch;
use holm_runtime::handle::Node;
use holm_runtime::store::Store;
use holm_runtime::store::page::{ChangedKeys, KeyFilter};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// A long poll leaves a quarter of its timeout for a final read at the requested consistency, and
/// at most this time.
const FINAL_READ_TIME_MAX: Duration = Duration::from_secs(2);
const FINAL_READ_TIME_DIVISOR: u32 = 4;

/// Returns the time for which a request with this timeout may wait for a change.
pub(crate) fn wait_time(timeout: Duration) -> Duration {
    timeout - FINAL_READ_TIME_MAX.min(timeout / FINAL_READ_TIME_DIVISOR)
}

/// Returns whether a request may become a long poll, for keys or for the end of a claim.
pub(crate) fn may_long_poll(request: &Request) -> bool {
    may_wait_for_keys(request)
        || (request.uri().path().starts_with("/v1/rendezvous/")
            && is_read_with(request, "while_token="))
}

/// Returns whether a request may become a long poll for keys, which requires a cursor.
pub(crate) fn may_wait_for_keys(request: &Request) -> bool {
    request.uri().path() == "/v1/kv" && is_read_with(request, "since=")
}

/// Returns whether a request is a read, and has a parameter that begins with `start`.
fn is_read_with(request: &Request, start: &str) -> bool {
    let is_param = |pair: &str| {
        let decoded = percent_encoding::percent_decode_str(pair);
        decoded.take(start.len()).eq(start.bytes())
    };

    matches!(*request.method(), Method::GET | Method::HEAD)
        && request.uri().query().is_some_and(|query| query.split('&').any(is_param))
}

/// Reserves a share of the connection limits for a long poll. A request that another member has
/// forwarded has no `connection`, and needs no permit.
pub(crate) fn acquire_permit(
    connection: Option<&Arc<Slot>>,
) -> Result<Option<LongPollPermit>, Problem> {
    connection.map(Slot::acquire_long_poll).transpose().map_err(too_many_error)
}

/// The registry of requests that are waiting for a key change on this member.
pub(crate) struct LongPolls {
    registry: Mutex<Registry>,
    /// The maximum number of waiting requests, including those without a connection permit.
    count_max: usize,
}

#[derive(Default)]
struct Registry {
    /// The waiting requests, by watched key or prefix and then by id.
    requests: BTreeMap<String, BTreeMap<u64, Arc<Waiter>>>,
    count: usize,
    last_id: u64,
    /// Whether the task that watches the store is running.
    is_watching: bool,
    /// The revision up to which all affected requests have been woken.
    notified_revision: u64,
    /// Whether the member is shutting down, so that no request may wait.
    is_shutting_down: bool,
}

struct Waiter {
    filters: Arc<[KeyFilter]>,
    /// Stores a wake-up until the request next waits.
    notify: Notify,
    /// Whether the request has been woken since it last started to read changes.
    changed: AtomicBool,
}

/// The registration of one waiting request. Dropping it unregisters the request.
pub(crate) struct LongPoll {
    long_polls: Arc<LongPolls>,
    id: u64,
    waiter: Arc<Waiter>,
    /// The share of the connection limits; `None` if another member has forwarded the request.
    permit: Option<LongPollPermit>,
}

impl LongPolls {
    pub(crate) fn new(count_max: usize) -> Self {
        Self { registry: Mutex::default(), count_max }
    }

    /// Registers a request, which is then woken by every later change to a key that matches
    /// one of `filters`. Starts the watcher task if needed. Fails with 503 during shutdown or if
    /// too many requests are waiting.
    pub(crate) fn register(
        self: &Arc<Self>,
        node: &Node<Store>,
        filters: Arc<[KeyFilter]>,
        connection: Option<&Arc<Slot>>,
    ) -> Result<LongPoll, Problem> {
        let long_poll = self.admit(filters, connection)?;

        let mut registry = self.lock();
        if !registry.is_watching {
            let changes = watch_changed_keys(node)?;
            tokio::spawn(Arc::clone(self).watch(changes));
            registry.is_watching = true;
        }
        Ok(long_poll)
    }

    /// Like [`register`](Self::register), for a request that waits for something else than keys. It
    /// counts towards the same limits, and ends at a shutdown.
    pub(crate) fn register_without_keys(
        self: &Arc<Self>,
        connection: Option<&Arc<Slot>>,
    ) -> Result<LongPoll, Problem> {
        // No key is empty.
        self.admit([KeyFilter::Key(String::new())].into(), connection)
    }

    fn admit(
        self: &Arc<Self>,
        filters: Arc<[KeyFilter]>,
        connection: Option<&Arc<Slot>>,
    ) -> Result<LongPoll, Problem> {
        let mut registry = self.lock();
        if registry.is_shutting_down {
            return Err(shutting_down_error());
        }
        if registry.count >= self.count_max {
            return Err(too_many_error(HttpLimit::Connections));
        }
        let permit = acquire_permit(connection)?;

        registry.last_id += 1;
        registry.count += 1;
        let id = registry.last_id;
        let waiter = registry.insert(id, filters);
        Ok(LongPoll { long_polls: Arc::clone(self), id, waiter, permit })
    }

    /// The watcher task: wakes the affected requests after each store change. Exits when the watch
    /// ends or no request is waiting.
    async fn watch(self: Arc<Self>, mut changes: Watch<Store, ChangedKeys>) {
        loop {
            let changed = changes.next().await;
            let mut registry = self.lock();
            match &changed {
                // `names` are the keys that changed up to `revision`.
                Some(ChangedKeys::UpTo(revision, names)) => {
                    for name in names {
                        registry.wake(name);
                    }
                    registry.notified_revision = *revision;
                }
                // Too many keys changed to list them, or the watch has ended.
                Some(ChangedKeys::TooMany) | None => registry.wake_all(),
            }

            if changed.is_none() || registry.count == 0 {
                registry.is_watching = false;
                return;
            }
        }
    }

    /// Wakes all waiting requests with an error and rejects new ones, because the member is
    /// shutting down.
    pub(crate) fn shut_down(&self) {
        let mut registry = self.lock();
        registry.is_shutting_down = true;
        registry.wake_all();
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts a watch on the store that yields the keys that have changed since its previous result.
fn watch_changed_keys(node: &Node<Store>) -> Result<Watch<Store, ChangedKeys>, Problem> {
    // The watch can't tell which keys changed before it started. Starting from `u64::MAX` makes its
    // first result wake all requests.
    let mut last_revision = u64::MAX;
    let mut courier_changes = 0;

    let changes = node.watch(move |store: &Store| {
        // This call also advances `last_revision`.
        let changed = store.changed(&mut last_revision);

        // Imports from a remote cluster are rare, so they wake all requests, as if too many keys
        // had changed to list them.
        if courier_changes != store.couriers().changes() {
            courier_changes = store.couriers().changes();
            return Some(ChangedKeys::TooMany);
        }

        match changed {
            ChangedKeys::UpTo(_, names) if names.is_empty() => None,
            changed => Some(changed),
        }
    });
    changes.map_err(|error| Problem::from_read_error(&error))
}

impl Registry {
    /// Adds a request under each of its watched keys and prefixes.
    fn insert(&mut self, id: u64, filters: Arc<[KeyFilter]>) -> Arc<Waiter> {
        let waiter = Arc::new(Waiter::new(filters));
        for text in waiter.filter_texts() {
            self.requests.entry(text.to_owned()).or_default().insert(id, Arc::clone(&waiter));
        }
        waiter
    }

    fn wake_all(&self) {
        for waiter in self.requests.values().flat_map(BTreeMap::values) {
            waiter.wake();
        }
    }

    /// Wakes the requests whose filter matches `key`. The map is sorted by watched key or prefix,
    /// so the loop walks backwards from `key`, and skips ranges that contain no prefix of `key`.
    fn wake(&self, key: &str) {
        let mut end = Included(key);
        while let Some((text, waiters)) =
            self.requests.range::<str, _>((Unbounded, end)).next_back()
        {
            if key.starts_with(text.as_str()) {
                for waiter in waiters.values().filter(|waiter| waiter.matches(key)) {
                    waiter.wake();
                }
                end = Excluded(text.as_str());
            } else {
                // Any prefix of `key` that sorts before `text` is also a prefix of `text`, so
                // continue from their common prefix.
                let common_prefix =
                    key.bytes().zip(text.bytes()).take_while(|(one, other)| one == other);
                end = Included(&key[..key.floor_char_boundary(common_prefix.count())]);
            }
        }
    }
}

impl Waiter {
    fn new(filters: Arc<[KeyFilter]>) -> Self {
        Self { filters, notify: Notify::new(), changed: AtomicBool::new(false) }
    }

    /// Marks the request as changed and wakes it. The registry's lock must be held.
    fn wake(&self) {
        self.changed.store(true, Ordering::Relaxed);
        self.notify.notify_one();
    }

    fn matches(&self, key: &str) -> bool {
        self.filters.iter().any(|filter| filter.matches(key))
    }

    /// Returns the watched keys and prefixes.
    fn filter_texts(&self) -> impl Iterator<Item = &str> {
        self.filters.iter().map(|(KeyFilter::Key(text) | KeyFilter::Prefix(text))| text.as_str())
    }
}

impl LongPoll {
    /// Waits until a watched key may have changed since the previous call. Fails if the member is
    /// shutting down, or the client has probably departed.
    pub(crate) async fn wait_for_change(&self) -> Result<(), Problem> {
        // A forwarded request has no permit. The result is then `None`, which disables the branch.
        let input_closed = async {
            self.permit.as_ref()?.input_closed().await;
            Some(())
        };
        tokio::select! {
            biased;
            () = self.waiter.notify.notified() => {}
            Some(()) = input_closed => {
                let detail = "the client closed its side of the connection during a long poll";
                return Err(Problem::unavailable(detail, "keep the connection open"));
            }
        }

        if self.long_polls.lock().is_shutting_down { Err(shutting_down_error()) } else { Ok(()) }
    }
}

impl LongPoll {
    /// Waits until the member shuts down or the client departs, and returns the error for that.
    pub(crate) async fn interruption(&self) -> Problem {
        loop {
            if let Err(problem) = self.wait_for_change().await {
                return problem;
            }
        }
    }

    /// Clears the changed flag. Call this before reading changes from the store.
    pub(crate) fn clear_changed(&self) {
        self.waiter.changed.store(false, Ordering::Relaxed);
    }

    /// Returns the revision up to which no watched key has changed since [`Self::clear_changed`],
    /// or `None` if a key may have changed. The caller can advance its cursor to that revision
    /// without scanning.
    pub(crate) fn unchanged_until(&self) -> Option<u64> {
        let registry = self.long_polls.lock();
        (!self.waiter.changed.load(Ordering::Relaxed)).then_some(registry.notified_revision)
    }
}

impl Drop for LongPoll {
    fn drop(&mut self) {
        let mut registry = self.long_polls.lock();
        registry.count -= 1;
        for text in self.waiter.filter_texts() {
            if let Some(waiters) = registry.requests.get_mut(text) {
                waiters.remove(&self.id);
                if waiters.is_empty() {
                    registry.requests.remove(text);
                }
            }
        }
    }
}

/// Builds the 503 response for a request that finds the long polls' share of `limit` used up.
fn too_many_error(limit: HttpLimit) -> Problem {
    let detail = format!("waiting requests may use only three quarters of {limit}");
    let hint = format!("try another member, try again later, or raise {limit}");
    Problem::unavailable(detail, hint).with_limit(HttpLimit::WaitingRequests)
}

fn shutting_down_error() -> Problem {
    Problem::unavailable("the member is shutting down", "try another member")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_wakes_only_matching_requests() {
        let mut registry = Registry::default();
        let prefixes = ["", "a", "a/", "a/b", "a/b/c", "a/d", "b", "ä", "äß", "ü"];
        let filter = prefixes.map(|text| KeyFilter::Prefix(text.into())).into_iter();
        let keys = ["a", "a/b", "äß"].map(|text| KeyFilter::Key(text.into()));
        for (id, filter) in (0..).zip(filter.chain(keys)) {
            registry.insert(id, [filter].into());
        }
        registry.insert(99, ["a/b", "c"].map(|text| KeyFilter::Prefix(text.into())).into());
        for key in ["a", "a/b", "a/b/x", "a/c", "ab", "b/", "c", "äß/", "äß", "å", "z", "ÿ"] {
            registry.wake(key);
            let waiters: BTreeMap<_, _> = registry.requests.values().flatten().collect();
            for (id, waiter) in waiters {
                let woken = waiter.changed.swap(false, Ordering::Relaxed);
                assert_eq!(woken, waiter.matches(key), "{key} and {id}");
            }
        }
    }
}
