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

/// The key pairs of the sender and the recipient.
static KEYS: LazyLock<[KeyPair; 2]> =
    LazyLock::new(|| [1, 2].map(|byte| KeyPair::from_private_key([byte; 32].into())));

/// Fuzzes the import of bundles, the encrypted files that clusters exchange. Interprets the input
/// in three ways: as a bundle file, as a sequence of decrypted chunks, and as one compressed chunk.
/// Also parses the input as the name of a bundle file.
/// Returns whether the input was a complete bundle in one of the first two interpretations.
///
/// # Panics
/// Panics if an invariant is violated.
pub fn fuzz_bundles(input: &[u8]) -> bool {
    // The expected length of 64 KiB is arbitrary: the call only must not panic.
    let _ = decompress(input, 1 << 16);
    let name = String::from_utf8_lossy(input);
    assert_eq!(names::parse(&name), names::parse(&format!("stick/{name}")));
    fuzz_file(input.to_vec()) | fuzz_chunks(input)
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
    // `KEYS[1]` is the recipient's key pair.
    bundles.iter().any(|bundle| bundle.check(&KEYS[1], |_: Chunk| ()).is_ok())
}

/// Imports `input` into a store as a sequence of decrypted chunks, and checks the store's
/// invariants. Returns whether an import completed.
fn fuzz_chunks(mut input: &[u8]) -> bool {
    let (mut store, from, name) = (Store::default(), KEYS[0].public(), || "other".to_owned());
    // The remote cluster may write only local keys that start with `in/`.
    let policy = Policy { accepts: vec!["in/".into()], ..Policy::new(from) };
    let request = Request::Write(Write::default());
    // Add a courier, and queue a request that a bundle can answer. `terms` is the policy, and
    // `drawn` stands in for a random nonce. Epoch 0 denotes a cluster that was never restored.
    for step in [
        Step::Add { name: name(), terms: policy, drawn: 2, replace: false },
        Step::Request { name: name(), epoch: 0, request },
    ] {
        store.apply_courier_step(step, Index(1)).expect("the store is empty");
    }
    // `bundle` is the id of the current bundle, and `number` is the chunk's position in that
    // bundle.
    let (mut bundle, mut number, mut has_ended) = (0, 0, false);
    while let Ok((chunk, rest)) = postcard::take_from_bytes::<Chunk>(input) {
        (input, number) = (rest, number + 1);
        if matches!(chunk, Chunk::Begin(_)) {
            (bundle, number) = (bundle + 1, 0);
        }
        let is_last = chunk == Chunk::End;
        // `Step::Take` imports one chunk. `NewOrigin::Reset` accepts any history of the sender.
        let delivery =
            Delivery { from, bundle, number, new_origin: NewOrigin::Reset, piece: chunk };
        has_ended |= store.apply_courier_step(Step::Take { epoch: 0, delivery }, Index(2)).is_ok()
            && is_last;
    }
    let local_keys = store.keys_of(None).expect("local keys always exist");
    assert!(
        local_keys.rows(Unbounded).all(|(key, ..)| key.starts_with("in/")),
        "only accepted keys are written"
    );
    // Listing the imported keys, and exporting a bundle in epoch 0, must succeed after any input.
    let imported_keys = store.keys_of(Some(&name())).expect("the courier was added");
    imported_keys.page(&KeyFilter::Prefix(String::new()), None).expect("a first page");
    let contents = store.contents(&name(), 0).expect("the courier was added");
    contents.chunks(SystemTime::UNIX_EPOCH).expect("within the limits").for_each(drop);
    let snapshot = codec::encode(&store, Vec::new()).expect("the store is serializable");
    assert_eq!(codec::decode(&snapshot), Ok(store), "a snapshot round-trips");
    has_ended
}
