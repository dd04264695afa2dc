//! `holm kv list`, the key mirror of `holm kv watch`, and their output formats.

use super::export_file::json_lines;
use super::scan::{Rounds, scan};
use super::spool::Spool;
use super::with_courier;
use crate::client::percent_encode;
use crate::commands::client::{fetch_json, send_request};
use crate::commands::courier::explain_empty_listing;
use crate::commands::{ClientArgs, Consistency, Failure, Output, print, print_text, table_cell};
use base64::prelude::{BASE64_STANDARD, Engine};
use holm_runtime::store::page::PageEntry;
use holm_server::terminal::{align_columns, escape};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasher;

/// The amount of text that is collected for one write to standard output.
const PRINTED_BYTES_MIN: usize = 64 << 10;

/// The fields that `holm kv list` prints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fields {
    All,
    Keys,
}

/// Prints the keys that start with `prefix`, sorted and as of one revision.
/// `courier` names an air-gapped remote cluster whose imported keys are read instead.
pub(super) async fn list(
    client_args: &ClientArgs,
    courier: Option<&str>,
    prefix: &str,
    output: Output,
    fields: Fields,
    consistency: Consistency,
) -> Result<(), Failure> {
    let next_page = async |cursor: Option<&str>| {
        let mut path = page_path(prefix, cursor);
        if fields == Fields::Keys {
            path.push_str("&values=false");
        }
        fetch(client_args, courier, &path, consistency).await
    };

    // A later page may change keys of an earlier one, so nothing is printed before the last page.
    let listing = scan(next_page, Listing::new(output, fields), Listing::add).await?;
    if listing.last_key.is_none()
        && let Some(name) = courier
    {
        explain_empty_listing(client_args, name, prefix).await;
    }
    listing.write(print_text)
}

/// The lines to print. Only those of keys that changed during the listing are held in memory.
struct Listing {
    output: Output,
    fields: Fields,
    rounds: Rounds,
    /// The keys that arrived in ascending order, up to `last_key`, each followed by its line.
    sorted: Spool,
    last_key: Option<String>,
    /// The later lines of keys up to `last_key`. That of a deleted key is empty.
    changed: BTreeMap<String, String>,
}

impl Listing {
    fn new(output: Output, fields: Fields) -> Self {
        let (rounds, sorted, changed) = Default::default();
        Self { output, fields, rounds, sorted, last_key: None, changed }
    }

    /// Adds a page to the listing. A page with `reset` starts the listing again.
    fn add(&mut self, page: Changes) -> Result<(), Failure> {
        self.rounds.record(&page)?;
        if page.reset {
            self.sorted = Spool::default();
            self.last_key = None;
            self.changed.clear();
        }

        let text = self.format(&page.keys);
        let mut lines = text.split_inclusive('\n');
        for Change { key, removed, .. } in page.keys {
            let line = if removed { "" } else { lines.next().expect("a line for each key") };
            if Some(&key) <= self.last_key.as_ref() {
                self.changed.insert(key, line.to_owned());
            } else if !removed {
                self.sorted.push(&key)?;
                self.sorted.push(line)?;
                self.last_key = Some(key);
            }
        }
        Ok(())
    }

    /// Returns one line for each key of a page that exists.
    fn format(&self, page: &[Change]) -> String {
        let keys = page.iter().filter(|change| !change.removed);
        if self.output == Output::Table && self.fields == Fields::Keys {
            return keys.map(|change| escape(&change.key) + "\n").collect();
        }
        format_changes(keys, self.output)
    }

    /// Merges the changed keys into the sorted ones, and passes the lines to `print` in parts. No
    /// changed key sorts after the last key.
    fn write(self, mut print: impl FnMut(&str) -> Result<(), Failure>) -> Result<(), Failure> {
        let mut sorted = self.sorted.into_reader()?;
        let mut changed = self.changed.into_iter().peekable();
        let mut text = String::new();

        while let Some((key, line)) = sorted.next()?.zip(sorted.next()?) {
            while let Some((_, line)) = changed.next_if(|(other, _)| *other < key) {
                text += &line;
            }
            text += &changed.next_if(|(other, _)| *other == key).map_or(line, |(_, line)| line);

            if text.len() >= PRINTED_BYTES_MIN {
                print(&text)?;
                text.clear();
            }
        }
        print(&text)
    }
}

/// Prints the remaining TTL of a key as a duration that `--ttl` accepts, or `none`.
pub(super) async fn print_ttl(
    client_args: &ClientArgs,
    courier: Option<&str>,
    key: &str,
    consistency: Consistency,
) -> Result<(), Failure> {
    let path = format!("/v1/kv?key={}", percent_encode(key));
    let page = fetch(client_args, courier, &path, consistency).await?;

    // Only the key's own route says whether the imported bundles have covered a missing key.
    if page.keys.is_empty() && courier.is_some() {
        let request = consistency.read(format!("/v1/kv/{}", percent_encode(key)));
        send_request(client_args, &with_courier(courier, request)).await?;
    }

    let missing =
        || Failure::no(format!("no such key: there is no key `{key}`; it may have expired"));
    print_remaining_ttl(page.keys.first().ok_or_else(missing)?.ttl_ms)
}

pub(super) fn print_remaining_ttl(ttl_ms: Option<u64>) -> Result<(), Failure> {
    print(ttl_ms.map_or_else(|| "none\n".to_owned(), |ttl_ms| format!("{ttl_ms}ms\n")).as_bytes())
}

/// Fetches the page of keys with `prefix` that follows the cursor `since`.
pub(super) async fn fetch_page(
    client_args: &ClientArgs,
    courier: Option<&str>,
    prefix: &str,
    since: Option<&str>,
    consistency: Consistency,
) -> Result<Changes, Failure> {
    fetch(client_args, courier, &page_path(prefix, since), consistency).await
}

async fn fetch(
    client_args: &ClientArgs,
    courier: Option<&str>,
    path: &str,
    consistency: Consistency,
) -> Result<Changes, Failure> {
    let request = consistency.read(path);
    fetch_json(client_args, &with_courier(courier, request)).await
}

pub(super) fn page_path(prefix: &str, since: Option<&str>) -> String {
    let since = since.map(|since| format!("&since={}", percent_encode(since)));
    format!("/v1/kv?prefix={}{}", percent_encode(prefix), since.unwrap_or_default())
}

/// One page of the response to `GET /v1/kv`.
#[derive(Debug, Deserialize)]
pub(super) struct Changes {
    pub(super) revision: u64,
    pub(super) since: String,
    pub(super) reset: bool,
    pub(super) more: bool,
    pub(super) keys: Vec<Change>,
}

/// The latest change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) key: String,
    pub(super) revision: u64,
    /// The value in base64, or `None` if the key was deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The remaining TTL when the page was read, or `None` if the key is permanent.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    removed: bool,
}

impl Change {
    /// Converts a key of a local store.
    pub(super) fn of_entry(
        PageEntry { key, revision, value }: PageEntry,
        ttl_ms: Option<u64>,
    ) -> Self {
        let value = value.map(|value| BASE64_STANDARD.encode(&value));
        Self { key, revision, removed: value.is_none(), value, ttl_ms }
    }
}

/// A client-side copy of the keys received so far.
#[derive(Default)]
pub(super) struct KeyMirror {
    keys: HashMap<String, Version>,
    /// The mirrored keys that the server has not sent again since it last restarted the listing
    /// (`reset`). A key that is still in this set after the last page was deleted on the server.
    unconfirmed: BTreeSet<String>,
}

/// A key's revision and the hash of its value. After a disaster recovery, the same revision may
/// denote a different value.
type Version = (u64, u64);

impl KeyMirror {
    /// Applies a page of changes to the mirror, and returns the changes that modified the mirror.
    ///
    /// A page with `reset` starts a new listing of all keys. After the last page of that listing,
    /// the mirrored keys that were not listed are removed and returned as deletions.
    pub(super) fn apply(&mut self, changes: Changes) -> Vec<Change> {
        let Changes { revision, reset, more, keys: mut changed, .. } = changes;
        if reset {
            self.unconfirmed = self.keys.keys().cloned().collect();
        }

        changed.retain(|change| {
            self.unconfirmed.remove(&change.key);
            if change.removed {
                return self.keys.remove(&change.key).is_some();
            }

            let version = (change.revision, self.keys.hasher().hash_one(&change.value));
            self.keys.insert(change.key.clone(), version) != Some(version)
        });

        if !more {
            for key in std::mem::take(&mut self.unconfirmed) {
                self.keys.remove(&key);
                changed.push(Change { key, revision, value: None, ttl_ms: None, removed: true });
            }
        }
        changed
    }
}

/// Formats changes as an aligned table, or as one JSON object per line.
pub(super) fn format_changes<'a>(
    changes: impl Iterator<Item = &'a Change>,
    output: Output,
) -> String {
    if output == Output::Json {
        return json_lines(changes);
    }

    let lines = align_columns(&changes.map(row).collect::<Vec<_>>());
    lines.iter().flat_map(|line| [line, "\n"]).collect()
}

/// Formats a change as a table row. A value that is not printable text is shown as its length.
fn row(change: &Change) -> Vec<String> {
    let value = match &change.value {
        None => "(removed)".to_owned(),
        Some(value) => {
            let bytes = BASE64_STANDARD.decode(value).unwrap_or_default();
            let length = bytes.len();
            let text = String::from_utf8(bytes).ok();
            let text = text.filter(|text| !text.trim_end().contains(char::is_control));
            text.map_or_else(|| format!("({length} bytes)"), |text| table_cell(text.trim_end()))
        }
    };

    let expiry = change.ttl_ms.map(|ttl_ms| format!("(expires in {})", format_ttl(ttl_ms)));
    // A key is never shortened, because keys often differ only at the end.
    vec![change.key.clone(), change.revision.to_string(), value, expiry.unwrap_or_default()]
}

/// Formats a TTL in its two largest units, such as `1h 59m`, after rounding up to whole seconds.
fn format_ttl(ttl_ms: u64) -> String {
    const MINUTE_S: u64 = 60;
    const HOUR_S: u64 = 60 * MINUTE_S;
    const DAY_S: u64 = 24 * HOUR_S;

    let seconds = ttl_ms.div_ceil(1000);
    match seconds {
        ..MINUTE_S => format!("{seconds}s"),
        MINUTE_S..HOUR_S => format!("{}m {}s", seconds / MINUTE_S, seconds % MINUTE_S),
        HOUR_S..DAY_S => format!("{}h {}m", seconds / HOUR_S, seconds % HOUR_S / MINUTE_S),
        _ => format!("{}d {}h", seconds / DAY_S, seconds % DAY_S / HOUR_S),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::slice::from_ref;

    fn change(key: &str, revision: u64, value: Option<&str>) -> Change {
        let value = value.map(|value| BASE64_STANDARD.encode(value.as_bytes()));
        Change { key: key.into(), revision, removed: value.is_none(), value, ttl_ms: None }
    }

    fn page(revision: u64, reset: bool, more: bool, keys: &[Change]) -> Changes {
        Changes { revision, since: format!("a{revision}"), reset, more, keys: keys.to_vec() }
    }

    #[test]
    fn listing_merges_concurrent_changes() {
        let put = |key, revision| change(key, revision, Some("x"));
        let (mut listing, mut text) = (Listing::new(Output::Table, Fields::All), String::new());
        for page in [
            page(1, true, true, &[put("before reset", 1)]),
            page(2, true, true, &[put("b", 2), put("c", 2), put("d", 2), put("d", 3)]),
            page(5, false, false, &[put("a", 4), change("c", 4, None), change("e", 5, None)]),
        ] {
            assert!(listing.add(page).is_ok());
        }
        let result = listing.write(|part| {
            text += part;
            Ok(())
        });
        assert_eq!((result.is_ok(), &*text), (true, "a  4  x\nb  2  x\nd  3  x\n"));
    }

    #[test]
    fn scan_fails_only_if_writers_stay_ahead() {
        let mut rounds = Rounds::default();
        let mut accepts = |oldest, now| {
            let keys = [change("a", oldest, None), change("b", now, None)];
            rounds.record(&page(now, false, true, &keys)).is_ok()
        };
        assert!((1..100).all(|now| accepts(1, now)));
        assert!(!(100..200).all(|now| accepts(now - 3, now)));
    }

    #[test]
    fn reset_reports_only_differences() {
        let mut mirror = KeyMirror::default();
        let (a, b, c) =
            (change("a", 1, Some("x")), change("b", 2, Some("y")), change("c", 3, None));
        let keys = [a.clone(), b.clone(), c];
        assert_eq!(mirror.apply(page(3, true, false, &keys)), [a.clone(), b]);
        let d = change("d", 9, Some("z"));
        assert_eq!(mirror.apply(page(9, true, true, from_ref(&a))), []);
        let expected = [d.clone(), change("b", 9, None)];
        assert_eq!(mirror.apply(page(9, false, false, from_ref(&d))), expected);
        assert_eq!(mirror.apply(page(9, true, false, &[a, d])), []);
    }

    #[test]
    fn reset_reports_new_value_at_same_revision() {
        let mut mirror = KeyMirror::default();
        mirror.apply(page(1, true, false, &[change("a", 1, Some("lost"))]));
        let new = [change("a", 1, Some("new"))];
        assert_eq!(mirror.apply(page(1, true, false, &new)), new);
    }

    #[test]
    fn ttl_is_shown_but_is_not_a_change() {
        let expiring = |ttl_ms| [Change { ttl_ms: Some(ttl_ms), ..change("a", 1, Some("x")) }];
        let mut mirror = KeyMirror::default();
        mirror.apply(page(1, true, false, &expiring(9_000_000)));
        assert_eq!(mirror.apply(page(1, true, false, &expiring(7_139_001))), []);
        let text = format_changes(expiring(7_139_001).iter(), Output::Table);
        assert_eq!(text, "a  1  x  (expires in 1h 59m)\n");
    }

    #[test]
    fn table_shows_text_or_byte_length() {
        let keys = [
            change("dns", 812, Some("10.0.0.2\n")),
            change("long", 9, Some(&"x".repeat(60))),
            change("two", 13, Some("a\nb")),
            change("ntp", 831, None),
        ];
        let text = format_changes(keys.iter(), Output::Table);
        let long = "x".repeat(60);
        let expected = format!(
            "dns   812  10.0.0.2\nlong  9    {long}\ntwo   13   (3 bytes)\nntp   831  (removed)\n"
        );
        assert_eq!(text, expected);
        let json = format_changes(keys[3..].iter(), Output::Json);
        assert_eq!(json, "{\"key\":\"ntp\",\"revision\":831,\"removed\":true}\n");
    }
}
