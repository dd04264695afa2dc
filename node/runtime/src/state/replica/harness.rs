//! [`Harness`] drives a replica step by step, without Raft and without tasks. The simulator uses it
//! to test an application's database and upgrades against the production code of a member.

use super::database::{Home, split};
use super::epoch_start::EpochStart;
use super::frozen::EncodeFn;
use super::{Replica, ReplicaError, idempotency_key};
use crate::config::environment::Environment;
use crate::state::command_list::CommandListBuilder;
use crate::state::envelope::{Body, Dedup, Envelope};
use crate::state::reply::{Applied, ProposalOutput};
use crate::state::system;
use crate::state::views::JobControl;
use bytes::Bytes;
use holm_raft_core::{
    Boot, EntryId, Incarnation, Index, LogTime, MemberId, NodeId, RequestNumber, SnapshotMeta, Term,
};
use holm_state::durable::receipts::Owner;
use holm_state::hash::StateHash;
use holm_state::machine::{Position, StateMachine};
use holm_state::stamp::StateDigest;
use holm_state::{codec, compression};
use holm_transport::Epoch;
use holm_wal::Disk;
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

/// The content of a log entry.
#[derive(Clone, Debug)]
pub enum Payload {
    /// One encoded command or a batch, with an idempotency key or without one.
    Commands(Vec<Bytes>, Option<u64>),
    /// A clock entry.
    AdvanceClock,
    /// An entry that raises the cluster's version.
    RaiseVersion(u32),
}

/// The encoded replies to the commands of one entry.
pub type Replies = Vec<Vec<u8>>;

/// A snapshot's data, and the position of its last entry.
pub type SnapshotAt = (Bytes, Position);

/// A replica of the state machine `S`. Errors are the messages with which a member would stop.
pub struct Harness<S: StateMachine>(Replica<S>);

impl<S: StateMachine> Harness<S> {
    /// Opens a replica as the member with this id and incarnation would. Also returns the index of
    /// the last entry that the state contains.
    pub fn open(
        state: S,
        (node, incarnation): (u64, u64),
        disk: Arc<dyn Disk>,
        snapshot: Option<&SnapshotAt>,
    ) -> Result<(Self, Index), String> {
        let shared = system::SharedState::new(Environment::in_memory().clock, "check", Epoch(1));
        let mut harness = Self(Replica::new(state, Arc::new(shared)));

        let owner = Owner::new("check", MemberId::new(NodeId(node), Incarnation(incarnation)));
        let snapshot = snapshot.map(|(bytes, at)| (&bytes[..], at.index, log_time(*at)));
        let stored = harness.strictly(|replica| replica.open(Home { owner, disk }, snapshot))?;
        Ok((harness, stored.map_or(Index(0), |stored| stored.index)))
    }

    /// Runs a step, and also fails on left-over bytes that a member would only log.
    fn strictly<T>(
        &mut self,
        step: impl FnOnce(&mut Replica<S>) -> Result<T, ReplicaError>,
    ) -> Result<T, String> {
        let result = step(&mut self.0);
        match self.0.leftover_error.take() {
            Some(error) => Err(error.to_string()),
            None => result.map_err(|error| error.to_string()),
        }
    }
}

/// The steps of a [`Harness`], with the type of its state machine erased.
pub trait AnyHarness {
    /// Returns the state machine.
    fn state(&self) -> &dyn Any;

    /// Applies an entry. Returns the encoded replies to its commands, unless the database already
    /// contained them.
    fn apply(
        &mut self,
        at: Position,
        payload: &Payload,
    ) -> Result<Option<Applied<Replies>>, String>;

    /// Makes a new state in memory equal to the `original` hash and copy, or else records those.
    fn share_initial(&mut self, original: &mut Option<(u64, Bytes)>) -> Result<(), String>;

    /// Ends a batch at the entry `last`.
    fn end_batch(&mut self, last: Position) -> Result<(), String>;

    /// Takes a snapshot for compaction. `previous` is the index of the preceding snapshot.
    fn checkpoint(&mut self, previous: Index) -> Result<Bytes, String>;

    /// Takes a view of the whole state, and returns a function that encodes it as a snapshot.
    fn export(&mut self) -> Box<dyn FnOnce() -> Result<Bytes, String>>;

    /// Installs a snapshot from another member.
    fn install(&mut self, snapshot: &SnapshotAt) -> Result<(), String>;

    /// Returns the time of the next expiry.
    fn due(&mut self) -> Result<Option<Duration>, String>;

    /// Hashes the state between two batches.
    fn hash(&mut self) -> Result<StateHash, String>;

    /// Hashes the state as for a stamp, between two batches.
    fn stamp(&mut self, is_tested: bool) -> Result<StateDigest, String>;
}

impl<S: StateMachine> AnyHarness for Harness<S> {
    fn state(&self) -> &dyn Any {
        &self.0.state
    }

    fn apply(
        &mut self,
        at: Position,
        payload: &Payload,
    ) -> Result<Option<Applied<Replies>>, String> {
        let system = |command: system::Command| (Dedup::Idempotent, Body::System(command.encode()));
        let (dedup, body) = match payload {
            Payload::Commands(commands, key) => {
                let contents = commands.concat();
                let key =
                    key.map(|key| idempotency_key(key.to_string().into(), &contents, u64::MAX));
                (key.map_or(Dedup::None, Dedup::Keyed), body_of(commands))
            }
            Payload::AdvanceClock => system(system::Command::AdvanceClock),
            Payload::RaiseVersion(version) => system(system::Command::RaiseVersion(*version)),
        };

        let envelope = Envelope {
            boot: Boot(1),
            number: RequestNumber(1),
            revocations: 0,
            has_note: false,
            dedup,
            body,
        };
        let output = self.strictly(|replica| replica.apply(&envelope, at.index, log_time(at)))?;
        let (replies, index) = match output {
            Ok(ProposalOutput::Applied(Applied { reply, index })) => (vec![reply], index),
            Ok(ProposalOutput::Batch(Applied { reply, index })) => (reply, index),
            _ => return Ok(None),
        };

        let layout = self.0.layout_at(at.index);
        let encode = |reply| layout.run(|| codec::encode(reply, Vec::new()));
        Ok(Some(Applied { reply: replies.iter().map(encode).collect::<Result<_, _>>()?, index }))
    }

    fn share_initial(&mut self, original: &mut Option<(u64, Bytes)>) -> Result<(), String> {
        if self.0.is_durable() {
            return Ok(());
        }

        let own = self.0.hash_initial().hash;
        match original {
            Some((hash, copy)) if *hash != own => self.strictly(|it| it.replace_initial(copy))?,
            Some(_) => {}
            None => *original = Some((own, self.strictly(|it| it.copy_initial())?)),
        }
        Ok(())
    }

    fn end_batch(&mut self, last: Position) -> Result<(), String> {
        self.strictly(|replica| {
            replica.end_batch(EntryId::new(Term(1), last.index), log_time(last))?;
            if replica.lacks_due() { Err(ReplicaError::MissingDue) } else { Ok(()) }
        })
    }

    fn checkpoint(&mut self, previous: Index) -> Result<Bytes, String> {
        let bytes = encode(self.strictly(Replica::copy_for_compaction)?);
        self.0.release_receipts(previous);
        bytes
    }

    fn export(&mut self) -> Box<dyn FnOnce() -> Result<Bytes, String>> {
        let encoder = self.0.copy_whole();
        Box::new(|| encode(encoder))
    }

    fn install(&mut self, (bytes, at): &SnapshotAt) -> Result<(), String> {
        self.strictly(|replica| replica.install(bytes, at.index, log_time(*at)))
    }

    fn due(&mut self) -> Result<Option<Duration>, String> {
        self.strictly(Replica::due)
    }

    fn hash(&mut self) -> Result<StateHash, String> {
        self.0.hash_job(JobControl::default())()
    }

    fn stamp(&mut self, is_tested: bool) -> Result<StateDigest, String> {
        self.0.stamp_job(Index(0), is_tested)().digest
    }
}

fn body_of(commands: &[Bytes]) -> Body {
    if let [command] = commands {
        return Body::Command(command.clone());
    }

    let mut list = CommandListBuilder::default();
    for command in commands {
        list.push(command);
    }
    Body::Batch(list.finish())
}

/// Returns the snapshot that a restore writes for a backup, to continue at the position `start`.
pub fn restored_snapshot((backup, at): &SnapshotAt, start: Position) -> Bytes {
    let meta = |at: Position| {
        let last = EntryId::new(Term(1), at.index);
        SnapshotMeta { last, time: log_time(at), ..SnapshotMeta::default() }
    };

    let mut bytes = Vec::new();
    let start = EpochStart::new(Some((&meta(*at), backup)), Vec::new()).starting_at(&meta(start));
    start.write(&mut bytes).expect("a vector accepts all bytes");
    bytes.into()
}

/// Returns a copy of a database's full snapshot whose image fails to read after `percent` of its
/// bytes, so that loading it leaves the database as a crash would. `None` for other snapshots.
pub fn interrupted_snapshot(snapshot: &[u8], percent: usize) -> Option<Bytes> {
    let (_, rest) = split(snapshot)?;
    let (image, length) = rest.split_last_chunk()?;
    let plain = compression::decompress(image, u64::from_le_bytes(*length)).ok()?;

    let part = plain.get(..plain.len() * percent / 100).filter(|part| !part.is_empty())?;
    let head = &snapshot[..snapshot.len() - rest.len()];
    Some([head, &compression::compress(part).ok()?, length].concat().into())
}

fn encode(encoder: EncodeFn) -> Result<Bytes, String> {
    encoder(u64::MAX, &JobControl::default())
        .map(|encoded| encoded.into_bytes())
        .map_err(|error| error.to_string())
}

fn log_time(at: Position) -> LogTime {
    LogTime(crate::config::time::millis(at.time))
}
