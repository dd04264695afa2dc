//! Checks a request's input before it gets to the node: the name in the path, the query and the
//! body.

use super::body::BodyError;
use super::since::Since;
use super::{KEY_BYTES_MAX, TIMEOUT_MS_MAX, VALUE_BYTES_MAX};
use crate::rendezvous::Fence;
use crate::web::answer::Problem;
use axum::body::Bytes;
use axum::extract::Path;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::http::StatusCode;
use holm_raft_core::Index;
use holm_runtime::cluster::members::Risk;
use holm_runtime::node::reading::{Consistency, ReadOptions};
use holm_runtime::state::store::page::Wanted;
use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest `ttl_s`: 400 days.
const TTL_S_MAX: u64 = 400 * 24 * 3600;
/// The longest `ttl_ms`, which is as long.
pub(super) const TTL_MS_MAX: u64 = TTL_S_MAX * 1000;

/// The name in a request's path, or why axum could not read it.
pub(super) type PathInput = Result<Path<String>, PathRejection>;
/// A request's body, or why axum could not read it.
pub(super) type BodyInput = Result<Bytes, BytesRejection>;

/// The query's parameters: only those that the route knows, each at most once.
pub(super) struct Query(BTreeMap<String, String>);

impl Query {
    pub(super) fn parse(raw: Option<&str>, known: &[&str]) -> Result<Self, Problem> {
        let mut found = BTreeMap::new();
        for pair in raw.unwrap_or("").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (name, value) = (decoded(name)?, decoded(value)?);
            if !known.contains(&name.as_str()) {
                let mend = format!("this route accepts {}", known.join(", "));
                return Err(Problem::bad_request(format!("unknown parameter `{name}`"), mend));
            }
            if found.insert(name, value).is_some() {
                let detail = "a parameter is given twice";
                return Err(Problem::bad_request(detail, "give each parameter once"));
            }
        }
        Ok(Self(found))
    }

    /// The parameters that tell one request from another: all but `timeout_ms`.
    pub(super) fn identity(&self) -> String {
        let identity = self.0.iter().filter(|(name, _)| *name != "timeout_ms");
        identity.map(|(name, value)| format!("{name}={value}\n")).collect()
    }

    /// `timeout_ms`, if it is given.
    pub(super) fn timeout(&self) -> Result<Option<Duration>, Problem> {
        let Some(text) = self.0.get("timeout_ms") else { return Ok(None) };
        match text.parse() {
            Ok(millis @ 1..=TIMEOUT_MS_MAX) => Ok(Some(Duration::from_millis(millis))),
            _ => Err(Problem::bad_request(
                format!("timeout_ms is `{text}`"),
                format!("give milliseconds from 1 to {TIMEOUT_MS_MAX}"),
            )),
        }
    }

    /// The parameters of reads.
    pub(super) const OF_READS: [&str; 3] = ["consistency", "at_least", "timeout_ms"];

    /// `consistency` (default: linearizable) or `at_least`, and `timeout_ms`.
    pub(super) fn read_options(&self) -> Result<ReadOptions, Problem> {
        let asked = self.0.get("consistency").map(String::as_str);
        let consistency = match (asked, self.0.get("at_least")) {
            (None | Some("local"), Some(text)) => Consistency::From(index(text)?),
            (Some(text), Some(_)) => {
                let detail = format!("at_least is given together with consistency={text}");
                let mend = "give at_least alone: it always reads this member's own state";
                return Err(Problem::bad_request(detail, mend));
            }
            (None | Some("linearizable"), None) => Consistency::Linearizable,
            (Some("lease"), None) => Consistency::Lease,
            (Some("local"), None) => Consistency::Local,
            (Some(text), None) => {
                let mend = "give linearizable, lease or local";
                return Err(Problem::bad_request(format!("consistency is `{text}`"), mend));
            }
        };
        Ok(ReadOptions { consistency, timeout: self.timeout()? })
    }

    /// `add` (default: 1).
    pub(super) fn add(&self) -> Result<i64, Problem> {
        let Some(text) = self.0.get("add") else { return Ok(1) };
        text.parse().map_err(|_| {
            let mend = format!("give a whole number from {} to {}", i64::MIN, i64::MAX);
            Problem::bad_request(format!("add is `{text}`"), mend)
        })
    }

    /// `claim` and `token`, if they are given.
    pub(super) fn fence(&self) -> Result<Option<Fence>, Problem> {
        match (self.0.get("claim"), self.token()?) {
            (Some(key), Some(token)) => Ok(Some(Fence { key: Bytes::from(key.clone()), token })),
            (None, None) => Ok(None),
            _ => {
                let detail = "claim and token belong together, and one of them is missing";
                Err(Problem::bad_request(detail, "give claim and token, or neither"))
            }
        }
    }

    /// `token`, a claim's, if it is given.
    pub(super) fn token(&self) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get("token") else { return Ok(None) };
        text.parse().map(Some).map_err(|_| {
            let mend = "give the token that PUT /v1/claims/KEY has answered";
            Problem::bad_request(format!("token is `{text}`"), mend)
        })
    }

    /// `of`, a courier's name, if it is given.
    pub(super) fn of(&self) -> Option<String> {
        self.0.get("of").cloned()
    }

    /// A parameter that is `true` or `false` (default).
    pub(super) fn flag(&self, name: &str) -> Result<bool, Problem> {
        let Some(text) = self.0.get(name) else { return Ok(false) };
        let wrong = |_| Problem::bad_request(format!("{name} is `{text}`"), "give true or false");
        text.parse().map_err(wrong)
    }

    /// `island`, if it is given.
    pub(super) fn island(&self) -> Option<&str> {
        self.0.get("island").map(String::as_str)
    }

    /// `time_ms`, if it is given.
    pub(super) fn time_ms(&self) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get("time_ms") else { return Ok(None) };
        text.parse().map(Some).map_err(|_| {
            let mend = "give milliseconds from 100 to 86400000";
            Problem::bad_request(format!("time_ms is `{text}`"), mend)
        })
    }

    /// `expect`, a revision, if it is given.
    pub(super) fn expect(&self) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get("expect") else { return Ok(None) };
        text.parse().map(Some).map_err(|_| {
            let mend = "give a revision from Holm-Revision, or 0 for a key that does not exist";
            Problem::bad_request(format!("expect is `{text}`"), mend)
        })
    }
}

impl Query {
    /// `prefix` (default: all keys) or `key`.
    pub(super) fn wanted(&self) -> Result<Wanted, Problem> {
        match (self.0.get("key"), self.prefix()?) {
            (None, prefix) => Ok(Wanted::Prefix(prefix.to_owned())),
            (Some(key), "") if (1..=KEY_BYTES_MAX).contains(&key.len()) => {
                Ok(Wanted::Key(key.clone()))
            }
            (Some(key), "") => {
                let detail = format!("key has {} bytes", key.len());
                Err(Problem::bad_request(detail, format!("use 1 to {KEY_BYTES_MAX} bytes")))
            }
            _ => {
                let mend = "give key for one key, or prefix for all that begin with it";
                Err(Problem::bad_request("both key and prefix are given", mend))
            }
        }
    }

    /// `prefix`, empty if it is not given.
    pub(super) fn prefix(&self) -> Result<&str, Problem> {
        let prefix = self.0.get("prefix").map_or("", String::as_str);
        if prefix.len() > KEY_BYTES_MAX {
            let detail = format!("prefix has {} bytes", prefix.len());
            return Err(Problem::bad_request(detail, format!("use at most {KEY_BYTES_MAX} bytes")));
        }
        Ok(prefix)
    }

    /// `after`, a counter's name, if it is given.
    pub(super) fn after(&self) -> Option<&str> {
        self.0.get("after").map(String::as_str)
    }

    /// `since`, if it is given.
    pub(super) fn since(&self) -> Result<Option<Since>, Problem> {
        let Some(text) = self.0.get("since") else { return Ok(None) };
        Since::parse(text).map(Some).ok_or_else(|| {
            let mend = "give `since` from the last answer, or leave it out to begin anew";
            Problem::bad_request(format!("since is `{text}`"), mend)
        })
    }

    /// `ttl_ms`, if it is given.
    pub(super) fn ttl_ms(&self) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get("ttl_ms") else { return Ok(None) };
        match text.parse() {
            Ok(millis @ 1..=TTL_MS_MAX) => Ok(Some(millis)),
            _ => Err(Problem::bad_request(
                format!("ttl_ms is `{text}`"),
                format!("give milliseconds from 1 to {TTL_MS_MAX}"),
            )),
        }
    }

    /// `expect`, the index at which the members were set, if it is given.
    pub(super) fn expected_index(&self) -> Result<Option<Index>, Problem> {
        let Some(text) = self.0.get("expect") else { return Ok(None) };
        text.parse().map(|index| Some(Index(index))).map_err(|_| {
            let mend = "give the index from GET /v1/members";
            Problem::bad_request(format!("expect is `{text}`"), mend)
        })
    }

    /// `allow`: the risks to take.
    pub(super) fn allowed(&self) -> Result<Vec<Risk>, Problem> {
        let words = self.0.get("allow").map_or("", String::as_str).split(',');
        let risk = |word: &str| match word {
            "no_quorum" => Ok(Risk::NoQuorum),
            "memory_majority" => Ok(Risk::MemoryMajority),
            _ => {
                let detail = format!("allow has `{word}`");
                Err(Problem::bad_request(
                    detail,
                    "give no_quorum or memory_majority, or leave it out",
                ))
            }
        };
        words.filter(|word| !word.is_empty()).map(risk).collect()
    }

    /// A member's number, if it is given.
    pub(super) fn member(&self, name: &str) -> Result<Option<u64>, Problem> {
        let Some(text) = self.0.get(name) else { return Ok(None) };
        text.parse().ok().filter(|node| *node > 0).map(Some).ok_or_else(|| {
            let mend = "give a member's number, from 1";
            Problem::bad_request(format!("{name} is `{text}`"), mend)
        })
    }

    /// `ttl_s`, how long a ticket is valid (default: an hour).
    pub(super) fn ttl(&self) -> Result<Duration, Problem> {
        let Some(text) = self.0.get("ttl_s") else { return Ok(Duration::from_secs(3600)) };
        match text.parse() {
            Ok(seconds @ 1..=TTL_S_MAX) => Ok(Duration::from_secs(seconds)),
            _ => Err(Problem::bad_request(
                format!("ttl_s is `{text}`"),
                format!("give seconds from 1 to {TTL_S_MAX}"),
            )),
        }
    }
}

fn index(text: &str) -> Result<Index, Problem> {
    text.parse().map(Index).map_err(|_| {
        let mend = "give an index from the answer to a write, or from Holm-Index";
        Problem::bad_request(format!("at_least is `{text}`"), mend)
    })
}

fn decoded(text: &str) -> Result<String, Problem> {
    let spaced = text.replace('+', " ");
    match percent_decode_str(&spaced).decode_utf8() {
        Ok(decoded) => Ok(decoded.into_owned()),
        Err(_) => {
            let mend = "encode the text as UTF-8, then percent-encode it";
            Err(Problem::bad_request("the query is not UTF-8", mend))
        }
    }
}

/// The name in the path, of 1 to `bytes_max` bytes.
pub(super) fn name(path: PathInput, bytes_max: usize) -> Result<String, Problem> {
    let Path(name) = path.map_err(|rejection| {
        let mend = "encode the text as UTF-8, then percent-encode it";
        Problem::bad_request(rejection.body_text(), mend)
    })?;
    if name.is_empty() || name.len() > bytes_max {
        let detail = format!("the name in the path has {} bytes", name.len());
        return Err(Problem::bad_request(detail, format!("use 1 to {bytes_max} bytes")));
    }
    Ok(name)
}

/// The body.
pub(super) fn value(body: BodyInput) -> Result<Bytes, Problem> {
    body.map_err(|rejection| match (BodyError::of(&rejection), rejection.status()) {
        (Some(late @ BodyError::Late), _) => {
            let mend = "send the body without a pause, or raise http_body_timeout_ms";
            Problem::new(StatusCode::REQUEST_TIMEOUT, "too slow", late.to_string(), mend)
                .of_limit("http_body_timeout_ms")
        }
        (Some(full @ BodyError::NoRoom), _) => {
            let mend = "try again later; nothing was changed";
            Problem::unavailable(full.to_string(), mend).of_limit("http_bodies_bytes_max")
        }
        (None, StatusCode::PAYLOAD_TOO_LARGE) => Problem::too_large(
            format!("the body is over http_body_bytes_max = {VALUE_BYTES_MAX} bytes"),
            "send less, or split it into several keys",
        )
        .of_limit("http_body_bytes_max"),
        (None, _) => Problem::bad_request(rejection.body_text(), "send the whole body"),
    })
}

/// Refuses a body where none belongs. Otherwise an amount in it would be ignored silently.
pub(super) fn no_body(body: BodyInput) -> Result<(), Problem> {
    if value(body)?.is_empty() {
        return Ok(());
    }
    let mend = "leave the body out; what to add goes into the query, as ?add=N";
    Err(Problem::bad_request("this request takes no body", mend))
}
