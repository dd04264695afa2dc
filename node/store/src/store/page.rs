//! Paginated listing and watching. [`Store::page`] returns the keys that changed since a
//! [`Cursor`], or lists all keys if there is no cursor. The page limits bound both the time spent
//! on the applier task and the size of a response.
//!
//! A reader first lists the selected keys in key order, while writes continue. The reader then
//! receives the changes made since the listing began. After the last page, the reader's copy
//! therefore equals the store at one revision, provided that no page was read from an older state
//! than the previous page.

use super::{Key, Store, Versioned};
use bytes::Bytes;
use holm_raft_core::bug;
use holm_raft_core::limit::{self, Limit};
use holm_state::collections::table::TableView;
use std::borrow::Cow;
use std::ops::Bound::{self, Excluded, Included};

/// The maximum number of keys in one page.
pub const PAGE_KEYS_MAX: usize = 1_000;
/// The maximum total size of the keys and values in one page. A page with a single key may be
/// larger.
pub const PAGE_BYTES_MAX: usize = 512 * 1024;
/// The maximum number of changes scanned for one page, including changes of keys that are not
/// selected.
pub const CHANGES_MAX: usize = 10_000;

/// Selects the keys that a reader receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyFilter {
    /// Exactly this key.
    Key(String),
    /// All keys that start with this prefix.
    Prefix(String),
}

/// A reader's position in the sequence of pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cursor {
    /// The reader has listed the keys up to `key`, and has not received the changes after
    /// `revision`.
    Listed {
        /// The store's revision when the listing began.
        revision: u64,
        /// The last key of the previous page.
        key: String,
    },
    /// The reader has received all changes up to `revision`. If `key` is set, the reader has
    /// received the changes of that revision only up to `key`.
    Seen {
        /// The revision.
        revision: u64,
        /// The last key that was scanned.
        key: Option<String>,
    },
}

/// One page of the keys that a reader selected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Whether the reader must discard its copy before applying this page.
    pub reset: bool,
    /// The keys, each with its latest change.
    pub keys: Vec<PageEntry>,
    /// Whether another page is available immediately.
    pub more: bool,
    /// The cursor for the next page.
    pub next: Cursor,
    /// The store's revision when the page was read.
    pub revision: u64,
}

/// The latest change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageEntry {
    /// The key.
    pub key: String,
    /// The revision of the change.
    pub revision: u64,
    /// The key's value, or `None` if the key was removed.
    pub value: Option<Bytes>,
}

/// The names of the keys that changed in a range of revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangedKeys {
    /// The current revision, and all keys that changed up to it.
    UpTo(u64, Vec<Key>),
    /// More than [`CHANGES_MAX`] keys changed, or the changes are no longer known.
    TooMany,
}

/// Collects the entries of a page, up to the page limits.
#[derive(Default)]
struct PageBuilder {
    entries: Vec<PageEntry>,
    bytes: usize,
}

impl KeyFilter {
    /// Returns whether the filter selects `key`.
    #[must_use]
    pub fn matches(&self, key: &str) -> bool {
        match self {
            Self::Key(filter) => key == filter,
            Self::Prefix(prefix) => key.starts_with(prefix.as_str()),
        }
    }

    /// Returns the lowest key that the filter can select.
    fn lowest_key(&self) -> &str {
        match self {
            Self::Key(first) | Self::Prefix(first) => first,
        }
    }
}

/// Returns whether one of the sorted, disjoint `filters` selects `key`.
fn selects(filters: &[KeyFilter], key: &str) -> bool {
    let end = filters.partition_point(|filter| filter.lowest_key() <= key);
    filters[..end].last().is_some_and(|filter| filter.matches(key))
}

impl Cursor {
    /// Returns whether the reader's copy equals the store at one revision, so that the reader can
    /// wait for the next change.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        matches!(self, Self::Seen { key: None, .. })
    }

    /// Advances a complete cursor to `quiet_until`, a revision up to which no selected key has
    /// changed. Other cursors are left unchanged.
    pub fn skip_to(&mut self, quiet_until: Option<u64>) {
        if let Self::Seen { revision, key: None } = self
            && let Some(quiet_revision) = quiet_until
        {
            *revision = quiet_revision.max(*revision);
        }
    }

    /// Returns the revision after which the reader still needs changes.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        match self {
            Self::Listed { revision, .. } | Self::Seen { revision, .. } => *revision,
        }
    }
}

/// The store's own keys, or those that a courier has imported.
#[doc(hidden)]
pub trait KeyView: TableView<Versioned> {}

impl<T: TableView<Versioned>> KeyView for T {}

impl dyn KeyView {
    /// Returns the next page of changes after `cursor`. Starts a full listing if there is no
    /// cursor, or if the changes since the cursor are no longer known. Returns `None` if this
    /// member has not reached the cursor's revision yet.
    #[must_use]
    pub fn page(&self, filter: &KeyFilter, cursor: Option<&Cursor>) -> Option<Page> {
        // Only the cursor itself restricts how old this member's state may be.
        let min_revision = 0;
        self.page_from(std::slice::from_ref(filter), cursor, min_revision)
    }

    /// Like `page`, but for the keys of several sorted, disjoint `filters`, and for a reader whose
    /// previous page may have come from another member. `min_revision` is the store revision at
    /// which that page was read. Returns `None` if this member has not reached that revision,
    /// because a page from an older state could make the reader miss keys.
    #[must_use]
    pub fn page_from(
        &self,
        filters: &[KeyFilter],
        cursor: Option<&Cursor>,
        min_revision: u64,
    ) -> Option<Page> {
        let revision = self.revision();
        let evicted_up_to = self.evicted_up_to();
        let cursor = match cursor {
            Some(cursor) if cursor.revision().max(min_revision) > revision => return None,
            // Tombstones up to `evicted_up_to` may be gone, including some of that revision itself.
            // A cursor that is partway through such a revision could miss removals, so the listing
            // starts over.
            Some(Cursor::Seen { revision, key: Some(_) }) if *revision <= evicted_up_to => None,
            cursor => cursor.filter(|cursor| cursor.revision() >= evicted_up_to),
        };

        Some(match cursor {
            None => Page { reset: true, ..self.list(filters, revision, None) },
            Some(Cursor::Listed { revision, key }) => self.list(filters, *revision, Some(key)),
            Some(start_cursor @ Cursor::Seen { revision, key }) => {
                let (revision, key) = Self::resume_point(*revision, key.as_deref());
                self.list_changes(
                    filters,
                    revision,
                    key,
                    PageBuilder::default(),
                    start_cursor.clone(),
                )
            }
        })
    }

    /// Changes resume after `key` within `revision`, or else at the start of the next revision.
    fn resume_point(revision: u64, key: Option<&str>) -> (u64, Option<&str>) {
        bug!(StoreCursorSkipsRevision => return (revision + 1, None));
        bug!(StoreWatcherMissesChange => if key.is_none() { return (revision + 2, None) });
        (if key.is_some() { revision } else { revision.saturating_add(1) }, key)
    }

    /// Lists the selected keys after the key `after`, in key order. If the page has space left,
    /// continues with the changes after `since`, the revision at which the listing began.
    fn list(&self, filters: &[KeyFilter], since: u64, after: Option<&str>) -> Page {
        let mut rows = filters.iter().flat_map(|filter| {
            let first = Self::listing_start(filter.lowest_key(), after);
            self.rows(first).take_while(move |(key, ..)| filter.matches(key))
        });

        let mut page = PageBuilder::default();
        // Add rows until `add` refuses one because the page is full.
        let is_full =
            rows.any(|(key, key_revision, value)| !page.add(key, key_revision, Some(value)));

        // The cursor resumes after the last listed key. A page without keys is never full, so the
        // default is not used.
        let last = page.entries.last().map(|entry| entry.key.as_str());
        let key = last.unwrap_or_default().to_owned();
        let next = self.listing_cursor(since, key);
        if is_full {
            let revision = self.revision();
            return Page { reset: false, keys: page.entries, more: true, next, revision };
        }

        self.list_changes(filters, next.revision().saturating_add(1), None, page, next)
    }

    /// A listing resumes after the key `after`, but never starts below a filter's `lowest` key.
    fn listing_start<'k>(lowest: &'k str, mut after: Option<&'k str>) -> Bound<&'k str> {
        bug!(StoreSkipsLowestKey => after = after.or(Some("")));
        after.filter(|after| *after >= lowest).map_or(Included(lowest), Excluded)
    }

    /// The cursor keeps the revision at which the listing began, so that no later change is missed.
    fn listing_cursor(&self, since: u64, key: String) -> Cursor {
        bug!(StoreListingMissesChanges => return Cursor::Listed { revision: self.revision(), key });
        Cursor::Listed { revision: since, key }
    }

    /// Adds the selected changes to `page`, until the page is full or [`CHANGES_MAX`] changes were
    /// scanned. Starts within `from_revision`, after `after_key` if that is set. `start_cursor` is
    /// returned as the next cursor if the page is full before the first change.
    fn list_changes(
        &self,
        filters: &[KeyFilter],
        from_revision: u64,
        after_key: Option<&str>,
        mut page: PageBuilder,
        start_cursor: Cursor,
    ) -> Page {
        let mut last = None;
        let revision = self.revision();
        let changes = self.changes_after(from_revision, after_key);

        for (count, (key_revision, key)) in changes.enumerate() {
            // `add` appends the change to the page, or returns `false` if the page is full.
            if limit::is_reached(Limit::Changes, count, CHANGES_MAX)
                || selects(filters, key) && !page.add(key, key_revision, self.value(key))
            {
                let next = match last {
                    Some((revision, key)) => {
                        Cursor::Seen { revision, key: Some(String::from(key)) }
                    }
                    None => start_cursor,
                };
                return Page { reset: false, keys: page.entries, more: true, next, revision };
            }
            last = Some((key_revision, key));
        }

        let next = Cursor::Seen { revision, key: None };
        Page { reset: false, keys: page.entries, more: false, next, revision }
    }
}

impl Store {
    /// Returns the next page of the store's own keys, or `None` if this member has not reached the
    /// cursor's revision yet.
    #[must_use]
    pub fn page(&self, filter: &KeyFilter, cursor: Option<&Cursor>) -> Option<Page> {
        <dyn KeyView>::page(&self.keys, filter, cursor)
    }

    /// Returns the keys that changed after the revision `seen`, and sets `seen` to the current
    /// revision.
    #[must_use]
    pub fn changed(&self, seen: &mut u64) -> ChangedKeys {
        let since = std::mem::replace(seen, self.revision());
        if !self.keys.knows_changes_after(since) {
            return ChangedKeys::TooMany;
        }

        let changes = self.keys.changes_after(since.saturating_add(1), None);
        // One change beyond the limit shows that the limit is exceeded.
        let names: Vec<_> = changes.take(CHANGES_MAX + 1).map(|(_, key)| key.into()).collect();
        if limit::is_exceeded(Limit::Changes, names.len(), CHANGES_MAX) {
            ChangedKeys::TooMany
        } else {
            ChangedKeys::UpTo(*seen, names)
        }
    }

    /// Returns up to `PAGE_KEYS_MAX` counters whose names start with `prefix` and sort after
    /// `after`, in name order. The flag is `true` if there are more.
    #[must_use]
    pub fn counters(&self, prefix: &str, after: Option<&str>) -> (Vec<(String, i64)>, bool) {
        let first = after.filter(|after| *after >= prefix).map_or(Included(prefix), Excluded);
        let counters = self.counters.range::<str>(first);

        // One counter beyond the limit shows whether there are more.
        let keys_max = limit::value(Limit::PageKeys, PAGE_KEYS_MAX);
        let counters = counters.take_while(|(name, _)| name.starts_with(prefix)).take(keys_max + 1);
        let mut counters: Vec<_> =
            counters.map(|(name, value)| (name.to_string(), *value)).collect();

        let more = counters.len() > keys_max;
        counters.truncate(keys_max);
        (counters, more)
    }
}

impl PageBuilder {
    /// Adds a key unless the page is full, and returns whether the key was added. The first key is
    /// always added.
    fn add(&mut self, key: &str, revision: u64, value: Option<Cow<'_, Versioned>>) -> bool {
        let value = value.map(|versioned| versioned.into_owned().value);
        let bytes = self.bytes + key.len() + value.as_ref().map_or(0, Bytes::len);
        let fits = !limit::is_reached(Limit::PageKeys, self.entries.len(), PAGE_KEYS_MAX)
            && !limit::is_exceeded(Limit::PageBytes, bytes, PAGE_BYTES_MAX);

        if fits || self.entries.is_empty() {
            self.bytes = bytes;
            self.entries.push(PageEntry { key: key.to_owned(), revision, value });
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Change, Command, Put};
    use holm_state::codec::{decode, encode};
    use holm_state::machine::StateMachine;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::ops::Bound::Unbounded;

    /// Two of these values fit into one page.
    static VALUE: [u8; PAGE_BYTES_MAX / 2 - 100] = [7; PAGE_BYTES_MAX / 2 - 100];

    /// A client's copy of the store, maintained by the documented client rules.
    struct Mirror {
        filter: KeyFilter,
        cursor: Option<Cursor>,
        /// The revision of the latest page.
        min_revision: u64,
        keys: BTreeMap<String, (u64, usize)>,
    }

    impl Mirror {
        fn new(prefix: &str) -> Self {
            Self {
                filter: KeyFilter::Prefix(prefix.into()),
                cursor: None,
                min_revision: 0,
                keys: BTreeMap::new(),
            }
        }

        /// Fetches and applies one page. Returns whether the copy is complete.
        fn fetch(&mut self, store: &Store) -> bool {
            self.try_fetch(store).expect("it is not behind")
        }

        /// Like `fetch`, but returns `None` if the store is behind the reader.
        fn try_fetch(&mut self, store: &Store) -> Option<bool> {
            let page = store.keys_of(None).unwrap().page_from(
                std::slice::from_ref(&self.filter),
                self.cursor.as_ref(),
                self.min_revision,
            )?;
            if page.reset {
                self.keys.clear();
            }
            for PageEntry { key, revision, value } in page.keys {
                match value {
                    Some(value) => {
                        let before = self.keys.insert(key, (revision, value.len()));
                        assert!(
                            before.is_none_or(|(before, _)| before <= revision),
                            "it went back"
                        );
                    }
                    None => drop(self.keys.remove(&key)),
                }
            }
            (self.cursor, self.min_revision) = (Some(page.next), page.revision);
            Some(!page.more)
        }

        fn matches(&self, store: &Store) -> bool {
            let expected = store.keys.rows(Unbounded).filter(|(key, ..)| self.filter.matches(key));
            let expected =
                expected.map(|(key, at, versioned)| (key.to_owned(), (at, versioned.value.len())));
            self.keys == expected.collect()
        }
    }

    fn put(store: &mut Store, key: &str, length: usize) {
        let value = Bytes::from_static(&VALUE[..length]);
        store.apply(Command::Put { key: key.into(), value, expect: None });
    }

    fn delete(store: &mut Store, key: &str) {
        store.apply(Command::Delete { key: key.into(), expect: None });
    }

    #[test]
    fn page_respects_key_and_byte_limits() {
        let mut store = Store::default();
        for number in 0..1_001 {
            put(&mut store, &format!("small/{number:04}"), 1);
        }
        for key in ["long/1", "long/2", "long/3"] {
            put(&mut store, key, VALUE.len());
        }
        let large = Bytes::from(vec![0; 2 * PAGE_BYTES_MAX]);
        store.apply(Command::Put { key: "huge".into(), value: large, expect: None });
        for (prefix, counts) in [("small/", [1_000, 1]), ("long/", [2, 1]), ("huge", [1, 0])] {
            let mut cursor = None;
            for count in counts {
                let page =
                    store.page(&KeyFilter::Prefix(prefix.into()), cursor.as_ref()).expect("there");
                assert_eq!(page.keys.len(), count, "{prefix}");
                cursor = Some(page.next);
            }
        }
    }

    #[test]
    fn page_scans_bounded_number_of_changes() {
        let mut store = Store::default();
        let mut reader = Mirror::new("mine/");
        assert!(reader.fetch(&store));
        for number in 0..=CHANGES_MAX {
            put(&mut store, &format!("other/{number}"), 0);
        }
        put(&mut store, "mine/1", 1);
        assert!(!reader.fetch(&store), "10,000 changes are looked at in one go");
        assert!(reader.keys.is_empty());
        assert!(reader.fetch(&store) && reader.matches(&store));
    }

    #[test]
    fn reader_resets_after_evicted_tombstones() {
        let mut store = Store::default();
        for key in ["a", "b"] {
            put(&mut store, key, 1);
        }
        let mut reader = Mirror::new("");
        assert!(reader.fetch(&store));
        delete(&mut store, "a");
        // Simulate a snapshot from version 0.1.0, which stored no tombstones.
        let released = encode(&(&store.counters, &store.keys, store.revision()), Vec::new());
        store = decode(&released.unwrap()).unwrap();
        let page = store.page(&reader.filter, reader.cursor.as_ref()).expect("there");
        assert!(page.reset);
        assert!(reader.fetch(&store) && reader.matches(&store));
        assert!(!store.page(&reader.filter, reader.cursor.as_ref()).expect("there").reset);
    }

    #[test]
    fn lagging_member_returns_no_page() {
        let store = Store::default();
        let cursor = Cursor::Seen { revision: 1, key: None };
        assert_eq!(store.page(&KeyFilter::Key("a".into()), Some(&cursor)), None);
    }

    #[test]
    fn listing_never_mixes_revisions() {
        let mut lagging = Store::default();
        for key in ["a", "b", "c", "d", "e"] {
            put(&mut lagging, key, VALUE.len());
        }
        let (mut current, mut reader) = (lagging.clone(), Mirror::new(""));
        assert!(!reader.fetch(&current));
        put(&mut current, "c", VALUE.len() - 1);
        assert!(!reader.fetch(&current) && matches!(reader.cursor, Some(Cursor::Listed { .. })));
        assert_eq!(reader.try_fetch(&lagging), None, "the reader has a newer `c`");
        assert!(reader.fetch(&current) || reader.fetch(&current));
        assert!(reader.matches(&current));
    }

    #[test]
    fn lagging_member_never_skips_change() {
        let (mut lagging, mut reader) = (Store::default(), Mirror::new(""));
        assert!(reader.fetch(&lagging));
        for key in ["a", "b", "c", "d"] {
            put(&mut lagging, key, VALUE.len());
        }
        let mut current = lagging.clone();
        put(&mut current, "a", VALUE.len());
        assert!(!reader.fetch(&current) && matches!(reader.cursor, Some(Cursor::Seen { .. })));
        assert_eq!(
            reader.try_fetch(&lagging),
            None,
            "`a` was deferred, but is before the place here"
        );
        assert!(reader.fetch(&current) && reader.matches(&current));
    }

    #[test]
    fn reader_resets_after_new_epoch() {
        let mut restored = Store::default();
        put(&mut restored, "kept", 1);
        let (mut lost, mut reader) = (restored.clone(), Mirror::new(""));
        put(&mut lost, "lost", 1);
        assert!(reader.fetch(&lost));
        restored.on_new_epoch(100);
        assert!(reader.fetch(&restored) && reader.matches(&restored));
    }

    #[test]
    fn counters_list_by_prefix_and_cursor() {
        let mut store = Store::default();
        for name in ["a/1", "a/2", "b"] {
            store.apply(Command::Add { name: name.into(), by: 1 });
        }
        let names = |prefix, after| {
            let (found, more) = store.counters(prefix, after);
            assert!(!more);
            found.into_iter().map(|(name, _)| name).collect::<Vec<_>>()
        };
        assert_eq!(names("", None), ["a/1", "a/2", "b"]);
        assert_eq!(names("a/", Some("a/1")), ["a/2"]);
        assert_eq!(names("a/", Some("A")), ["a/1", "a/2"], "before all of them");
        assert!(names("a/", Some("b")).is_empty());
    }

    #[derive(Clone, Debug)]
    enum Step {
        Put(u8, usize),
        Delete(u8),
        Transaction(Vec<u8>, Vec<u8>),
        Fetch(usize),
        /// The next page comes from a member that lags by this many steps.
        FetchLagging(usize, usize),
        /// The next page comes from a member that was restored from a snapshot.
        Restore,
    }

    fn step() -> impl Strategy<Value = Step> {
        let keys = || prop::collection::vec(0..8_u8, 0..4);
        prop_oneof![
            4 => (0..8_u8, 0..VALUE.len()).prop_map(|(key, length)| Step::Put(key, length)),
            2 => (0..8_u8).prop_map(Step::Delete),
            2 => (keys(), keys()).prop_map(|(put, delete)| Step::Transaction(put, delete)),
            6 => (0..3_usize).prop_map(Step::Fetch),
            4 => (0..3_usize, 0..12_usize).prop_map(|(at, lag)| Step::FetchLagging(at, lag)),
            1 => Just(Step::Restore),
        ]
    }

    fn name(key: u8) -> String {
        format!("{}/{key}", if key.is_multiple_of(2) { "even" } else { "odd" })
    }

    proptest! {
        #[test]
        #[ignore = "needs a long run; run `cargo xtask ignored`"]
        fn complete_copy_equals_store(
            steps in prop::collection::vec(step(), 0..80),
        ) {
            let mut store = Store::default();
            let mut mirrors = ["", "even/", "odd/3"].map(Mirror::new);
            let mut history = Vec::new();
            for step in steps {
                history.push(store.clone());
                match step {
                    Step::FetchLagging(at, lag) => {
                        let lagging = &history[history.len().saturating_sub(lag + 1)];
                        if mirrors[at].try_fetch(lagging) == Some(true) {
                            prop_assert!(mirrors[at].matches(lagging));
                        }
                    }
                    Step::Put(key, length) => put(&mut store, &name(key), length),
                    Step::Delete(key) => delete(&mut store, &name(key)),
                    Step::Transaction(put, delete) => {
                        let value = || Put { value: Bytes::from_static(&VALUE), ttl_ms: None };
                        let put = put.into_iter().map(|key| (name(key), value())).collect();
                        let delete = delete.into_iter().map(name).collect();
                        store.change(Change { put, delete, ..Change::default() });
                    }
                    Step::Fetch(at) => {
                        if mirrors[at].fetch(&store) {
                            prop_assert!(mirrors[at].matches(&store));
                        }
                    }
                    Step::Restore => {
                        let bytes = postcard::to_allocvec(&store).expect("encodes");
                        store = postcard::from_bytes(&bytes).expect("decodes");
                    }
                }
            }
            for mut mirror in mirrors {
                while !mirror.fetch(&store) {}
                prop_assert!(mirror.matches(&store));
            }
        }
    }
}
