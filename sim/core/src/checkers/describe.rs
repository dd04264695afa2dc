//! Phrases for the messages of violations, and a test for `Debug` output in such a message.

use super::replication::voter_halves;
use crate::common::units::SECOND;
use holm_raft_core::{Configuration, MemberId};
use std::fmt::Display;

/// The number of items after which a list is abbreviated.
const LIST_ITEMS_MAX: usize = 12;
/// The number of bytes after which a value is abbreviated.
const VALUE_BYTES_MAX: usize = 32;

/// Formats items as "1, 2 and 3", or as "none".
pub fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    join(items, "and")
}

/// Formats items as "1, 2 or 3", or as "none".
pub fn alternatives<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    join(items, "or")
}

fn join<T: Display>(items: impl IntoIterator<Item = T>, conjunction: &str) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.len() > LIST_ITEMS_MAX {
        let omitted = items.split_off(LIST_ITEMS_MAX - 1).len();
        items.push(format!("{omitted} more"));
    }

    match items.pop() {
        None => "none".to_owned(),
        Some(last) if items.is_empty() => last,
        Some(last) => format!("{} {conjunction} {last}", items.join(", ")),
    }
}

/// Formats node ids as "no member", "member 1" or "members 1 and 2".
pub fn members<T: Display>(ids: impl IntoIterator<Item = T>) -> String {
    let ids: Vec<T> = ids.into_iter().collect();
    match ids.len() {
        0 => "no member".to_owned(),
        1 => format!("member {}", list(ids)),
        _ => format!("members {}", list(ids)),
    }
}

/// Names the members of a configuration that satisfy `predicate`.
pub fn members_where(
    configuration: &Configuration,
    predicate: impl Fn(MemberId) -> bool,
) -> String {
    let ids = configuration.members().map(|(member, _)| member.id);
    members(ids.filter(|id| predicate(*id)).map(|id| id.node))
}

/// Lists the voters of a configuration, given as the node ids of its old half and its new half.
#[must_use]
pub fn halves(old: &[u64], new: &[u64]) -> String {
    if old == new {
        return list(new);
    }
    format!("{} (old) jointly with {} (new)", list(old), list(new))
}

/// Lists the voters of a configuration.
#[must_use]
pub fn voters(configuration: &Configuration) -> String {
    let [old, new] =
        voter_halves(configuration).map(|half| Vec::from_iter(half.iter().map(|id| id.node.0)));
    halves(&old, &new)
}

/// Formats a simulated time in microseconds as in the first column of a trace.
#[must_use]
pub fn seconds(micros: u64) -> String {
    format!("{}.{:06} s", micros / SECOND, micros % SECOND)
}

/// Formats an optional value, or returns the phrase `absent`.
pub fn or_else(value: Option<impl Display>, absent: &str) -> String {
    value.map_or_else(|| absent.to_owned(), |value| value.to_string())
}

/// Formats a key or a value in backticks, with escapes for bytes that are not printable ASCII.
#[must_use]
pub fn bytes(bytes: &[u8]) -> String {
    if bytes.len() > VALUE_BYTES_MAX {
        format!("`{}…` ({} bytes)", bytes[..VALUE_BYTES_MAX].escape_ascii(), bytes.len())
    } else {
        format!("`{}`", bytes.escape_ascii())
    }
}

/// Returns the first word of `message` that looks like the `Debug` output of a struct, an enum, a
/// collection, a byte string or a range. Text in backticks is quoted data, and is skipped.
#[must_use]
pub fn find_debug_output(message: &str) -> Option<&str> {
    let is_debug_output = |word: &&str| {
        let name = word.trim_start_matches('(').split('(').next().unwrap_or_default();
        let is_tuple = name.starts_with(char::is_uppercase) && word.contains(&format!("{name}("));
        is_tuple
            || word.trim_matches(|c: char| !c.is_alphanumeric()) == "None"
            || word.starts_with("b\"")
            || ["{", "[", "..="].iter().any(|mark| word.contains(mark))
    };

    // Every second part is outside the backticks.
    message.split('`').step_by(2).flat_map(str::split_whitespace).find(is_debug_output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_any_length_read_as_prose() {
        assert_eq!(members([0; 0]), "no member");
        assert_eq!(members([4]), "member 4");
        assert_eq!(members([1, 2, 3]), "members 1, 2 and 3");
        assert_eq!(alternatives(0..100), "0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10 or 89 more");
        assert_eq!(halves(&[1, 2], &[2, 3]), "1 and 2 (old) jointly with 2 and 3 (new)");
        assert_eq!(bytes(b"a\x1b\n"), r"`a\x1b\n`");
    }

    #[test]
    fn debug_output_any_type_is_found() {
        let values: [&dyn std::fmt::Debug; 7] = [
            &Some(1),
            &None::<u8>,
            &holm_raft_core::Index(3),
            &holm_raft_core::HardState::default(),
            &[1, 2],
            &(1..=2),
            &::bytes::Bytes::from_static(b"x"),
        ];
        for value in values {
            let message = format!("member 1 holds ({value:?}), not {value:?}");
            assert!(find_debug_output(&message).is_some(), "{message}");
        }
        let prose = "member 1 (leader, log (3@1, 5@2]) holds `{[` after 1.5s (log.rs:3:9)";
        assert_eq!(find_debug_output(prose), None);
    }
}
