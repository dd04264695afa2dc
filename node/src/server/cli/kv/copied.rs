//! [`Copied`]: a local copy of a cluster's keys, kept up to date by the answers to `GET /v1/kv`.

use crate::server::cli::status::aligned;
use crate::server::cli::{Failure, Output, cell};
use crate::server::client::encoded;
use base64ct::{Base64, Encoding};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An answer to `GET /v1/kv`.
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
    /// In base64; `None` if the key was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) removed: bool,
}

/// The keys so far.
#[derive(Default)]
pub(super) struct Copied {
    keys: BTreeMap<String, Change>,
    /// Keys not seen since the copy was reset. Any left after the last page were removed in the
    /// meantime.
    doubtful: BTreeSet<String>,
    since: Option<String>,
}

impl Copied {
    /// The path of the next request.
    pub(super) fn next(&self, prefix: &str) -> String {
        let since = self.since.as_deref().map(|since| format!("&since={}", encoded(since)));
        format!("/v1/kv?prefix={}{}", encoded(prefix), since.unwrap_or_default())
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Change> {
        self.keys.values()
    }

    /// Applies an answer, and returns the actual changes.
    pub(super) fn take(&mut self, changes: Changes) -> Vec<Change> {
        let Changes { revision, since, reset, more, keys } = changes;
        if reset {
            self.doubtful = self.keys.keys().cloned().collect();
        }
        let mut changed = Vec::new();
        for change in keys {
            self.doubtful.remove(&change.key);
            let known = self.keys.get(&change.key);
            // After a recovery, the same revision may have another value.
            if known == Some(&change) || known.is_none() && change.removed {
                continue;
            }
            if change.removed {
                self.keys.remove(&change.key);
            } else {
                self.keys.insert(change.key.clone(), change.clone());
            }
            changed.push(change);
        }
        if !more {
            for key in std::mem::take(&mut self.doubtful) {
                self.keys.remove(&key);
                changed.push(Change { key, revision, value: None, removed: true });
            }
        }
        self.since = Some(since);
        changed
    }
}

/// Changes as text for people, or as lines of JSON.
pub(super) fn lines<'a>(
    changes: impl Iterator<Item = &'a Change>,
    output: Output,
) -> Result<String, Failure> {
    let lines = match output {
        Output::Json => changes.map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?,
        Output::Table => aligned(&changes.map(row).collect::<Vec<_>>()),
    };
    Ok(lines.into_iter().map(|line| line + "\n").collect())
}

fn row(change: &Change) -> Vec<String> {
    let value = match &change.value {
        None => "(removed)".to_owned(),
        Some(value) => {
            let bytes = Base64::decode_vec(value).unwrap_or_default();
            let length = bytes.len();
            let text = String::from_utf8(bytes).ok();
            let text = text.filter(|text| !text.trim_end().contains(char::is_control));
            text.map_or_else(|| format!("({length} bytes)"), |text| cell(text.trim_end()))
        }
    };
    vec![cell(&change.key), change.revision.to_string(), value]
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::slice::from_ref;

    fn change(key: &str, revision: u64, value: Option<&str>) -> Change {
        let value = value.map(|value| Base64::encode_string(value.as_bytes()));
        Change { key: key.into(), revision, removed: value.is_none(), value }
    }

    fn page(revision: u64, reset: bool, more: bool, keys: &[Change]) -> Changes {
        Changes { revision, since: format!("a{revision}"), reset, more, keys: keys.to_vec() }
    }

    #[test]
    fn after_a_reset_only_the_differences_are_new() {
        let mut copied = Copied::default();
        let (a, b, c) =
            (change("a", 1, Some("x")), change("b", 2, Some("y")), change("c", 3, None));
        let keys = [a.clone(), b.clone(), c];
        assert_eq!(copied.take(page(3, true, false, &keys)), [a.clone(), b]);
        assert_eq!(copied.next("a/"), "/v1/kv?prefix=a%2F&since=a3");
        let d = change("d", 9, Some("z"));
        assert_eq!(copied.take(page(9, true, true, from_ref(&a))), []);
        let expected = [d.clone(), change("b", 9, None)];
        assert_eq!(copied.take(page(9, false, false, from_ref(&d))), expected);
        assert_eq!(copied.keys().cloned().collect::<Vec<_>>(), [a, d]);
    }

    #[test]
    fn after_a_recovery_a_revision_may_have_another_value() {
        let mut copied = Copied::default();
        copied.take(page(1, true, false, &[change("a", 1, Some("lost"))]));
        let new = [change("a", 1, Some("new"))];
        assert_eq!(copied.take(page(1, true, false, &new)), new);
    }

    #[test]
    fn people_see_text_and_the_length_of_anything_else() {
        let keys = [
            change("dns", 812, Some("10.0.0.2\n")),
            change("long", 9, Some(&"x".repeat(70))),
            change("two", 13, Some("a\nb")),
            change("ntp", 831, None),
        ];
        let text = lines(keys.iter(), Output::Table).ok().expect("text");
        let long = "x".repeat(60);
        let expected = format!(
            "dns   812  10.0.0.2\nlong  9    {long}…\ntwo   13   (3 bytes)\nntp   831  (removed)\n"
        );
        assert_eq!(text, expected);
        let json = lines(keys[3..].iter(), Output::Json).ok().expect("JSON");
        assert_eq!(json, "{\"key\":\"ntp\",\"revision\":831,\"removed\":true}\n");
    }
}
