//! Runs the bodies of the fuzz targets on their corpora, on mutated inputs, and on random bytes.

use proptest::prelude::*;
use std::fs;
use std::path::Path;

fn corpus(target: &str) -> Vec<(String, Vec<u8>)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let mut inputs: Vec<_> = fs::read_dir(path.join(target))
        .expect("the corpus is kept")
        .map(|entry| entry.expect("readable"))
        .map(|entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            (name, fs::read(entry.path()).expect("readable"))
        })
        .collect();
    inputs.sort();
    inputs
}

#[test]
fn recovery_corpus_keeps_invariants() {
    let inputs = corpus("wal_recovery");
    let accepted: Vec<_> = inputs
        .iter()
        .filter(|(_, data)| holm_wal::fuzz_recovery(data) > 0)
        .map(|(name, _)| name.as_str())
        .collect();
    let valid_names =
        ["configuration", "entries", "full_segment", "replaced", "torn", "vote", "witness_below"];
    for name in valid_names {
        assert!(accepted.contains(&name), "{name} was rejected: {accepted:?}");
    }
    for (name, _) in inputs.iter().filter(|(name, _)| name.starts_with("bad_")) {
        assert!(!accepted.contains(&name.as_str()), "{name} was accepted as a log");
    }
}

#[test]
fn operations_corpus_keeps_invariants() {
    let inputs = corpus("wal_operations");
    let recovered: Vec<_> = inputs
        .iter()
        .map(|(name, data)| (name.as_str(), holm_wal::fuzz_operations(data)))
        .collect();
    let fully_recovered = recovered.iter().filter(|(_, count)| *count == 3).count();
    assert!(fully_recovered > inputs.len() / 2, "{recovered:?}");
}

#[test]
fn files_corpus_keeps_invariants() {
    let inputs = corpus("wal_files");
    assert!(inputs.len() >= 10);
    for (name, data) in inputs {
        assert_eq!(holm_wal::fuzz_files(&data), !name.starts_with("bad-"), "{name}");
    }
}

#[test]
fn real_files_corpus_matches_model() {
    let inputs = corpus("wal_real_files");
    let compared_count: usize =
        inputs.iter().map(|(_, data)| holm_wal::fuzz_real_files(data)).sum();
    assert!(compared_count > 0);
}

proptest! {
    #[test]
    fn random_operations_keep_invariants(
        data in proptest::collection::vec(any::<u8>(), 0..600),
    ) {
        holm_wal::fuzz_operations(&data);
    }

    #[test]
    fn mutated_corpus_keeps_invariants(
        input in 0_usize..1000,
        changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        length in any::<prop::sample::Index>(),
    ) {
        let inputs = corpus("wal_recovery");
        let mut data = inputs[input % inputs.len()].1.clone();
        data.truncate(length.index(data.len() + 1));
        for (position, byte) in changes {
            if !data.is_empty() {
                let position = position.index(data.len());
                data[position] = byte;
            }
        }
        holm_wal::fuzz_recovery(&data);
    }

    #[test]
    fn random_segment_keeps_invariants(data in proptest::collection::vec(any::<u8>(), 0..600)) {
        holm_wal::fuzz_recovery(&data);
    }
}
