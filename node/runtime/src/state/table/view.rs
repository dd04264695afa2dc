//! [`TableView`]: what pages and bundles read, of a [`Table`] or of the store's own keys.

use super::Table;
use std::borrow::{Borrow, Cow};
use std::ops::Bound;

/// Items of a view, in order.
pub type Listing<'a, T> = Box<dyn Iterator<Item = T> + 'a>;

/// A table whose keys are strings.
pub trait TableView<V: Clone> {
    /// The revision of the latest change of any key.
    fn revision(&self) -> u64;

    /// The latest removal that is no longer remembered.
    fn forgotten(&self) -> u64;

    /// Whether all changes after this revision are known.
    fn knows_changes_after(&self, revision: u64) -> bool {
        (self.forgotten()..=self.revision()).contains(&revision)
    }

    /// A key's value.
    fn value(&self, key: &str) -> Option<Cow<'_, V>>;

    /// Whether this key expires at some time.
    fn expires(&self, key: &str) -> bool;

    /// The keys from this one on, with their revisions and values.
    fn rows(&self, from: Bound<&str>) -> Listing<'_, (&str, u64, Cow<'_, V>)>;

    /// The latest change of each key, by revision and then by name. It begins after this key of the
    /// revision, or with its first key.
    fn changes_after(&self, revision: u64, key: Option<&str>) -> Listing<'_, (u64, &str)>;
}

impl<K: Ord + Borrow<str>, V: Clone> TableView<V> for Table<K, V> {
    fn revision(&self) -> u64 {
        self.revision
    }

    fn forgotten(&self) -> u64 {
        self.removed.forgotten()
    }

    fn value(&self, key: &str) -> Option<Cow<'_, V>> {
        self.get(key).map(Cow::Borrowed)
    }

    fn expires(&self, key: &str) -> bool {
        self.due.numbers().contains_key(key)
    }

    fn rows(&self, from: Bound<&str>) -> Listing<'_, (&str, u64, Cow<'_, V>)> {
        let rows = self.rows.range(from);
        Box::new(rows.map(|(key, row)| (key.borrow(), row.revision, Cow::Borrowed(&row.value))))
    }

    fn changes_after(&self, revision: u64, key: Option<&str>) -> Listing<'_, (u64, &str)> {
        let changes =
            self.changes.skip(|(at, name)| (*at, name.as_ref().map(K::borrow)) <= (revision, key));
        Box::new(changes.filter_map(|((at, name), ())| Some((*at, name.as_ref()?.borrow()))))
    }
}
