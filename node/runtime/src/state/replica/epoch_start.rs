//! The snapshot that starts a new epoch, that is, a new history of the cluster after a restore from
//! a backup or a disaster recovery. The snapshot's index lies far beyond the previous log.
//!
//! Restore and recovery run without the application's state machine, so they cannot compute the
//! state. Instead this snapshot holds the previous epoch's snapshot (the *base*) and the commands
//! after the base. Each member that loads the snapshot applies those commands under their original
//! indexes, and then raises revisions and fencing tokens to the new index.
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
//! Integers are little-endian. Without a base, the commands apply to the initial state. Older
//! releases reject the version byte, so no member can miss the index jump.

use super::frozen::uncompressed_bytes;
use super::{Replica, ReplicaError};
use crate::state::envelope::{Body, Dedup, Envelope};
use crate::state::system::{self, tickets};
use bytes::{Buf, Bytes};
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{
    Boot, Entry, EntryId, EntryKind, Index, LogTime, RequestNumber, SnapshotMeta, Term, bug,
};
use holm_state::machine::StateMachine;
use std::io::{self, Write};

/// The version byte. The value is far from the versions of ordinary snapshots, which use the same
/// first byte.
pub(crate) const VERSION: u8 = 128;
/// The size of the header: the version and the base's uncompressed length.
const HEADER_BYTES: usize = 9;
/// The size of a record header: index, log time and length.
const RECORD_HEADER_BYTES: usize = 24;

/// The state at the end of the previous epoch, as a base snapshot and the commands after it.
pub(crate) struct EpochStart {
    base: Record<Bytes>,
    /// The rest of the base, if `base` holds only its beginning: the length, and a function that
    /// writes the bytes.
    base_rest: Option<(u64, WriteRest)>,
    commands: Vec<Record<Bytes>>,
    /// Whether the state is known to be the built-in store.
    is_store: bool,
}

type WriteRest = Box<dyn Fn(&mut dyn Write) -> io::Result<()> + Send + Sync>;

/// The base snapshot or one command, with its log position.
#[derive(Default)]
struct Record<B> {
    index: Index,
    time: LogTime,
    data: B,
}

impl Record<Bytes> {
    /// Writes the record, whose data the caller extends by `rest_bytes`.
    fn write(&self, writer: &mut dyn Write, rest_bytes: u64) -> io::Result<()> {
        let header = [self.index.0, self.time.0, self.data.len() as u64 + rest_bytes];
        writer.write_all(header.map(u64::to_le_bytes).as_flattened())?;
        writer.write_all(&self.data)
    }
}

impl EpochStart {
    /// Describes the state that results from applying `entries` to the `base` snapshot. Entries
    /// that are not commands are dropped.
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
        Self { base, base_rest: None, commands, is_store: false }
    }

    pub(crate) const fn has_base(&self) -> bool {
        !self.base.data.is_empty()
    }

    /// Makes the encoded `initial` state the base, unless there is one.
    pub(crate) fn set_missing_base(&mut self, initial: Bytes) {
        if !self.has_base() {
            self.base.data = initial;
        }
    }

    /// Extends the base by `length` bytes, which `write` produces while the snapshot is written.
    pub(crate) fn with_base_rest(self, length: u64, write: WriteRest) -> Self {
        Self { base_rest: Some((length, write)), ..self }
    }

    /// Declares that the state is the built-in store, which has no outbox or table.
    pub(crate) fn of_store(self) -> Self {
        Self { is_store: true, ..self }
    }

    /// Appends the commands that start the new epoch. `start` is the metadata of this snapshot.
    pub(crate) fn starting_at(mut self, start: &SnapshotMeta) -> Self {
        self.drop_tickets(start);

        // 0.1.6 can't decode this command, and a recovered store may still have such members.
        if !self.is_store {
            self.push(&system::Command::RaiseEpochFloor, start.last.index, start.time);
        }
        self
    }

    /// Drops all one-time tickets, because the history that a restore or recovery has lost may have
    /// consumed them.
    ///
    /// Any ticket command drops the tickets that have expired by its time. The first one has the
    /// highest time, and the second one restores the true time.
    fn drop_tickets(&mut self, start: &SnapshotMeta) {
        bug!(RestoreKeepsTickets => return);

        // Withdrawing a ticket that does not exist has no other effect.
        let name = tickets::TicketHash(Default::default());
        let withdrawal = tickets::Command::Withdraw { name, purpose: Vec::new() };
        let withdrawal = system::Command::Ticket(withdrawal);
        self.push(&withdrawal, start.last.index, LogTime(u64::MAX));
        self.push(&withdrawal, start.last.index, start.time);
    }

    fn push(&mut self, command: &system::Command, index: Index, time: LogTime) {
        let body = Body::System(command.encode());
        let dedup = Dedup::Idempotent;
        let envelope = Envelope {
            boot: Boot(0),
            number: RequestNumber(0),
            revocations: 0,
            has_note: false,
            dedup,
            body,
        };
        self.commands.push(Record { index, time, data: envelope.encode() });
    }

    fn rest_bytes(&self) -> u64 {
        self.base_rest.as_ref().map_or(0, |(length, _)| *length)
    }

    /// Returns the number of bytes that [`write`](Self::write) produces.
    pub(crate) fn encoded_len(&self) -> u64 {
        let records = self.records().map(|record| (RECORD_HEADER_BYTES + record.data.len()) as u64);
        HEADER_BYTES as u64 + self.rest_bytes() + records.sum::<u64>()
    }

    /// Writes the snapshot: the header, then one record for the base snapshot and one for each
    /// command.
    pub(crate) fn write(&self, writer: &mut dyn Write) -> io::Result<()> {
        writer.write_all(&[VERSION])?;
        writer.write_all(&uncompressed_bytes(&self.base.data).to_le_bytes())?;

        self.base.write(writer, self.rest_bytes())?;
        if let Some((_, write_rest)) = &self.base_rest {
            write_rest(writer)?;
        }

        for command in &self.commands {
            command.write(writer, 0)?;
        }
        Ok(())
    }

    fn records(&self) -> impl Iterator<Item = &Record<Bytes>> {
        std::iter::once(&self.base).chain(&self.commands)
    }
}

impl<S: StateMachine> Replica<S> {
    /// Loads an encoded [`EpochStart`], the snapshot that a restore or recovery writes. Restores
    /// the older snapshot that it contains (the base), and replays the commands after the base.
    /// Then raises revisions and fencing tokens to `index`, so that no number from the lost history
    /// repeats. `index` and `time` are the log position of the `EpochStart`.
    pub(super) fn start_epoch(
        &mut self,
        bytes: &[u8],
        index: Index,
        time: LogTime,
    ) -> Result<(), ReplicaError> {
        // The base may itself start an epoch. Recursion would let a file overflow the stack.
        let mut base = Record { index, time, data: bytes };
        let mut epochs = Vec::new();
        while base.data.first() == Some(&VERSION) {
            let mut commands = base.data.get(HEADER_BYTES..).unwrap_or_default();
            let inner = read_record(&mut commands)?;
            epochs.push(Record { data: commands, ..base });
            base = inner;
        }

        // Without a base snapshot, the commands apply to the initial state.
        if !base.data.is_empty() {
            self.restore(base.data, base.index, base.time)?;
        }

        // The innermost epoch is the oldest.
        for epoch in epochs.into_iter().rev() {
            self.enter_epoch(epoch)?;
        }
        Ok(())
    }

    /// Completes one restore or recovery. `epoch` holds the last commands of the old history, and
    /// the index and time at which the new one starts. Replays the commands, and raises revisions
    /// and fencing tokens to that index, so that no number from the lost history repeats.
    fn enter_epoch(&mut self, epoch: Record<&[u8]>) -> Result<(), ReplicaError> {
        let Record { index, time, data: mut rest } = epoch;
        while !rest.is_empty() {
            let command = read_record(&mut rest)?;
            let mut envelope =
                Envelope::decode(Bytes::copy_from_slice(command.data)).ok_or_else(|| {
                    ReplicaError::Command {
                        index: command.index,
                        reason: "unknown format".to_owned(),
                    }
                })?;

            // The restore's own commands come from no client, so no revocation refuses them.
            if command.index == index {
                envelope.revocations = self.system.revoked_token_count();
            }

            // No caller waits for the reply.
            let _ = self.apply(&envelope, command.index, command.time)?;
        }

        #[allow(unused_mut, reason = "an injected bug modifies it")]
        let mut floor = index.0;
        probe::emit(|| Probe::EpochStarted { cluster: self.system.name(), floor: index });
        bug!(RevisionsNotRaised => floor = 0);

        // A database may have entered the epoch before a restart.
        if !self.is_stored(index) {
            self.in_context(|replica| replica.call_on_new_epoch(floor))?;
        }

        // Copy Holm's system state, give all claims (leases on keys) the new token, and install the
        // copy.
        let mut system = self.system.freeze();
        system.claims.replace_tokens(index);
        // The database may contain an upgrade whose entry the log has lost to corruption.
        system.version = system.version.max(self.stored_version());
        self.system.restore(system, index, time);

        self.end_batch(EntryId::new(Term(0), index), time)
    }

    fn call_on_new_epoch(&mut self, floor: u64) -> Result<(), ReplicaError> {
        let Some(database) = self.transaction()? else {
            self.state.on_new_epoch(floor);
            return Ok(());
        };
        database.0.on_new_epoch(floor).map_err(ReplicaError::database("on_new_epoch"))
    }
}

/// Splits one record off the front of `bytes`.
fn read_record<'a>(bytes: &mut &'a [u8]) -> Result<Record<&'a [u8]>, ReplicaError> {
    let mut parse = || {
        let index = Index(bytes.try_get_u64_le().ok()?);
        let time = LogTime(bytes.try_get_u64_le().ok()?);
        let length = usize::try_from(bytes.try_get_u64_le().ok()?).ok()?;
        Some(Record { index, time, data: bytes.split_off(..length)? })
    };
    parse().ok_or_else(|| ReplicaError::Snapshot { reason: "a record is truncated".to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::token::TokenHash;
    use crate::state::system::SharedState;
    use holm_store::store::{Command, Store};

    fn put(index: u64, key: &str) -> Entry {
        let command = Command::Put { key: key.into(), value: Bytes::new(), expect: None };
        let body = Body::Command(postcard::to_stdvec(&command).unwrap().into());
        let envelope = Envelope {
            boot: Boot(1),
            number: RequestNumber(1),
            revocations: 0,
            has_note: false,
            dedup: Dedup::None,
            body,
        };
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

    fn load(bytes: &[u8], index: u64) -> Result<Store, ReplicaError> {
        let mut replica = Replica::new(Store::default(), SharedState::for_test());
        replica.restore(bytes, Index(index), LogTime(5)).map(|()| replica.state)
    }

    #[test]
    fn version_128_matches_golden_bytes() {
        let entry = Entry { data: Bytes::from_static(b"command"), ..put(8, "") };
        let base = Bytes::from_static(b"\x03\x09\0\0\0\0\0\0\0base");
        let numbers = |all: &[u64]| all.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
        let golden =
            [&[128][..], &numbers(&[9, 7, 0, 13]), &base, &numbers(&[8, 5, 7]), b"command"];
        assert_eq!(encode(Some((7, base.clone())), vec![entry]), golden.concat());
    }

    #[test]
    fn nested_epoch_start_raises_revision() {
        let first = encode(None, vec![put(2, "a")]);
        let store = load(&encode(Some((100, first)), vec![put(102, "b")]), 900).unwrap();
        let revisions = ["a", "b"].map(|key| store.get(key).unwrap().revision);
        assert_eq!((revisions, store.revision()), ([1, 101], 900));
    }

    #[test]
    fn new_epoch_drops_tickets_and_keeps_log_time() {
        let name = tickets::TicketHash([1; 32]);
        let (purpose, payload, ttl) = (Vec::new(), Vec::new(), 1_000);
        let issue = tickets::Command::Issue {
            name,
            purpose,
            payload,
            ttl,
            retention_ms: 0,
            void_after: ttl,
        };
        let mut replica = Replica::new(Store::default(), SharedState::for_test());
        replica.system.apply(system::Command::Ticket(issue), Index(1), LogTime(5));
        assert!(replica.system.freeze().tickets.contains(&name));
        let revoke = system::Command::RevokeTokens([TokenHash([7; 32])].into());
        replica.system.apply(revoke, Index(2), LogTime(5));
        let mut bytes = Vec::new();
        let last = EntryId::new(Term(2), Index(100));
        let meta = SnapshotMeta { last, ..SnapshotMeta::default() };
        let start = EpochStart::new(None, Vec::new()).starting_at(&meta);
        start.write(&mut bytes).unwrap();
        replica.restore(&bytes, Index(100), LogTime(5)).unwrap();
        let after = replica.system.with_state(|state, at| (state.tickets.count(), at.time));
        assert_eq!(after, (0, LogTime(5)));
    }

    #[test]
    fn truncated_record_is_rejected() {
        let bytes = encode(None, vec![put(2, "a")]);
        for length in
            (1..bytes.len()).filter(|length| *length != HEADER_BYTES + RECORD_HEADER_BYTES)
        {
            assert!(load(&bytes[..length], 100).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn deep_nesting_needs_no_deep_stack() {
        let header = |depth: u64| {
            let base_bytes = depth * (HEADER_BYTES + RECORD_HEADER_BYTES) as u64;
            [&[VERSION], [0, depth, 5, base_bytes].map(u64::to_le_bytes).as_flattened()].concat()
        };
        let bytes: Vec<u8> = (0..20_000).rev().flat_map(header).collect();
        assert_eq!(load(&bytes, 90_000).unwrap().revision(), 90_000);
    }
}
