//! [`Tree::floors`], which searches for many keys at once so that their cache misses overlap.

use super::{STRIDE, Subtree, Tree};

impl<K: Ord, V> Tree<K, V> {
    /// Returns the [`floor`](Self::floor) of each key: the row with the greatest key that is not
    /// above it. In a large tree, each step of a search stalls on a cache miss. All searches
    /// therefore descend one level at a time together, so that the CPU waits for their cache misses
    /// in parallel.
    pub fn floors(&self, keys: &[K]) -> Vec<Option<&(K, V)>> {
        let start = |key| Search { key, node: &*self.root, end: 0 };
        let mut searches: Vec<_> = keys.iter().map(start).collect();
        let mut found = Vec::with_capacity(keys.len());

        // All leaves have the same depth, so all searches finish in the same pass.
        while found.len() < keys.len() {
            for search in &mut searches {
                search.end = search.node.len();
            }

            // Coarse pass: skip whole groups of `STRIDE` items that are greater than the key.
            for Search { key, node, end } in &mut searches {
                *end -= match node {
                    Subtree::Leaf(rows) => count_in_greater_strides(rows, key),
                    Subtree::Branch(children) => count_in_greater_strides(&children[1..], key),
                };
            }

            // Fine pass: find the item within the last group, then descend or record the result.
            for Search { key, node, end } in &mut searches {
                match node {
                    Subtree::Leaf(rows) => {
                        let greater = count_greater_in_last_stride(&rows[..*end], key);
                        found.push(rows[..*end - greater].last());
                    }
                    Subtree::Branch(children) => {
                        // Descend into the last child whose lowest key is not greater than the key.
                        // The first child's key is unused, so that child is the fallback.
                        let greater = count_greater_in_last_stride(&children[1..*end], key);
                        let (_, child) = &children[*end - 1 - greater];
                        *node = child;
                    }
                }
            }
        }
        found
    }
}

/// The progress of the search for one key.
struct Search<'key, 'tree, K, V> {
    key: &'key K,
    node: &'tree Subtree<K, V>,
    /// The node's items from this position on are greater than the key.
    end: usize,
}

/// Splits the sorted `items` into groups of `STRIDE`, starting from the end, and counts the items
/// in the groups that are entirely greater than `key`. Checks every group, because an early exit
/// would cost a branch misprediction.
fn count_in_greater_strides<K: Ord, V>(items: &[(K, V)], key: &K) -> usize {
    STRIDE * items.rchunks_exact(STRIDE).filter(|stride| stride[0].0 > *key).count()
}

/// Counts how many of the last `STRIDE` items are greater than `key`.
fn count_greater_in_last_stride<K: Ord, V>(items: &[(K, V)], key: &K) -> usize {
    items.iter().rev().take(STRIDE).filter(|item| item.0 > *key).count()
}
