//! Describes the commands in a store's log as [`Action`]s, for `holm inspect log`.

use super::edit::EditKind;
use super::entry::{Entry, Kind};
use super::{
    Change, Changed, Command, Put, Renewal, RenewalReply, Reply, Store, Transaction,
    TransactionReply,
};
use bytes::Bytes;
use holm_state::collections::table::TableView;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// One part of a command, such as the write of one key.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Action {
    /// A fixed name, such as `delete_prefix`.
    pub kind: &'static str,
    /// The name of the key or counter.
    pub key: Option<String>,
    pub prefix: Option<String>,
    pub value: Option<Bytes>,
    pub ttl_ms: Option<u64>,
    /// Whether a write leaves an existing expiry time as it is.
    pub keeps_ttl: bool,
    /// Whether a write has found no key of its name.
    pub creates_key: bool,
    /// The amount that is added to a counter.
    pub by: Option<i64>,
    /// The number of keys or counters that were deleted by prefix.
    pub deleted: Option<u64>,
    /// The same for a transaction with several prefixes, whose reply has only their sum.
    pub deleted_in_all: Option<u64>,
    /// A fixed name for the reason why the command has changed nothing.
    pub no_effect: Option<&'static str>,
}

impl Action {
    fn on_key(kind: &'static str, key: impl Into<String>) -> Self {
        Self { kind, key: Some(key.into()), ..Self::default() }
    }

    fn on_prefix(kind: &'static str, prefix: impl Into<String>, deleted: Option<u64>) -> Self {
        Self { kind, prefix: Some(prefix.into()), deleted, ..Self::default() }
    }

    /// Describes an encoded command with its encoded `reply`, which is empty if it has none.
    /// Returns nothing for a command that can't be decoded.
    pub fn of(command: &[u8], reply: &[u8]) -> Vec<Self> {
        let plain = |kind| Some(vec![Self { kind, ..Self::default() }]);
        let actions = match Entry::decode(command).kind {
            Kind::Plain(command) => {
                decode(command).map(|command| vec![Self::of_command(command, decode(reply))])
            }
            Kind::Change(change) => decode::<Change>(change).map(|change| {
                Self::of_transaction(change.into(), decode::<Changed>(reply).map(Into::into))
            }),
            Kind::Courier(_) => plain(COURIER),
            Kind::Edit(kind, fields) => Self::of_edit(kind, fields, reply),
            Kind::UpgradeOnly => plain("upgrade_store"),
            Kind::Unknown | Kind::UnknownEdit(_) => None,
        };
        actions.unwrap_or_default()
    }

    fn of_command(command: Command, reply: Option<Reply>) -> Self {
        let no_effect = match reply {
            Some(Reply::Conflict { .. }) => Some("conflict"),
            Some(Reply::Missing) => Some("missing"),
            Some(Reply::Overflow { .. }) => Some("overflow"),
            _ => None,
        };

        let action = match command {
            Command::Add { name, by } => Self { by: Some(by), ..Self::on_key("add", name) },
            Command::Put { key, value, .. } => Self::put(key, Put { value, ttl_ms: None }),
            Command::Delete { key, .. } => Self::on_key("delete", key),
        };
        Self { no_effect, ..action }
    }

    fn put(key: String, Put { value, ttl_ms }: Put) -> Self {
        Self { value: Some(value), ttl_ms, ..Self::on_key(PUT, key) }
    }

    fn of_edit(kind: EditKind, fields: &[u8], reply: &[u8]) -> Option<Vec<Self>> {
        let action = match kind {
            EditKind::Transaction => {
                return Some(Self::of_transaction(decode(fields)?, decode(reply)));
            }
            EditKind::Renewal => {
                let Renewal { key, ttl_ms, .. } = decode(fields)?;
                let no_effect = match decode(reply) {
                    Some(RenewalReply::Conflict { .. }) => Some("conflict"),
                    Some(RenewalReply::Missing) => Some("missing"),
                    Some(RenewalReply::Permanent) => Some("permanent"),
                    _ => None,
                };

                Self { ttl_ms: Some(ttl_ms), no_effect, ..Self::on_key("renew", key) }
            }
            EditKind::DeleteCounter => {
                let no_effect = (decode(reply) == Some(false)).then_some("missing");
                Self { no_effect, ..Self::on_key("delete_counter", decode::<String>(fields)?) }
            }
            EditKind::DeleteCounters => {
                Self::on_prefix("delete_counter_prefix", decode::<String>(fields)?, decode(reply))
            }
        };
        Some(vec![action])
    }

    /// Lists the deletions before the writes, because a key that is written is not deleted.
    fn of_transaction(transaction: Transaction, reply: Option<TransactionReply>) -> Vec<Self> {
        let Transaction { change, delete_prefixes, keep_ttl } = transaction;
        let is_conflict =
            matches!(reply, Some(TransactionReply { changed: Changed::Conflict { .. }, .. }));
        let no_effect = is_conflict.then_some("conflict");

        let sum = reply.filter(|_| !is_conflict).map(|reply| reply.deleted);
        let deleted = sum.filter(|_| delete_prefixes.len() == 1);
        let deleted_in_all = sum.filter(|_| delete_prefixes.len() > 1);
        let delete_prefix =
            |prefix| Self { deleted_in_all, ..Self::on_prefix("delete_prefix", prefix, deleted) };
        let write = |(key, put)| Self { keeps_ttl: keep_ttl.contains(&key), ..Self::put(key, put) };

        let prefixes = delete_prefixes.into_iter().map(delete_prefix);
        let deletions = change.delete.into_iter().map(|key| Self::on_key("delete", key));
        let writes = change.put.into_iter().map(write);
        prefixes.chain(deletions).chain(writes).map(|action| Self { no_effect, ..action }).collect()
    }
}

/// The kind of a courier's command, which names no keys itself.
pub const COURIER: &str = "courier";
pub const EXPIRE: &str = "expire";
pub const PUT: &str = "put";

impl Store {
    /// Describes the keys that expire once the store advances to the log time `now`.
    #[doc(hidden)]
    pub fn expiries(&self, now: Duration) -> Vec<Action> {
        self.keys.expired_by(now).into_iter().map(|key| Action::on_key(EXPIRE, key)).collect()
    }

    /// Describes the latest change of each key that has changed after `revision`.
    #[doc(hidden)]
    pub fn changes_since(&self, revision: u64) -> Vec<Action> {
        let describe = |(_, key): (u64, &str)| match self.get(key) {
            Some(row) => Action::put(key.into(), Put { value: row.value, ttl_ms: None }),
            None => Action::on_key("delete", key),
        };
        self.keys.changes_after(revision + 1, None).map(describe).collect()
    }
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}
