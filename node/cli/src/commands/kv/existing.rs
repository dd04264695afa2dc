//! Finds out which of some keys exist, without reading values or writing to the log.

use super::listing::Changes;
use crate::client::{ClientRequest, percent_encode};
use crate::commands::client::fetch_json;
use crate::commands::{ClientArgs, Failure};
use std::collections::BTreeSet;

/// Returns those of the sorted, distinct `keys` that exist.
///
/// One page of the keys' common prefix usually settles them all. If the prefix has more pages, the
/// unsettled keys are divided among longer prefixes. So fewer than two requests are made for a key,
/// however many other keys the cluster has.
pub(super) async fn find_existing(
    client_args: &ClientArgs,
    keys: &[&str],
) -> Result<BTreeSet<String>, Failure> {
    let mut existing = BTreeSet::new();
    let mut groups = vec![keys];
    while let Some(group) = groups.pop() {
        let (parameter, name) = match group {
            [] => continue,
            [key] => ("key", *key),
            [first, .., last] => ("prefix", common_prefix(first, last)),
        };
        let path = format!("/v1/kv?{parameter}={}&values=false", percent_encode(name));
        let page: Changes = fetch_json(client_args, &ClientRequest::get(path)).await?;

        if page.more && group.len() > 1 {
            let last_listed = page.keys.last().map_or("", |change| &change.key);
            let unsettled = &group[group.partition_point(|key| *key <= last_listed)..];
            let next_character = |key: &str| key[name.len()..].chars().next();
            groups.extend(unsettled.chunk_by(|a, b| next_character(a) == next_character(b)));
        }

        let listed = page.keys.into_iter().map(|change| change.key);
        existing.extend(listed.filter(|key| group.binary_search(&key.as_str()).is_ok()));
    }
    Ok(existing)
}

fn common_prefix<'a>(first: &'a str, second: &str) -> &'a str {
    let shared = first.chars().zip(second.chars()).take_while(|(a, b)| a == b);
    &first[..shared.map(|(character, _)| character.len_utf8()).sum()]
}
