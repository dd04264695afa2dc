//! The workload for prefix deletions, renewals and writes that keep a TTL. The courier's rules then
//! check that the other cluster's replica reflects these operations.

use super::messages;
use super::rules::{EXPIRING_VALUE, ensure};
use super::side::Side;
use crate::checkers::Check;
use crate::common::random::Random;
use crate::node_sim::context::findings::count_event;
use holm_runtime::store::{Put, Renewal, RenewalReply, Store, Transaction};
use std::collections::BTreeSet;
use std::ops::Bound::Unbounded;

const PREFIX_DELETION: &str = "prefix deletion is atomic and visible";
const KEPT_TTL: &str = "keep_ttl preserves the expiry time";
const RENEWAL: &str = "renewal changes only the expiry time";

/// The unit of all TTLs. A run is much shorter, so no key expires.
const HOUR_MS: u64 = 3_600_000;

/// Deletes a prefix, and in the same transaction writes keys that keep their TTL.
pub(super) async fn transact(side: &Side, random: &mut Random) -> Check {
    let before = side.read().await;
    let prefix = random.pick(&["own/", "out/1", "out/dir/"]);
    let mut transaction = Transaction::delete_prefix(prefix);
    let new_keys = [random.below(3), 3].map(|number| format!("out/dir/{number}"));
    for key in new_keys.into_iter().chain([pick_key(&before, random)]) {
        let value = if before.expires_at(&key).is_some() { EXPIRING_VALUE } else { "permanent" };
        transaction.change.put.insert(key.clone(), Put { value: value.into(), ttl_ms: None });
        transaction.keep_ttl.insert(key);
    }
    let propose = async |node: holm_runtime::Node<Store>, options| {
        node.transact(&transaction, None, options).await
    };
    let reply = side.retry_until_ok(propose).await.reply;
    let after = side.read().await;

    let (written, mut deleted) = (&transaction.keep_ttl, names(&before));
    deleted.retain(|key| key.starts_with(prefix) && !written.contains(key));
    let table = after.keys_of(None).expect("the store's own keys");
    let changes = table.changes_after(before.revision() + 1, None);
    let changed: BTreeSet<_> = changes.map(|(_, key)| key.to_owned()).collect();
    let is_correct = names(&after) == &(&names(&before) - &deleted) | written
        && changed == &deleted | written
        && (reply.deleted, after.revision()) == (deleted.len() as u64, before.revision() + 1);
    ensure(is_correct, PREFIX_DELETION, || {
        format!(
            "deleting `{prefix}` must remove {} and write {} in revision {}, but reports {} \
             deletions, changes {} up to revision {}, and leaves {}",
            messages::keys(&deleted),
            messages::keys(written),
            before.revision() + 1,
            reply.deleted,
            messages::keys(&changed),
            after.revision(),
            messages::keys(names(&after))
        )
    })?;
    if !deleted.is_empty() {
        count_event("prefixes deleted");
    }
    for key in written {
        let (old, new) = (before.expires_at(key), after.expires_at(key));
        ensure(old == new, KEPT_TTL, || {
            let [old, new] = [old, new].map(messages::expiry);
            format!("`{key}` had {old}, but has {new} after a write with `keep_ttl`")
        })?;
        old.inspect(|_| count_event("TTLs kept"));
    }
    side.model().advance(after)
}

/// Renews a key, which may be permanent or missing.
pub(super) async fn renew(side: &Side, random: &mut Random) -> Check {
    let before = side.read().await;
    let (key, hours) = (pick_key(&before, random), random.between(2, 1_000));
    let renewal = Renewal::new(key.clone(), hours * HOUR_MS);
    let propose = async |node: holm_runtime::Node<Store>, options| {
        node.renew_key(&renewal, None, options).await
    };
    let reply = side.retry_until_ok(propose).await.reply;
    let after = side.read().await;

    let expected = match (before.get(&key), before.expires_at(&key)) {
        (Some(value), Some(_)) => {
            count_event("TTLs renewed");
            (RenewalReply::Renewed { revision: value.revision }, Some(hours))
        }
        (Some(_), None) => (RenewalReply::Permanent, None),
        (None, _) => (RenewalReply::Missing, None),
    };
    let actual = (reply, after.expires_at(&key).map(|expiry| expiry.as_secs() * 1000 / HOUR_MS));
    let is_invisible = (after.revision(), after.get(&key)) == (before.revision(), before.get(&key));
    ensure(actual == expected && is_invisible, RENEWAL, || {
        format!(
            "after a renewal for {hours} h, `{key}` is reported as {} (expected: {}) and has {}, \
             and the store's revision goes from {} to {}",
            messages::renewal(&actual.0),
            messages::renewal(&expected.0),
            messages::expiry(after.expires_at(&key)),
            before.revision(),
            after.revision()
        )
    })?;
    side.model().advance(after)
}

/// Picks a key of the write workload, preferably one with a TTL.
fn pick_key(store: &Store, random: &mut Random) -> String {
    let expiring = names(store).into_iter().find(|key| store.expires_at(key).is_some());
    expiring.filter(|_| !random.one_in(4)).unwrap_or_else(|| format!("out/{}", random.below(6)))
}

fn names(store: &Store) -> BTreeSet<String> {
    let table = store.keys_of(None).expect("the store's own keys");
    table.rows(Unbounded).map(|(key, ..)| key.to_owned()).collect()
}
