//! The fuzz target `fuzz_bundles`.

use super::format::{DIGEST_BYTES, HEAD_BYTES};
use super::{InMemory, NewOrigin, Step, Terms, find};
use crate::cluster::digest::digest;
use crate::state::codec;
use crate::state::compression::decompress;
use crate::state::store::Store;
use crate::state::store::page::Wanted;
use crate::state::store::remote::{Delivery, Piece, Request, Write};
use holm_raft_core::Index;
use holm_transport::KeyPair;
use std::ops::Bound::Unbounded;
use std::sync::LazyLock;
use std::time::SystemTime;

/// The sender's and the receiver's.
static KEYS: LazyLock<[KeyPair; 2]> =
    LazyLock::new(|| [1, 2].map(|byte| KeyPair::of([byte; 32].into())));

/// Reads the input as a file, as the pieces inside the seal, and as a compressed piece. Returns
/// whether it was a whole bundle in one of the first two ways.
///
/// # Panics
/// If it finds a bug.
pub fn fuzz_bundles(input: &[u8]) -> bool {
    let _ = decompress(input, 1 << 16);
    as_file(input.to_vec()) | as_pieces(input)
}

fn as_file(mut file: Vec<u8>) -> bool {
    // Anybody can compute the digest, but a fuzzer would not find it.
    if let Some(head) = file.get_mut(..HEAD_BYTES) {
        let (head, sum) = head.split_at_mut(HEAD_BYTES - DIGEST_BYTES);
        sum.copy_from_slice(&digest(head));
    }
    let medium = InMemory([("a.bundle".to_owned(), file)].into());
    let (bundles, errors) = find(&medium).expect("it is in memory");
    assert_eq!(bundles.len() + errors.len(), 1);
    bundles.iter().any(|bundle| bundle.check(&KEYS[1], |_: Piece| ()).is_ok())
}

fn as_pieces(mut input: &[u8]) -> bool {
    let (mut store, from, name) = (Store::default(), KEYS[0].public(), || "other".to_owned());
    let terms = Terms { accepts: vec!["in/".into()], ..Terms::new(from) };
    let request = Request::Write(Write::default());
    for step in [
        Step::Add { name: name(), terms, drawn: 2, replace: false },
        Step::Request { name: name(), epoch: 0, request },
    ] {
        store.courier(step, Index(1)).expect("nothing is in the way");
    }
    let (mut bundle, mut number, mut has_ended) = (0, 0, false);
    while let Ok((piece, rest)) = postcard::take_from_bytes::<Piece>(input) {
        (input, number) = (rest, number + 1);
        if matches!(piece, Piece::Begin(_)) {
            (bundle, number) = (bundle + 1, 0);
        }
        let is_last = piece == Piece::End;
        let delivery = Delivery { from, bundle, number, new_origin: NewOrigin::Reset, piece };
        has_ended |= store.courier(Step::Take { epoch: 0, delivery }, Index(2)).is_ok() && is_last;
    }
    let own = store.keys_of(None).expect("its own");
    assert!(
        own.rows(Unbounded).all(|(key, ..)| key.starts_with("in/")),
        "only accepted keys are written"
    );
    let held = store.keys_of(Some(&name())).expect("it was added");
    held.page(&Wanted::Prefix(String::new()), None).expect("a first page");
    let contents = store.contents(&name(), 0).expect("it was added");
    contents.pieces(SystemTime::UNIX_EPOCH).expect("within the limits").for_each(drop);
    let snapshot = codec::encode(&store, Vec::new()).expect("it can be encoded");
    assert_eq!(codec::decode(&snapshot), Ok(store), "a snapshot holds the same");
    has_ended
}
