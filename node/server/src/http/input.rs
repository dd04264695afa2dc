//! Validation of a request's path, query parameters and body, before the request reaches the node.

use super::conditions::reject_conditional_headers;
use super::headers::CommonHeaders;
use super::idempotency::IdempotencyKey;
use super::store::cursor::SinceCursor;
use super::{KEY_BYTES_MAX, TIMEOUT_MS_MAX};
use crate::web::response::Problem;
use axum::body::Bytes;
use axum::extract::Path;
use axum::extract::rejection::{BytesRejection, PathRejection};
use holm_raft_core::Index;
use holm_runtime::cluster::members::Risk;
use holm_runtime::handle::read::{Consistency, ReadOptions};
use holm_runtime::rendezvous::Fence;
use holm_runtime::store::page::KeyFilter;
use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;
use std::time::Duration;

/// The default `ttl_s`: one hour.
const DEFAULT_TTL: Duration = Duration::from_secs(3600);
/// The maximum `ttl_s`: 400 days.
const TTL_S_MAX: u64 = 400 * 24 * 3600;
/// The maximum `ttl_ms`: 400 days.
pub(super) const TTL_MS_MAX: u64 = TTL_S_MAX * 1000;

/// The name extracted from a request's path, or axum's rejection.
pub(super) type PathInput = Result<Path<String>, PathRejection>;
/// A request's body, or axum's rejection.
pub(super) type BodyInput = Result<Bytes, BytesRejection>;

/// The decoded query parameters of a request.
pub(super) struct Query(BTreeMap<String, String>);

impl Query {
    /// Parses a query string. Rejects parameters that are repeated or not in `allowed_params`.
    pub(super) fn parse(raw: Option<&str>, allowed_params: &[&str]) -> Result<Self, Problem> {
        let mut params = BTreeMap::new();
        for pair in raw.unwrap_or("").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode_component(name)?;
            let value = decode_component(value)?;

            if !allowed_params.contains(&name.as_str()) {
                let hint = format!("this route accepts {}", allowed_params.join(", "));
                return Err(Problem::bad_request(format!("unknown parameter `{name}`"), hint));
            }
            if params.insert(name, value).is_some() {
                let detail = "a parameter is given twice";
                return Err(Problem::bad_request(detail, "specify each parameter only once"));
            }
        }
        Ok(Self(params))
    }

    /// Like [`parse`](Self::parse), but ignores unknown parameters. Links to the web page often
    /// carry parameters that other sites have added.
    pub(super) fn parse_known(raw: Option<&str>, known_params: &[&str]) -> Result<Self, Problem> {
        let is_known = |pair: &&str| known_params.contains(&pair.split('=').next().unwrap_or(""));
        let pairs: Vec<_> = raw.unwrap_or("").split('&').filter(is_known).collect();
        Self::parse(Some(&pairs.join("&")), known_params)
    }

    /// Returns a canonical text of all parameters except `timeout_ms`, used to recognize a retry of
    /// the same request.
    pub(super) fn fingerprint(&self) -> String {
        let fingerprint = self.0.iter().filter(|(name, _)| *name != "timeout_ms");
        fingerprint.map(|(name, value)| format!("{name}={value}\n")).collect()
    }

    /// Parses the optional `timeout_ms` parameter.
    pub(super) fn timeout(&self) -> Result<Option<Duration>, Problem> {
        let Some(text) = self.0.get("timeout_ms") else { return Ok(None) };
        match text.parse() {
            Ok(millis @ 1..=TIMEOUT_MS_MAX) => Ok(Some(Duration::from_millis(millis))),
            _ => Err(Problem::bad_request(
                format!("timeout_ms is `{text}`"),
                format!("use milliseconds from 1 to {TIMEOUT_MS_MAX}"),
            )),
        }
    }

    /// The query parameters that all read routes accept.
    pub(super) const READ_PARAMS: [&str; 4] =
        ["consistency", "at_least", "max_staleness_ms", "timeout_ms"];

    /// Parses the optional `max_staleness_ms` parameter, which excludes any other consistency.
    pub(super) fn max_staleness(&self) -> Result<Option<Duration>, Problem> {
        let Some(text) = self.get("max_staleness_ms") else { return Ok(None) };
        if let Some(other) = ["consistency", "at_least"].iter().find(|it| self.get(it).is_some()) {
            let detail = format!("max_staleness_ms can't be combined with {other}");
            return Err(Problem::bad_request(detail, "use only one of them"));
        }

        let millis = text.parse().map_err(|_| {
            let hint = "use whole milliseconds, such as 10000";
            Problem::bad_request(format!("max_staleness_ms is `{text}`"), hint)
        })?;
        Ok(Some(Duration::from_millis(millis)))
    }

    /// Parses the read options from `consistency` (default: linearizable), `at_least` or
    /// `max_staleness_ms`, and `timeout_ms`.
    pub(super) fn read_options(&self) -> Result<ReadOptions, Problem> {
        if let Some(consistency) = self.max_staleness()?.map(Consistency::Bounded) {
            return Ok(ReadOptions { consistency, timeout: self.timeout()? });
        }

        let requested = self.0.get("consistency").map(String::as_str);
        let consistency = match (requested, self.0.get("at_least")) {
            (None | Some("local"), Some(text)) => Consistency::From(parse_at_least(text)?),
            (Some(text), Some(_)) => {
                let detail = format!("at_least can't be combined with consistency={text}");
                let hint = "use at_least alone: it always reads this member's local state";
                return Err(Problem::bad_request(detail, hint));
            }
            (None | Some("linearizable"), None) => Consistency::Linearizable,
            (Some("lease"), None) => Consistency::Lease,
            (Some("local"), None) => Consistency::Local,
            (Some(text), None) => {
                let hint = "use linearizable, lease or local";
                return Err(Problem::bad_request(format!("consistency is `{text}`"), hint));
            }
        };
        Ok(ReadOptions { consistency, timeout: self.timeout()? })
    }

    /// Parses the `add` parameter, which defaults to 1.
    pub(super) fn add(&self) -> Result<i64, Problem> {
        let Some(text) = self.0.get("add") else { return Ok(1) };
        text.parse().map_err(|_| {
            let hint = format!("use an integer from {} to {}", i64::MIN, i64::MAX);
            Problem::bad_request(format!("add is `{text}`"), hint)
        })
    }

    /// Parses the `claim` and `token` parameters into a fence: the write applies only while the
    /// claim (an exclusive lease on a key) with that fencing token is valid. Both parameters or
    /// neither must be present.
    pub(super) fn fence(&self) -> Result<Option<Fence>, Problem> {
        match (self.0.get("claim"), self.token()?) {
            (Some(key), Some(token)) => Ok(Some(Fence { key: Bytes::from(key.clone()), token })),
            (None, None) => Ok(None),
            _ => {
                let detail = "only one of claim and token is specified";
                Err(Problem::bad_request(detail, "specify both claim and token, or neither"))
            }
        }
    }

    /// Parses the optional `token` parameter, the fencing token of a claim.
    pub(super) fn token(&self) -> Result<Option<u64>, Problem> {
        self.fencing_token("token")
    }

    /// Parses the optional `while_token` parameter, the claim for whose end a request waits.
    pub(super) fn while_token(&self) -> Result<Option<u64>, Problem> {
        self.fencing_token("while_token")
    }

    fn fencing_token(&self, name: &str) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get(name) else { return Ok(None) };
        text.parse().map(Some).map_err(|_| {
            let hint = "use the token returned by PUT /v1/claims/KEY";
            Problem::bad_request(format!("{name} is `{text}`"), hint)
        })
    }

    /// Returns the text of an optional parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the optional `of` parameter: the name of a courier, a file-based link to an
    /// air-gapped remote cluster.
    pub(super) fn courier(&self) -> Option<String> {
        self.0.get("of").cloned()
    }

    /// Rejects the `of` parameter, which addresses a remote cluster, for an `operation` that can't
    /// be sent there.
    pub(super) fn reject_courier(&self, operation: &str) -> Result<(), Problem> {
        if self.courier().is_none() {
            return Ok(());
        }
        let detail = format!("{operation} can't be sent to a remote cluster");
        Err(Problem::bad_request(detail, "couriers carry only writes and deletions of named keys"))
    }

    /// Parses a boolean parameter, which defaults to `false`.
    pub(super) fn flag(&self, name: &str) -> Result<bool, Problem> {
        let Some(text) = self.0.get(name) else { return Ok(false) };
        let invalid = |_| Problem::bad_request(format!("{name} is `{text}`"), "use true or false");
        text.parse().map_err(invalid)
    }

    /// Returns the optional `island` parameter, the name of a network in the topology.
    pub(super) fn island(&self) -> Option<&str> {
        self.0.get("island").map(String::as_str)
    }

    /// Parses the optional `time_ms` parameter, the duration of a claim.
    pub(super) fn time_ms(&self) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get("time_ms") else { return Ok(None) };
        text.parse().map(Some).map_err(|_| {
            let hint = "use milliseconds from 100 to 86400000";
            Problem::bad_request(format!("time_ms is `{text}`"), hint)
        })
    }

    /// Parses the optional `expect` parameter as a key revision.
    pub(super) fn expect(&self) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get("expect") else { return Ok(None) };
        text.parse().map(Some).map_err(|_| {
            let hint = "use a revision from Holm-Revision, or 0 for a key that does not exist";
            Problem::bad_request(format!("expect is `{text}`"), hint)
        })
    }
}

impl Query {
    /// Parses the key filter: a single `key`, or a `prefix` (default: all keys).
    pub(super) fn key_filter(&self) -> Result<KeyFilter, Problem> {
        match (self.0.get("key"), self.prefix()?) {
            (None, prefix) => Ok(KeyFilter::Prefix(prefix.to_owned())),
            (Some(key), "") if (1..=KEY_BYTES_MAX).contains(&key.len()) => {
                Ok(KeyFilter::Key(key.clone()))
            }
            (Some(key), "") => {
                let detail = format!("key has {} bytes", key.len());
                Err(Problem::bad_request(detail, format!("use 1 to {KEY_BYTES_MAX} bytes")))
            }
            _ => {
                let hint = "use key for a single key, or prefix for all keys that start with it";
                Err(Problem::bad_request("both key and prefix are given", hint))
            }
        }
    }

    /// Returns the `prefix` parameter, which defaults to the empty string.
    pub(super) fn prefix(&self) -> Result<&str, Problem> {
        let prefix = self.0.get("prefix").map_or("", String::as_str);
        if prefix.len() > KEY_BYTES_MAX {
            let detail = format!("prefix has {} bytes", prefix.len());
            return Err(Problem::bad_request(detail, format!("use at most {KEY_BYTES_MAX} bytes")));
        }
        Ok(prefix)
    }

    /// Returns the optional `after` parameter, the counter name after which a page starts.
    pub(super) fn after(&self) -> Option<&str> {
        self.0.get("after").map(String::as_str)
    }

    /// Parses the optional `since` parameter, the cursor from an earlier response.
    pub(super) fn since(&self) -> Result<Option<SinceCursor>, Problem> {
        let Some(text) = self.0.get("since") else { return Ok(None) };
        SinceCursor::parse(text).map(Some).ok_or_else(|| {
            let hint = "use `since` from the previous response, or omit it to start over";
            Problem::bad_request(format!("since is `{text}`"), hint)
        })
    }

    /// Parses the optional `ttl_ms` parameter.
    pub(super) fn ttl_ms(&self) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get("ttl_ms") else { return Ok(None) };
        match text.parse() {
            Ok(millis @ 1..=TTL_MS_MAX) => Ok(Some(millis)),
            _ => Err(Problem::bad_request(
                format!("ttl_ms is `{text}`"),
                format!("use milliseconds from 1 to {TTL_MS_MAX}"),
            )),
        }
    }

    /// Parses the optional `expect` parameter as the log index of the current membership.
    pub(super) fn expected_index(&self) -> Result<Option<Index>, Problem> {
        let Some(text) = self.0.get("expect") else { return Ok(None) };
        text.parse().map(|index| Some(Index(index))).map_err(|_| {
            let hint = "use the index from GET /v1/members";
            Problem::bad_request(format!("expect is `{text}`"), hint)
        })
    }

    /// Parses the `allow` parameter: the comma-separated risks that a membership change may take.
    pub(super) fn allowed_risks(&self) -> Result<Vec<Risk>, Problem> {
        let names = self.0.get("allow").map_or("", String::as_str).split(',');
        let risk = |word: &str| match word {
            "no_quorum" => Ok(Risk::NoQuorum),
            "memory_majority" => Ok(Risk::MemoryMajority),
            _ => {
                let detail = format!("allow contains `{word}`");
                Err(Problem::bad_request(
                    detail,
                    "use no_quorum or memory_majority, or omit the parameter",
                ))
            }
        };
        names.filter(|word| !word.is_empty()).map(risk).collect()
    }

    /// Parses the optional parameter `name` as a member id.
    pub(super) fn member(&self, name: &str) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get(name) else { return Ok(None) };
        text.parse().ok().filter(|node| *node > 0).map(Some).ok_or_else(|| {
            let hint = "use a member id, starting from 1";
            Problem::bad_request(format!("{name} is `{text}`"), hint)
        })
    }

    /// Parses `ttl_s`, the lifetime of a join ticket, which defaults to one hour.
    pub(super) fn ttl(&self) -> Result<Duration, Problem> {
        let Some(text) = self.0.get("ttl_s") else { return Ok(DEFAULT_TTL) };
        match text.parse() {
            Ok(seconds @ 1..=TTL_S_MAX) => Ok(Duration::from_secs(seconds)),
            _ => Err(Problem::bad_request(
                format!("ttl_s is `{text}`"),
                format!("use seconds from 1 to {TTL_S_MAX}"),
            )),
        }
    }
}

/// Parses the `at_least` parameter: the log index that a member must have applied before a read.
fn parse_at_least(text: &str) -> Result<Index, Problem> {
    text.parse().map(Index).map_err(|_| {
        let hint = "use the index from the response to a write, or from Holm-Index";
        Problem::bad_request(format!("at_least is `{text}`"), hint)
    })
}

/// Decodes a query string component: `+` becomes a space, and percent escapes must form valid
/// UTF-8.
pub(super) fn decode_component(text: &str) -> Result<String, Problem> {
    let spaced = text.replace('+', " ");
    match percent_decode_str(&spaced).decode_utf8() {
        Ok(decoded) => Ok(decoded.into_owned()),
        Err(_) => {
            let hint = "encode the text as UTF-8, then percent-encode it";
            Err(Problem::bad_request("the query is not UTF-8", hint))
        }
    }
}

/// Returns the name from the request path, after checking that it has 1 to `bytes_max` bytes.
pub(super) fn path_name(path: PathInput, bytes_max: usize) -> Result<String, Problem> {
    let Path(name) = path.map_err(|rejection| {
        let hint = "encode the text as UTF-8, then percent-encode it";
        Problem::bad_request(rejection.body_text(), hint)
    })?;

    if name.is_empty() || name.len() > bytes_max {
        let detail = format!("the name in the path has {} bytes", name.len());
        return Err(Problem::bad_request(detail, format!("use 1 to {bytes_max} bytes")));
    }
    Ok(name)
}

/// Parses a query whose only parameter is `timeout_ms`.
pub(super) fn parse_timeout(query: Option<&str>) -> Result<Option<Duration>, Problem> {
    Query::parse(query, &["timeout_ms"])?.timeout()
}

/// Checks a request to revoke what its path names, and returns its timeout.
pub(super) fn check_revocation(
    query: Option<&str>,
    headers: &CommonHeaders,
    body: BodyInput,
) -> Result<Option<Duration>, Problem> {
    // Revoking is idempotent, so the idempotency key is only validated.
    IdempotencyKey::from_headers(headers)?;
    reject_conditional_headers(headers)?;

    let timeout = parse_timeout(query)?;
    require_empty_body(body)?;
    Ok(timeout)
}

/// Returns the request body, or converts axum's rejection into a 400 response. The limits on time
/// (408), size (413) and memory (503) are enforced before the handler runs, by `body::receive`.
pub(super) fn read_body(body: BodyInput) -> Result<Bytes, Problem> {
    body.map_err(|rejection| Problem::bad_request(rejection.body_text(), "send the whole body"))
}

/// Rejects a non-empty body on a route that takes none. Otherwise a counter amount sent in the body
/// would be silently ignored.
pub(super) fn require_empty_body(body: BodyInput) -> Result<(), Problem> {
    if read_body(body)?.is_empty() {
        return Ok(());
    }

    let hint = "omit the body; pass a counter's amount in the query, as ?add=N";
    Err(Problem::bad_request("this request takes no body", hint))
}
