//! The invariants of the courier simulation: those of one cluster after each log entry, and those
//! of both clusters at the end.

use super::messages;
use super::side::Side;
use crate::checkers::{self, Check, describe};
use crate::common::excuse::Excuse;
use crate::node_sim::context::findings::count_event;
use crate::node_sim::workloads::backups::UNIQUE_INDEXES;
use bytes::Bytes;
use holm_runtime::PublicKey;
use holm_runtime::courier::{Chunk, Courier, Outcome};
use holm_runtime::store::remote::{RemoteReply, Request};
use holm_runtime::store::{Changed, Reply, Store, Versioned};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound::Unbounded;
use std::time::SystemTime;

const REPLICATED: &str = "couriers are replicated";
const STORE_SIZE: &str = "tracked size matches the store";
pub(super) const ONLY_SHARED_KEYS: &str = "only shared keys are exported";
pub(super) const LOSS_RECOVERY: &str = "later bundles replace lost ones";
pub(super) const REPLICA_MATCHES: &str = "replica matches its source";
const ONCE_IN_ORDER: &str = "requests once and in order";
const REQUEST_VALIDATION: &str = "receiver validates requests";
pub(super) const MONOTONIC_REPLICA: &str = "replica never reverts";
pub(super) const ORIGINS: &str = "a new origin needs a reset";
const RESPONSE_MATCHES: &str = "response matches its request";
pub(super) const FORKS: &str = "a fork needs a reset";
const EXPECTS: &str = "expected revision is bound to its history";
pub(super) const RETRIES: &str = "retry gets the original response";
pub(super) const NEWER_HISTORY_WINS: &str = "a reset never retires the newer history";
pub(super) const ONE_WAY: &str = "one way";
pub(super) const CORRUPT_BUNDLES: &str = "corrupt bundles are rejected";
pub(super) const KEY_REPLACEMENT: &str = "a new key changes nothing else";
pub(super) const IMPORT_TIME: &str = "only a new bundle renews the age";
const REQUEST_LIST: &str = "listed requests name their keys";

/// The name under which each cluster knows its courier to the other cluster.
pub(super) const COURIER_NAME: &str = "other";
/// A shared key whose value is the number of its cluster's current history. A cluster starts a new
/// history when it is restored, recovered or rolled back, or when its courier is removed and added
/// again.
pub(super) const HISTORY_KEY: &str = "out/life";
/// The value of every key that has a TTL. Such keys are never shared.
pub(super) const EXPIRING_VALUE: &str = "brief";
/// The key prefixes of requests that must succeed, conflict and be forbidden, respectively.
pub(super) const VALID_PREFIX: &str = "in/sound/";
pub(super) const STALE_PREFIX: &str = "in/stale/";
pub(super) const FORBIDDEN_PREFIX: &str = "forbidden/";
/// The key prefix of conditional requests. Such a request applies only if the receiver's
/// [`HISTORY_KEY`] still has the revision that the sender last imported. It writes the value that
/// the sender saw, so that the checker can compare that value with the receiver's.
pub(super) const CONDITIONAL_PREFIX: &str = "in/expecting/";

/// A set of keys with their revisions and values, as of one revision of their store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeysAtRevision {
    pub(super) revision: u64,
    rows: BTreeMap<String, (u64, Bytes)>,
}

/// The checkers' model of one cluster.
#[derive(Default)]
pub(super) struct ClusterModel {
    /// The cluster's state after the latest log entry.
    pub(super) store: Store,
    /// The number of the current history, starting at 1.
    pub(super) history: u8,
    histories: BTreeMap<u8, HistoryStart>,
    /// Request order is checked only for revisions after this one.
    ordered_after: u64,
    /// Changes with each recovery or restore.
    pub(super) epoch: u64,
    /// The revision of the last full bundle that was exported in the current history.
    pub(super) last_full_revision: u64,
    /// The keys of the requests that were open in the current history, by request number.
    pub(super) requests: BTreeMap<u64, String>,
    /// The other cluster's public keys that were replaced in the current history.
    pub(super) replaced_keys: Vec<PublicKey>,
    /// The keys that requests have written in this cluster in any history, with their revisions.
    effects: BTreeMap<String, BTreeSet<u64>>,
}

/// The point at which a history branched off.
#[derive(Clone, Copy)]
struct HistoryStart {
    /// The state that this history started from.
    parent: HistoryPoint,
    /// The first history with the same origin.
    origin: u8,
}

/// A state of a cluster: a revision in one of its histories.
#[derive(Clone, Copy)]
struct HistoryPoint {
    history: u8,
    revision: u64,
}

/// The parts of a courier's state that the replacement of a key must not change.
#[derive(PartialEq)]
pub(super) struct CourierState {
    pub(super) replica: KeysAtRevision,
    pub(super) generation: u64,
    pub(super) outcomes: Vec<Outcome<RemoteReply>>,
}

/// The cause of a new history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HistoryCause {
    NewOrigin,
    Rollback,
}

/// Returns a violation of the invariant named `checker` unless the condition `holds`.
#[track_caller]
pub(super) fn ensure(
    holds: bool,
    checker: &'static str,
    message: impl FnOnce() -> String,
) -> Check {
    checkers::ensure(holds.into(), checker, message)
}

/// Returns whether a key may be shared with the other cluster: it has the shared prefix and no TTL.
pub(super) fn is_shared(key: &str, value: Option<&Versioned>) -> bool {
    key.starts_with("out/") && value.is_none_or(|item| item.value != EXPIRING_VALUE)
}

impl fmt::Display for KeysAtRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} of history {}", self.revision, self.history().unwrap_or(0))
    }
}

impl KeysAtRevision {
    /// Describes the first key that differs from `expected`.
    pub(super) fn difference(&self, expected: &Self) -> String {
        let mut keys = self.rows.keys().chain(expected.rows.keys());
        let Some(key) = keys.find(|key| self.rows.get(*key) != expected.rows.get(*key)) else {
            return "only the revision differs".to_owned();
        };

        let [actual, expected] = [self, expected].map(|keys| match keys.rows.get(key) {
            Some((revision, value)) => format!("{} (revision {revision})", describe::bytes(value)),
            None => "missing".to_owned(),
        });
        format!("`{key}` is {actual} instead of {expected}")
    }

    /// Collects the keys that match `filter`. With `courier` set to `None`, reads the store's own
    /// keys; otherwise reads the keys that the store has imported from the remote cluster of that
    /// name.
    fn collect(
        store: &Store,
        courier: Option<&str>,
        filter: impl Fn(&str, Option<&Versioned>) -> bool,
    ) -> Self {
        let table = store.keys_of(courier).expect("checked after each entry");
        let rows = table.rows(Unbounded).filter(|(key, _, value)| filter(key, Some(value)));
        let rows =
            rows.map(|(key, revision, item)| (key.to_owned(), (revision, item.value.clone())));
        Self { revision: table.revision(), rows: rows.collect() }
    }

    /// Returns the revision and the value of a key.
    pub(super) fn row(&self, key: &str) -> Option<(u64, Bytes)> {
        self.rows.get(key).cloned()
    }

    /// Returns the number of the history that these keys come from, which is the one-byte value of
    /// `HISTORY_KEY`.
    pub(super) fn history(&self) -> Option<u8> {
        self.rows.get(HISTORY_KEY).map(|(_, value)| value[0])
    }
}

impl ClusterModel {
    pub(super) fn shared_keys(&self) -> KeysAtRevision {
        KeysAtRevision::collect(&self.store, None, is_shared)
    }

    pub(super) fn replica_keys(&self) -> KeysAtRevision {
        KeysAtRevision::collect(&self.store, Some(COURIER_NAME), |_, _| true)
    }

    pub(super) fn courier(&self) -> &Courier<Versioned, Request, RemoteReply> {
        self.store.couriers().get(COURIER_NAME).expect("checked after each entry")
    }

    /// Returns the imported keys, their generation, and the outcomes of all requests.
    pub(super) fn courier_state(&self) -> CourierState {
        let courier = self.courier();
        let outcomes = courier.request_numbers().map(|number| courier.outcome(number));
        CourierState {
            replica: self.replica_keys(),
            generation: courier.generation(),
            outcomes: outcomes.collect(),
        }
    }

    /// Returns the time at which the newest bundle was imported.
    pub(super) fn imported_at_ms(&self) -> Option<u64> {
        self.store.couriers().list(self.epoch)[0].imported_at_ms
    }

    /// Returns whether the state `later` of this cluster equals the state `earlier` or descends
    /// from it. Restores and rollbacks make the cluster's histories a tree, so this walks from the
    /// history of `later` towards the root.
    pub(super) fn is_ancestor(&self, earlier: &KeysAtRevision, later: &KeysAtRevision) -> bool {
        // Histories are numbered from 1, so 0 stands for the root, before the first history.
        let history = earlier.history().unwrap_or(0);

        // A parent always has a lower number.
        let mut point =
            HistoryPoint { history: later.history().unwrap_or(0), revision: later.revision };
        while point.history > history {
            point = self.histories[&point.history].parent;
        }
        point.history == history && earlier.revision <= point.revision
    }

    /// Returns whether two histories of this cluster have the same origin, which means that only
    /// rollbacks separate them.
    pub(super) fn have_same_origin(&self, one: u8, other: u8) -> bool {
        self.histories[&one].origin == self.histories[&other].origin
    }

    /// Records that the cluster continues from `store`, which may be older than its previous state,
    /// as after a restore or a rollback. The model calls each such continuation a history.
    ///
    /// Checks that the revision has risen if the cluster has a new `epoch`, unless the cause is a
    /// rollback. Also reloads the requests in `store` that still await a response from the other
    /// cluster.
    pub(super) fn start_history(&mut self, epoch: u64, store: Store, cause: HistoryCause) -> Check {
        let before = self.store.revision();
        let after = store.revision();
        let is_new_epoch = epoch != self.epoch && cause != HistoryCause::Rollback;
        let message = || format!("the new epoch starts at revision {after}, after {before}");
        ensure(!is_new_epoch || after > before, UNIQUE_INDEXES, message)?;

        // The new history has no full export yet, so `last_full_revision` is 0.
        self.last_full_revision = 0;
        self.history += 1;
        self.epoch = epoch;

        // `HISTORY_KEY` holds the number of the history that `store` comes from; 0 means none.
        let history = store.get(HISTORY_KEY).map_or(0, |item| item.value[0]);
        let parent = HistoryPoint { history, revision: store.revision() };

        // A rollback keeps the origin (the identity under which the other cluster knows this one).
        // Any other cause makes this history the first of a new origin.
        let origin = if cause == HistoryCause::Rollback {
            self.histories[&parent.history].origin
        } else {
            self.history
        };
        self.histories.insert(self.history, HistoryStart { parent, origin });

        self.store = store.clone();
        self.ordered_after = store.revision();
        self.requests.clear();
        self.replaced_keys.clear();
        self.advance(store)?;
        self.load_open_requests();
        Ok(())
    }

    /// Records the keys of the requests in the store that still await a response.
    fn load_open_requests(&mut self) {
        // The open requests are read from the chunks of an export, whose timestamp is irrelevant.
        let contents = self.store.contents(COURIER_NAME, self.epoch).expect("just checked");
        for chunk in contents.chunks(SystemTime::UNIX_EPOCH).expect("within the limits") {
            let Chunk::Requests(open) = chunk else { continue };
            for (number, (_, request)) in open {
                match request {
                    Request::Write(write) => {
                        self.requests.insert(number, write.key);
                    }
                    Request::Change(change) => {
                        self.requests.extend(change.put.into_keys().map(|key| (number, key)))
                    }
                    _ => unreachable!("no client sends this request"),
                }
            }
        }
    }

    /// Checks the cluster's next state, `store`, and adopts it. The courier to the other cluster
    /// must still exist. Of the other cluster's requests, no conflicting or forbidden one may have
    /// been applied, and the valid ones must have been applied once and in order. A key's prefix
    /// shows which kind of request wrote it.
    pub(super) fn advance(&mut self, store: Store) -> Check {
        ensure(store.couriers().get(COURIER_NAME).is_ok(), REPLICATED, || {
            "the courier is gone".into()
        })?;

        let tracked = store.bytes();
        let counted = store.count_bytes();
        ensure(tracked == counted, STORE_SIZE, || {
            format!("the store reports {tracked} bytes, but holds {counted}")
        })?;

        let rejected_keys = KeysAtRevision::collect(&store, None, |key, _| {
            key.starts_with(STALE_PREFIX) || key.starts_with(FORBIDDEN_PREFIX)
        });
        ensure(rejected_keys.rows.is_empty(), REQUEST_VALIDATION, || {
            let keys = messages::keys(rejected_keys.rows.keys());
            format!("a forbidden or conflicting request has written {keys}")
        })?;
        self.check_responses_and_conditions(&store)?;

        // The generation rises when a reset replaces the keys imported from the other cluster.
        let generation =
            |store: &Store| store.couriers().get(COURIER_NAME).map(Courier::generation);
        if self.history > 1 && generation(&store) != generation(&self.store) {
            // Both clusters were rolled back, so a request that this cluster has lost may be open
            // again in the other one.
            Excuse::CourierEffectLost.count();
            self.ordered_after = self.store.revision();
        }
        self.record_effects(&store)?;

        self.store = store;
        Ok(())
    }

    /// Records the effects of the other cluster's valid requests in the next state, `store`. Checks
    /// that the requests have been applied once and in order.
    fn record_effects(&mut self, store: &Store) -> Check {
        // Each request writes a key of its own, so a second effect changes that key's revision.
        let written = KeysAtRevision::collect(store, None, |key, _| key.starts_with(VALID_PREFIX));
        let mut latest_by_history = BTreeMap::new();
        for (key, (revision, _)) in &written.rows {
            let is_once = self.store.key(key).is_none_or(|before| before.revision == *revision);
            ensure(is_once, ONCE_IN_ORDER, || {
                format!("the request for `{key}` takes effect again, at revision {revision}")
            })?;

            if *revision > self.ordered_after {
                // A request's key has the form `in/sound/HISTORY/SUFFIX`, and suffixes sort in
                // request order.
                let history = key.split('/').nth(2).map(String::from);
                // `insert` returns the revision of the previous request from the same history.
                let is_in_order = latest_by_history.insert(history, *revision) < Some(*revision);
                ensure(is_in_order, ONCE_IN_ORDER, || {
                    format!("the request for `{key}` takes effect out of order")
                })?;
            }
            self.effects.entry(key.clone()).or_default().insert(*revision);
        }
        Ok(())
    }

    /// Checks that each response from the other cluster belongs to the request with its number.
    /// Also checks each newly applied conditional request: the request wrote the value of
    /// `HISTORY_KEY` that its sender had seen, which must equal the value in `store`.
    fn check_responses_and_conditions(&self, store: &Store) -> Check {
        let courier = store.couriers().get(COURIER_NAME).expect("just checked");
        for (number, key) in &self.requests {
            let Outcome::Answered(response) = courier.outcome(*number) else { continue };
            let is_own = match &response {
                RemoteReply::Written { key: response_key, .. }
                | RemoteReply::Forbidden { key: response_key } => response_key == key,
                // Only conditional requests get a `Changed` response, which names no key.
                RemoteReply::Changed { .. } => key.starts_with(CONDITIONAL_PREFIX),
            };
            ensure(is_own, RESPONSE_MATCHES, || {
                let response = messages::response(&response);
                format!("request {number}, for `{key}`, is answered with {response}")
            })?;
        }

        let is_new =
            |key: &str| key.starts_with(CONDITIONAL_PREFIX) && self.store.get(key).is_none();
        for (key, (_, expected_value)) in
            KeysAtRevision::collect(store, None, |key, _| is_new(key)).rows
        {
            count_event("expects that matched");
            let message = || {
                format!(
                    "the conditional request for `{key}` expects a revision of history {}, but \
                     takes effect in history {}",
                    expected_value[0], self.history
                )
            };
            let is_met = store.get(HISTORY_KEY).is_some_and(|item| item.value == expected_value);
            ensure(is_met, EXPECTS, message)?;
        }
        Ok(())
    }
}

/// Checks at the end of a run that `side` holds exactly the keys that `other` shares, and that each
/// request of `side` has the correct response and effect.
pub(super) fn check_converged(side: &Side, other: &Side) -> Check {
    let local = side.model();
    let remote = other.model();
    let replica_keys = local.replica_keys();
    let shared_keys = remote.shared_keys();
    ensure(replica_keys.rows == shared_keys.rows, REPLICA_MATCHES, || {
        format!("in the replica at {}, {}", side.name, replica_keys.difference(&shared_keys))
    })?;

    for (number, key) in &local.requests {
        // `effects` holds the revisions at which `other` applied the request, if it ever did.
        let outcome = local.courier().outcome(*number);
        let effects = remote.effects.get(key);
        let request = || format!("request {number} of {}, for `{key}`,", side.name);
        let message = || {
            let effect =
                effects.map(|all| format!("took effect at revision {}", describe::list(all)));
            let effect = describe::or_else(effect, "has no recorded effect");
            format!("{} {}, and {effect}", request(), messages::outcome(&outcome))
        };
        ensure(outcome != Outcome::Open, LOSS_RECOVERY, message)?;

        // An import without checkpoints keeps no answered requests.
        let listed = local.courier().request(*number).map(|request| request.keys().0);
        let is_listed = listed == side.has_checkpoints.then(|| vec![key.as_str()]);
        let is_numbered = local.courier().request_numbers().contains(number);
        ensure(is_listed && is_numbered, REQUEST_LIST, || {
            let listing =
                listed.as_ref().map(|keys| format!("with the keys {}", messages::keys(keys)));
            format!("{} is listed {}", request(), describe::or_else(listing, "nowhere"))
        })?;

        ensure(effects.is_some() == key.starts_with(VALID_PREFIX), ONCE_IN_ORDER, message)?;
        ensure(is_outcome_correct(&outcome, key, &local, &remote), REQUEST_VALIDATION, message)?;
    }
    Ok(())
}

/// Returns whether the outcome of `local`'s request for `key` agrees with the kind of the request,
/// which the key's prefix shows, and with its effects in the cluster `remote`.
fn is_outcome_correct(
    outcome: &Outcome<RemoteReply>,
    key: &str,
    local: &ClusterModel,
    remote: &ClusterModel,
) -> bool {
    let effects = remote.effects.get(key);

    match outcome {
        Outcome::Answered(RemoteReply::Written { key: response_key, reply, .. })
            if response_key == key =>
        {
            match reply {
                Reply::Put { revision } => effects.is_some_and(|all| all.contains(revision)),
                other => {
                    // A stale request expects a key that does not exist, which is revision 0.
                    key.starts_with(STALE_PREFIX) && *other == Reply::Conflict { revision: 0 }
                }
            }
        }
        Outcome::Answered(RemoteReply::Forbidden { key: response_key }) => {
            response_key == key && key.starts_with(FORBIDDEN_PREFIX)
        }
        Outcome::Answered(RemoteReply::Changed { changed, .. }) => {
            let is_applied = matches!(changed, Changed::Applied { .. });
            is_applied == remote.store.get(key).is_some()
                || Excuse::CourierEffectLost.applies_if(remote.history > 1)
        }
        Outcome::Forgotten => {
            Excuse::CourierResponseLost.applies_if(local.history > 1 || remote.history > 1)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_runtime::StateMachine;
    use holm_runtime::store::Command;

    /// Returns a store in which the valid requests with these suffixes have taken effect in turn.
    fn store_after(suffixes: &[&str]) -> Store {
        let mut store = Store::default();
        for suffix in suffixes {
            let key = format!("{VALID_PREFIX}1/{suffix}");
            store.apply(Command::Put { key, value: Bytes::new(), expect: None });
        }
        store
    }

    #[test]
    fn requests_out_of_order_fail() {
        let record = |suffixes| ClusterModel::default().record_effects(&store_after(suffixes));

        assert!(record(&["1", "2"]).is_ok());
        assert_eq!(record(&["2", "1"]).unwrap_err().checker, ONCE_IN_ORDER);
    }

    #[test]
    fn new_epoch_without_higher_revision_fails() {
        let mut model = ClusterModel { store: store_after(&["1"]), ..ClusterModel::default() };

        let check = model.start_history(1, store_after(&["1"]), HistoryCause::NewOrigin);

        assert_eq!(check.unwrap_err().checker, UNIQUE_INDEXES);
    }
}
