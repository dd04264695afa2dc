//! Keys page by page: [`Store::page`] answers what has changed since a [`Place`], and so lists keys
//! as well. The limits bound how long the state's task is busy, and how long an answer is.
//!
//! A reader first lists the keys that it wants, by name, while others write. Then it gets what has
//! changed since it began. So after the last page its copy is the store at one revision, provided
//! that no page was read from an older state than the page before it.

#[cfg(test)]
mod tests;

use super::{Key, Store, Versioned};
use crate::state::table::TableView;
use bytes::Bytes;
use std::borrow::Cow;
use std::ops::Bound::{Excluded, Included};

/// The most keys of one page.
pub const PAGE_KEYS_MAX: usize = 1_000;
/// The most bytes of keys and values in one page. A single key may have more.
pub const PAGE_BYTES_MAX: usize = 512 * 1024;
/// The most changes that are looked at for one page, whether they are wanted or not.
pub const CHANGES_MAX: usize = 10_000;

/// Which keys a reader wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// This one.
    Key(String),
    /// Those that begin with this.
    Prefix(String),
}

/// How far a reader has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// It has listed the keys up to `key`, and knows nothing of changes after `revision`.
    Listed {
        /// The store's revision when the list was begun.
        revision: u64,
        /// The last key of the latest page.
        key: String,
    },
    /// It has seen the changes up to `revision`; of that revision only those up to `key`, if there
    /// is one.
    Seen {
        /// The revision.
        revision: u64,
        /// The last key that was looked at.
        key: Option<String>,
    },
}

/// Some of the keys that a reader wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Whether the reader has to forget what it has.
    pub reset: bool,
    /// Each with its latest change.
    pub keys: Vec<Found>,
    /// Whether there is another page already.
    pub more: bool,
    /// Where that begins.
    pub next: Place,
    /// The revision of the store.
    pub revision: u64,
}

/// The latest change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The key.
    pub key: String,
    /// The revision of the change.
    pub revision: u64,
    /// Its value; `None` if it was removed.
    pub value: Option<Bytes>,
}

/// The names of keys that have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Names {
    /// All of them up to this revision.
    UpTo(u64, Vec<Key>),
    /// More than [`CHANGES_MAX`], or nobody knows.
    TooMany,
}

/// What a page holds so far.
#[derive(Default)]
struct Filling {
    found: Vec<Found>,
    bytes: usize,
}

impl Wanted {
    /// Whether this is one of them.
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        match self {
            Self::Key(wanted) => key == wanted,
            Self::Prefix(prefix) => key.starts_with(prefix.as_str()),
        }
    }

    fn first(&self) -> &str {
        match self {
            Self::Key(first) | Self::Prefix(first) => first,
        }
    }
}

impl Place {
    /// Whether the reader's copy is the store at one revision, so that it can wait for a change.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        matches!(self, Self::Seen { key: None, .. })
    }

    /// A reader that has seen everything needs nothing up to this revision.
    pub fn skip_to(&mut self, quiet_until: Option<u64>) {
        if let (Self::Seen { revision, key: None }, Some(quiet)) = (self, quiet_until) {
            *revision = quiet.max(*revision);
        }
    }

    /// The revision after which the reader needs the changes.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        match self {
            Self::Listed { revision, .. } | Self::Seen { revision, .. } => *revision,
        }
    }
}

#[doc(hidden)]
impl dyn TableView<Versioned> {
    /// The keys that have changed since `place`. Without a place, or if those changes are
    /// forgotten, all keys. `None` if this member has not reached `place` yet.
    #[must_use]
    pub fn page(&self, wanted: &Wanted, place: Option<&Place>) -> Option<Page> {
        let (revision, forgotten) = (self.revision(), self.forgotten());
        let place = match place {
            Some(place) if place.revision() > revision => return None,
            // Of the last forgotten revision, other removals may be forgotten too.
            Some(Place::Seen { revision, key: Some(_) }) if *revision <= forgotten => None,
            place => place.filter(|place| place.revision() >= forgotten),
        };
        Some(match place {
            None => Page { reset: true, ..self.list(wanted, revision, None) },
            Some(Place::Listed { revision, key }) => self.list(wanted, *revision, Some(key)),
            Some(begin @ Place::Seen { revision, key }) => {
                let after =
                    key.as_deref().map_or((revision + 1, None), |key| (*revision, Some(key)));
                self.follow(wanted, after, Filling::default(), begin.clone())
            }
        })
    }

    /// The same for a reader that may come from another member. `floor` is the revision of its
    /// previous page. `None` below that revision: an older state would not report the keys that the
    /// reader has in a newer version, nor those that the newer state has deferred to a later page.
    #[must_use]
    pub fn page_from(&self, wanted: &Wanted, place: Option<&Place>, floor: u64) -> Option<Page> {
        if place.is_some() && self.revision() < floor {
            return None;
        }
        self.page(wanted, place)
    }

    /// Lists keys by name, and then what has changed since the list was begun, at revision `since`.
    fn list(&self, wanted: &Wanted, since: u64, after: Option<&str>) -> Page {
        let first = after.map_or(Included(wanted.first()), Excluded);
        let mut rows = self.rows(first).take_while(|(key, ..)| wanted.has(key));
        let mut keys = Filling::default();
        let full = rows.any(|(key, at, value)| !keys.add(key, at, Some(value)));
        let last = keys.found.last().map(|found| found.key.as_str()).or(after);
        let key = last.unwrap_or(wanted.first()).to_owned();
        let here = Place::Listed { revision: since, key };
        if full {
            let revision = self.revision();
            return Page { reset: false, keys: keys.found, more: true, next: here, revision };
        }
        self.follow(wanted, (since + 1, None), keys, here)
    }

    /// Finds what has changed after a place, which is `begin` to the reader.
    fn follow(
        &self,
        wanted: &Wanted,
        after: (u64, Option<&str>),
        mut keys: Filling,
        begin: Place,
    ) -> Page {
        let mut last = None;
        let revision = self.revision();
        for (count, (at, key)) in self.changes_after(after.0, after.1).enumerate() {
            if count == CHANGES_MAX || wanted.has(key) && !keys.add(key, at, self.value(key)) {
                let place =
                    |(revision, key): (u64, &str)| Place::Seen { revision, key: Some(key.into()) };
                let next = last.map_or(begin, place);
                return Page { reset: false, keys: keys.found, more: true, next, revision };
            }
            last = Some((at, key));
        }
        let next = Place::Seen { revision, key: None };
        Page { reset: false, keys: keys.found, more: false, next, revision }
    }
}

impl Store {
    /// A page of its own keys.
    #[must_use]
    pub fn page(&self, wanted: &Wanted, place: Option<&Place>) -> Option<Page> {
        <dyn TableView<Versioned>>::page(&self.keys, wanted, place)
    }

    /// Which keys have changed since revision `seen`, which then is the present one.
    #[must_use]
    pub fn changed(&self, seen: &mut u64) -> Names {
        let since = std::mem::replace(seen, self.revision());
        if !self.keys.knows_changes_after(since) {
            return Names::TooMany;
        }
        let changes = self.keys.changes_after(since + 1, None);
        let names: Vec<_> = changes.take(CHANGES_MAX + 1).map(|(_, key)| key.into()).collect();
        if names.len() > CHANGES_MAX { Names::TooMany } else { Names::UpTo(*seen, names) }
    }

    /// Counters whose names begin with `prefix` and come behind `after`, by name, and whether there
    /// are more than `PAGE_KEYS_MAX`.
    #[must_use]
    pub fn counters(&self, prefix: &str, after: Option<&str>) -> (Vec<(String, i64)>, bool) {
        let first = after.filter(|after| *after >= prefix).map_or(Included(prefix), Excluded);
        let found = self.counters.range::<str>(first);
        let found = found.take_while(|(name, _)| name.starts_with(prefix)).take(PAGE_KEYS_MAX + 1);
        let mut found: Vec<_> = found.map(|(name, value)| (name.to_string(), *value)).collect();
        let more = found.len() > PAGE_KEYS_MAX;
        found.truncate(PAGE_KEYS_MAX);
        (found, more)
    }
}

impl Filling {
    /// Adds a key, unless the page is full.
    fn add(&mut self, key: &str, revision: u64, value: Option<Cow<'_, Versioned>>) -> bool {
        let value = value.map(|versioned| versioned.into_owned().value);
        let bytes = self.bytes + key.len() + value.as_ref().map_or(0, Bytes::len);
        let fits = self.found.len() < PAGE_KEYS_MAX && bytes <= PAGE_BYTES_MAX;
        if fits || self.found.is_empty() {
            self.bytes = bytes;
            self.found.push(Found { key: key.to_owned(), revision, value });
            return true;
        }
        false
    }
}
