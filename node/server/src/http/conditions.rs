//! Conditional requests with `If-Match` and `If-None-Match` (RFC 9110, section 13.1). A key's
//! revision serves as the entity tag of its value.

use crate::http::headers::{CommonHeaders, Header};
use crate::web::response::Problem;

/// A revision that no key ever has, so that a compare-and-set expecting it always fails.
const IMPOSSIBLE_REVISION: u64 = u64::MAX;
/// The revision of a key that does not exist.
const MISSING_REVISION: u64 = 0;

/// The parsed `If-Match` and `If-None-Match` headers of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Conditions {
    matches: Option<Tags>,
    none_matches: Option<Tags>,
}

/// The entity tags listed in one conditional header.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Tags {
    /// `*`, which matches any existing key.
    Any,
    /// The tags that are valid revisions. Other tags can never match and are omitted.
    Revisions(Vec<u64>),
}

impl Conditions {
    pub(super) fn from_headers(headers: &CommonHeaders) -> Result<Self, Problem> {
        Ok(Self {
            matches: parse_header(headers, Header::IfMatch)?,
            none_matches: parse_header(headers, Header::IfNoneMatch)?,
        })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.matches.is_none() && self.none_matches.is_none()
    }

    /// Returns whether `If-Match` is satisfied for a key at `revision`. Revision 0 means that the
    /// key does not exist.
    pub(super) fn if_match(&self, revision: u64) -> bool {
        self.matches.as_ref().is_none_or(|tags| tags.contains(revision))
    }

    /// Returns whether `If-None-Match` is satisfied for a key at `revision`.
    pub(super) fn if_none_match(&self, revision: u64) -> bool {
        self.none_matches.as_ref().is_none_or(|tags| !tags.contains(revision))
    }

    /// Returns whether both conditions are satisfied for a key at `revision`.
    pub(super) fn are_met(&self, revision: u64) -> bool {
        self.if_match(revision) && self.if_none_match(revision)
    }

    /// Returns the revision to expect in the first compare-and-set attempt of a conditional write.
    /// If `expected` or the headers name a single revision, and that revision satisfies the
    /// headers, returns that revision. Otherwise returns an impossible revision, so that the
    /// attempt fails and reveals the key's current revision.
    pub(super) fn initial_revision(&self, expected: Option<u64>) -> u64 {
        let candidate = match (expected, &self.matches, &self.none_matches) {
            (Some(revision), ..) => revision,
            (None, Some(Tags::Revisions(revisions)), _) if revisions.len() == 1 => revisions[0],
            // `If-None-Match: *` requires a missing key.
            (None, None, Some(Tags::Any)) => MISSING_REVISION,
            _ => IMPOSSIBLE_REVISION,
        };
        if self.are_met(candidate) { candidate } else { IMPOSSIBLE_REVISION }
    }
}

impl Tags {
    /// Returns whether the tags match a key at `revision`. A missing key never matches.
    fn contains(&self, revision: u64) -> bool {
        match self {
            Self::Any => revision != MISSING_REVISION,
            Self::Revisions(revisions) => {
                revision != MISSING_REVISION && revisions.contains(&revision)
            }
        }
    }
}

/// Rejects conditional headers on routes without entity tags. Ignoring the headers could perform a
/// write that the client wanted to prevent.
pub(super) fn reject_conditional_headers(headers: &CommonHeaders) -> Result<(), Problem> {
    match [Header::IfMatch, Header::IfNoneMatch].into_iter().find(|name| headers.contains(*name)) {
        None => Ok(()),
        Some(name) => {
            let detail = format!("{name} is not supported, because this route has no ETags");
            Err(Problem::bad_request(detail, "omit the header; only keys have ETags: /v1/kv/KEY"))
        }
    }
}

/// Parses and merges all occurrences of the conditional header `name`. Returns `None` if the header
/// is absent.
fn parse_header(headers: &CommonHeaders, name: Header) -> Result<Option<Tags>, Problem> {
    let mut merged = None;
    for line in headers.get_all(name) {
        let parsed = line.to_str().ok().and_then(|text| parse_tag_list(name, text));
        merged = match (merged, parsed) {
            (None, Some(tags)) => Some(tags),
            (Some(Tags::Revisions(before)), Some(Tags::Revisions(more))) => {
                Some(Tags::Revisions([before, more].concat()))
            }
            // The line is malformed, or `*` is combined with another line.
            _ => {
                let hint = "use *, or quoted ETags separated by commas, such as \"7\"";
                return Err(Problem::bad_request(format!("{name} is malformed"), hint));
            }
        };
    }
    Ok(merged)
}

/// Parses one header value: `*`, or a comma-separated list of entity tags. Empty list elements are
/// ignored (RFC 9110, section 5.6.1.2). Returns `None` if the value is malformed.
fn parse_tag_list(name: Header, text: &str) -> Option<Tags> {
    const SEPARATORS: [char; 3] = [',', ' ', '\t'];
    let mut rest = text.trim_matches(SEPARATORS);
    if rest == "*" {
        return Some(Tags::Any);
    }

    let mut revisions = Vec::new();
    while !rest.is_empty() {
        let weak = rest.strip_prefix("W/");
        let (tag, remainder) = weak.unwrap_or(rest).strip_prefix('"')?.split_once('"')?;

        // Only the canonical spelling of a revision matches, without sign or leading zeros. Weak
        // tags never match in `If-Match`.
        let revision = tag.parse().ok().filter(|revision: &u64| revision.to_string() == tag);
        if let Some(revision) = revision
            && (weak.is_none() || name != Header::IfMatch)
        {
            revisions.push(revision);
        }

        rest = remainder.trim_start();
        if !rest.is_empty() {
            rest = rest.strip_prefix(',')?.trim_start_matches(SEPARATORS);
        }
    }
    Some(Tags::Revisions(revisions))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(matches: &[&str], none_matches: &[&str]) -> Result<Conditions, Problem> {
        let mut headers = CommonHeaders::default();
        for (name, lines) in [(Header::IfMatch, matches), (Header::IfNoneMatch, none_matches)] {
            for line in lines {
                headers.append(name, line.parse().expect("a header"));
            }
        }
        Conditions::from_headers(&headers)
    }

    #[test]
    fn conditions_match_listed_revisions() {
        for (matches, none_matches, expected) in [
            (&[][..], &[][..], [true, true, true]),
            (&["*"], &[], [false, true, true]),
            (&["\"7\""], &[], [false, true, false]),
            (&["\"7\", \"8\""], &[], [false, true, true]),
            (&["\"7\"", "\"8\""], &[], [false, true, true]),
            (&["\"other, \", \"07\",\"+7\""], &[], [false, false, false]),
            (&[", \"7\" ,\t, \"8\","], &[], [false, true, true]),
            (&["\"7\"", ""], &[], [false, true, false]),
            (&[","], &[], [false, false, false]),
            (&["\"0\""], &[], [false, false, false]),
            (&[], &["*"], [true, false, false]),
            (&[], &["W/\"7\""], [true, false, true]),
            (&["W/\"7\""], &[], [false, false, false]),
            (&["*"], &["\"7\""], [false, false, true]),
        ] {
            let conditions = parse(matches, none_matches).expect("sound");
            let actual = [0, 7, 8].map(|revision| conditions.are_met(revision));
            assert_eq!(actual, expected, "{matches:?} {none_matches:?}");
            let guess = conditions.initial_revision(None);
            assert!(
                guess == IMPOSSIBLE_REVISION || conditions.are_met(guess),
                "{matches:?} {none_matches:?}"
            );
        }
    }

    #[test]
    fn malformed_entity_tags_are_rejected() {
        for text in ["7", "\"7", "\"7\" \"8\"", "\"7\",8", "*, \"7\"", "w/\"7\""] {
            assert!(parse(&[text], &[]).is_err(), "{text}");
            assert!(parse(&[], &[text]).is_err(), "{text}");
        }
        assert!(parse(&["*", "\"7\""], &[]).is_err());
    }
}
