//! Derives the keys, writes and filters of the store's requests from the numbers in a schedule.
//!
//! The keys reach both ends of the sort order, are prefixes of each other, and are numerous enough
//! to split the blocks and tree nodes of the store. The checker's own key sorts in the middle.

use super::model::Model;
use super::write::Write;
use crate::common::random::Random;
use crate::node_sim::checkers::witness::PADDING_BYTE;
use crate::node_sim::schedule::call::{Call, CallKind};
use bytes::Bytes;
use holm_runtime::store::page::KeyFilter;
use holm_runtime::store::{Command, Put, Renewal, Transaction};

/// The key that the final check writes.
pub(super) const PROBE_KEY: &str = "f/probe";

/// The keys with the lowest numbers. Keys are UTF-8, in which U+10FFFF sorts last.
const EDGE_KEYS: [&str; 18] = [
    "",
    "\u{10FFFF}\u{10FFFF}",
    "a/",
    "a/b",
    "\0",
    "\u{10FFFF}",
    "a",
    "a0",
    "\0\0",
    "a/\0",
    "a/b/c",
    "a/\u{10FFFF}",
    "a.",
    "k/",
    "k0",
    "\u{7f}",
    "\u{80}",
    "\u{FFFF}",
];
/// The lengths of the next keys, which differ only at the end. The store keeps up to 23 bytes of a
/// name inline, compares 16 bytes at a time, and needs a second length byte from 128.
const LONG_KEY_BYTES: [usize; 6] = [16, 17, 23, 24, 128, 150];
/// The prefixes of all further keys.
const GROUPS: [&str; 4] = ["k/", "a/", "\0", "\u{10FFFF}"];
/// The prefixes that are deleted and listed. The empty one is rare, because it deletes everything.
const PREFIXES: [&str; 12] =
    ["", "\0", "\0\0", "a", "a/", "a/1", "a/b", "k/", "k/1", "k/xxx", "\u{10FFFF}", "\u{10FFFF}1"];
/// The number of keys that `store-fill` writes.
const FILL_KEYS: u64 = 32;

/// `store-fill` skips the keys of this length or more.
const FILL_KEY_BYTES_LIMIT: usize = 100;
/// The lengths of values. A repeated length is drawn more often.
const VALUE_BYTES: [usize; 8] = [0, 3, 3, 3, 3, 20, 20, 130];

/// Returns the key with this number: first the edge cases of the sort order, then the long keys,
/// and then short keys under each of the prefixes in turn.
pub(super) fn key(number: u64) -> String {
    let number = usize::try_from(number).expect("a call's key has 32 bits");
    let Some(number) = number.checked_sub(EDGE_KEYS.len()) else {
        return EDGE_KEYS[number].to_owned();
    };

    match LONG_KEY_BYTES.get(number) {
        Some(length) => format!("k/{}", "x".repeat(length - 2)),
        None => format!("{}{:x}", GROUPS[number % GROUPS.len()], number / GROUPS.len()),
    }
}

/// Returns the random stream of a request, which does not depend on other requests.
pub(super) const fn random_of(call: Call) -> Random {
    Random::new(call.seed, call.key)
}

/// Draws one to three sorted, disjoint filters.
pub(super) fn filters(call: Call, random: &mut Random) -> Vec<KeyFilter> {
    let prefix = |prefix: &str| KeyFilter::Prefix(prefix.to_owned());
    match random.below(6) {
        0 | 1 => vec![prefix("")],
        2 => vec![KeyFilter::Key(key(call.key))],
        3 => vec![KeyFilter::Key(String::new()), prefix("a/"), prefix("\u{10FFFF}")],
        _ => vec![prefix(random.pick(&PREFIXES))],
    }
}

/// Builds a request's write. Conditions refer to the model's current state, as if the client had
/// just read the store.
pub(super) fn write(call: Call, model: &Model, random: &mut Random) -> Write {
    let own_key = key(call.key);
    let condition = |key: &str, random: &mut Random| {
        random.one_in(2).then(|| expected_revision(model, key, random))
    };

    let mut transaction = Transaction::default();
    match call.kind {
        CallKind::StorePut => {
            let value = value(call, random);
            let expect = condition(&own_key, random);
            return Write::Command(Command::Put { key: own_key, value, expect });
        }
        CallKind::StoreDelete => {
            let expect = condition(&own_key, random);
            return Write::Command(Command::Delete { key: own_key, expect });
        }
        CallKind::StoreAdd if random.one_in(8) => return Write::DeleteCounter(own_key),
        CallKind::StoreAdd if random.one_in(8) => {
            return Write::DeleteCounters(own_key.chars().take(1).collect());
        }
        CallKind::StoreAdd => {
            let by = random.pick(&[1, 7, -3, 0, i64::MAX, i64::MIN]);
            return Write::Command(Command::Add { name: own_key, by });
        }
        CallKind::StoreRenew => {
            let mut renewal =
                Renewal::new(expiring_key(model, random).unwrap_or(own_key), ttl(random));
            renewal.expect = condition(&renewal.key, random);
            return Write::Renewal(renewal);
        }
        CallKind::StorePutTtl => {
            let put = Put { value: value(call, random), ttl_ms: Some(ttl(random)) };
            transaction.change.put.insert(own_key, put);
        }
        CallKind::StoreDeletePrefix => {
            transaction = Transaction::delete_prefix(random.pick(&PREFIXES));
        }
        CallKind::StoreFill => {
            // Keys with one TTL expire at the same entry.
            let ttl_ms = random.one_in(3).then(|| ttl(random));
            let names = (call.key..call.key + FILL_KEYS)
                .map(key)
                .filter(|key| key.len() < FILL_KEY_BYTES_LIMIT);
            let put = Put { value: Bytes::copy_from_slice(&call.seed.to_le_bytes()[..1]), ttl_ms };
            transaction.change.put.extend(names.map(|key| (key, put.clone())));
        }
        _ => transaction = mixed_transaction(call, model, random),
    }
    Write::Transaction(transaction)
}

/// Draws a transaction whose parts often concern the same keys.
fn mixed_transaction(call: Call, model: &Model, random: &mut Random) -> Transaction {
    let mut transaction = Transaction::default();
    let expiring = expiring_key(model, random).unwrap_or_else(|| key(call.key + 1));
    let keys = [key(call.key), expiring, key(random.below(call.key + 4))];

    for key in keys {
        if random.one_in(4) {
            transaction.change.expect.insert(key.clone(), expected_revision(model, &key, random));
        }
        if random.one_in(3) {
            transaction.change.delete.insert(key.clone());
        }
        if random.one_in(3) {
            transaction.keep_ttl.insert(key.clone());
        }
        if !random.one_in(3) {
            let ttl_ms = random.one_in(3).then(|| ttl(random));
            transaction.change.put.insert(key, Put { value: value(call, random), ttl_ms });
        }
    }

    // Skip the first prefix, which is empty and would delete everything.
    for _ in 0..random.pick(&[0, 0, 0, 1, 2]) {
        transaction.delete_prefixes.insert(random.pick(&PREFIXES[1..]).to_owned());
    }
    transaction
}

/// Draws a value that identifies its request, or the empty value. The padding is the marker that
/// the witness's checker searches for.
fn value(call: Call, random: &mut Random) -> Bytes {
    let mut value = call.seed.to_le_bytes().to_vec();
    value.resize(random.pick(&VALUE_BYTES), PADDING_BYTE);
    value.into()
}

/// Draws a TTL in milliseconds, which mostly ends during the run.
fn ttl(random: &mut Random) -> u64 {
    random.pick(&[0, 1, 20, 100, 100, 300, 300, 1_000, 1_000, 3_600_000, u64::MAX])
}

/// Draws the revision that a conditional write expects, which is mostly the key's current one.
fn expected_revision(model: &Model, key: &str, random: &mut Random) -> u64 {
    let current = model.revision_of(key);
    random.pick(&[current, current, current, current, 0, current + 1, current.saturating_sub(1)])
}

/// Usually picks a key that has a TTL, if there is one.
fn expiring_key(model: &Model, random: &mut Random) -> Option<String> {
    let keys: Vec<&String> = model.expiring_keys().map(|(_, key)| key).collect();
    (!keys.is_empty() && !random.one_in(4)).then(|| random.pick(&keys).clone())
}
