//! The fuzz target `node_snapshots`: snapshots of the replicated state, backup files, and the
//! receipts in a database.

use super::split_parts;
use super::store::check_store;
use crate::state::replica::harness::{AnyHarness, Harness, Payload, restored_snapshot};
use crate::storage::backup::{Backup, BackupVerifier};
use bytes::Bytes;
use holm_raft_core::{Incarnation, Index, MemberId, NodeId};
use holm_state::compression::compress;
use holm_state::durable::{Durable, DurableStateMachine};
use holm_state::hash::StateHasher;
use holm_state::machine::{Position, StateMachine, StateResult};
use holm_store::store::Store;
use holm_wal::MemoryDisk;
use orion::hazardous::hash::blake2::blake2b::Hasher;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;
use std::time::Duration;

/// The position of every snapshot.
const POSITION: Position = Position { index: Index(1_000), time: Duration::from_secs(1) };
/// The offset of the source's incarnation in a backup file, in bytes.
const INCARNATION_OFFSET: usize = 48;
/// The format version of a database's snapshot.
const DATABASE_FORMAT: u8 = 5;

/// Opens a replica from a snapshot, and checks that the replica's own snapshot restores the same
/// state. The first byte selects the form of the input:
///
/// - `r`: a snapshot as it is stored.
/// - `p`: a format version, and the state without compression.
/// - `e`: the same, followed by the records of an epoch's start.
/// - `b`: a chunk size, and a backup file without its hash.
/// - `d`: Holm's part of a database's snapshot and the image, both without compression, followed
///   by the receipts in the database.
pub fn fuzz_snapshots(data: &[u8]) -> bool {
    match (data, split_parts(data)) {
        ([b'r', snapshot @ ..], _) => open_store(snapshot.to_vec()),
        ([b'p', version, state @ ..], _) => open_store(with_compression(*version, state)),
        (_, ([b'e', version, state @ ..], records)) => {
            let base = with_compression(*version, state).into();
            open_store(
                [&restored_snapshot(&(base, POSITION), POSITION)[..], &records.concat()].concat(),
            )
        }
        ([b'b', chunk_bytes, content @ ..], _) => read_backup(content, (*chunk_bytes).into()),
        (_, ([b'd', own @ ..], parts)) => {
            parts.split_first().is_some_and(|(image, receipts)| open_database(own, image, receipts))
        }
        _ => false,
    }
}

fn with_compression(version: u8, state: &[u8]) -> Vec<u8> {
    [&[version][..], &length_of(state), &compressed(state)].concat()
}

fn compressed(bytes: &[u8]) -> Vec<u8> {
    compress(bytes).expect("a vector accepts all bytes")
}

const fn length_of(bytes: &[u8]) -> [u8; 8] {
    (bytes.len() as u64).to_le_bytes()
}

fn open<S: StateMachine>(state: S, snapshot: Bytes) -> Result<Harness<S>, String> {
    let opened =
        Harness::open(state, (1, 1), Arc::new(MemoryDisk::new()), Some(&(snapshot, POSITION)));
    opened.map(|(replica, _)| replica)
}

/// Asserts that the snapshot of `replica` gives the state machine `empty` the same state.
fn check_copy<S: StateMachine>(replica: &mut Harness<S>, empty: S) {
    let snapshot = replica.export()().expect("the state can be encoded");
    let mut copy = open(empty, snapshot).expect("a replica's own snapshot is valid");
    assert_eq!(copy.hash(), replica.hash());
}

/// Opens and checks a store from `snapshot`. Returns whether the snapshot is valid.
fn open_store(snapshot: Vec<u8>) -> bool {
    let Ok(mut replica) = open(Store::default(), snapshot.into()) else { return false };
    check_store(replica.state().downcast_ref().expect("the state is a store"));
    check_copy(&mut replica, Store::default());
    true
}

/// Appends the correct hash to `content`, and reads the result as a backup. Checks that the verdict
/// does not depend on the chunk size, that a valid file encodes to the same bytes, and that a wrong
/// hash is rejected. Then restores the backup.
fn read_backup(content: &[u8], chunk_bytes: usize) -> bool {
    let hash = Hasher::Blake2b256.digest(content).expect("hashing takes any bytes");
    let mut file = [content, hash.as_ref()].concat();

    let mut verifier = BackupVerifier::new();
    let streamed = file.chunks(chunk_bytes + 1).try_for_each(|chunk| verifier.update(chunk));
    let backup = Backup::read(file.clone().into());
    let header = backup.clone().map(|backup| backup.header().clone());
    assert_eq!(streamed.and_then(|()| verifier.finish()), header);
    let Ok(backup) = backup else { return false };

    // The header has no accessor for the incarnation.
    let incarnation = file[INCARNATION_OFFSET..].first_chunk().expect("the header is whole");
    let incarnation = u64::from_le_bytes(*incarnation);
    let source = MemberId::new(NodeId(backup.header().source_node()), Incarnation(incarnation));
    let meta = backup.header().meta().clone();
    let machine = backup.header().machine().cloned();
    let encoded = Backup::encode(backup.cluster().to_owned(), machine, source, meta, backup.data());
    assert_eq!(encoded, backup);

    file[content.len() - 1 - chunk_bytes % content.len()] ^= 1;
    assert!(Backup::read(file.into()).is_err(), "a flipped bit is detected");

    open_store(restored_snapshot(&(backup.data().clone(), POSITION), POSITION).into())
}

/// Opens a database that has `receipts` (records of its log position) from a snapshot, and applies
/// one more command. `own` is Holm's part of the snapshot, and `image` is the database's contents.
/// Returns whether the input was accepted.
fn open_database(own: &[u8], image: &[u8], receipts: &[&[u8]]) -> bool {
    let own_compressed = compressed(own);
    let mut snapshot =
        [&[DATABASE_FORMAT][..], &length_of(own), &length_of(&own_compressed), &own_compressed]
            .concat();
    // A snapshot may omit the database's contents.
    if !image.is_empty() {
        snapshot.extend([&compressed(image)[..], &length_of(image)].concat());
    }

    let receipts = (0..).zip(receipts.iter().map(|receipt| receipt.to_vec())).collect();
    let database = Durable::new(Database { image: Vec::new(), receipts });
    let Ok(mut replica) = open(database, snapshot.into()) else { return false };

    let next = Position { index: POSITION.index.next(), ..POSITION };
    let applied = replica.apply(next, &Payload::Commands(vec![Bytes::from_static(&[7])], Some(1)));
    if applied.and_then(|_| replica.end_batch(next)).is_err() {
        return false;
    }

    check_copy(&mut replica, Durable::new(Database::default()));
    true
}

/// A database whose content is a string of bytes, to which each command appends one byte.
#[derive(Default)]
struct Database {
    image: Vec<u8>,
    receipts: BTreeMap<u32, Vec<u8>>,
}

impl DurableStateMachine for Database {
    type Command = u8;
    type Reply = ();
    type View = Vec<u8>;

    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        Ok(self.receipts.values().cloned().collect())
    }

    fn apply(&mut self, byte: u8) -> StateResult<()> {
        self.image.push(byte);
        Ok(())
    }

    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        self.receipts.insert(key, receipt.to_vec());
        Ok(())
    }

    fn sync(&mut self) -> StateResult<()> {
        Ok(())
    }

    fn view(&self) -> StateResult<Vec<u8>> {
        Ok(self.image.clone())
    }

    fn save(image: Vec<u8>, to: &mut dyn Write) -> StateResult<()> {
        Ok(to.write_all(&image)?)
    }

    fn load(&mut self, from: &mut dyn Read) -> StateResult<()> {
        self.image.clear();
        from.read_to_end(&mut self.image)?;
        Ok(())
    }

    fn hash_state(image: Vec<u8>, hasher: &mut StateHasher) -> StateResult<()> {
        hasher.add(&image)
    }
}
