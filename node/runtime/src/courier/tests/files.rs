//! Seals, parts, damaged files, and the bytes that must stay readable.

use super::*;
use crate::courier::format::{HEAD_BYTES, Head};
use std::path::Path;

/// The harbour's next bundle has a piece of each kind.
fn busy_sides() -> (Side, Side) {
    let (mut harbour, mut plant) = sides();
    plant.ask("in/1", None);
    harbour.take(&plant.pack());
    harbour.put("out/dns", "a value to hide");
    harbour.ask("in/2", Some(0));
    (harbour, plant)
}

fn file_of(stick: InMemory) -> Vec<u8> {
    stick.0.into_values().next().unwrap()
}

fn stick_with(file: &[u8]) -> InMemory {
    InMemory([("a.bundle".to_owned(), file.to_vec())].into())
}

/// The file with another label, and the right digest for that.
fn relabelled(file: &[u8], change: impl FnOnce(&mut Label)) -> InMemory {
    let mut head = Head::decode(file).unwrap();
    change(&mut head.label);
    stick_with(&[&head.encode(), &file[HEAD_BYTES..]].concat())
}

#[test]
fn rule_10_bundles_are_encrypted_from_key_to_key_which_proves_the_sender() {
    let (harbour, mut plant) = busy_sides();
    let file = file_of(harbour.pack());
    assert!(!file.windows(7).any(|bytes| bytes == b"out/dns" || bytes == b"to hide"));
    let mut thief = Side::new(3, terms(1));
    assert!(thief.refusal(&stick_with(&file)).starts_with("a.bundle: for somebody else"));
    assert!(thief.refusal(&relabelled(&file, |it| it.to = key(3).public())).contains("altered"));
    let forged = Side::new(3, terms(2)).pack();
    assert!(plant.refusal(&forged).starts_with("no courier has the key"));
    let forged = relabelled(&file_of(forged), |it| it.from = harbour.key.public());
    assert!(plant.refusal(&forged).contains("altered"));
    assert!(plant.refusal(&relabelled(&file, |it| it.packed_at_ms += 1)).contains("altered"));
}

#[test]
fn a_bundle_that_is_altered_or_cut_anywhere_is_refused_by_name_and_changes_nothing() {
    let (harbour, mut plant) = busy_sides();
    let file = file_of(harbour.pack());
    for at in 0..file.len() {
        assert!(plant.refusal(&stick_with(&file[..at])).starts_with("a.bundle: cut short"), "{at}");
        let mut altered = file.clone();
        altered[at] ^= 1 << (at % 8);
        let expected = match at {
            0..8 => "a.bundle: not a bundle",
            8 => "a.bundle: a bundle of version 0",
            _ => "a.bundle: altered",
        };
        assert!(plant.refusal(&stick_with(&altered)).starts_with(expected), "{at}");
    }
    // Also if the head is made to fit.
    let longer = [&file[HEAD_BYTES..], b"\n"].concat();
    for bytes in (0..=longer.len()).filter(|bytes| *bytes != longer.len() - 1) {
        let head = Head { bytes: bytes as u64, ..Head::decode(&file).unwrap() };
        let stick = stick_with(&[&head.encode(), &longer[..bytes]].concat());
        assert!(plant.refusal(&stick).starts_with("a.bundle: altered"), "{bytes}");
    }
}

#[test]
fn unknown_contents_are_refused_before_anything_is_proposed() {
    let (harbour, mut plant) = busy_sides();
    let Piece::Begin(manifest) = harbour.pieces().remove(0) else { panic!("no manifest") };
    let unknown = Piece::<u8, u8, u8>::Requests(vec![(1, (manifest.origin, 99))]);
    let pieces = [Piece::Begin(manifest), Piece::Switch, unknown, Piece::End];
    let mut stick = InMemory::default();
    Writer::new(&mut stick, OTHER, &harbour.key).write_all(pieces).unwrap();
    assert!(plant.refusal(&stick).contains("unknown contents"));
}

#[test]
fn rule_11_parts_keep_their_size_and_missing_ones_are_named() {
    let (harbour, mut plant) = busy_sides();
    let mut stick = InMemory::default();
    let writer = Writer::new(&mut stick, OTHER, &harbour.key).in_parts_of(256);
    let files = writer.write_all(harbour.pieces()).unwrap().files;
    assert!(stick.0.values().all(|file| file.len() <= 256));
    let late = [0, 3].map(|at| stick.0.remove(&files[at]).unwrap());
    assert!(plant.refusal(&stick).contains("missing parts 1, 4 of 4"), "{files:?}");
    stick.0.extend(["RENAMED.BUNDLE", "a (1).bundle"].map(String::from).into_iter().zip(late));
    stick.0.extend(["._a.bundle", "a.bundle.part"].map(|name| (name.to_owned(), vec![1])));
    assert_eq!(Bundle::with_file(&stick, &files[1]).unwrap().files().count(), 4);
    assert_eq!(plant.take(&stick), [1, 1, 1]);
}

#[test]
fn rule_11_files_get_their_names_when_they_are_whole() {
    let ((harbour, _), path) = (busy_sides(), tempfile::tempdir().unwrap());
    let [mut folder, seen] = [(); 2].map(|()| Folder(path.path().to_owned()));
    let mut writer = Writer::new(&mut folder, OTHER, &harbour.key).in_parts_of(256);
    harbour.pieces()[..4].iter().for_each(|piece| writer.write(piece).unwrap());
    let names = seen.names().unwrap();
    assert!(names.len() > 1 && names.iter().all(|name| name.starts_with('.')), "{names:?}");
    writer.finish().unwrap_err();
    assert!(seen.names().unwrap().is_empty());
}

#[test]
fn the_first_version_of_bundles_steps_and_state_stays_readable() {
    let (harbour, mut plant) = busy_sides();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/node_bundles");
    let kept = |name: &str, bytes: Vec<u8>| {
        if std::env::var_os("UPDATE").is_some() && !golden.join(name).exists() {
            std::fs::write(golden.join(name), bytes).unwrap();
        }
        std::fs::read(golden.join(name)).unwrap()
    };
    let file = kept("golden-bundle-1.bin", file_of(harbour.pack()));
    let encode = |bytes, piece| codec::encode(piece, bytes).unwrap();
    let pieces = harbour.pieces();
    let plain = pieces.iter().fold(Vec::new(), encode);
    assert_eq!(kept("golden-pieces-1.bin", plain.clone()), plain);
    assert!(fuzz_bundles(&file) && fuzz_bundles(&plain));

    plant.take_some(&stick_with(&file), NewOrigin::Refuse, 2).unwrap_err();
    let (from, piece, name) = (key(1).public(), Piece::End, || OTHER.to_owned());
    let delivery = Delivery { from, bundle: 5, number: 6, new_origin: NewOrigin::Reset, piece };
    let steps: [remote::Step; 4] = [
        Step::Add { name: name(), terms: terms(1), drawn: 2, replace: true },
        Step::Remove { name: name(), force: true },
        Step::Request { name: name(), epoch: 3, request: Request::Write(Write::default()) },
        Step::Take { epoch: 4, delivery },
    ];
    let stored = (steps, plant.store.clone());
    let bytes = kept("golden-steps-and-store-2.bin", codec::encode(&stored, Vec::new()).unwrap());
    assert_eq!(codec::decode(&bytes), Ok(stored));
    assert_eq!(plant.take(&stick_with(&file)), [1, 1, 1]);
}

#[test]
fn nothing_in_the_kept_corpus_panics() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/node_bundles");
    for file in folder.read_dir().unwrap() {
        fuzz_bundles(&std::fs::read(file.unwrap().path()).unwrap());
    }
}
