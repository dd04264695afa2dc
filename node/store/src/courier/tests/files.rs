//! Tests of encryption, multi-part bundles, corrupt files and format compatibility.

use super::*;
use crate::courier::format::{HEADER_BYTES, Header};
use std::path::Path;

/// Returns two sites such that the harbour's next bundle contains every kind of chunk.
fn busy_sites() -> (Site, Site) {
    let (mut harbour, mut plant) = sites();
    plant.request_put("in/1", None);
    harbour.import_plain(&plant.export_plain());
    harbour.put("out/dns", "a value to hide");
    harbour.request_put("in/2", Some(0));
    (harbour, plant)
}

fn file_of(medium: InMemory) -> Vec<u8> {
    medium.0.into_values().next().unwrap()
}

fn medium_with(file: &[u8]) -> InMemory {
    InMemory([("to-a.bun".to_owned(), file.to_vec())].into())
}

/// Returns a medium that holds `file` with a modified label and a matching header digest.
fn relabelled(file: &[u8], change: impl FnOnce(&mut Label)) -> InMemory {
    let mut header = Header::decode(file).unwrap();
    change(&mut header.label);
    medium_with(&[&header.encode(), &file[HEADER_BYTES..]].concat())
}

#[test]
fn rule_10_bundle_is_encrypted_and_authentic() {
    let (harbour, mut plant) = busy_sites();
    let file = file_of(harbour.export_plain());
    assert!(!file.windows(7).any(|bytes| bytes == b"out/dns" || bytes == b"to hide"));
    let mut thief = Site::new(3, policy(1));
    assert!(
        thief
            .rejection(&medium_with(&file))
            .starts_with("to-a.bun: encrypted for another recipient")
    );
    assert!(
        thief.rejection(&relabelled(&file, |label| label.to = key(3).public())).contains("altered")
    );
    let forged = Site::new(3, policy(2)).export_plain();
    assert!(plant.rejection(&forged).starts_with("no courier has the key"));
    let forged = relabelled(&file_of(forged), |label| label.from = harbour.key.public());
    assert!(plant.rejection(&forged).contains("altered"));
    assert!(
        plant.rejection(&relabelled(&file, |label| label.packed_at_ms += 1)).contains("altered")
    );
}

#[test]
fn import_rejects_corrupt_or_truncated_file() {
    let (harbour, mut plant) = busy_sites();
    let file = file_of(harbour.export_plain());
    for offset in 0..file.len() {
        assert!(
            plant.rejection(&medium_with(&file[..offset])).starts_with("to-a.bun: truncated"),
            "{offset}"
        );
        let mut altered = file.clone();
        altered[offset] ^= 1 << (offset % 8);
        let expected = match offset {
            0..8 => "to-a.bun: not a bundle",
            8 => "to-a.bun: unsupported bundle format version 0",
            _ => "to-a.bun: corrupt",
        };
        assert!(plant.rejection(&medium_with(&altered)).starts_with(expected), "{offset}");
    }
    // A wrong length is also detected if the header is adjusted to match.
    let longer = [&file[HEADER_BYTES..], b"\n"].concat();
    for bytes in (0..=longer.len()).filter(|bytes| *bytes != longer.len() - 1) {
        let header = Header { body_bytes: bytes as u64, ..Header::decode(&file).unwrap() };
        let medium = medium_with(&[&header.encode(), &longer[..bytes]].concat());
        assert!(plant.rejection(&medium).starts_with("to-a.bun: corrupt"), "{bytes}");
    }
}

#[test]
fn import_rejects_unknown_contents_early() {
    let (harbour, mut plant) = busy_sites();
    let Chunk::Begin(manifest) = harbour.chunks().remove(0) else { panic!("no manifest") };
    let unknown = Chunk::<u8, u8, u8>::Requests(vec![(1, (manifest.origin, 99))]);
    let chunks = [Chunk::Begin(manifest), Chunk::Switch, unknown, Chunk::End];
    let mut medium = InMemory::default();
    Writer::new(&mut medium, OTHER, &harbour.key).write_all(chunks).unwrap();
    assert!(plant.rejection(&medium).contains("unknown contents"));
}

#[test]
fn rule_11_parts_are_bounded_and_required() {
    let (harbour, mut plant) = busy_sites();
    let mut medium = InMemory::default();
    let writer = Writer::new(&mut medium, OTHER, &harbour.key).with_part_bytes(256);
    let files = writer.write_all(harbour.chunks()).unwrap().files;
    assert!(medium.0.values().all(|file| file.len() <= 256));
    let late = [0, 3].map(|offset| medium.0.remove(&files[offset]).unwrap());
    assert!(plant.rejection(&medium).contains("missing parts 1, 4 of 4"), "{files:?}");
    medium.0.extend(["RENAMED.BUNDLE", "a (1).bundle"].map(String::from).into_iter().zip(late));
    medium.0.extend(["._a.bundle", "a.bundle.part"].map(|name| (name.to_owned(), vec![1])));
    assert_eq!(Bundle::with_file(&medium, &files[1]).unwrap().files().count(), 4);
    assert_eq!(plant.import_plain(&medium), [1, 1, 1]);
}

/// Returns the parts of the harbour's next bundle, which has at least `parts_min` parts.
fn parts_of(harbour: &mut Site, parts_min: usize) -> Vec<Vec<u8>> {
    // Hashes are incompressible, so this one chunk spans many parts.
    let hashes = (0..4 * parts_min).map(|seed| holm_state::digest::hash(&seed.to_le_bytes()));
    harbour.put("out/large", hashes.flatten().collect::<Vec<_>>());
    let mut medium = InMemory::default();
    let writer = Writer::new(&mut medium, OTHER, &harbour.key).with_part_bytes(256);
    let files = writer.write_all(harbour.chunks()).unwrap().files;
    files.iter().map(|name| medium.0.remove(name).unwrap()).collect()
}

#[test]
fn import_combines_intact_copies() {
    let (mut harbour, plant) = busy_sites();
    let parts = parts_of(&mut harbour, 20);
    let all: Vec<_> = (0..parts.len()).collect();
    // The parts that are corrupt in the first and in the second set of copies.
    for (corrupt, is_intact) in [
        ([&[0, 9, 12][..], &[1, 10, 11]], true),
        ([&all, &[]], true),
        ([&[], &all], true),
        ([&[9], &[9]], false),
    ] {
        let mut medium = InMemory::default();
        for (set, corrupt) in corrupt.iter().enumerate() {
            for (number, mut part) in parts.iter().cloned().enumerate() {
                part[HEADER_BYTES] ^= u8::from(corrupt.contains(&number)) << set;
                medium.0.insert(format!("{set}-{}", parts.len() - number), part);
            }
        }
        assert_eq!(find(&medium).unwrap().0[0].copies().count(), 2 * parts.len());
        let result = plant.clone().import_partially(&medium, NewOrigin::Refuse, u64::MAX);
        assert_eq!(result.is_ok(), is_intact, "{corrupt:?}: {result:?}");
    }
}

#[test]
fn forged_length_hides_no_intact_copy() {
    let (mut harbour, plant) = busy_sites();
    let parts = parts_of(&mut harbour, 2);
    for (number, part) in parts.iter().enumerate() {
        for body in [&part[HEADER_BYTES + 1..], &[&part[HEADER_BYTES..], b"x"].concat(), b""] {
            let header = Header { body_bytes: body.len() as u64, ..Header::decode(part).unwrap() };
            let originals =
                parts.iter().enumerate().map(|(i, part)| (format!("part{i}"), part.clone()));
            let mut medium = InMemory(originals.collect());
            medium.0.insert("a".to_owned(), [&header.encode(), body].concat());
            assert_eq!(plant.clone().import_plain(&medium), [2, 1, 1], "part {number}");
        }
    }
}

#[test]
fn find_reports_only_own_invalid_files() {
    let (harbour, _) = busy_sites();
    let (name, file) = harbour.export_plain().0.pop_first().unwrap();
    let label = Header::decode(&file).unwrap().label;
    let flipped = |offset: usize| {
        let mut file = file.clone();
        file[offset] ^= 1;
        file
    };
    let git = b"# v2 git bundle\n".to_vec();
    // The outer option is the error, and the inner option its label.
    for (name, contents, expected) in [
        ("firmware.bundle", git.clone(), None),
        ("empty.bundle", Vec::new(), None),
        ("a.bundle.part", file[..200].to_vec(), None),
        ("cut", file[..200].to_vec(), Some(Some(label))),
        ("magic", flipped(0), Some(Some(label))),
        ("revision", flipped(121), Some(Some(label))),
        ("ephemeral key", flipped(80), Some(None)),
        (&name, vec![0; file.len()], Some(Some(label))),
        (&name, git, Some(None)),
    ] {
        let medium =
            InMemory([("intact".to_owned(), file.clone()), (name.to_owned(), contents)].into());
        let (bundles, mut errors) = find(&medium).unwrap();
        assert_eq!(bundles[0].copies().collect::<Vec<_>>(), ["intact"]);
        assert_eq!(errors.pop().map(|error| error.label.map(|label| *label)), expected, "{name}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn tree_finds_parts_under_any_name() {
    use std::os::unix::ffi::OsStrExt;
    let ((mut harbour, plant), root) = (busy_sites(), tempfile::tempdir().unwrap());
    let path = |name: &[u8]| root.path().join(std::ffi::OsStr::from_bytes(name));
    let mut parts = parts_of(&mut harbour, 2);
    for directory in [&b"\xe9/b/c"[..], b".Trashes"] {
        std::fs::create_dir_all(path(directory)).unwrap();
    }
    for name in [&b"\xe9/b/c/too deep"[..], b".Trashes/deleted", b"\xe9/b/f\xfcr\n"] {
        std::fs::write(path(name), &parts[0]).unwrap();
    }
    for (number, part) in parts.drain(1..).rev().enumerate() {
        std::fs::write(path(format!("TO_PLA~{number}.BUN").as_bytes()), part).unwrap();
    }
    std::os::unix::fs::symlink(root.path(), path(b"loop")).unwrap();
    assert!(
        std::process::Command::new("mkfifo").arg(path(b"fifo.bundle")).status().unwrap().success()
    );
    let mut tree = DirectoryTree::new(root.path().to_owned(), 2);
    let (bundles, errors) = find(&tree).unwrap();
    let first = bundles[0].name().to_owned();
    assert_eq!(printable_name(&first), r"\xe9/b/f\xfcr\n");
    assert!(errors.is_empty() && bundles[0].copies().eq(bundles[0].files()), "{errors:?}");
    bundles[0].check(&plant.key, |_: remote::Chunk| ()).unwrap();
    assert!(Bundle::with_file(&tree, "fifo.bundle").is_err());
    tree.remove(&first).unwrap();
    assert!(!path(b"\xe9/b/f\xfcr\n").exists());
}

#[test]
fn rule_11_unfinished_files_stay_hidden() {
    let ((harbour, _), path) = (busy_sites(), tempfile::tempdir().unwrap());
    let [mut directory, observer] = [(); 2].map(|()| Directory(path.path().to_owned()));
    let mut writer = Writer::new(&mut directory, OTHER, &harbour.key).with_part_bytes(256);
    harbour.chunks()[..4].iter().for_each(|chunk| writer.write(chunk).unwrap());
    let names = observer.names().unwrap();
    assert!(names.len() > 1 && names.iter().all(|name| name.starts_with('.')), "{names:?}");
    writer.finish().unwrap_err();
    assert!(observer.names().unwrap().is_empty());
}

#[test]
fn format_version_1_stays_readable() {
    let (harbour, mut plant) = busy_sites();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/node_bundles");
    let golden_file = |name: &str, bytes: Vec<u8>| {
        if std::env::var_os("UPDATE").is_some() && !golden.join(name).exists() {
            std::fs::write(golden.join(name), bytes).unwrap();
        }
        std::fs::read(golden.join(name)).unwrap()
    };
    let file = golden_file("golden-bundle-1.bin", file_of(harbour.export_plain()));
    let encode = |bytes, chunk| codec::encode(chunk, bytes).unwrap();
    let chunks = harbour.chunks();
    let plaintext = chunks.iter().fold(Vec::new(), encode);
    assert_eq!(golden_file("golden-pieces-1.bin", plaintext.clone()), plaintext);
    assert!(fuzz_bundles(&file) && fuzz_bundles(&plaintext));

    plant.import_partially(&medium_with(&file), NewOrigin::Refuse, 2).unwrap_err();
    let (from, chunk, name) = (key(1).public(), Chunk::End, || OTHER.to_owned());
    let delivery =
        Delivery { from, bundle: 5, number: 6, new_origin: NewOrigin::Reset, piece: chunk };
    let steps: [remote::Step; 4] = [
        Step::Add { name: name(), terms: policy(1), drawn: 2, replace: true },
        Step::Remove { name: name(), force: true },
        Step::Request { name: name(), epoch: 3, request: Request::Write(Write::default()) },
        Step::Take { epoch: 4, delivery },
    ];
    let stored = (steps, plant.store.clone());
    let bytes =
        golden_file("golden-steps-and-store-2.bin", codec::encode(&stored, Vec::new()).unwrap());
    assert_eq!(codec::decode(&bytes), Ok(stored));
    assert_eq!(plant.import_plain(&medium_with(&file)), [1, 1, 1]);
}

#[test]
fn fuzz_corpus_does_not_panic() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/node_bundles");
    for file in directory.read_dir().unwrap() {
        fuzz_bundles(&std::fs::read(file.unwrap().path()).unwrap());
    }
}
