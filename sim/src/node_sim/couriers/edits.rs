//! The workload for prefix deletions, renewals and writes that keep a TTL. The courier's rules then
//! check that the other cluster's replica reflects these operations. The store's own behaviour is
//! checked against its model, in `workloads::store`.

use super::rules::EXPIRING_VALUE;
use super::side::{KEYS_PER_PREFIX, Side};
use crate::checkers::Check;
use crate::common::random::Random;
use crate::node_sim::context::findings::count_event;
use holm_runtime::Node;
use holm_runtime::store::{Put, Renewal, RenewalReply, Store, Transaction};
use std::ops::Bound::Unbounded;

/// The unit of all TTLs. A run is much shorter, so no key expires.
pub(super) const HOUR_MS: u64 = 3_600_000;

/// Deletes a prefix, and in the same transaction writes keys that keep their TTL.
pub(super) async fn transact(side: &Side, random: &mut Random) -> Check {
    let before = side.read().await;
    let prefix = random.pick(&["own/", "out/1", "out/dir/"]);
    let mut transaction = Transaction::delete_prefix(prefix);

    let new_keys = [random.below(3), 3].map(|number| format!("out/dir/{number}"));
    for key in new_keys.into_iter().chain([pick_key(&before, random)]) {
        // The checkers recognize a key with a TTL by its value.
        let value = if before.expires_at(&key).is_some() {
            count_event("TTLs kept");
            EXPIRING_VALUE
        } else {
            "permanent"
        };
        transaction.change.put.insert(key.clone(), Put { value: value.into(), ttl_ms: None });
        transaction.keep_ttl.insert(key);
    }

    let propose =
        async |node: Node<Store>, options| node.transact(&transaction, None, options).await;
    if side.retry_until_ok(propose).await.reply.deleted > 0 {
        count_event("prefixes deleted");
    }
    side.check_state().await
}

/// Renews a key, which may be permanent or missing.
pub(super) async fn renew(side: &Side, random: &mut Random) -> Check {
    let before = side.read().await;
    let key = pick_key(&before, random);
    let hours = random.between(2, 1_000);
    let renewal = Renewal::new(key, hours * HOUR_MS);

    let propose = async |node: Node<Store>, options| node.renew_key(&renewal, None, options).await;
    if let RenewalReply::Renewed { .. } = side.retry_until_ok(propose).await.reply {
        count_event("TTLs renewed");
    }
    side.check_state().await
}

/// Picks a key of the write workload, preferably one with a TTL.
fn pick_key(store: &Store, random: &mut Random) -> String {
    let rows = store.keys_of(None).expect("the store's own keys").rows(Unbounded);
    let expiring = rows.map(|(key, ..)| key.to_owned()).find(|key| store.expires_at(key).is_some());
    match expiring {
        Some(key) if !random.one_in(4) => key,
        _ => format!("out/{}", random.below(KEYS_PER_PREFIX)),
    }
}
