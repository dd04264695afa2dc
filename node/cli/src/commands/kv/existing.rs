//! Finds out which of some keys exist, without reading values or writing to the log.

use super::listing::Changes;
use crate::client::{ClientRequest, percent_encode};
use crate::commands::client::fetch_json;
use crate::commands::window::Window;
use crate::commands::{ClientArgs, Failure};
use futures_util::future::try_join_all;
use holm_runtime::store::page::PAGE_BYTES_MAX;
use std::collections::BTreeSet;

/// The lookup of one key costs about as many bytes as this many keys of a page.
const LISTED_KEYS_PER_LOOKUP: usize = 12;
/// The size that the window assumes for the lookup of one key.
const KEY_LOOKUP_BYTES: usize = 1 << 10;

/// Returns those of the sorted, distinct `keys` that exist.
///
/// One page of the keys' common prefix usually settles them all. If the prefix has more pages, the
/// unsettled keys are divided among longer prefixes, or looked up singly if they lie far apart. So
/// fewer than two requests are made for a key, however many other keys the cluster has.
pub(super) async fn find_existing(
    client_args: &ClientArgs,
    window: &Window,
    keys: &[&str],
) -> Result<BTreeSet<String>, Failure> {
    let mut existing = BTreeSet::new();
    let mut groups = Vec::from_iter((!keys.is_empty()).then_some(keys));
    while !groups.is_empty() {
        // The size of a page is not known in advance, so one with a prefix counts as full.
        let lookups = groups.into_iter().map(|group| {
            let bytes = if group.len() == 1 { KEY_LOOKUP_BYTES } else { PAGE_BYTES_MAX };
            client_args.send_through(window, bytes, look_up(client_args, group))
        });
        let findings = try_join_all(lookups).await?;

        groups = Vec::new();
        for Finding { found, unsettled } in findings {
            existing.extend(found);
            groups.extend(unsettled);
        }
    }
    Ok(existing)
}

/// What one page shows about a group of keys.
struct Finding<'a> {
    found: Vec<String>,
    /// The keys beyond the page, in groups with longer prefixes.
    unsettled: Vec<&'a [&'a str]>,
}

async fn look_up<'a>(
    client_args: &ClientArgs,
    group: &'a [&'a str],
) -> Result<Finding<'a>, Failure> {
    let (parameter, name) = match group {
        [first, .., last] => ("prefix", common_prefix(first, last)),
        _ => ("key", group[0]),
    };
    let path = format!("/v1/kv?{parameter}={}&values=false", percent_encode(name));
    let page: Changes = fetch_json(client_args, &ClientRequest::get(path)).await?;

    let mut unsettled = Vec::new();
    if page.more && group.len() > 1 {
        let last_listed = page.keys.last().map_or("", |change| &change.key);
        let (settled, rest) = group.split_at(group.partition_point(|key| *key <= last_listed));

        // Further pages would probably be as full of unrelated keys as this one.
        let listed_among = page.keys.iter().filter(|change| *change.key >= *group[0]).count();
        let is_scattered = listed_among > settled.len() * LISTED_KEYS_PER_LOOKUP;

        let next_character = |key: &str| key[name.len()..].chars().next();
        let share_page = |a: &&str, b: &&str| next_character(a) == next_character(b);
        unsettled.extend(rest.chunk_by(|a, b| !is_scattered && share_page(a, b)));
    }

    let listed = page.keys.into_iter().map(|change| change.key);
    let found = listed.filter(|key| group.binary_search(&key.as_str()).is_ok()).collect();
    Ok(Finding { found, unsettled })
}

fn common_prefix<'a>(first: &'a str, second: &str) -> &'a str {
    let shared = first.chars().zip(second.chars()).take_while(|(a, b)| a == b);
    &first[..shared.map(|(character, _)| character.len_utf8()).sum()]
}
