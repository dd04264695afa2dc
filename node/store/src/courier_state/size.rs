//! The memory that couriers use, as counted towards the size limit of the built-in store.

use super::import::{Imported, exported_bytes};
use super::queue::Queue;
use super::{Courier, Couriers, Payload};
use holm_state::collections::table::encoded_size;

/// The bytes that each imported key, tombstone, request and reply counts in addition to its encoded
/// size. The number covers the item's tree nodes and allocations.
const ITEM_OVERHEAD_BYTES: u64 = 200;

/// The source of the encoded size of a collection.
#[derive(Clone, Copy)]
enum Sum {
    /// The running total that the collection maintains.
    Tracked,
    /// A pass over all items.
    Recounted,
}

impl<V: Payload, Q: Payload, A: Payload> Couriers<V, Q, A> {
    /// Returns the size of all imported keys, requests and replies. Takes time linear in the number
    /// of couriers. Checkpoints do not count, so that a full store can still export bundles.
    #[doc(hidden)]
    pub fn bytes(&self) -> u64 {
        self.by_name
            .values()
            .map(|courier| courier.bytes(Sum::Tracked))
            .fold(0, u64::saturating_add)
    }

    /// Computes [`bytes`](Self::bytes) from all items.
    #[doc(hidden)]
    pub fn count_bytes(&self) -> u64 {
        self.by_name.values().map(|courier| courier.bytes(Sum::Recounted)).sum()
    }
}

impl<V: Payload, Q: Payload, A: Payload> Courier<V, Q, A> {
    /// Returns the size of this courier's imported keys, requests and replies. `sum` selects the
    /// running totals or a recount.
    fn bytes(&self, sum: Sum) -> u64 {
        // An import stages its keys in a copy that will replace the imported keys. Like the copy
        // for a snapshot, it does not count twice.
        let staged = self.import.as_ref().and_then(|import| import.staged.as_ref());
        let staged_bytes = staged.map_or(0, |staged| imported_bytes(&staged.imported, sum));

        imported_bytes(&self.imported, sum)
            .max(staged_bytes)
            .saturating_add(queue_bytes(&self.open_requests, sum))
            .saturating_add(queue_bytes(&self.replies, sum))
            .saturating_add(queue_bytes(&self.activity.outlines, sum))
            .saturating_add(queue_bytes(&self.unconfirmed_replies, sum))
    }
}

/// Estimates the memory of the keys imported from a remote cluster, including their tombstones.
fn imported_bytes<V: Payload>(Imported { keys, bytes, .. }: &Imported<V>, sum: Sum) -> u64 {
    let bytes = match sum {
        Sum::Tracked => *bytes,
        Sum::Recounted => keys.iter().map(|row| exported_bytes(row.key, row.value)).sum(),
    };

    let (tombstones, tombstone_bytes) = keys.tombstone_size();
    bytes.saturating_add(tombstone_bytes + (keys.len() as u64 + tombstones) * ITEM_OVERHEAD_BYTES)
}

fn queue_bytes<T: Payload>(queue: &Queue<T>, sum: Sum) -> u64 {
    let bytes = match sum {
        Sum::Tracked => queue.bytes(),
        Sum::Recounted => queue.iter().map(|(_, item)| encoded_size(&item) as u64).sum(),
    };
    bytes.saturating_add(queue.len() * ITEM_OVERHEAD_BYTES)
}
