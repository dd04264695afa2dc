//! Validates a trace in JSON form, so that the viewer can rely on its structure. Errors name the
//! line, the key and the fix.

use super::VERSION;
use ValueType::{Keys, Links, Member, Members, Number, Places, Runs, Text};
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::fmt;

/// A validation error in a JSON trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the problem and its fix.
    pub what: String,
}

impl fmt::Display for TraceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.what)
    }
}

impl std::error::Error for TraceError {}

/// The expected type of a JSON value.
#[derive(Clone, Copy)]
enum ValueType {
    Number,
    Text,
    /// A member that is listed in the trace's header.
    Member,
    Members,
    /// A list of pairs of numbers.
    Runs,
    Links,
    Places,
    /// An object whose values are numbers.
    Keys,
}

/// The schema of a trace: the keys of each kind of line, apart from `t` and `e`.
const KINDS: &[(&str, &[(&str, ValueType)])] = &[
    (
        "holm",
        &[
            ("version", Number),
            ("world", Text),
            ("seed", Number),
            ("members", Places),
            ("links", Links),
            ("faults_end", Number),
        ],
    ),
    (
        "sent",
        &[
            ("id", Number),
            ("kind", Text),
            ("from", Member),
            ("to", Member),
            ("term", Number),
            ("due", Number),
            ("says", Text),
        ],
    ),
    ("delivered", &[("id", Number)]),
    ("lost", &[("id", Number), ("kind", Text), ("from", Member), ("to", Member), ("why", Text)]),
    (
        "member",
        &[
            ("node", Member),
            ("incarnation", Number),
            ("role", Text),
            ("term", Number),
            ("leader", Number),
            ("start", Number),
            ("last", Number),
            ("last_term", Number),
            ("durable", Number),
            ("commit", Number),
            ("applied", Number),
        ],
    ),
    ("log", &[("node", Member), ("terms", Runs)]),
    (
        "configured",
        &[("index", Number), ("voters", Members), ("outgoing", Members), ("learners", Members)],
    ),
    ("down", &[("node", Member), ("why", Text)]),
    ("begin", &[("n", Number), ("what", Text), ("with", Keys)]),
    ("end", &[("n", Number), ("what", Text)]),
    ("note", &[("says", Text)]),
    ("said", &[("node", Number), ("says", Text)]),
    (
        "asks",
        &[
            ("op", Number),
            ("client", Number),
            ("what", Text),
            ("key", Number),
            ("value", Number),
            ("at", Member),
            ("again", Number),
        ],
    ),
    ("answered", &[("op", Number), ("client", Number), ("value", Number)]),
    ("phase", &[("phase", Text)]),
    ("violation", &[("checker", Text), ("says", Text)]),
];

/// The keys that a line may lack, each after its kind.
const OPTIONAL_KEYS: [(&str, &str, ValueType); 11] = [
    ("holm", "holm", Text),
    ("holm", "commit", Text),
    ("holm", "mutation", Text),
    ("holm", "program", Text),
    ("sent", "via", Members),
    ("member", "vote", Number),
    ("member", "voters", Members),
    ("member", "outgoing", Members),
    ("member", "learners", Members),
    ("begin", "step", Text),
    ("end", "step", Text),
];

/// Checks that a text is a complete trace of the current version, as written by
/// [`Trace::json`](super::Trace::json).
///
/// # Errors
/// The error names the first invalid line, the key and the fix.
pub fn check(text: &str) -> Result<(), TraceError> {
    let mut validator = Validator { members: BTreeSet::new(), t: 0, has_violation: false };
    let mut count = 0;
    for (line, text) in (1..).zip(text.lines()) {
        validator.check_line(line, text).map_err(|what| TraceError { line, what })?;
        count = line;
    }

    if count == 0 {
        return Err(TraceError { line: 1, what: MISSING_HEADER.to_owned() });
    }
    Ok(())
}

const MISSING_HEADER: &str =
    "a trace begins with a line of kind `holm`; pass the output of `holm-sim trace --form json`";

struct Validator {
    members: BTreeSet<u64>,
    t: u64,
    has_violation: bool,
}

impl Validator {
    /// Validates one line of the trace against the schema and against the preceding lines.
    fn check_line(&mut self, line: usize, text: &str) -> Result<(), String> {
        let value: Value = serde_json::from_str(text).map_err(|error| {
            let column = error.column();
            let invalid_json =
                format!("invalid JSON from column {column} on; is the file truncated?");
            if line == 1 { MISSING_HEADER.to_owned() } else { invalid_json }
        })?;
        let object = value.as_object().ok_or("not a JSON object; write one object per line")?;

        // The key `e` holds the kind of event, and `t` the time. The kind `holm` is the header,
        // which must be the first line and no other.
        let kind = object.get("e").and_then(Value::as_str).unwrap_or_default();
        if (kind == "holm") != (line == 1) {
            let duplicate_header = "a second line of kind `holm`; pass one trace at a time";
            return Err(if line == 1 { MISSING_HEADER } else { duplicate_header }.to_owned());
        }
        let Some((_, keys)) = KINDS.iter().find(|(known, _)| *known == kind) else {
            let kinds: Vec<&str> = KINDS.iter().map(|(known, _)| *known).collect();
            return Err(format!("`e` is `{kind}`; expected one of {}", kinds.join(", ")));
        };

        if line == 1 {
            self.check_header(object)?;
        }
        self.check_time(object)?;

        let mut keys = keys.to_vec();
        for (owner, key, value_type) in OPTIONAL_KEYS {
            if owner == kind && object.contains_key(key) {
                keys.push((key, value_type));
            }
        }
        for (key, value_type) in &keys {
            self.check_key(object, key, *value_type)?;
        }

        let is_known =
            |key: &str| ["t", "e"].contains(&key) || keys.iter().any(|(own, _)| *own == key);
        if let Some(key) = object.keys().find(|key| !is_known(key)) {
            return Err(format!("`{kind}` has no key `{key}`; remove it"));
        }

        if self.has_violation {
            return Err("a line follows the violation, which must be last; remove it".to_owned());
        }
        self.has_violation = kind == "violation";
        Ok(())
    }

    /// Checks the format version in the header line, and records the members that the header lists.
    fn check_header(&mut self, object: &Map<String, Value>) -> Result<(), String> {
        let version = object.get("version").and_then(Value::as_u64).unwrap_or_default();
        if version != u64::from(VERSION) {
            return Err(format!(
                "`version` is {version}, and this build shows {VERSION}; write the trace again \
                 with this build, from its seed or schedule"
            ));
        }

        let places = object.get("members").and_then(Value::as_array);
        let node = |place: &Value| place.get("node").and_then(Value::as_u64);
        self.members = places.into_iter().flatten().filter_map(node).collect();
        Ok(())
    }

    /// Checks that a line has a time `t` that is not before that of the previous line.
    fn check_time(&mut self, object: &Map<String, Value>) -> Result<(), String> {
        let t = object.get("t").and_then(Value::as_u64);
        let t = t.ok_or("`t` is missing; write whole microseconds")?;
        if t < self.t {
            return Err(format!("`t` is {t}, before the line above; write the lines in order"));
        }
        self.t = t;
        Ok(())
    }

    /// Checks that `key` is present in a line, and that its value has the expected type.
    fn check_key(
        &self,
        object: &Map<String, Value>,
        key: &str,
        value_type: ValueType,
    ) -> Result<(), String> {
        let value = object.get(key).ok_or_else(|| format!("`{key}` is missing; add it"))?;

        let is_list_of = |is_valid_item: &dyn Fn(&Value) -> bool| {
            value.as_array().is_some_and(|values| values.iter().all(is_valid_item))
        };
        let is_pair_of = |is_valid_item: &dyn Fn(&Value) -> bool, value: &Value| {
            value.as_array().is_some_and(|pair| pair.len() == 2 && pair.iter().all(is_valid_item))
        };
        let is_place = |value: &Value| value["node"].is_u64() && value["island"].is_u64();

        let (is_valid, expected) = match value_type {
            Number => (value.is_u64(), "a whole number"),
            Text => (value.is_string(), "a string"),
            Member => (self.is_member(value), "one of the first line's members"),
            Members => {
                (is_list_of(&|item| self.is_member(item)), "a list of the first line's members")
            }
            Runs => {
                let are_pairs = is_list_of(&|item| is_pair_of(&Value::is_u64, item));
                (are_pairs, "a list of pairs of whole numbers")
            }
            Links => {
                let are_links = is_list_of(&|item| is_pair_of(&|end| self.is_member(end), item));
                (are_links, "a list of pairs of members")
            }
            Places => (is_list_of(&is_place), "a list with `node` and `island` for each member"),
            Keys => {
                let numbers = |keys: &Map<String, Value>| keys.values().all(Value::is_u64);
                (value.as_object().is_some_and(numbers), "whole numbers by name")
            }
        };
        if is_valid { Ok(()) } else { Err(format!("`{key}` is {value}; write {expected}")) }
    }

    fn is_member(&self, value: &Value) -> bool {
        value.as_u64().is_some_and(|node| self.members.contains(&node))
    }
}
