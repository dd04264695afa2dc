//! The snapshot that starts a new epoch. A restore or a recovery writes it at an index far beyond
//! the previous log (`storage/index_jump.rs`).
//!
//! Neither knows the state machine, so this snapshot is not a state but the input for one: the
//! previous epoch's snapshot (the *base*), and the commands after it. Each member that loads it
//! applies those commands under their original indexes, and then raises all numbers to the new one.
//!
//! ```text
//!  0          1              9            17          25            33
//! ┌──────────┬──────────────┬────────────┬───────────┬─────────────┬──────┬──────────┐
//! │ version  │ base's plain │ base index │ base time │ base length │ base │ commands │
//! │ u8 = 128 │ length, u64  │ u64        │ u64       │ u64, or 0   │      │          │
//! └──────────┴──────────────┴────────────┴───────────┴─────────────┴──────┴──────────┘
//! command  index u64 │ log time u64 │ length u64 │ envelope
//! ```
//!
//! Numbers are little-endian. Without a base, the commands apply to the initial state. Older
//! releases refuse the version, so no member can miss the jump.

use super::{Replica, Unreadable, plain_bytes};
use crate::state::envelope::Envelope;
use crate::state::machine::StateMachine;
use bytes::{Buf, Bytes};
use holm_raft_core::{Entry, EntryKind, Index, LogTime, SnapshotMeta, bug};
use std::io::{self, Write};

/// Far from the versions of ordinary snapshots, which share the first byte.
pub(super) const VERSION: u8 = 128;
/// The version and the plain length.
const HEAD_BYTES: usize = 9;
/// Index, log time and length.
const RECORD_HEAD_BYTES: usize = 24;

/// The state at the end of the previous epoch.
pub(crate) struct EpochStart {
    base: Record<Bytes>,
    commands: Vec<Record<Bytes>>,
}

/// The base or a command.
#[derive(Default)]
struct Record<B> {
    index: Index,
    time: LogTime,
    data: B,
}

impl EpochStart {
    /// The state that results from a snapshot and the entries after it.
    pub(crate) fn new(base: Option<(&SnapshotMeta, &Bytes)>, entries: Vec<Entry>) -> Self {
        let base = base.map_or_else(Record::default, |(meta, data)| Record {
            index: meta.last.index,
            time: meta.time,
            data: data.clone(),
        });
        let commands = entries.into_iter().filter(|entry| entry.kind == EntryKind::Command);
        let commands = commands
            .map(|Entry { id, time, data, .. }| Record { index: id.index, time, data })
            .collect();
        Self { base, commands }
    }

    /// How many bytes [`write`](Self::write) writes.
    pub(crate) fn encoded_len(&self) -> u64 {
        let records = self.records().map(|record| (RECORD_HEAD_BYTES + record.data.len()) as u64);
        HEAD_BYTES as u64 + records.sum::<u64>()
    }

    pub(crate) fn write(&self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&[VERSION])?;
        to.write_all(&plain_bytes(&self.base.data).to_le_bytes())?;
        for Record { index, time, data } in self.records() {
            to.write_all(
                [index.0, time.0, data.len() as u64].map(u64::to_le_bytes).as_flattened(),
            )?;
            to.write_all(data)?;
        }
        Ok(())
    }

    fn records(&self) -> impl Iterator<Item = &Record<Bytes>> {
        std::iter::once(&self.base).chain(&self.commands)
    }
}

impl<S: StateMachine> Replica<S> {
    /// Loads an encoded [`EpochStart`], whose snapshot has this index and log time.
    pub(super) fn start_epoch(
        &mut self,
        bytes: &[u8],
        index: Index,
        time: LogTime,
    ) -> Result<(), Unreadable> {
        let mut rest = bytes.get(HEAD_BYTES..).unwrap_or_default();
        let base = take_record(&mut rest)?;
        if !base.data.is_empty() {
            self.restore(base.data, base.index, base.time)?;
        }
        while !rest.is_empty() {
            let Record { index, time, data } = take_record(&mut rest)?;
            let envelope = Envelope::decode(Bytes::copy_from_slice(data))
                .ok_or_else(|| Unreadable::Command { index, why: "unknown format".to_owned() })?;
            // No caller waits for the reply.
            let _ = self.apply(&envelope, index, time)?;
        }
        #[allow(unused_mut, reason = "known bugs change it")]
        let mut floor = index.0;
        bug!(RevisionsNotRaised => floor = 0);
        self.state.on_new_epoch(floor);
        let mut system = self.system.freeze();
        system.claims.replace_tokens(index);
        self.system.set_due_outside(self.state.due());
        self.system.restore(system, index, time);
        Ok(())
    }
}

fn take_record<'a>(bytes: &mut &'a [u8]) -> Result<Record<&'a [u8]>, Unreadable> {
    let mut take = || {
        let index = Index(bytes.try_get_u64_le().ok()?);
        let time = LogTime(bytes.try_get_u64_le().ok()?);
        let length = usize::try_from(bytes.try_get_u64_le().ok()?).ok()?;
        Some(Record { index, time, data: bytes.split_off(..length)? })
    };
    take().ok_or_else(|| Unreadable::Snapshot { why: "it is truncated".to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::envelope::{Body, Once};
    use crate::state::store::{Command, Store};
    use crate::state::system::Shared;
    use holm_raft_core::{Boot, EntryId, RequestNumber, Term};

    fn put(index: u64, key: &str) -> Entry {
        let command = Command::Put { key: key.into(), value: Bytes::new(), expect: None };
        let body = Body::Command(postcard::to_stdvec(&command).unwrap().into());
        let envelope =
            Envelope { boot: Boot(1), number: RequestNumber(1), once: Once::Anyway, body };
        let id = EntryId::new(Term(1), Index(index));
        Entry { id, time: LogTime(5), kind: EntryKind::Command, data: envelope.encode() }
    }

    fn encode(base: Option<(u64, Bytes)>, entries: Vec<Entry>) -> Bytes {
        let meta = base.as_ref().map(|(index, _)| SnapshotMeta {
            last: EntryId::new(Term(1), Index(*index)),
            ..SnapshotMeta::default()
        });
        let start = EpochStart::new(meta.as_ref().zip(base.as_ref().map(|it| &it.1)), entries);
        let mut bytes = Vec::new();
        start.write(&mut bytes).unwrap();
        assert_eq!(bytes.len() as u64, start.encoded_len());
        bytes.into()
    }

    fn load(bytes: &[u8], index: u64) -> Result<Store, Unreadable> {
        let mut replica = Replica::new(Store::default(), Shared::in_test());
        replica.restore(bytes, Index(index), LogTime(5)).map(|()| replica.state)
    }

    #[test]
    fn encoding_version_128_matches_golden_bytes() {
        let entry = Entry { data: Bytes::from_static(b"command"), ..put(8, "") };
        let base = Bytes::from_static(b"\x03\x09\0\0\0\0\0\0\0base");
        let numbers = |all: &[u64]| all.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
        let golden =
            [&[128][..], &numbers(&[9, 7, 0, 13]), &base, &numbers(&[8, 5, 7]), b"command"];
        assert_eq!(encode(Some((7, base.clone())), vec![entry]), golden.concat());
    }

    #[test]
    fn epoch_start_nested_keeps_key_revisions_and_raises_store_revision() {
        let first = encode(None, vec![put(2, "a")]);
        let store = load(&encode(Some((100, first)), vec![put(102, "b")]), 900).unwrap();
        let revisions = ["a", "b"].map(|key| store.get(key).unwrap().revision);
        assert_eq!((revisions, store.revision()), ([1, 101], 900));
    }

    #[test]
    fn epoch_start_truncated_within_record_is_refused() {
        let bytes = encode(None, vec![put(2, "a")]);
        for length in (1..bytes.len()).filter(|length| *length != HEAD_BYTES + RECORD_HEAD_BYTES) {
            assert!(load(&bytes[..length], 100).is_err(), "{length} bytes");
        }
    }
}
