//! The decoder of the store's log entries. It reads only the tags, so that a check of an entry
//! costs little. Match [`Kind`] without a wildcard, so that the compiler finds a forgotten command.
//!
//! ```text
//! │ 0 to 2 │ the fields of that variant of `Command` │
//! │ 3      │ `Change`                                │
//! │ 4      │ a courier's `Step`                      │
//! │ 5      │ extension u8 │ another entry with a tag of 3 or more, optional │
//! │ 6      │ `EditKind`   │ the edit's fields                               │
//! ```
//!
//! The tags from 3 on are *extension commands*. They are not variants of `Command`, because a batch
//! may contain any `Command`, and members of Holm 0.1.6 stop at another tag there.

use super::edit::{self, EditKind};
use super::{CHANGE_TAG, remote, upgrade};

/// An encoded command, split at its tags.
pub(super) struct Entry<'a> {
    /// The upgrades that precede the command, each as its tag and the number of its extension.
    pub(super) upgrades: &'a [[u8; 2]],
    pub(super) kind: Kind<'a>,
}

/// The type of a command, with the bytes that remain to be decoded.
pub(super) enum Kind<'a> {
    /// A `Command`, including its tag.
    Plain(&'a [u8]),
    Change(&'a [u8]),
    Courier(&'a [u8]),
    Edit(EditKind, &'a [u8]),
    /// No command follows the upgrades.
    UpgradeOnly,
    /// An unknown tag, a truncated upgrade, or a `Command` after an upgrade.
    Unknown,
    /// An edit whose kind is unknown or truncated.
    UnknownEdit(postcard::Error),
}

impl<'a> Entry<'a> {
    pub(super) fn decode(bytes: &'a [u8]) -> Self {
        if !is_extension(bytes) {
            return Self { upgrades: &[], kind: Kind::Plain(bytes) };
        }

        // No encoder nests upgrades, but every release accepts any number of them.
        let (pairs, _) = bytes.as_chunks::<2>();
        let count = pairs.iter().take_while(|[tag, _]| *tag == upgrade::TAG).count();
        let upgrades = &pairs[..count];

        let kind = match &bytes[size_of_val(upgrades)..] {
            [] => Kind::UpgradeOnly,
            [CHANGE_TAG, change @ ..] => Kind::Change(change),
            [remote::TAG, step @ ..] => Kind::Courier(step),
            [edit::TAG, edit @ ..] => match postcard::take_from_bytes(edit) {
                Ok((kind, fields)) => Kind::Edit(kind, fields),
                Err(error) => Kind::UnknownEdit(error),
            },
            _ => Kind::Unknown,
        };
        Self { upgrades, kind }
    }
}

/// Returns whether an encoded command is outside the `Command` enum.
pub(super) fn is_extension(command: &[u8]) -> bool {
    command.first().is_some_and(|tag| *tag >= CHANGE_TAG)
}

#[cfg(test)]
mod tests;
