//! The output of `holm inspect log`, as a table or as JSON Lines.

use crate::commands::Output;
use crate::commands::courier::pluralize;
use crate::commands::kv::export_file::to_line;
use base64ct::{Base64, Encoding};
use holm_raft_core::Index;
use holm_runtime::storage::replay::EntrySummary;
use holm_runtime::store::actions::Action;
use holm_server::terminal::escape;
use serde::{Serialize, Serializer};
use serde_json::json;
use std::fmt::Write;

/// The width of the column with the age.
const AGE_WIDTH: usize = 8;

/// Returns the first line, which says how far back the log reaches, and a table's legend.
pub(super) fn header(output: Output, node: u64, first: Index, last: Index, span_ms: u64) -> String {
    if output == Output::Json {
        return to_line(
            &json!({ "member": node, "first": first.0, "last": last.0, "span_ms": span_ms }),
        );
    }

    let width = index_width(last);
    format!(
        "member {node} retains the states from index {first} to {last}, which span {} of log time\n\
         ages count back from entry {last}, not from now\n\
         {:>width$}  {:>AGE_WIDTH$}  ACTION\n",
        format_time(span_ms),
        "INDEX",
        "AGE"
    )
}

/// One action of an entry.
#[derive(Serialize)]
pub(super) struct Line<'a> {
    index: u64,
    /// The log time from this entry to the newest one.
    age_ms: u64,
    action: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted_in_all: Option<u64>,
    /// The number of commands in an application's batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    commands: Option<u64>,
    /// The size of a value, or of an application's commands.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keeps_ttl: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    no_effect: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "as_base64")]
    value: Option<&'a [u8]>,
}

impl<'a> Line<'a> {
    /// Describes an action of the entry at `index`, without its value.
    pub(super) fn new(
        index: Index,
        age_ms: u64,
        entry: &'a EntrySummary,
        action: &'a Action,
    ) -> Self {
        let is_opaque = action.kind == entry.kind && !entry.commands.is_empty();
        let command_bytes = || entry.commands.iter().map(|command| command.len()).sum();
        let bytes = action.value.as_ref().map(|value| value.len());
        let count = entry.commands.len() as u64;

        Self {
            index: index.0,
            age_ms,
            action: action.kind,
            key: action.key.as_deref(),
            prefix: action.prefix.as_deref(),
            detail: entry.detail.as_deref().filter(|_| action.kind == entry.kind),
            by: action.by,
            deleted: action.deleted,
            deleted_in_all: action.deleted_in_all,
            commands: (is_opaque && count > 1).then_some(count),
            bytes: bytes.or_else(|| is_opaque.then(command_bytes)).map(|bytes| bytes as u64),
            ttl_ms: action.ttl_ms,
            keeps_ttl: action.keeps_ttl,
            no_effect: action.no_effect,
            value: None,
        }
    }

    pub(super) const fn set_value(&mut self, value: Option<&'a [u8]>) {
        self.value = value;
    }

    /// Appends the line to `text`. `last` is the highest index of the listing.
    pub(super) fn append_to(&self, text: &mut String, output: Output, last: Index) {
        if output == Output::Json {
            return text.push_str(&to_line(self));
        }

        let width = index_width(last);
        let age = format_time(self.age_ms);
        let action = self.action.replace('_', " ");
        write!(text, "{:>width$}  {age:>AGE_WIDTH$}  {action}", self.index).expect("text can grow");

        if let Some(name) = self.key.or(self.prefix) {
            *text += " ";
            *text += &quote(name);
        }

        let notes = self.notes();
        if !notes.is_empty() {
            *text += &format!(" ({})", notes.join(", "));
        }

        match self.value.map(|value| (value, std::str::from_utf8(value))) {
            Some((_, Ok(value))) => *text += &format!(" = {}", quote(value)),
            Some((value, Err(_))) => {
                *text += &format!(" = base64 {}", Base64::encode_string(value))
            }
            None => {}
        }
        *text += "\n";
    }

    fn notes(&self) -> Vec<String> {
        let noun = if self.action == "delete_prefix" { "key" } else { "counter" };
        let notes = [
            self.detail.map(str::to_owned),
            self.by.map(|by| format!("{by:+}")),
            self.deleted.map(|count| pluralize(count, noun)),
            self.deleted_in_all.map(|count| format!("{} in all prefixes", pluralize(count, noun))),
            self.commands.map(|count| pluralize(count, "command")),
            self.bytes.map(|count| pluralize(count, "byte")),
            self.ttl_ms.map(|ttl_ms| format!("TTL {}", format_time(ttl_ms))),
            self.keeps_ttl.then(|| "keeps TTL".to_owned()),
            self.no_effect.map(|reason| format!("no effect: {reason}")),
        ];
        notes.into_iter().flatten().collect()
    }
}

fn as_base64<S: Serializer>(value: &Option<&[u8]>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&Base64::encode_string(value.unwrap_or_default()))
}

fn index_width(last: Index) -> usize {
    "INDEX".len().max(last.0.checked_ilog10().unwrap_or(0) as usize + 1)
}

/// Escapes a user's text, and quotes it unless it is one plain word, so that it can't pass for a
/// part of the listing.
fn quote(text: &str) -> String {
    let is_special = |character: char| character.is_whitespace() || "\"\\(=".contains(character);
    let escaped = escape(text);
    if !text.is_empty() && !text.contains(is_special) && escaped == text {
        return text.to_owned();
    }
    format!("\"{}\"", escape(&text.replace('\\', "\\\\").replace('"', "\\\"")))
}

/// Formats a time in its two largest units, such as `3h 20m`.
fn format_time(millis: u64) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;

    match millis / 1_000 {
        0 => format!("{millis}ms"),
        seconds @ ..MINUTE => format!("{seconds}s"),
        seconds @ ..HOUR => format!("{}m {}s", seconds / MINUTE, seconds % MINUTE),
        seconds @ ..DAY => format!("{}h {}m", seconds / HOUR, seconds % HOUR / MINUTE),
        seconds => format!("{}d {}h", seconds / DAY, seconds % DAY / HOUR),
    }
}
