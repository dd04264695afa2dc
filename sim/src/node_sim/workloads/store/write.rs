//! [`Write`], any command that changes the built-in store, and [`Response`], the reply to one. Both
//! can be displayed in a violation's message.

use holm_runtime::store::{
    Change, Changed, Command, Renewal, RenewalReply, Reply, Transaction, TransactionReply,
};
use serde::Serialize;
use std::fmt;

// The first byte of an encoded command that is no `Command`.
const CHANGE: u8 = 3;
const UPGRADE: u8 = 5;
const EDIT: u8 = 6;

// The second byte of an edit.
const TRANSACTION: u8 = 0;
const RENEWAL: u8 = 1;
const DELETE_COUNTER: u8 = 2;
const DELETE_COUNTERS: u8 = 3;

/// The longest key that a violation shows in full.
const SHOWN_KEY_BYTES_MAX: usize = 40;
/// The number of bytes that are shown at each end of a longer key.
const SHOWN_END_BYTES: usize = 8;

/// A command of the store. A `Change` counts as a transaction.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub(super) enum Write {
    Command(Command),
    Transaction(Transaction),
    Renewal(Renewal),
    DeleteCounter(String),
    DeleteCounters(String),
}

/// The reply to a [`Write`].
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Response {
    Sum(i64),
    Overflow(i64),
    Written(u64),
    Deleted(u64),
    Renewed(u64),
    CountersDeleted(u64),
    Applied {
        revision: u64,
        deleted: u64,
    },
    /// The current revision of the only key.
    Conflict(u64),
    /// The current revision of each key that did not match.
    Conflicts(Vec<(String, u64)>),
    Missing,
    Permanent,
}

impl Write {
    /// Decodes a command in the log. Returns `None` if the entry writes nothing. The model has its
    /// own decoder, because it could not find a bug in one that it shares with the store.
    pub(super) fn decode(encoded: &[u8]) -> postcard::Result<Option<Self>> {
        use postcard::from_bytes;
        Ok(Some(match encoded {
            [] => return Ok(None),
            [UPGRADE, _, command @ ..] => return Self::decode(command),
            [CHANGE, change @ ..] => Self::Transaction(from_bytes::<Change>(change)?.into()),
            [EDIT, TRANSACTION, transaction @ ..] => Self::Transaction(from_bytes(transaction)?),
            [EDIT, RENEWAL, renewal @ ..] => Self::Renewal(from_bytes(renewal)?),
            [EDIT, DELETE_COUNTER, name @ ..] => Self::DeleteCounter(from_bytes(name)?),
            [EDIT, DELETE_COUNTERS, prefix @ ..] => Self::DeleteCounters(from_bytes(prefix)?),
            command => Self::Command(from_bytes(command)?),
        }))
    }
}

impl From<Reply> for Response {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Added { value } => Self::Sum(value),
            Reply::Overflow { value } => Self::Overflow(value),
            Reply::Put { revision } => Self::Written(revision),
            Reply::Conflict { revision } => Self::Conflict(revision),
            Reply::Deleted { revision } => Self::Deleted(revision),
            Reply::Missing => Self::Missing,
        }
    }
}

impl From<TransactionReply> for Response {
    fn from(TransactionReply { changed, deleted, .. }: TransactionReply) -> Self {
        match changed {
            Changed::Applied { revision } => Self::Applied { revision, deleted },
            Changed::Conflict { revisions } => Self::Conflicts(revisions.into_iter().collect()),
        }
    }
}

impl From<Changed> for Response {
    fn from(changed: Changed) -> Self {
        TransactionReply::from(changed).into()
    }
}

impl From<RenewalReply> for Response {
    fn from(reply: RenewalReply) -> Self {
        match reply {
            RenewalReply::Renewed { revision } => Self::Renewed(revision),
            RenewalReply::Conflict { revision } => Self::Conflict(revision),
            RenewalReply::Missing => Self::Missing,
            RenewalReply::Permanent => Self::Permanent,
            _ => unreachable!("the model knows every reply"),
        }
    }
}

/// Displays a key in quotes, with escapes, and without the middle of a long key.
#[derive(PartialEq, Eq)]
pub(super) struct Quoted<'a>(pub(super) &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.0;
        if key.len() > SHOWN_KEY_BYTES_MAX && key.is_ascii() {
            let start = key[..SHOWN_END_BYTES].escape_default();
            let end = key[key.len() - SHOWN_END_BYTES..].escape_default();
            return write!(f, "`{start}…{end}` ({} bytes)", key.len());
        }
        write!(f, "`{}`", key.escape_default())
    }
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (action, expect) = match self {
            Self::Command(Command::Add { name, by }) => {
                (format!("add {by} to {}", Quoted(name)), None)
            }
            Self::Command(Command::Put { key, expect, .. }) => {
                (format!("put {}", Quoted(key)), *expect)
            }
            Self::Command(Command::Delete { key, expect }) => {
                (format!("delete {}", Quoted(key)), *expect)
            }
            Self::Renewal(Renewal { key, ttl_ms, expect, .. }) => {
                (format!("renew {} for {ttl_ms} ms", Quoted(key)), *expect)
            }
            Self::DeleteCounter(name) => (format!("delete counter {}", Quoted(name)), None),
            Self::DeleteCounters(prefix) => (format!("delete counters {}…", Quoted(prefix)), None),
            Self::Transaction(transaction) => (describe_transaction(transaction), None),
        };

        write!(f, "\"{action}")?;
        if let Some(revision) = expect {
            write!(f, " if at revision {revision}")?;
        }
        write!(f, "\"")
    }
}

fn describe_transaction(transaction: &Transaction) -> String {
    let Transaction { change, delete_prefixes, keep_ttl, .. } = transaction;
    let conditions =
        change.expect.iter().map(|(key, at)| format!("expect {} at {at}", Quoted(key)));
    let puts = change.put.iter().map(|(key, put)| {
        let ttl = put.ttl_ms.map(|ttl_ms| format!(" for {ttl_ms} ms")).unwrap_or_default();
        let kept = if keep_ttl.contains(key) { " keeping its TTL" } else { "" };
        format!("put {}{ttl}{kept}", Quoted(key))
    });
    let deletions = change.delete.iter().map(|key| format!("delete {}", Quoted(key)));
    let prefixes = delete_prefixes.iter().map(|prefix| format!("delete prefix {}", Quoted(prefix)));

    let steps: Vec<String> = conditions.chain(puts).chain(deletions).chain(prefixes).collect();
    format!("transaction: {}", steps.join(", "))
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sum(value) => write!(f, "the sum is {value}"),
            Self::Overflow(value) => write!(f, "{value} would overflow"),
            Self::Written(revision) => write!(f, "written at revision {revision}"),
            Self::Deleted(revision) => write!(f, "deleted at revision {revision}"),
            Self::Renewed(revision) => write!(f, "renewed, with revision {revision}"),
            Self::Applied { revision, deleted } => {
                write!(f, "applied at revision {revision}, {deleted} keys deleted by prefix")
            }
            Self::Conflict(revision) => write!(f, "conflict with revision {revision}"),
            Self::Conflicts(revisions) => {
                write!(f, "conflict")?;
                for (key, revision) in revisions {
                    write!(f, ", {} is at {revision}", Quoted(key))?;
                }
                Ok(())
            }
            Self::CountersDeleted(count) => write!(f, "{count} counters deleted"),
            Self::Missing => write!(f, "the key is missing"),
            Self::Permanent => write!(f, "the key has no TTL"),
        }
    }
}
