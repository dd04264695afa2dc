//! The fuzz target `node_store`: the encodings of the store, of its commands, and of tables.

use super::split_parts;
use holm_raft_core::Index;
use holm_state::codec::{decode, encode};
use holm_state::collections::table::{Table, TableView};
use holm_state::extension::Extension;
use holm_state::machine::{Position, StateMachine};
use holm_store::courier_state::Couriers;
use holm_store::store::actions::{Action, COURIER};
use holm_store::store::page::KeyFilter;
use holm_store::store::{Command, Store};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::ops::Bound::Unbounded;
use std::time::Duration;

/// Revisions count writes, so no history comes close to `u64::MAX`. States above this revision are
/// decoded, but not changed.
const REVISION_MAX: u64 = u64::MAX / 2;
/// The log time between two commands, in milliseconds.
const COMMAND_INTERVAL_MS: u64 = 100;

/// Decodes a store (`s`) or a table (`t`), as the first byte selects, and applies the commands that
/// follow it. An empty first part is an empty store. Checks that the state survives a round trip
/// and that its indexes match its rows, before and after the commands.
pub fn fuzz_store(data: &[u8]) -> bool {
    match split_parts(data) {
        ([b's'], commands) => run_store(Store::default(), &commands),
        ([b's', snapshot @ ..], commands) => {
            decode(snapshot).is_ok_and(|store| run_store(store, &commands))
        }
        ([b't', snapshot @ ..], keys) => {
            decode(snapshot).map(|table| run_table(table, &keys)).is_ok()
        }
        _ => false,
    }
}

/// Applies each command 100 ms after the previous one. Returns whether all commands were valid.
fn run_store(mut store: Store, commands: &[&[u8]]) -> bool {
    check_store(&store);
    if store.revision() > REVISION_MAX {
        return true;
    }

    // Decoding does not validate the couriers' counters and queues, so courier steps are applied
    // only to a state that earlier steps have produced.
    let has_decoded_couriers = *store.couriers() != Couriers::default();
    let mut are_valid = true;
    for (index, command) in (1..).zip(commands) {
        if has_decoded_couriers && is_courier_step(command) {
            continue;
        }

        let time = Duration::from_millis(COMMAND_INTERVAL_MS * index);
        store.advance(Position { index: Index(index), time });

        let bytes_before = store.bytes();
        are_valid &= apply(&mut store, command, Index(index));
        let growth = store.bytes().saturating_sub(bytes_before);
        assert!(growth <= Store::growth_max(command), "the store grew by {growth} bytes");
    }

    check_store(&store);
    assert!(has_decoded_couriers || store.bytes() == store.count_bytes());
    are_valid
}

fn is_courier_step(command: &[u8]) -> bool {
    Action::of(command, &[]).iter().any(|action| action.kind == COURIER)
}

/// Applies an encoded command as a member does, and returns whether the command was valid. The
/// decoder that borrows from the log must agree with that of [`Command`].
fn apply(store: &mut Store, command: &[u8], index: Index) -> bool {
    let hooks = Store::HOLM_HOOKS;
    if (hooks.is_extension)(command) {
        return store.apply_extension(command, index).is_ok();
    }

    let mut expected = store.clone();
    let expected_reply =
        postcard::from_bytes::<Command>(command).map(|decoded| expected.apply(decoded));
    let reply = hooks.apply_encoded.expect("the store decodes its commands")(store, command).ok();
    assert_eq!((&reply, &*store), (&expected_reply.ok(), &expected));
    reply.is_some()
}

/// Asserts the invariants of a store, and runs its queries.
pub(super) fn check_store(store: &Store) {
    // A snapshot omits the couriers until one was added. Only a forged state has any before then.
    if store.extension() >= Extension::Couriers || *store.couriers() == Couriers::default() {
        check_round_trip(store);
    }
    if store.couriers().bytes() == store.couriers().count_bytes() {
        assert_eq!(store.bytes(), store.count_bytes(), "the tracked size is correct");
    }

    let keys = store.keys_of(None).expect("local keys always exist");
    check_indexes(keys);
    assert!(keys.changes_after(store.revision(), None).all(|(at, _)| at == store.revision()));
    let all = KeyFilter::Prefix(String::new());
    keys.page(&all, None).expect("a first page");

    for courier in store.couriers().list(0) {
        let imported = store.keys_of(Some(&courier.name)).expect("the courier exists");
        check_indexes(imported);
        imported.page(&all, None).expect("a first page");
    }
}

/// Removes each of `keys` that exists and inserts the others, then lets all keys expire.
fn run_table(mut table: Table<String, u8>, keys: &[&[u8]]) {
    check_round_trip(&table);
    check_indexes(&table);
    if table.revision() > REVISION_MAX {
        return;
    }

    for key in keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()) {
        if table.remove(&key).is_none() {
            table.insert(key, 0);
        }
    }
    table.expire(Duration::MAX);

    check_round_trip(&table);
    check_indexes(&table);
    table.raise_revision(0);
}

/// Asserts that the rows are sorted, and that the index of changes lists each key once: a row at
/// its revision, or a removed key.
fn check_indexes<V: Clone>(table: &dyn TableView<V>) {
    let rows: Vec<_> = table.rows(Unbounded).map(|(key, revision, _)| (key, revision)).collect();
    assert!(rows.is_sorted_by(|a, b| a.0 < b.0), "the rows are sorted: {rows:?}");

    let mut changes: Vec<_> = table.changes_after(0, None).collect();
    assert!(changes.is_sorted(), "the changes are sorted: {changes:?}");
    let keys: BTreeSet<_> = changes.iter().map(|(_, key)| *key).collect();
    assert_eq!(keys.len(), changes.len(), "each key has one last change: {changes:?}");

    changes.retain(|(_, key)| table.value(key).is_some());
    changes.sort_by_key(|(_, key)| *key);
    assert!(changes.iter().map(|(revision, key)| (*key, *revision)).eq(rows));
}

fn check_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    let bytes = encode(value, Vec::new()).expect("the value is serializable");
    assert_eq!(decode::<T>(&bytes).as_ref(), Ok(value));
}
