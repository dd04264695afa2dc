//! The requests and responses of version 1, and the checks of a response.

use super::output::excerpt;
use crate::protocol::Setup;
use crate::trace::State;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

const VERSION: u64 = 1;
/// The most kinds of messages that get a name of their own. A trace needs static names, so each
/// one is leaked.
const KINDS_MAX: usize = 64;
const KIND_BYTES_MAX: usize = 32;
const UNNAMED_KIND: &str = "message";

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum Request<'a> {
    Start(Start<'a>),
    Tick { now_millis: u64 },
    Receive { from: u64, message: &'a Value },
    Propose { command: &'a str },
    Read { number: u64, now_millis: u64 },
    Campaign,
    Compact { snapshot: &'a str },
    Describe,
    Persisted,
    ConnectionOpened { peer: u64 },
    ConnectionClosed { peer: u64 },
}

#[derive(Serialize)]
pub(super) struct Start<'a> {
    version: u64,
    id: u64,
    members: u64,
    seed: u64,
    tick_millis: u64,
    election_ticks: u32,
    election_ticks_max: u32,
    heartbeat_ticks: u32,
    append_entries_max: u64,
    pre_vote: bool,
    check_quorum: bool,
    lease_reads: bool,
    disk: &'a [Value],
}

impl<'a> Request<'a> {
    pub(super) fn start(setup: &Setup, disk: &'a [Value]) -> Self {
        Self::Start(Start {
            version: VERSION,
            id: setup.id,
            members: setup.members,
            // JavaScript would round a number of 64 bits.
            seed: setup.seed & u64::from(u32::MAX),
            tick_millis: setup.tick_millis,
            election_ticks: setup.election_ticks,
            election_ticks_max: setup.election_ticks_max,
            heartbeat_ticks: setup.heartbeat_ticks,
            append_entries_max: setup.append_entries_max,
            pre_vote: setup.pre_vote,
            check_quorum: setup.check_quorum,
            lease_reads: setup.lease_reads,
            disk,
        })
    }

    /// Returns the request as a line, with its line feed.
    pub(super) fn line(&self) -> String {
        serde_json::to_string(self).expect("a request has only string keys") + "\n"
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
pub(super) struct Response {
    /// Naming the deserializer makes the field required. If it were optional, a program that
    /// forgets it would seem to resign.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(super) leading: Option<u64>,
    pub(super) effects: Option<Vec<Effect>>,
    version: Option<u64>,
    pub(super) options: Option<Vec<Extension>>,
    pub(super) accepted: Option<bool>,
    pub(super) state: Option<Description>,
}

/// An optional part of the format, for which a program asks in its response to `start`.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Extension {
    OrderedLinks,
    Persisted,
    Connections,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields, expecting = "an effect")]
pub(super) enum Effect {
    Send { to: u64, message: Value, bytes: Option<u32> },
    Persist { write: Value },
    // The braces make serde refuse unknown fields.
    WaitForDisk {},
    Commit { command: String },
    FinishRead { number: u64 },
    Restore { snapshot: String },
}

/// A member's state for the viewer.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
pub(super) struct Description {
    role: Role,
    term: u64,
    leader: Option<u64>,
    /// The type keeps the last index from overflowing.
    start: Option<u32>,
    log: Option<Vec<u64>>,
    durable: Option<u64>,
    commit: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

impl Response {
    /// Parses the response to `request`, in a cluster of so many members. An error has no control
    /// characters.
    pub(super) fn parse(line: &[u8], request: &Request<'_>, members: u64) -> Result<Self, String> {
        // Serde would also read the fields from an array.
        if !line.trim_ascii_start().starts_with(b"{") {
            return Err("it is not a JSON object; print other output to standard error".to_owned());
        }
        let response: Self =
            serde_json::from_slice(line).map_err(|error| excerpt(error.to_string().as_bytes()))?;

        if matches!(request, Request::Start(_)) && response.version != Some(VERSION) {
            return Err(format!("the response to `start` needs `\"version\":{VERSION}`"));
        }

        for effect in response.effects.iter().flatten() {
            if matches!(request, Request::Describe) {
                return Err("the response to `describe` can't have effects".to_owned());
            }
            if let Effect::Send { to, .. } = effect
                && !(1..=members).contains(to)
            {
                return Err(format!("it sends to {to}, but the members are 1 to {members}"));
            }
        }
        Ok(response)
    }
}

impl Description {
    /// Returns the state in the form of `Protocol::trace_state`.
    pub(super) fn into_trace_state(self) -> (State, Vec<(u64, u64)>) {
        let log = self.log.unwrap_or_default();
        let start = u64::from(self.start.unwrap_or(0));
        let commit = self.commit.unwrap_or(0);
        let state = State {
            role: match self.role {
                Role::Follower => "follower",
                Role::PreCandidate => "pre-candidate",
                Role::Candidate => "candidate",
                Role::Leader => "leader",
            },
            term: self.term,
            leader: self.leader.unwrap_or(0),
            start,
            last: start + log.len() as u64,
            last_term: log.last().copied().unwrap_or(0),
            durable: self.durable.unwrap_or(0),
            commit,
            applied: commit,
            ..State::default()
        };

        let mut terms: Vec<_> = (start + 1..).zip(log).collect();
        terms.dedup_by_key(|(_, term)| *term);
        (state, terms)
    }
}

/// Returns a message's kind, term and content, as `Protocol::trace_message` does.
pub(super) fn describe_message(message: &Value) -> (&'static str, u64, String) {
    let kind = message["kind"].as_str().and_then(intern_kind);
    let term = message["term"].as_u64();

    let content = match (message["text"].as_str(), message.as_object()) {
        (Some(text), _) => text.to_owned(),
        (None, Some(fields)) => {
            let is_shown =
                |key: &str| (key == "kind" && kind.is_some()) || (key == "term" && term.is_some());
            let others = fields.iter().filter(|(key, _)| !is_shown(key));
            others.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
        }
        (None, None) => message.to_string(),
    };
    (kind.unwrap_or(UNNAMED_KIND), term.unwrap_or(0), excerpt(content.as_bytes()))
}

/// Returns a static copy of a kind, unless it is no plain name or there are too many.
fn intern_kind(kind: &str) -> Option<&'static str> {
    static KINDS: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());

    let is_plain = kind.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_plain || !(1..=KIND_BYTES_MAX).contains(&kind.len()) {
        return None;
    }

    let mut kinds = KINDS.lock().unwrap_or_else(PoisonError::into_inner);
    if !kinds.contains(kind) && kinds.len() < KINDS_MAX {
        kinds.insert(kind.to_owned().leak());
    }
    kinds.get(kind).copied()
}
