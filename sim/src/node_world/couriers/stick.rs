//! A bundle in transit, its metadata for the checks, and ways to damage it.

use super::rules::{self, KeysAtRevision, OTHER, ensure};
use super::side::Side;
use crate::checkers::Violation;
use crate::core_world::random::Random;
use crate::node_world::findings::{happened, note, now};
use holm::KeyPair;
use holm::courier::{InMemory, Manifest, PART_BYTES_MIN, Step, Writer};
use holm::store::remote::Piece;
use std::time::{Duration, SystemTime};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Usual,
    Whole,
}

pub(super) struct Stick {
    pub(super) files: InMemory,
    pub(super) manifest: Manifest,
    pieces: Vec<Piece>,
    /// The sender's life, and all keys that it gave then.
    pub(super) life: u8,
    pub(super) given: KeysAtRevision,
    pub(super) was_taken: bool,
}

impl Stick {
    pub(super) async fn pack(
        side: &Side,
        extent: Extent,
        random: &mut Random,
    ) -> Result<Self, Violation> {
        let stick = Self::of(side, extent, random).await?;
        let Manifest { since, revision, keys, requests, answers, .. } = stick.manifest;
        let holds = format!("{keys} keys, {requests} requests, {answers} answers");
        note(|| format!("{} packs revisions {since} to {revision}: {holds}", side.name));
        for piece in &stick.pieces {
            let Piece::Keys(keys) = piece else { continue };
            let are_given = keys.iter().all(|it| rules::is_given(&it.key, it.value.as_ref()));
            ensure(are_given, rules::ONLY_GIVEN, || format!("packed: {keys:?}"))?;
        }
        if extent == Extent::Whole {
            side.step(Step::Packed(stick.manifest.clone())).await?.expect("the courier is there");
            side.known().last_whole = revision;
        } else if side.terms.one_way {
            let whole = side.known().last_whole;
            ensure(since == whole, rules::ONE_WAY, || {
                format!("it begins at {since}, not {whole}")
            })?;
        }
        Ok(stick)
    }

    async fn of(side: &Side, extent: Extent, random: &mut Random) -> Result<Self, Violation> {
        let epoch = side.known().epoch;
        let contents = side.known().store.contents(OTHER, epoch).expect("checked after each entry");
        let contents = contents.in_pieces_of(random.pick(&[1, 100, 4_000]));
        let mut contents = if extent == Extent::Whole { contents.whole() } else { contents };
        if side.has_checks {
            side.step(contents.checkpoint(random.next())).await?.expect("no concurrent pack");
        }
        let micros = if side.has_clock { now() } else { random.below(1 << 52) };
        let pieces = contents.pieces(SystemTime::UNIX_EPOCH + Duration::from_micros(micros));
        let pieces: Vec<_> = pieces.expect("within the limits").collect();
        let ((files, manifest), known) = (sealed(&pieces, &side.key, random), side.known());
        let (life, given) = (known.life, known.given());
        Ok(Self { files, manifest, pieces, life, given, was_taken: false })
    }

    /// A damaged copy of its files, and phrases of which the refusal must have one.
    pub(super) fn spoiled(&self, random: &mut Random) -> (InMemory, &'static [&'static str]) {
        let mut files = self.files.clone();
        let name = random.pick(&self.files.0.keys().collect::<Vec<_>>());
        let file = files.0.get_mut(name).expect("one of them");
        let at = usize::try_from(random.below(file.len() as u64)).expect("it is in memory");
        let (what, words): (_, &[_]) = match random.below(4) {
            0 => {
                file.truncate(at);
                ("bundles cut", &["cut short"])
            }
            1 => {
                files = sealed(&self.pieces, &any_key(random), random).0;
                ("bundles forged", &["no courier has the key"])
            }
            2 if self.files.0.len() > 1 => {
                files.0.remove(name);
                ("bundles without a part", &["missing part"])
            }
            _ => {
                file[at] ^= 1 << random.below(8);
                ("bundles altered", &["altered", "not a bundle", "of version"])
            }
        };
        happened(what);
        (files, words)
    }
}

fn sealed(pieces: &[Piece], key: &KeyPair, random: &mut Random) -> (InMemory, Manifest) {
    let mut files = InMemory::default();
    let writer = Writer::new(&mut files, OTHER, key).with_ephemeral(any_key(random));
    let writer = writer.in_parts_of(random.pick(&[PART_BYTES_MIN, u64::MAX]));
    let written = writer.write_all(pieces.to_vec()).expect("it is in memory");
    (files, written.manifest)
}

fn any_key(random: &mut Random) -> KeyPair {
    KeyPair::generate(&mut |bytes| bytes.fill_with(|| random.next().to_le_bytes()[0]))
}
