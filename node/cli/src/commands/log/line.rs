//! The output of `holm inspect log`, as a table or as JSON Lines.

use super::origin::Origin;
use crate::commands::Output;
use crate::commands::courier::pluralize;
use crate::commands::kv::export_file::to_line;
use crate::commands::output::format_age;
use base64::prelude::{BASE64_STANDARD, Engine};
use holm_raft_core::Index;
use holm_runtime::storage::replay::EntrySummary;
use holm_runtime::store::actions::Action;
use holm_server::terminal::escape;
use serde::{Serialize, Serializer};
use serde_json::json;
use std::fmt::Write;

/// The width of the column with the date or the age.
const DATE_WIDTH: usize = 21;
/// The width of the column with the author, unless a name is longer.
const BY_WIDTH: usize = 16;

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
         a date is by the clock of the member after `via`, and ? marks a doubtful one\n\
         {:>width$}  {:DATE_WIDTH$}  {:BY_WIDTH$}  ACTION\n",
        format_age(span_ms),
        "INDEX",
        "DATE (UTC)",
        "BY"
    )
}

/// One action of an entry.
#[derive(Serialize)]
pub(super) struct Line<'a> {
    index: u64,
    /// The log time from this entry to the newest one.
    age_ms: u64,
    #[serde(flatten)]
    origin: Option<Origin<'a>>,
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
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    created: bool,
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
        origin: Option<Origin<'a>>,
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
            origin,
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
            created: action.creates_key,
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
        let date = self.date_cell();
        let by = self.by_cell();
        let action = self.action.replace('_', " ");
        write!(text, "{:>width$}  {date:DATE_WIDTH$}  {by:BY_WIDTH$}  {action}", self.index)
            .expect("text can grow");

        if let Some(name) = self.key.or(self.prefix) {
            *text += " ";
            *text += &quote(name);
        }

        let details = self.details();
        if !details.is_empty() {
            *text += &format!(" ({})", details.join(", "));
        }

        match self.value.map(|value| (value, std::str::from_utf8(value))) {
            Some((_, Ok(value))) => *text += &format!(" = {}", quote(value)),
            Some((value, Err(_))) => {
                *text += &format!(" = base64 {}", BASE64_STANDARD.encode(value))
            }
            None => {}
        }
        *text += "\n";
    }

    /// Log time runs no faster than real time, so an age is only a lower bound.
    fn date_cell(&self) -> String {
        match self.origin {
            None => format!("at least {} old", format_age(self.age_ms)),
            Some(Origin { date: None, .. }) => "unknown".to_owned(),
            Some(Origin { date: Some(date), doubtful_date, .. }) => {
                let date = date.to_string().replace('T', " ");
                date.replace('Z', if doubtful_date { "?" } else { "" })
            }
        }
    }

    fn by_cell(&self) -> String {
        match self.origin {
            None => "-".to_owned(),
            Some(Origin { author: None, via, .. }) => format!("via {via}"),
            Some(Origin { author: Some(author), via, .. }) => {
                format!("{} via {via}", quote(author))
            }
        }
    }

    fn details(&self) -> Vec<String> {
        let noun = if self.action == "delete_prefix" { "key" } else { "counter" };
        let details = [
            self.detail.map(str::to_owned),
            self.by.map(|by| format!("{by:+}")),
            self.deleted.map(|count| pluralize(count, noun)),
            self.deleted_in_all.map(|count| format!("{} in all prefixes", pluralize(count, noun))),
            self.commands.map(|count| pluralize(count, "command")),
            self.bytes.map(|count| pluralize(count, "byte")),
            self.ttl_ms.map(|ttl_ms| format!("TTL {}", format_age(ttl_ms))),
            self.keeps_ttl.then(|| "keeps TTL".to_owned()),
            self.created.then(|| "new key".to_owned()),
            self.no_effect.map(|reason| format!("no effect: {reason}")),
        ];
        details.into_iter().flatten().collect()
    }
}

fn as_base64<S: Serializer>(value: &Option<&[u8]>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(value.unwrap_or_default()))
}

fn index_width(last: Index) -> usize {
    "INDEX".len().max(last.0.checked_ilog10().unwrap_or(0) as usize + 1)
}

/// Escapes a user's text, and quotes it unless it is one plain word, so that it can't pass for a
/// part of the listing.
pub(super) fn quote(text: &str) -> String {
    let is_special = |character: char| character.is_whitespace() || "\"\\(=".contains(character);
    let escaped = escape(text);
    if !text.is_empty() && !text.contains(is_special) && escaped == text {
        return text.to_owned();
    }
    format!("\"{}\"", escape(&text.replace('\\', "\\\\").replace('"', "\\\"")))
}
