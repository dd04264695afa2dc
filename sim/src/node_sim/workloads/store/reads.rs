//! Compares a member's whole store with the model.
//!
//! Invariants:
//! - At its log index, a store has the model's keys, values, revisions, expiry times, tombstones,
//!   counters and size, whether the member has applied the log or installed a snapshot.
//! - A linearizable read includes every entry that any member had applied before the read began.
//! - A restored store has the keys of its backup, and makes readers start over.

use super::model::{Model, Point, Version};
use super::write::Quoted;
use super::{generate, with_model};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::checkers::log_time;
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::limits;
use crate::node_sim::schedule::call::Call;
use crate::node_sim::workloads::clients::NodeClient;
use crate::node_sim::world::requests::{self, request};
use bytes::Bytes;
use holm_raft_core::limit::Limit;
use holm_runtime::store::Store;
use holm_runtime::store::page::{Cursor, KeyFilter};
use holm_runtime::{Consistency, Error, Index, Node, ReadOptions, ReadResult};
use std::fmt::{self, Display};
use std::ops::Bound::Unbounded;
use std::time::Duration;

const NAME: &str = "the store matches its model";

/// The number of bytes of a value that a violation shows.
const SHOWN_VALUE_BYTES: usize = 3;

/// A key's latest change, as a reader sees it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: String,
    pub(super) revision: u64,
    /// `None` if the key was removed.
    pub(super) value: Option<Bytes>,
    pub(super) expiry_ms: Option<u64>,
}

impl Row {
    pub(super) fn of_model(key: &str, version: &Version) -> Self {
        let Version { revision, ref value, expiry_ms, .. } = *version;
        Self { key: key.to_owned(), revision, value: value.clone(), expiry_ms }
    }

    fn of_store(store: &Store, key: &str, revision: u64, value: Option<Bytes>) -> Self {
        Self { key: key.to_owned(), revision, value, expiry_ms: store.expires_at(key).map(millis) }
    }
}

impl Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, revision, value, expiry_ms } = self;
        let Some(value) = value else {
            return write!(f, "the removal of {} at revision {revision}", Quoted(key));
        };

        let start = value[..value.len().min(SHOWN_VALUE_BYTES)].escape_ascii();
        write!(f, "{} at revision {revision} ({} bytes: {start}…)", Quoted(key), value.len())?;
        if let Some(expiry_ms) = expiry_ms {
            write!(f, " until log time {expiry_ms} ms")?;
        }
        Ok(())
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Compares two sequences. The error names the first difference in `subject`.
pub(super) fn compare<T: PartialEq + Display>(
    subject: &str,
    actual: impl IntoIterator<Item = T>,
    expected: impl IntoIterator<Item = T>,
) -> Result<(), String> {
    let mut actual = actual.into_iter();
    let mut expected = expected.into_iter();
    let describe = |item: Option<T>| item.map_or("nothing".to_owned(), |item| item.to_string());

    loop {
        match (actual.next(), expected.next()) {
            (None, None) => return Ok(()),
            (actual, expected) if actual == expected => {}
            (actual, expected) => {
                let actual = describe(actual);
                let expected = describe(expected);
                return Err(format!("{subject} has {actual}, but the model has {expected}"));
            }
        }
    }
}

fn live_rows(store: &Store) -> Vec<Row> {
    let rows = store.keys_of(None).expect("the store's own keys").rows(Unbounded);
    rows.map(|(key, revision, item)| Row::of_store(store, key, revision, Some(item.value.clone())))
        .collect()
}

/// Compares the counters with a prefix, which are listed page by page.
fn compare_counters(store: &Store, model: &Model, index: u64, prefix: &str) -> Result<(), String> {
    let expected: Vec<_> =
        model.counters_at(index).filter(|(name, _)| name.starts_with(prefix)).collect();

    let (mut actual, mut has_more) = store.counters(prefix, None);
    // The bound ends a listing that makes no progress.
    for _ in 0..expected.len() {
        let Some((last, _)) = actual.last().filter(|_| has_more) else { break };
        let (page, more) = store.counters(prefix, Some(last));
        actual.extend(page);
        has_more = more;
    }

    let describe = |name: &str, value| format!("{} = {value}", Quoted(name));
    let values = expected.iter().map(|(name, _)| store.counter(name));
    compare("a counter", values, expected.iter().map(|(_, value)| *value))?;
    compare(
        "the list of counters",
        actual.iter().map(|(name, value)| describe(name, *value)),
        expected.iter().map(|(name, value)| describe(name, *value)),
    )
}

/// Compares everything that a store reveals with the model at `index`. `key` is looked up, and is
/// the prefix of a listing of counters.
fn compare_state(store: &Store, model: &Model, index: u64, key: &str) -> Result<(), String> {
    let mut rows: Vec<Row> = model
        .keys_at(Point::Index(index))
        .map(|(key, version)| Row::of_model(key, version))
        .collect();
    let live = || rows.iter().filter(|row| row.value.is_some());
    compare("the list of keys", live_rows(store), live().cloned())?;
    compare("the revision", [store.revision()], [model.revision_at(index)])?;
    compare("the size", [store.bytes()], [model.bytes_at(index)])?;

    let next_expiry = holm_runtime::StateMachine::due(store).map(millis);
    let expiries = live().filter_map(|row| row.expiry_ms).filter(|expiry| *expiry < u64::MAX);
    compare("the next expiry", next_expiry, expiries.min())?;

    for found in [store.get(key), store.key(key).cloned()] {
        let found = found.map(|item| Row::of_store(store, key, item.revision, Some(item.value)));
        compare("a lookup", found, live().find(|row| row.key == key).cloned())?;
    }

    compare_counters(store, model, index, "")?;
    compare_counters(store, model, index, key)?;

    // The store may have forgotten the oldest removals, and says so.
    let table = store.keys_of(None).expect("the store's own keys");
    let since = table.evicted_up_to();
    let may_forget = [Limit::Tombstones, Limit::TombstoneBytes].into_iter().any(limits::is_lowered);
    if since > model.epoch_start && !Excuse::TombstonesEvicted.applies_if(may_forget) {
        return Err(format!("the changes up to revision {since} are forgotten without need"));
    }

    rows.retain(|row| row.revision > since);
    rows.sort_by_key(|row| row.revision);
    let changes = table.changes_after(since + 1, None).map(|(revision, key)| {
        Row::of_store(store, key, revision, store.get(key).map(|item| item.value))
    });
    compare("the list of changes", changes, rows)
}

/// Checks that a read includes the entry `min_index`, and that its store equals the model. `key` is
/// used to test lookups.
fn check_read(member: u64, read: &ReadResult<Store>, min_index: u64, key: &str) {
    let ReadResult { value: store, index } = read;
    count_event("stores compared with the model");
    ensure(index.0 >= min_index, "linearizability", || {
        format!("member {member} served a read at index {index}, which lacks entry {min_index}")
    });

    if let Err(difference) = with_model(|model| compare_state(store, model, index.0, key)) {
        report!(NAME, "on member {member} at index {index}, {difference}");
    }
}

impl NodeClient {
    /// Reads a member's store with any consistency, and checks it. Returns the read's log index.
    pub(super) async fn read_store(&self, call: Call, random: &mut Random) -> Option<u64> {
        const BOUND: std::time::Duration = std::time::Duration::from_millis(300);

        let node = requests::connect(self.member(call.at).running_store()?);
        let committed = with_model(Model::last_index);
        let (consistency, min_index) = random.pick(&[
            (Consistency::Linearizable, committed),
            (Consistency::Lease, committed),
            (Consistency::From(Index(committed)), committed),
            (Consistency::Bounded(BOUND), log_time::last_index_before(BOUND)),
            (Consistency::Local, 0),
        ]);

        let options = ReadOptions { consistency, timeout: None };
        let read = request!(idempotent node.read_with(options, Store::clone)).await;
        let read = read.inspect_err(|error| self.check_error(node.id(), error)).ok()?;

        check_read(node.id(), &read, min_index, &generate::key(call.key));
        check_remaining_ttls(&node, &read);
        Some(read.index.0)
    }
}

/// Checks that a remaining TTL is positive, and no longer than at the latest entry before `read`.
fn check_remaining_ttls(node: &Node<Store>, read: &ReadResult<Store>) {
    let entry_time = |model: &Model| {
        let (_, entry) = model.entries.range(..=read.index.0).next_back()?;
        Some(entry.time_ms)
    };
    let Some((expiry, time_ms)) =
        holm_runtime::StateMachine::due(&read.value).zip(with_model(entry_time))
    else {
        return;
    };

    let actual = millis(node.time_until(expiry));
    let max = millis(expiry).saturating_sub(time_ms);
    ensure((1..=max.max(1)).contains(&actual), NAME, || {
        format!("member {} reports a remaining TTL of {actual} ms, not 1 to {max}", node.id())
    });
}

/// Checks a member's store and its reported usage, once all faults and requests have ended.
pub(super) async fn check_final_state(node: &Node<Store>) {
    let member = node.id();
    let committed = with_model(Model::last_index);

    // A lowered inbox may be full for an instant, and the error says to try again.
    let read = || request!(idempotent node.read_with(ReadOptions::default(), Store::clone));
    let mut result = read().await;
    if matches!(result, Err(Error::Busy { .. })) {
        tokio::time::sleep(Duration::from_millis(1)).await;
        result = read().await;
    }

    let read = match result {
        Ok(read) => read,
        Err(error) => {
            return report!("liveness", "member {member} serves no read: {error}");
        }
    };
    check_read(member, &read, committed, "");

    let usage = node.report().store.expect("the member runs the store");
    // A key may have expired since the read.
    if with_model(Model::last_index) <= read.index.0 {
        let expected = [live_rows(&read.value).len() as u64, read.value.bytes()];
        if let Err(difference) = compare("the usage", [usage.keys, usage.bytes], expected) {
            report!(NAME, "on member {member}, {difference}");
        }
    }
}

/// Compares the keys and counters of a copy of the store with the model at the entry `index`.
pub(crate) fn check_copy(store: &Store, index: u64) -> Result<(), String> {
    with_model(|model| {
        let rows =
            model.keys_at(Point::Index(index)).map(|(key, version)| Row::of_model(key, version));
        let is_due = |expiry| expiry <= log_time::time_at(index);
        let has_expired =
            |row: &Row| row.expiry_ms.is_some_and(is_due) && store.get(&row.key).is_none();
        let expected = rows.filter(|row| row.value.is_some() && !has_expired(row));
        compare("the list of keys", live_rows(store), expected)?;
        compare_counters(store, model, index, "")
    })
}

/// Checks the store of a cluster that was restored from a backup at `index`. The keys whose TTL had
/// ended by then may be missing.
pub(crate) fn check_restored(store: &Store, index: u64) -> Result<(), String> {
    count_event("stores restored from a backup");
    check_copy(store, index)?;

    with_model(|model| {
        // A reader from before the restore may have seen changes that the backup lacks.
        let old_revision = model.revision_at(u64::MAX);
        let cursor = Cursor::Seen { revision: old_revision, key: None };
        match store.page(&KeyFilter::Prefix(String::new()), Some(&cursor)) {
            Some(page) if page.reset => Ok(()),
            _ => Err(format!("a reader at the earlier revision {old_revision} is not reset")),
        }
    })
}
