//! Reading bundles: [`find`] sorts the files of a medium into [`Bundle`]s, which can be checked and
//! taken with one piece in memory at a time.

use super::error::{BundleError, Flaw};
use super::format::{EXTENSION, HEAD_BYTES, Head, Label, Seal};
use super::medium::Medium;
use super::{Cargo, Delivery, History, Manifest, NewOrigin, Piece, Taken};
use crate::state::codec;
use holm_raft_core::bug;
use holm_transport::KeyPair;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

/// The files of one bundle. Only their heads have been read.
pub struct Bundle<'a> {
    medium: &'a dyn Medium,
    label: Label,
    parts: u16,
    /// The parts that are there, by number: their names, and the bytes after their heads.
    found: BTreeMap<u16, (String, u64)>,
}

/// The bundles among the files that end in `.bundle`, and an error for each of those files that is
/// not a whole part. The bundles come in the order in which to take them.
///
/// # Errors
/// If the files can't be listed.
pub fn find(medium: &dyn Medium) -> io::Result<(Vec<Bundle<'_>>, Vec<BundleError>)> {
    let mut names = medium.names()?;
    // macOS puts a hidden `._NAME` beside each file on a stick.
    names.retain(|name| !name.starts_with('.') && name.to_lowercase().ends_with(EXTENSION));
    names.sort_unstable();
    let (mut bundles, mut errors) = (BTreeMap::new(), Vec::new());
    for name in names {
        match Bundle::of_part(medium, &name) {
            Ok(Bundle { label, parts, found, .. }) => {
                // Sort by base revision, then newest first.
                let order = (label.since, Reverse(label.revision), label, parts);
                let empty = Bundle { medium, label, parts, found: BTreeMap::new() };
                bundles.entry(order).or_insert(empty).found.extend(found);
            }
            Err(flaw) => errors.push(flaw.of(&name)),
        }
    }
    Ok((bundles.into_values().collect(), errors))
}

impl<'a> Bundle<'a> {
    /// The bundle that this file is a part of, whatever the file's name is.
    ///
    /// # Errors
    /// If the file is not a whole part.
    pub fn with_file(medium: &'a dyn Medium, name: &str) -> Result<Self, BundleError> {
        let mut named = Self::of_part(medium, name).map_err(|flaw| flaw.of(name))?;
        if named.parts > 1 {
            let (all, _) = find(medium).map_err(|error| Flaw::Io(error).of(name))?;
            let same = (named.label, named.parts);
            let others = all.into_iter().filter(|other| (other.label, other.parts) == same);
            named.found = others.flat_map(|other| other.found).chain(named.found).collect();
        }
        Ok(named)
    }

    fn of_part(medium: &'a dyn Medium, name: &str) -> Result<Self, Flaw> {
        let length = medium.length(name)?;
        let mut head = vec![0; HEAD_BYTES.min(usize::try_from(length).unwrap_or(usize::MAX))];
        medium.read(name, 0, &mut head)?;
        let Head { label, part, parts, bytes } = Head::decode(&head)?;
        match length - HEAD_BYTES as u64 {
            there if there < bytes => Err(Flaw::Cut),
            there if there > bytes => Err(Flaw::Altered),
            _ => Ok(Self { medium, label, parts, found: [(part, (name.into(), bytes))].into() }),
        }
    }

    /// Its cleartext metadata.
    #[must_use]
    pub const fn label(&self) -> &Label {
        &self.label
    }

    /// The names of the parts that are there.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.found.values().map(|(name, _)| name.as_str())
    }

    /// The name of the first of them.
    #[must_use]
    pub fn name(&self) -> &str {
        self.files().next().unwrap_or_default()
    }

    /// Checks that all parts are there.
    ///
    /// # Errors
    /// [`Flaw::Missing`].
    pub fn check_parts(&self) -> Result<(), BundleError> {
        bug!(CourierOverlooksMissingParts => return Ok(()));
        let missing: Vec<_> = (1..=self.parts).filter(|it| !self.found.contains_key(it)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Flaw::Missing { missing, parts: self.parts }.of(self.name()))
    }

    /// Opens and decodes the whole bundle with the receiver's key, and shows `each` its pieces.
    ///
    /// # Errors
    /// The first [`Flaw`].
    pub fn check<V: Cargo, Q: Cargo, A: Cargo>(
        &self,
        own: &KeyPair,
        mut each: impl FnMut(Piece<V, Q, A>),
    ) -> Result<Manifest, BundleError> {
        let (manifest, mut pieces) = self.open(own)?;
        bug!(CourierTakesUnchecked => return Ok(manifest));
        loop {
            match pieces.next()? {
                Piece::End if pieces.stream.has_ended() => return Ok(manifest),
                Piece::End => return Err(Flaw::Altered.of(pieces.stream.file)),
                piece => each(piece),
            }
        }
    }

    /// Opens only the first piece.
    ///
    /// # Errors
    /// The first [`Flaw`] up to there.
    pub fn manifest(&self, own: &KeyPair) -> Result<Manifest, BundleError> {
        self.open(own).map(|(manifest, _)| manifest)
    }

    /// Checks the whole bundle, and only then passes the pieces that the cluster needs to
    /// `propose`, which proposes each as a [`Step::Take`](super::Step::Take). It blocks while it
    /// reads. After an error, or if the future is dropped, take the bundle again.
    ///
    /// # Errors
    /// The first [`Flaw`], or the first error of `propose`.
    pub async fn take<V: Cargo, Q: Cargo, A: Cargo, E: From<BundleError>, F>(
        &self,
        own: &KeyPair,
        new_origin: NewOrigin,
        mut propose: impl FnMut(Delivery<V, Q, A>) -> F,
    ) -> Result<Taken, E>
    where
        F: Future<Output = Result<Taken, E>>,
    {
        self.take_checked(own, new_origin, |delivery, _| propose(delivery)).await
    }

    /// The same for [`Step::TakeChecked`](super::Step::TakeChecked): with the first piece,
    /// `propose` also gets the bundle's history, if it has one.
    ///
    /// # Errors
    /// The first [`Flaw`], or the first error of `propose`.
    pub async fn take_checked<V: Cargo, Q: Cargo, A: Cargo, E: From<BundleError>, F>(
        &self,
        own: &KeyPair,
        new_origin: NewOrigin,
        mut propose: impl FnMut(Delivery<V, Q, A>, Option<History>) -> F,
    ) -> Result<Taken, E>
    where
        F: Future<Output = Result<Taken, E>>,
    {
        let mut bytes = Vec::new();
        self.check::<V, Q, A>(own, |piece| {
            if let Piece::Answers(answers) = piece {
                History::collect(&answers, &mut bytes);
            }
        })?;
        let mut history =
            History::decode(&bytes).map_err(|it| Flaw::Unknown(it).of(self.name()))?;
        let (manifest, mut pieces) = self.open(own)?;
        let (from, bundle) = (self.label.from, self.label.id());
        let (mut number, mut piece) = (0, Piece::Begin(Box::new(manifest)));
        loop {
            let delivery = Delivery { from, bundle, number, new_origin, piece };
            let taken = propose(delivery, history.take()).await?;
            let Some(next) = taken.next else { return Ok(taken) };
            // An earlier attempt may have come further.
            (number, piece) = (number + 1, pieces.next()?);
            while number < next {
                (number, piece) = (number + 1, pieces.next()?);
            }
        }
    }

    fn open(&self, own: &KeyPair) -> Result<(Manifest, UnreadPieces<'_>), BundleError> {
        let seal = Seal::of_receiver(&self.label, own).map_err(|flaw| flaw.of(self.name()))?;
        self.check_parts()?;
        let (medium, parts) = (self.medium, self.found.values());
        let stream = PartReader { medium, parts, file: self.name(), at: 0, end: 0 };
        let mut pieces = UnreadPieces { seal, stream };
        // No type of the state machine occurs in the first piece.
        match pieces.next::<u8, u8, u8>()? {
            Piece::Begin(manifest) => Ok((*manifest, pieces)),
            _ => Err(Flaw::Unknown("no manifest".to_owned()).of(self.name())),
        }
    }
}

/// The pieces that have not been read yet.
struct UnreadPieces<'a> {
    seal: Seal,
    stream: PartReader<'a>,
}

impl UnreadPieces<'_> {
    fn next<V: Cargo, Q: Cargo, A: Cargo>(&mut self) -> Result<Piece<V, Q, A>, BundleError> {
        let plain = self.seal.open(|bytes| self.stream.read(bytes));
        let piece = plain.and_then(|plain| codec::decode(&plain).map_err(Flaw::Unknown));
        piece.map_err(|flaw| flaw.of(self.stream.file))
    }
}

/// The parts without their heads, one after the other.
struct PartReader<'a> {
    medium: &'a dyn Medium,
    /// Those after `file`.
    parts: std::collections::btree_map::Values<'a, u16, (String, u64)>,
    file: &'a str,
    at: u64,
    end: u64,
}

impl PartReader<'_> {
    fn read(&mut self, bytes: usize) -> Result<Vec<u8>, Flaw> {
        let mut read = vec![0; bytes];
        let mut rest = &mut read[..];
        while !rest.is_empty() {
            if self.at == self.end {
                // Each file is as long as its head says, so a length or a head was changed.
                let (file, bytes) = self.parts.next().ok_or(Flaw::Altered)?;
                (self.file, self.at, self.end) = (file, 0, *bytes);
            }
            let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
            let (now, later) = rest.split_at_mut(left.min(rest.len()));
            self.medium.read(self.file, HEAD_BYTES as u64 + self.at, now)?;
            self.at += now.len() as u64;
            rest = later;
        }
        Ok(read)
    }

    fn has_ended(&self) -> bool {
        self.at == self.end && self.parts.len() == 0
    }
}
