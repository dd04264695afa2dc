//! [`Statement`], the snapshot of a ledger in a custom binary format, which postcard stores as a
//! byte string. Later versions of the program can read an explicit format even if their Rust types
//! change.
//!
//! ```text
//! ┌────────┬──────────┬───────────────────────────────────────────────┐
//! │ "LDGR" │ version  │ for each account, ascending by name:          │
//! │        │ u16 = 1  │ length u16 │ name, UTF-8 │ cents u64           │
//! └────────┴──────────┴───────────────────────────────────────────────┘
//! ```
//! Integers are little-endian. Holm checksums the whole snapshot, so the format needs no checksum.

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

const MAGIC: &[u8] = b"LDGR";
const VERSION: u16 = 1;

/// All balances at one point in the log. Creating a statement is cheap, because the statement
/// shares the map with the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    accounts: Arc<BTreeMap<String, u64>>,
}

impl Statement {
    pub(crate) fn of(accounts: &Arc<BTreeMap<String, u64>>) -> Self {
        Self { accounts: Arc::clone(accounts) }
    }

    pub(crate) fn into_accounts(self) -> Arc<BTreeMap<String, u64>> {
        self.accounts
    }

    /// Encodes the magic bytes, the format version, and each account's name and balance. Fails if a
    /// name is longer than 65,535 bytes.
    fn encode(&self) -> Result<Vec<u8>, String> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(VERSION.to_le_bytes());

        for (name, cents) in &*self.accounts {
            let length = u16::try_from(name.len());
            let length = length.map_err(|_| format!("a name has {} bytes", name.len()))?;
            bytes.extend(length.to_le_bytes());
            bytes.extend(name.as_bytes());
            bytes.extend(cents.to_le_bytes());
        }
        Ok(bytes)
    }

    /// Decodes a statement. Never panics: invalid bytes produce an error, which Holm reports when
    /// it stops the member.
    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let truncated = || "the statement is truncated".to_owned();
        let rest = bytes.strip_prefix(MAGIC).ok_or("not a statement")?;
        let (version, mut rest) = rest.split_first_chunk().ok_or_else(truncated)?;
        let version = u16::from_le_bytes(*version);
        if version != VERSION {
            return Err(format!("the statement has version {version}, not {VERSION}"));
        }

        let mut accounts = BTreeMap::new();
        while !rest.is_empty() {
            let (length, tail) = rest.split_first_chunk().ok_or_else(truncated)?;
            let length = usize::from(u16::from_le_bytes(*length));
            let (name, tail) = tail.split_at_checked(length).ok_or_else(truncated)?;
            let (cents, tail) = tail.split_first_chunk().ok_or_else(truncated)?;

            let name = std::str::from_utf8(name)
                .map_err(|error| format!("invalid account name: {error}"))?;
            accounts.insert(name.to_owned(), u64::from_le_bytes(*cents));
            rest = tail;
        }
        Ok(Self { accounts: Arc::new(accounts) })
    }
}

impl Serialize for Statement {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes = self.encode().map_err(serde::ser::Error::custom)?;
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for Statement {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct BytesVisitor;

        impl Visitor<'_> for BytesVisitor {
            type Value = Statement;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a statement's bytes")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Statement, E> {
                Statement::decode(bytes).map_err(E::custom)
            }
        }

        deserializer.deserialize_bytes(BytesVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_round_trips_and_rejects_invalid() {
        let accounts = BTreeMap::from([("ann".to_owned(), 50), (String::new(), u64::MAX)]);
        let statement = Statement { accounts: Arc::new(accounts) };
        let bytes = statement.encode().unwrap();
        assert_eq!(Statement::decode(&bytes), Ok(statement));
        // A header of 6 bytes, and accounts of 10 and 13 bytes.
        assert_eq!(bytes.len(), 6 + 10 + 13);
        for length in (0..bytes.len()).filter(|length| ![6, 16].contains(length)) {
            assert!(Statement::decode(&bytes[..length]).is_err(), "{length} bytes");
        }
        let mut newer = bytes.clone();
        newer[4] = 2;
        let error = Statement::decode(&newer).unwrap_err();
        assert_eq!(error, "the statement has version 2, not 1");
    }
}
