//! The readers that list and watch the store's keys, and take each page from another member.
//!
//! Invariants:
//! - A page continues exactly at its cursor: the keys in key order, and then the latest change of
//!   each key in revision order, with none lost and none repeated.
//! - After the last page, the reader's copy equals the store at that page's revision.
//! - A member that is behind the reader serves no page, and only lost tombstones cause a reset.

use super::model::{Model, Point};
use super::reads::{Row, compare};
use super::write::Quoted;
use super::{generate, with_model};
use crate::common::random::Random;
use crate::node_sim::context::findings::{count_event, report};
use crate::node_sim::schedule::call::{Call, CallKind};
use crate::node_sim::workloads::clients::NodeClient;
use crate::node_sim::world::requests::request;
use holm_raft_core::limit::{self, Limit};
use holm_runtime::Node;
use holm_runtime::store::Store;
use holm_runtime::store::page::{ChangedKeys, Cursor, KeyFilter, PAGE_KEYS_MAX, Page, PageEntry};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const NAME: &str = "pages reproduce the store";

/// The time for which a reader continues.
const DURATION: Duration = Duration::from_secs(2);
/// The time for which a watcher waits at one member.
const WATCH_TIMEOUT: Duration = Duration::from_millis(400);

/// A client's copy of the keys that its filters select.
struct Reader {
    filters: Vec<KeyFilter>,
    cursor: Option<Cursor>,
    /// The store's revision when the latest page was read.
    revision: u64,
    copy: BTreeMap<String, Row>,
}

impl NodeClient {
    /// Lists keys, and for `store-watch` then follows their changes. Returns the revision of the
    /// latest complete copy.
    pub(super) async fn read_pages(&self, call: Call, random: &mut Random) -> Option<u64> {
        let filters = generate::filters(call, random);
        let mut reader = Reader { filters, cursor: None, revision: 0, copy: BTreeMap::new() };
        let deadline = Instant::now() + DURATION;
        let mut member_id = call.at;
        let mut completed = None;

        while self.should_continue() && Instant::now() < deadline {
            if let Some(node) = self.member(member_id).running_store()
                && let Some(store) = reader.fetch(&node).await
            {
                let position = reader.position();
                if let Err(problem) = with_model(|model| reader.advance(&store, model)) {
                    let member = node.id();
                    let revision = store.revision();
                    let page = format!("the page of member {member} at revision {revision}");
                    report!(NAME, "in {page} for {position}, {problem}");
                }
            }

            if reader.is_complete() {
                completed = Some(reader.revision);
                if call.kind == CallKind::StoreList {
                    break;
                }
            }

            // Most pages of a listing follow at once, so that a listing with small pages ends.
            member_id = if reader.is_complete() || random.one_in(3) {
                self.back_off_and_pick_member().await
            } else {
                self.member_after(member_id, 1).node
            };
        }
        completed
    }
}

impl Reader {
    fn is_complete(&self) -> bool {
        self.cursor.as_ref().is_some_and(Cursor::is_complete)
    }

    fn selects(&self, key: &str) -> bool {
        self.filters.iter().any(|filter| match filter {
            KeyFilter::Key(own) => key == own,
            KeyFilter::Prefix(prefix) => key.starts_with(prefix),
        })
    }

    /// Describes the filters and the cursor.
    fn position(&self) -> String {
        let filters = self.filters.iter().map(|filter| match filter {
            KeyFilter::Key(key) => format!("key {}", Quoted(key)),
            KeyFilter::Prefix(prefix) => format!("prefix {}", Quoted(prefix)),
        });

        let cursor = match &self.cursor {
            None => "from the start".to_owned(),
            Some(Cursor::Listed { revision, key }) => {
                format!("after {} in a listing since revision {revision}", Quoted(key))
            }
            Some(Cursor::Seen { revision, key: None }) => format!("after revision {revision}"),
            Some(Cursor::Seen { revision, key: Some(key) }) => {
                format!("after {} in revision {revision}", Quoted(key))
            }
        };
        format!("{} {cursor}", filters.collect::<Vec<_>>().join(", "))
    }

    /// Returns a member's store: at once during a listing, and otherwise once it has changed.
    async fn fetch(&self, node: &Node<Store>) -> Option<Store> {
        if !self.is_complete() {
            return request!(idempotent node.read_local(Store::clone))
                .await
                .ok()
                .map(|read| read.value);
        }

        let seen = self.revision;
        let changed = move |store: &Store| (store.revision() > seen).then(|| store.clone());
        let mut watch = node.watch(changed).ok()?;
        timeout(WATCH_TIMEOUT, request!(patient node, watch.next())).await.ok()?
    }

    /// Reads the next page from a store, checks it, and applies it to the copy.
    fn advance(&mut self, store: &Store, model: &Model) -> Result<(), String> {
        let table = store.keys_of(None).expect("the store's own keys");
        let is_behind = store.revision() < self.revision;
        let page = match table.page_from(&self.filters, self.cursor.as_ref(), self.revision) {
            None if is_behind => {
                count_event("pages refused by a member that is behind");
                return Ok(());
            }
            Some(page) if !is_behind && page.revision == store.revision() => page,
            _ => {
                return Err(format!(
                    "the previous page's revision {} is mishandled",
                    self.revision
                ));
            }
        };

        if self.is_complete() {
            count_event("store changes followed");
            check_changed_keys(store, model, self.revision)?;
        }

        // The store may make a reader start over only if it has evicted changes after the cursor.
        // A cursor with a key lies within its revision, and so needs that revision too.
        if page.reset {
            let can_continue = |cursor: &Cursor| match cursor {
                Cursor::Seen { revision, key: Some(_) } => *revision > table.evicted_up_to(),
                cursor => cursor.revision() >= table.evicted_up_to(),
            };
            if self.cursor.take().is_some_and(|cursor| can_continue(&cursor)) {
                return Err("the reader is reset, although no change is lost".to_owned());
            }
            self.copy.clear();
        }

        self.apply(page, model)
    }

    /// Compares a page with the model, and applies it to the copy. After the last page, compares
    /// the whole copy too.
    fn apply(&mut self, page: Page, model: &Model) -> Result<(), String> {
        let Page { keys, more, next, revision, .. } = page;
        let to_row =
            |PageEntry { key, revision, value }| Row { key, revision, value, expiry_ms: None };
        let rows: Vec<Row> = keys.into_iter().map(to_row).collect();
        let selected =
            model.keys_at(Point::Revision(revision)).filter(|(key, _)| self.selects(key));
        let selected: Vec<Row> = selected
            .map(|(key, version)| Row { expiry_ms: None, ..Row::of_model(key, version) })
            .collect();

        if rows.len() > limit::value(Limit::PageKeys, PAGE_KEYS_MAX) {
            return Err(format!("there are {} keys, which exceeds the limit", rows.len()));
        }
        let remaining = self.remaining(&selected, revision);
        let length = if more { rows.len() } else { remaining.len() };
        compare("the list", &rows, remaining.into_iter().take(length))?;
        if more == next.is_complete() || (more && self.cursor.as_ref() == Some(&next)) {
            return Err("the next cursor makes no progress, or contradicts `more`".to_owned());
        }

        for row in rows {
            match row.value {
                Some(_) => self.copy.insert(row.key.clone(), row),
                None => self.copy.remove(&row.key),
            };
        }
        self.cursor = Some(next);
        self.revision = revision;

        if more {
            count_event("pages with a successor");
            return Ok(());
        }

        count_event("complete listings");
        let live = selected.iter().filter(|row| row.value.is_some());
        compare("the reader's copy", self.copy.values(), live)
    }

    /// Returns the rows that follow the cursor. `selected` is the state at `revision`, in key
    /// order.
    fn remaining<'a>(&self, selected: &'a [Row], revision: u64) -> Vec<&'a Row> {
        // The listing continues after a key, and the changes after a position within a revision.
        // `listing` is `None` once all keys are listed, and `Some(None)` before the first key.
        let (listing, since, after_key) = match &self.cursor {
            None => (Some(None), revision, None),
            Some(Cursor::Listed { revision, key }) => (Some(Some(key)), *revision, None),
            Some(Cursor::Seen { revision, key }) => (None, *revision, key.as_ref()),
        };

        let is_unlisted = |row: &&Row| listing.is_some_and(|after| Some(&row.key) > after);
        let is_later = |row: &&Row| {
            row.revision > since
                || row.revision == since && after_key.is_some_and(|after| row.key > *after)
        };

        let mut changes: Vec<&Row> = selected.iter().filter(is_later).collect();
        changes.sort_by_key(|row| row.revision);
        let listed = selected.iter().filter(|row| row.value.is_some()).filter(is_unlisted);
        listed.chain(changes).collect()
    }
}

/// Checks the store's list of the keys that changed after the revision `seen`, with which the HTTP
/// server decides which waiting readers to wake.
fn check_changed_keys(store: &Store, model: &Model, mut seen: u64) -> Result<(), String> {
    let keys = model.keys_at(Point::Revision(store.revision()));
    let mut expected: Vec<_> = keys.filter(|(_, version)| version.revision > seen).collect();
    expected.sort_by_key(|(_, version)| version.revision);

    let ChangedKeys::UpTo(revision, names) = store.changed(&mut seen) else { return Ok(()) };
    compare("the revision of the changed keys", [revision, seen], [store.revision(); 2])?;
    let actual = names.iter().map(|name| Quoted(name));
    compare("the list of changed keys", actual, expected.iter().map(|(key, _)| Quoted(key)))
}
