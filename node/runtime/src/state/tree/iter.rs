//! Reads the rows of a tree in their order.

use super::{Child, Subtree, Tree};
use std::borrow::Borrow;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::slice;
use std::sync::Arc;

impl<K, V> Tree<K, V> {
    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        let mut iter = Iter { above: Vec::new(), leaf: [].iter() };
        iter.descend(&self.root);
        iter
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The rows from this key on.
    pub(crate) fn range<Q: Ord + ?Sized>(&self, from: Bound<&Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        self.skip(|key| match from {
            Included(from) => key.borrow() < from,
            Excluded(from) => key.borrow() <= from,
            Unbounded => false,
        })
    }

    /// The rows after those for which `is_before` holds.
    pub(crate) fn skip(&self, is_before: impl Fn(&K) -> bool) -> Iter<'_, K, V> {
        let (mut above, mut node) = (Vec::new(), &self.root);
        loop {
            match &**node {
                Subtree::Leaf(rows) => {
                    let at = rows.partition_point(|(key, _)| is_before(key));
                    return Iter { above, leaf: rows[at..].iter() };
                }
                Subtree::Branch(children) => {
                    let at = children[1..].partition_point(|(key, _)| is_before(key));
                    above.push(children[at + 1..].iter());
                    node = &children[at].1;
                }
            }
        }
    }
}

/// The rows in their order.
pub(crate) struct Iter<'a, K, V> {
    /// The rest of each branch above the leaf.
    above: Vec<slice::Iter<'a, Child<K, V>>>,
    leaf: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iter<'a, K, V> {
    fn descend(&mut self, mut node: &'a Arc<Subtree<K, V>>) {
        loop {
            match &**node {
                Subtree::Leaf(rows) => {
                    self.leaf = rows.iter();
                    return;
                }
                Subtree::Branch(children) => {
                    self.above.push(children[1..].iter());
                    node = &children[0].1;
                }
            }
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            match self.above.last_mut()?.next() {
                Some((_, node)) => self.descend(node),
                None => drop(self.above.pop()),
            }
        }
    }
}
