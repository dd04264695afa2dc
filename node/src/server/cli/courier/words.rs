//! How `holm courier` words numbers, ages, prefixes and the contents of a bundle.

use crate::server::cli::cell;
use crate::server::http::couriers::age;
use holm_runtime::courier::Manifest;

/// `1 key`, `2 keys`.
pub(super) fn count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// `2 days ago`.
pub(super) fn ago(at_ms: u64) -> String {
    let seconds = age(at_ms).as_secs();
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    match units.into_iter().find(|(length, _)| seconds >= *length) {
        Some((length, unit)) => format!("{} ago", count(seconds / length, unit)),
        None => "just now".to_owned(),
    }
}

pub(super) fn prefixes(prefixes: &[String]) -> String {
    match prefixes {
        [] => "nothing".to_owned(),
        _ if prefixes.iter().any(String::is_empty) => "all keys".to_owned(),
        _ => cell(&prefixes.join(" ")),
    }
}

pub(super) fn revisions(since: u64, revision: u64) -> String {
    match since {
        0 => format!("whole, as of revision {revision}"),
        _ => format!("changes from revision {since} to {revision}"),
    }
}

pub(super) fn contents(manifest: &Manifest) -> String {
    let Manifest { keys, requests, answers, .. } = *manifest;
    [count(keys, "key"), count(requests, "request"), count(answers, "answer")].join(", ")
}
