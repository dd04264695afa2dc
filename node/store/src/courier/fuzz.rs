//! The fuzz target `fuzz_bundles`.

use super::format::{DIGEST_BYTES, HEADER_BYTES};
use super::{InMemory, NewOrigin, Policy, Step, find, names};
use crate::store::Store;
use crate::store::page::KeyFilter;
use crate::store::remote::{Chunk, Delivery, Request, Write};
use holm_raft_core::Index;
use holm_state::codec;
use holm_state::compression::decompress;
use holm_state::digest::digest;
use holm_transport::KeyPair;
use std::ops::Bound::Unbounded;
use std::sync::LazyLock;
use std::time::SystemTime;

static SENDER: LazyLock<KeyPair> = LazyLock::new(|| KeyPair::from_private_key([1; 32].into()));
static RECIPIENT: LazyLock<KeyPair> = LazyLock::new(|| KeyPair::from_private_key([2; 32].into()));

/// The recipient's name for the sending cluster.
const COURIER: &str = "other";
/// An arbitrary length to expect from decompression.
const DECOMPRESSED_BYTES: u64 = 64 << 10;

/// Fuzzes the import of bundles, the encrypted files that clusters exchange. Interprets the input
/// in three ways: as a bundle file, as a sequence of decrypted chunks, and as one compressed chunk.
/// Also parses the input as the name of a bundle file.
/// Returns whether the input was a complete bundle in one of the first two interpretations.
///
/// # Panics
/// Panics if an invariant is violated.
pub fn fuzz_bundles(input: &[u8]) -> bool {
    // Decompression may fail, but must not panic.
    let _ = decompress(input, DECOMPRESSED_BYTES);

    let name = String::from_utf8_lossy(input);
    assert_eq!(names::parse(&name), names::parse(&format!("stick/{name}")));

    let is_valid_file = fuzz_file(input.to_vec());
    let is_imported = fuzz_chunks(input);
    is_valid_file || is_imported
}

/// Parses and authenticates `file` as a bundle. Returns whether the bundle is valid.
fn fuzz_file(mut file: Vec<u8>) -> bool {
    // Fix up the header digest: an attacker can compute it, but a fuzzer would never guess it.
    if let Some(header) = file.get_mut(..HEADER_BYTES) {
        let (header, checksum) = header.split_at_mut(HEADER_BYTES - DIGEST_BYTES);
        checksum.copy_from_slice(&digest(header));
    }

    let medium = InMemory([("a.bundle".to_owned(), file)].into());
    let (bundles, errors) = find(&medium).expect("an in-memory medium cannot fail");
    // The single file yields a bundle or an error, unless it belongs to another program.
    assert!(bundles.len() + errors.len() <= 1);

    bundles.iter().any(|bundle| bundle.check(&RECIPIENT, |_: Chunk| ()).is_ok())
}

/// Imports `input` into a store as a sequence of decrypted chunks, and checks the store's
/// invariants. Returns whether an import completed.
fn fuzz_chunks(input: &[u8]) -> bool {
    let mut store = store_with_courier();
    let has_ended = import_chunks(&mut store, input);
    check_invariants(store);
    has_ended
}

/// Creates a store that accepts bundles from [`SENDER`].
fn store_with_courier() -> Store {
    // The remote cluster may write only local keys that start with `in/`.
    let policy = Policy { accepts: vec!["in/".into()], ..Policy::new(SENDER.public()) };
    let request = Request::Write(Write::default());

    // Add a courier, and queue a request that a bundle can answer. `terms` is the policy, and
    // `drawn` stands in for a random nonce. Epoch 0 denotes a cluster that was never restored.
    let mut store = Store::default();
    for step in [
        Step::Add { name: COURIER.to_owned(), terms: policy, drawn: 2, replace: false },
        Step::Request { name: COURIER.to_owned(), epoch: 0, request },
    ] {
        store.apply_courier_step(step, Index(1)).expect("the store is empty");
    }
    store
}

/// Imports chunks from `input` until one cannot be decoded. Returns whether an import completed.
fn import_chunks(store: &mut Store, mut input: &[u8]) -> bool {
    let from = SENDER.public();
    let mut bundle = 0;
    let mut number = 0;
    let mut has_ended = false;

    while let Ok((chunk, rest)) = postcard::take_from_bytes::<Chunk>(input) {
        input = rest;

        // Each manifest starts a bundle with a new id, whose chunks are numbered from 0.
        if matches!(chunk, Chunk::Begin(_)) {
            bundle += 1;
            number = 0;
        } else {
            number += 1;
        }

        let is_last = chunk == Chunk::End;
        // `Step::Take` imports one chunk. `NewOrigin::Reset` accepts any history of the sender.
        let delivery =
            Delivery { from, bundle, number, new_origin: NewOrigin::Reset, piece: chunk };
        let result = store.apply_courier_step(Step::Take { epoch: 0, delivery }, Index(2));
        has_ended |= result.is_ok() && is_last;
    }
    has_ended
}

/// Asserts what must hold for a store, whichever chunks it has imported.
fn check_invariants(store: Store) {
    let local_keys = store.keys_of(None).expect("local keys always exist");
    assert!(
        local_keys.rows(Unbounded).all(|(key, ..)| key.starts_with("in/")),
        "only accepted keys are written"
    );

    // Listing the imported keys, and exporting a bundle in epoch 0, must succeed after any input.
    let imported_keys = store.keys_of(Some(COURIER)).expect("the courier was added");
    imported_keys.page(&KeyFilter::Prefix(String::new()), None).expect("a first page");
    let contents = store.contents(COURIER, 0).expect("the courier was added");
    for _chunk in contents.chunks(SystemTime::UNIX_EPOCH).expect("within the limits") {}

    let snapshot = codec::encode(&store, Vec::new()).expect("the store is serializable");
    assert_eq!(codec::decode(&snapshot), Ok(store), "a snapshot round-trips");
}
