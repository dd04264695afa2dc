//! `Tree`: a sorted copy-on-write map, implemented as a B+ tree. Clones share their nodes, and a
//! shared node is copied before it is modified. Freezing the state for a snapshot therefore takes
//! constant time, regardless of the state's size.

mod floors;

use holm_raft_core::limit::{self, Limit};
use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::marker::PhantomData;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;
use std::sync::Arc;
use std::{fmt, slice};

/// The maximum number of rows in a leaf. Larger leaves would make writes after a clone copy more.
const LEAF_ROWS_MAX: usize = 16;
/// The maximum number of children of a branch.
const BRANCH_CHILDREN_MAX: usize = 64;
/// A search within a node first skips this many items at a time.
const STRIDE: usize = 8;

#[inline]
fn leaf_rows_max() -> usize {
    limit::value(Limit::LeafRows, LEAF_ROWS_MAX)
}

#[inline]
fn branch_children_max() -> usize {
    limit::value(Limit::BranchChildren, BRANCH_CHILDREN_MAX)
}

/// A sorted map that is cheap to clone.
pub struct Tree<K, V> {
    root: Arc<Subtree<K, V>>,
    len: usize,
}

/// A node of the tree with everything below it. Only the root can be empty.
#[derive(Clone)]
enum Subtree<K, V> {
    Leaf(Vec<(K, V)>),
    /// The children, each with its lowest key. The key of the first child is unused.
    Branch(Vec<Child<K, V>>),
}

/// A child node with its lowest key.
type Child<K, V> = (K, Arc<Subtree<K, V>>);

impl<K, V> Tree<K, V> {
    /// The number of entries.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether the tree has no entries.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the entry with the lowest key.
    pub fn first(&self) -> Option<(&K, &V)> {
        self.root.first().map(|(key, value)| (key, value))
    }

    /// Returns the leaf that contains `key` or, if the key is absent, its predecessor.
    fn leaf<Q: Ord + ?Sized>(&self, key: &Q) -> &[(K, V)]
    where
        K: Borrow<Q>,
    {
        let mut node = &self.root;
        loop {
            match &**node {
                Subtree::Leaf(rows) => return rows,
                Subtree::Branch(children) => node = &children[child_position(children, key)].1,
            }
        }
    }

    pub(crate) fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let rows = self.leaf(key);
        let (key, value) = &rows[find(rows, key).ok()?];
        Some((key, value))
    }

    /// Returns the row with the greatest key that is not above `key`.
    pub fn floor(&self, key: &K) -> Option<&(K, V)>
    where
        K: Ord,
    {
        let rows = self.leaf(key);
        Some(&rows[floor_position(rows, key)?])
    }

    /// Returns the value of `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Whether the tree has `key`.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).is_some()
    }
}

impl<K: Ord + Clone, V: Clone> Tree<K, V> {
    /// Inserts a row, and returns the key's previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (previous, split) = Subtree::insert(&mut self.root, key, value);
        if let Some((key, right)) = split {
            // The root was split, so add a level. A branch never uses the key of its first child,
            // so any key serves there.
            let left = std::mem::take(&mut self.root);
            self.root = Arc::new(Subtree::Branch(vec![(key.clone(), left), (key, right)]));
        }

        if previous.is_none() {
            self.len += 1;
        }
        previous
    }

    /// Returns the value of `key` for modification.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (floor_key, value) = self.floor_mut(key)?;
        (floor_key.borrow() == key).then_some(value)
    }

    /// Like [`floor`](Self::floor), but returns a mutable value. Copies the shared nodes on the
    /// path.
    pub fn floor_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(&K, &mut V)>
    where
        K: Borrow<Q>,
    {
        let mut node = &mut self.root;
        loop {
            match Arc::make_mut(node) {
                Subtree::Leaf(rows) => {
                    let position = floor_position(rows, key)?;
                    let (key, value) = &mut rows[position];
                    return Some((key, value));
                }
                Subtree::Branch(children) => {
                    let position = child_position(children, key);
                    node = &mut children[position].1;
                }
            }
        }
    }

    /// Removes and returns the entry of `key`.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        // Check first, so that removing an absent key copies no shared nodes.
        self.get(key)?;
        self.remove_present(key)
    }

    /// Like [`remove`](Self::remove), but with one search instead of two. Use it for a key that is
    /// known to exist.
    pub fn remove_present<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let removed = Subtree::remove(&mut self.root, key)?;
        self.len -= 1;

        // An empty leaf keeps its memory, because a session empties its tree with each command.
        if self.len == 0 && matches!(*self.root, Subtree::Branch(_)) {
            *self = Self::default();
        }

        // Remove tree levels whose root has only one child.
        while let Some(child) = self.root.only_child() {
            self.root = child;
        }
        Some(removed)
    }

    /// Calls `modify` on each value, in key order. Copies all shared nodes.
    pub fn for_each_mut(&mut self, mut modify: impl FnMut(&mut V)) {
        let mut nodes = vec![&mut self.root];
        while let Some(node) = nodes.pop() {
            match Arc::make_mut(node) {
                Subtree::Leaf(rows) => {
                    for (_, value) in rows {
                        modify(value);
                    }
                }
                Subtree::Branch(children) => {
                    nodes.extend(children.iter_mut().rev().map(|(_, child)| child));
                }
            }
        }
    }

    /// Removes and returns the entry with the lowest key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        let key = self.first()?.0.clone();
        self.remove_present(&key)
    }
}

impl<K: Ord + Clone, V: Clone> Subtree<K, V> {
    /// Groups nodes of equal depth into branches, one level per pass, and returns the root.
    fn build_root(mut nodes: Vec<Child<K, V>>) -> Arc<Self> {
        while nodes.len() > 1 {
            let mut remaining = nodes.into_iter();
            let branches = std::iter::from_fn(|| {
                let children: Vec<_> = remaining.by_ref().take(branch_children_max()).collect();
                let (lowest_key, _) = children.first()?;
                Some((lowest_key.clone(), Arc::new(Self::Branch(children))))
            });
            nodes = branches.collect();
        }

        let (_, root) = nodes.pop().expect("there is at least one leaf");
        root
    }

    /// Inserts a row into the subtree. Returns the key's previous value, and the new right sibling
    /// if the node had to be split.
    fn insert(node: &mut Arc<Self>, key: K, value: V) -> (Option<V>, Option<Child<K, V>>) {
        match Arc::make_mut(node) {
            Self::Leaf(rows) => match find(rows, &key) {
                Ok(position) => (Some(std::mem::replace(&mut rows[position].1, value)), None),
                Err(position) => {
                    let right = insert_or_split(rows, position, (key, value), leaf_rows_max());
                    limit::is_hit(Limit::LeafRows, right.is_some());
                    (None, right.map(|right| (right[0].0.clone(), Arc::new(Self::Leaf(right)))))
                }
            },
            Self::Branch(children) => {
                let position = child_position(children, &key);
                let (previous, split) = Self::insert(&mut children[position].1, key, value);

                let right = split.and_then(|new| {
                    insert_or_split(children, position + 1, new, branch_children_max())
                });
                limit::is_hit(Limit::BranchChildren, right.is_some());
                (previous, right.map(|right| (right[0].0.clone(), Arc::new(Self::Branch(right)))))
            }
        }
    }

    /// Removes `key` from the subtree and returns its row. On the way back up, drops empty
    /// children, updates separator keys and merges small children.
    fn remove<Q: Ord + ?Sized>(node: &mut Arc<Self>, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        match Arc::make_mut(node) {
            Self::Leaf(rows) => find(rows, key).ok().map(|position| rows.remove(position)),
            Self::Branch(children) => {
                let position = child_position(children, key);
                let removed = Self::remove(&mut children[position].1, key);

                if children[position].1.len() == 0 {
                    children.remove(position);
                } else {
                    let (lowest, subtree) = &mut children[position];
                    // The child's separator is its lowest key. If that key was removed, use the new
                    // lowest key.
                    if (*lowest).borrow() == key {
                        *lowest = subtree.first().expect("the child is not empty").0.clone();
                    }
                    merge_if_small(children, position);
                }
                removed
            }
        }
    }

    /// Appends the contents of the right sibling, whose lowest key is `key`.
    fn append(&mut self, key: K, right: Self) {
        match (self, right) {
            (Self::Leaf(rows), Self::Leaf(right_items)) => {
                rows.reserve_exact(right_items.len());
                rows.extend(right_items);
            }
            (Self::Branch(children), Self::Branch(mut right_items)) => {
                // A branch does not maintain the key of its first child, so set that key now.
                right_items[0].0 = key;
                children.extend(right_items);
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

impl<K, V> Subtree<K, V> {
    const fn len(&self) -> usize {
        match self {
            Self::Leaf(rows) => rows.len(),
            Self::Branch(children) => children.len(),
        }
    }

    /// Returns the maximum number of rows or children of this node.
    fn len_max(&self) -> usize {
        match self {
            Self::Leaf(_) => leaf_rows_max(),
            Self::Branch(_) => branch_children_max(),
        }
    }

    fn first(&self) -> Option<&(K, V)> {
        match self {
            Self::Leaf(rows) => rows.first(),
            Self::Branch(children) => children[0].1.first(),
        }
    }

    /// Returns the child of a branch that has exactly one child.
    fn only_child(&self) -> Option<Arc<Self>> {
        match self {
            Self::Branch(children) if children.len() == 1 => Some(Arc::clone(&children[0].1)),
            _ => None,
        }
    }
}

/// Searches sorted rows with the same result as `binary_search`, but scans backwards, first in
/// steps of `STRIDE` rows and then one by one. A scan is faster, because the CPU can prefetch the
/// next keys. It starts at the end because, in a tree keyed by time, new keys belong there.
fn find<K: Borrow<Q>, V, Q: Ord + ?Sized>(rows: &[(K, V)], key: &Q) -> Result<usize, usize> {
    let mut end = rows.len();
    while end > STRIDE && rows[end - STRIDE].0.borrow() > key {
        end -= STRIDE;
    }

    for (position, (row_key, _)) in rows[..end].iter().enumerate().rev() {
        match row_key.borrow().cmp(key) {
            Ordering::Greater => {}
            Ordering::Equal => return Ok(position),
            Ordering::Less => return Err(position + 1),
        }
    }
    Err(0)
}

/// Returns the position of the last row whose key is not greater than `key`.
fn floor_position<K: Borrow<Q>, V, Q: Ord + ?Sized>(rows: &[(K, V)], key: &Q) -> Option<usize> {
    match find(rows, key) {
        Ok(position) => Some(position),
        Err(insertion_point) => insertion_point.checked_sub(1),
    }
}

/// Returns the position of the child whose range contains `key`.
fn child_position<K: Borrow<Q>, C, Q: Ord + ?Sized>(children: &[(K, C)], key: &Q) -> usize {
    // The first child's key is unused, so search only the other children.
    match find(&children[1..], key) {
        Ok(position) => position + 1,
        Err(insertion_point) => insertion_point,
    }
}

/// Inserts `item` at `position`. If the node is already full, splits it and returns the right half.
/// An item appended at the end forms the right half alone, so that sequential inserts leave full
/// nodes.
fn insert_or_split<T>(
    items: &mut Vec<T>,
    position: usize,
    item: T,
    len_max: usize,
) -> Option<Vec<T>> {
    if items.len() < len_max {
        items.reserve_exact(len_max - items.len());
        items.insert(position, item);
        return None;
    }

    let mut right = Vec::with_capacity(len_max);
    if position == len_max {
        right.push(item);
    } else {
        let middle = len_max / 2;
        right.extend(items.drain(middle..));
        if position <= middle {
            items.insert(position, item)
        } else {
            right.insert(position - middle, item)
        }
    }
    Some(right)
}

/// Merges the child at `position` with a sibling, if the child is at most half full and both fit
/// into one node.
fn merge_if_small<K: Ord + Clone, V: Clone>(children: &mut Vec<Child<K, V>>, position: usize) {
    let len_max = children[position].1.len_max();
    // Merge the children at `left` and `left + 1`: the sibling is the left neighbor, except for the
    // first child.
    let left = position.saturating_sub(1);
    let is_small = children[position].1.len() <= len_max / 2;

    if is_small
        && let Some((_, right)) = children.get(left + 1)
        && children[left].1.len() + right.len() < len_max
    {
        let (key, right) = children.remove(left + 1);
        Arc::make_mut(&mut children[left].1).append(key, Arc::unwrap_or_clone(right));
    }
}

impl<K, V> Default for Subtree<K, V> {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

impl<K, V> Default for Tree<K, V> {
    fn default() -> Self {
        Self { root: Arc::default(), len: 0 }
    }
}

impl<K, V> Clone for Tree<K, V> {
    fn clone(&self) -> Self {
        Self { root: Arc::clone(&self.root), len: self.len }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Tree<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for Tree<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Tree<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for Tree<K, V> {
    /// Builds the tree bottom-up. Rows that arrive in key order, as from a snapshot, fill leaves
    /// without a search. The other rows are inserted afterwards.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(rows: I) -> Self {
        let mut leaves = Vec::new();
        let mut leaf = Vec::with_capacity(LEAF_ROWS_MAX);
        let mut len = 0;
        let mut unsorted = Vec::new();
        for (key, value) in rows {
            if leaf.last().is_some_and(|(last, _)| *last >= key) {
                unsorted.push((key, value));
                continue;
            }
            if leaf.len() == leaf_rows_max() {
                leaves.push(std::mem::replace(&mut leaf, Vec::with_capacity(LEAF_ROWS_MAX)));
            }
            leaf.push((key, value));
            len += 1;
        }

        // The last leaf is empty only if there were no rows. Pair each leaf with its lowest key.
        let Some((first, _)) = leaf.first() else { return Self::default() };
        let mut nodes: Vec<Child<K, V>> = Vec::with_capacity(leaves.len() + 1);
        let last = (first.clone(), Arc::new(Subtree::Leaf(leaf)));
        let leaves =
            leaves.into_iter().map(|leaf| (leaf[0].0.clone(), Arc::new(Subtree::Leaf(leaf))));
        nodes.extend(leaves.chain([last]));

        let mut tree = Self { root: Subtree::build_root(nodes), len };
        for (key, value) in unsorted {
            tree.insert(key, value);
        }
        tree
    }
}

impl<K: Ord + Clone> Tree<K, ()> {
    /// Builds a set from keys in any order.
    pub(crate) fn from_keys(keys: impl Iterator<Item = K>) -> Self {
        let mut keys: Vec<_> = keys.collect();
        keys.sort_unstable();
        keys.into_iter().map(|key| (key, ())).collect()
    }
}

impl<K, V> Tree<K, V> {
    /// Iterates in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        let mut iter = Iter { ancestors: Vec::new(), leaf: [].iter() };
        iter.descend(&self.root);
        iter
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates over the rows in key order, starting at the bound `from`.
    pub fn range<Q: Ord + ?Sized>(&self, from: Bound<&Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        self.skip(|key| match from {
            Included(from) => key.borrow() < from,
            Excluded(from) => key.borrow() <= from,
            Unbounded => false,
        })
    }

    /// Iterates in order over the rows whose keys are within `bounds`.
    pub fn within<Q: Ord + ?Sized>(
        &self,
        bounds: impl RangeBounds<Q>,
    ) -> impl Iterator<Item = (&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.range(bounds.start_bound())
            .take_while(move |(key, _)| bounds.contains((*key).borrow()))
    }

    /// Iterates over the rows in key order, starting at the first key for which `is_before` is
    /// false.
    pub fn skip(&self, is_before: impl Fn(&K) -> bool) -> Iter<'_, K, V> {
        let mut ancestors = Vec::new();
        let mut node = &self.root;
        loop {
            match &**node {
                Subtree::Leaf(rows) => {
                    let position = rows.partition_point(|(key, _)| is_before(key));
                    return Iter { ancestors, leaf: rows[position..].iter() };
                }
                Subtree::Branch(children) => {
                    // The first child's key is unused, so search only the other children.
                    let position = children[1..].partition_point(|(key, _)| is_before(key));
                    ancestors.push(children[position + 1..].iter());
                    node = &children[position].1;
                }
            }
        }
    }
}

/// An iterator over the rows of a tree, in key order.
pub struct Iter<'a, K, V> {
    /// The unvisited children of each branch on the path to the current leaf.
    ancestors: Vec<slice::Iter<'a, Child<K, V>>>,
    leaf: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iter<'a, K, V> {
    /// Descends to the leftmost leaf below `node`, and pushes the branches on the way.
    fn descend(&mut self, mut node: &'a Arc<Subtree<K, V>>) {
        loop {
            match &**node {
                Subtree::Leaf(rows) => {
                    self.leaf = rows.iter();
                    return;
                }
                Subtree::Branch(children) => {
                    self.ancestors.push(children[1..].iter());
                    node = &children[0].1;
                }
            }
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    /// Returns the next row of the current leaf, or moves on to the next leaf.
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }

            match self.ancestors.last_mut()?.next() {
                Some((_, node)) => self.descend(node),
                None => {
                    self.ancestors.pop();
                }
            }
        }
    }
}

impl<K: Serialize, V: Serialize> Serialize for Tree<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize_rows(serializer, self.len, self.iter())
    }
}

impl<'de, K, V> Deserialize<'de> for Tree<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_rows::<_, K, V, _>(deserializer)
    }
}

/// Serializes `len` rows as a map. Postcard needs the length up front, and `collect_map` may not
/// know it.
pub fn serialize_rows<S: Serializer>(
    serializer: S,
    len: usize,
    rows: impl Iterator<Item = (impl Serialize, impl Serialize)>,
) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(Some(len))?;
    for (key, value) in rows.take(len) {
        map.serialize_entry(&key, &value)?;
    }
    map.end()
}

/// Deserializes a map by streaming its rows into the collection `C`.
pub fn deserialize_rows<'de, D, K, V, C>(deserializer: D) -> Result<C, D::Error>
where
    D: Deserializer<'de>,
    K: Deserialize<'de>,
    V: Deserialize<'de>,
    C: FromIterator<(K, V)>,
{
    struct Collect<K, V, C>(PhantomData<(K, V, C)>);

    impl<'de, K, V, C> Visitor<'de> for Collect<K, V, C>
    where
        K: Deserialize<'de>,
        V: Deserialize<'de>,
        C: FromIterator<(K, V)>,
    {
        type Value = C;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a map")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<C, A::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }

    deserializer.deserialize_map(Collect(PhantomData))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::ops::Bound::{Excluded, Included, Unbounded};

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u16, u8),
        Remove(u16),
        Change(u16, u8),
        /// Inserts this many consecutive keys, in ascending or descending order.
        InsertRange(u16, u16, bool),
        RemoveRange(u16, u16),
        PopFirst,
        Clone,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let key = 0..3_000_u16;
        let step = prop_oneof![
            8 => (key.clone(), any::<u8>()).prop_map(|(key, value)| Step::Insert(key, value)),
            8 => key.clone().prop_map(Step::Remove),
            4 => (key.clone(), any::<u8>()).prop_map(|(key, value)| Step::Change(key, value)),
            4 => (key.clone(), 0..1_500_u16, any::<bool>())
                .prop_map(|(key, count, is_ascending)| Step::InsertRange(key, count, is_ascending)),
            3 => (key, 0..1_500_u16).prop_map(|(key, count)| Step::RemoveRange(key, count)),
            2 => Just(Step::PopFirst),
            2 => Just(Step::Clone),
        ];
        proptest::collection::vec(step, 1..60)
    }

    type Pair = (Tree<u16, u8>, BTreeMap<u16, u8>);

    fn apply(step: &Step, (tree, map): &mut Pair) {
        match *step {
            Step::Insert(key, value) => assert_eq!(tree.insert(key, value), map.insert(key, value)),
            Step::Remove(key) => assert_eq!(tree.remove(&key), map.remove_entry(&key)),
            Step::Change(key, value) => {
                let (one, other) = (tree.get_mut(&key), map.get_mut(&key));
                assert_eq!(one, other);
                one.into_iter().chain(other).for_each(|item| *item = value);
            }
            Step::InsertRange(first, count, is_ascending) => {
                for nth in 0..count {
                    let key = first + if is_ascending { nth } else { count - nth };
                    assert_eq!(tree.insert(key, 1), map.insert(key, 1));
                }
            }
            Step::RemoveRange(first, count) => {
                for key in first..first + count {
                    assert_eq!(tree.remove(&key), map.remove_entry(&key));
                }
            }
            Step::PopFirst => assert_eq!(tree.pop_first(), map.pop_first()),
            Step::Clone => {}
        }
    }

    /// Asserts the invariants of a subtree, and returns its depth.
    fn check(node: &Subtree<u16, u8>, lower_bound: Option<u16>, upper_bound: Option<u16>) -> usize {
        assert!(node.len() <= node.len_max());
        let is_in_bounds = |key: &u16| {
            lower_bound.is_none_or(|item| item <= *key)
                && upper_bound.is_none_or(|item| *key < item)
        };
        match node {
            Subtree::Leaf(rows) => {
                assert!(
                    rows.iter().all(|(key, _)| is_in_bounds(key)),
                    "{rows:?} {lower_bound:?} {upper_bound:?}"
                );
                1
            }
            Subtree::Branch(children) => {
                let depths = (0..children.len()).map(|position| {
                    assert_ne!(children[position].1.len(), 0);
                    let first =
                        if position == 0 { lower_bound } else { Some(children[position].0) };
                    let next =
                        children.get(position + 1).map_or(upper_bound, |(key, _)| Some(*key));
                    check(&children[position].1, first, next)
                });
                let depths: Vec<_> = depths.collect();
                assert!(depths.iter().all(|depth| *depth == depths[0]));
                depths[0] + 1
            }
        }
    }

    fn assert_same((tree, map): &Pair) {
        check(&tree.root, None, None);
        assert_eq!(tree.len(), map.len());
        assert!(tree.iter().eq(map.iter()));
        let keys: Vec<_> = (0..3_000).collect();
        assert!(tree.floors(&keys).into_iter().eq(keys.iter().map(|key| tree.floor(key))));
        for from in (0..3_000).step_by(77) {
            assert_eq!(tree.get(&from), map.get(&from));
            assert_eq!(
                tree.floor(&from).map(|(key, item)| (key, item)),
                map.range(..=from).next_back()
            );
            for from in [Included(&from), Excluded(&from), Unbounded] {
                assert!(tree.range(from).eq(map.range((from.cloned(), Unbounded))));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn tree_and_clones_match_btree_model(steps in steps()) {
            let mut pair = Pair::default();
            let mut clones = Vec::new();
            for step in &steps {
                apply(step, &mut pair);
                if matches!(step, Step::Clone) {
                    clones.push(pair.clone());
                }
            }
            clones.push(pair);
            clones.iter().for_each(assert_same);
        }
    }

    proptest! {
        #[test]
        fn from_iter_accepts_any_order(
            count in 0..3_000_u16,
            others in proptest::collection::vec((0..4_000_u16, any::<u8>()), 0..50),
        ) {
            // Most rows are sorted, as in a snapshot.
            let rows = (0..count).map(|key| (key, 1));
            let (begin, end) = others.split_at(others.len() / 2);
            let rows = begin.iter().copied().chain(rows).chain(end.iter().copied());
            assert_same(&(rows.clone().collect(), rows.collect()));
        }
    }

    #[test]
    fn tree_encodes_like_btree_map() {
        let map: BTreeMap<u16, String> = (0..1_000).map(|key| (key, key.to_string())).collect();
        let bytes = postcard::to_stdvec(&map).unwrap();
        let tree: Tree<u16, String> = postcard::from_bytes(&bytes).unwrap();
        assert!(tree.iter().eq(map.iter()));
        assert_eq!(postcard::to_stdvec(&tree).unwrap(), bytes);
    }

    #[test]
    fn write_copies_one_node_per_level() {
        let mut tree: Tree<u32, u32> = (0..200_000).map(|key| (key, key)).collect();
        let clone = tree.clone();
        tree.insert(100_000, 0);
        let mut level = vec![(&tree.root, &clone.root)];
        while let Some((Subtree::Branch(one), Subtree::Branch(other))) =
            level.first().map(|(one, other)| (&***one, &***other))
        {
            let pairs = one.iter().zip(other).map(|((_, one), (_, other))| (one, other));
            level = pairs.filter(|(one, other)| !Arc::ptr_eq(one, other)).collect();
            assert_eq!(level.len(), 1);
        }
        assert_eq!((tree.get(&100_000), clone.get(&100_000)), (Some(&0), Some(&100_000)));
    }
}
