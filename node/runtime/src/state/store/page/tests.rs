//! Readers that follow a store page by page, while others write.

use super::*;
use crate::state::codec::{decode, encode};
use crate::state::machine::StateMachine;
use crate::state::store::{Change, Command, Put};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

/// Two such values fit a page.
static VALUE: [u8; PAGE_BYTES_MAX / 2 - 100] = [7; PAGE_BYTES_MAX / 2 - 100];

/// A client's copy, by the rules that clients are given.
struct Mirror {
    wanted: Wanted,
    place: Option<Place>,
    /// The revision of the latest page.
    floor: u64,
    keys: BTreeMap<String, (u64, usize)>,
}

impl Mirror {
    fn of(prefix: &str) -> Self {
        Self { wanted: Wanted::Prefix(prefix.into()), place: None, floor: 0, keys: BTreeMap::new() }
    }

    /// Takes over one page. Returns whether the copy is complete.
    fn ask(&mut self, store: &Store) -> bool {
        self.try_ask(store).expect("it is not behind")
    }

    /// The same; `None` if the store is behind.
    fn try_ask(&mut self, store: &Store) -> Option<bool> {
        let page = store.keys_of(None).unwrap().page_from(
            &self.wanted,
            self.place.as_ref(),
            self.floor,
        )?;
        if page.reset {
            self.keys.clear();
        }
        for Found { key, revision, value } in page.keys {
            match value {
                Some(value) => {
                    let before = self.keys.insert(key, (revision, value.len()));
                    assert!(before.is_none_or(|(before, _)| before <= revision), "it went back");
                }
                None => drop(self.keys.remove(&key)),
            }
        }
        (self.place, self.floor) = (Some(page.next), page.revision);
        Some(!page.more)
    }

    fn is_right(&self, store: &Store) -> bool {
        let there = store.keys.rows(Unbounded).filter(|(key, ..)| self.wanted.has(key));
        let there = there.map(|(key, at, it)| (key.to_owned(), (at, it.value.len())));
        self.keys == there.collect()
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
fn a_page_has_1000_keys_or_half_a_mebibyte_and_one_key_at_least() {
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
        let mut place = None;
        for count in counts {
            let page = store.page(&Wanted::Prefix(prefix.into()), place.as_ref()).expect("there");
            assert_eq!(page.keys.len(), count, "{prefix}");
            place = Some(page.next);
        }
    }
}

#[test]
fn a_reader_of_few_keys_is_not_held_up_by_many_others() {
    let mut store = Store::default();
    let mut reader = Mirror::of("mine/");
    assert!(reader.ask(&store));
    for number in 0..=CHANGES_MAX {
        put(&mut store, &format!("other/{number}"), 0);
    }
    put(&mut store, "mine/1", 1);
    assert!(!reader.ask(&store), "10,000 changes are looked at in one go");
    assert!(reader.keys.is_empty());
    assert!(reader.ask(&store) && reader.is_right(&store));
}

#[test]
fn a_reader_that_has_missed_forgotten_removals_begins_anew() {
    let mut store = Store::default();
    for key in ["a", "b"] {
        put(&mut store, key, 1);
    }
    let mut reader = Mirror::of("");
    assert!(reader.ask(&store));
    delete(&mut store, "a");
    // As after a snapshot of the first release, which knew no removals.
    let released = encode(&(&store.counters, &store.keys, store.revision()), Vec::new());
    store = decode(&released.unwrap()).unwrap();
    let page = store.page(&reader.wanted, reader.place.as_ref()).expect("there");
    assert!(page.reset);
    assert!(reader.ask(&store) && reader.is_right(&store));
    assert!(!store.page(&reader.wanted, reader.place.as_ref()).expect("there").reset);
}

#[test]
fn a_member_that_is_behind_has_no_page() {
    let store = Store::default();
    let place = Place::Seen { revision: 1, key: None };
    assert_eq!(store.page(&Wanted::Key("a".into()), Some(&place)), None);
}

#[test]
fn list_continued_on_lagging_member_never_mixes_revisions() {
    let mut lagging = Store::default();
    for key in ["a", "b", "c", "d", "e"] {
        put(&mut lagging, key, VALUE.len());
    }
    let (mut current, mut reader) = (lagging.clone(), Mirror::of(""));
    assert!(!reader.ask(&current));
    put(&mut current, "c", VALUE.len() - 1);
    assert!(!reader.ask(&current) && matches!(reader.place, Some(Place::Listed { .. })));
    assert_eq!(reader.try_ask(&lagging), None, "the reader has a newer `c`");
    assert!(reader.ask(&current) || reader.ask(&current));
    assert!(reader.is_right(&current));
}

#[test]
fn changes_continued_on_lagging_member_never_skip_a_key() {
    let (mut lagging, mut reader) = (Store::default(), Mirror::of(""));
    assert!(reader.ask(&lagging));
    for key in ["a", "b", "c", "d"] {
        put(&mut lagging, key, VALUE.len());
    }
    let mut current = lagging.clone();
    put(&mut current, "a", VALUE.len());
    assert!(!reader.ask(&current) && matches!(reader.place, Some(Place::Seen { .. })));
    assert_eq!(reader.try_ask(&lagging), None, "`a` was deferred, but is before the place here");
    assert!(reader.ask(&current) && reader.is_right(&current));
}

#[test]
fn reader_from_lost_history_after_new_epoch_is_reset() {
    let mut restored = Store::default();
    put(&mut restored, "kept", 1);
    let (mut lost, mut reader) = (restored.clone(), Mirror::of(""));
    put(&mut lost, "lost", 1);
    assert!(reader.ask(&lost));
    restored.on_new_epoch(100);
    assert!(reader.ask(&restored) && reader.is_right(&restored));
}

#[test]
fn counters_are_listed_by_name_from_any_of_them_on() {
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
    Together(Vec<u8>, Vec<u8>),
    Ask(usize),
    /// The next page comes from a member that lags by this many steps.
    AskLagging(usize, usize),
    /// The next page comes from a member that was restored from a snapshot.
    Restore,
}

fn step() -> impl Strategy<Value = Step> {
    let keys = || prop::collection::vec(0..8_u8, 0..4);
    prop_oneof![
        4 => (0..8_u8, 0..VALUE.len()).prop_map(|(key, length)| Step::Put(key, length)),
        2 => (0..8_u8).prop_map(Step::Delete),
        2 => (keys(), keys()).prop_map(|(put, delete)| Step::Together(put, delete)),
        6 => (0..3_usize).prop_map(Step::Ask),
        4 => (0..3_usize, 0..12_usize).prop_map(|(at, lag)| Step::AskLagging(at, lag)),
        1 => Just(Step::Restore),
    ]
}

fn name(key: u8) -> String {
    format!("{}/{key}", if key.is_multiple_of(2) { "even" } else { "odd" })
}

proptest! {
    #[test]
    fn whenever_there_is_no_more_the_copy_is_the_store(
        steps in prop::collection::vec(step(), 0..80),
    ) {
        let mut store = Store::default();
        let mut mirrors = ["", "even/", "odd/3"].map(Mirror::of);
        let mut history = Vec::new();
        for step in steps {
            history.push(store.clone());
            match step {
                Step::AskLagging(at, lag) => {
                    let lagging = &history[history.len().saturating_sub(lag + 1)];
                    if mirrors[at].try_ask(lagging) == Some(true) {
                        prop_assert!(mirrors[at].is_right(lagging));
                    }
                }
                Step::Put(key, length) => put(&mut store, &name(key), length),
                Step::Delete(key) => delete(&mut store, &name(key)),
                Step::Together(put, delete) => {
                    let value = || Put { value: Bytes::from_static(&VALUE), ttl_ms: None };
                    let put = put.into_iter().map(|key| (name(key), value())).collect();
                    let delete = delete.into_iter().map(name).collect();
                    store.change(Change { put, delete, ..Change::default() });
                }
                Step::Ask(at) => {
                    if mirrors[at].ask(&store) {
                        prop_assert!(mirrors[at].is_right(&store));
                    }
                }
                Step::Restore => {
                    let bytes = postcard::to_allocvec(&store).expect("encodes");
                    store = postcard::from_bytes(&bytes).expect("decodes");
                }
            }
        }
        for mut mirror in mirrors {
            while !mirror.ask(&store) {}
            prop_assert!(mirror.is_right(&store));
        }
    }
}
