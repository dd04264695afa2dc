//! [`Writer`] seals the pieces of a bundle into files. These are hidden drafts until all are whole.

use super::error::{BundleError, Flaw};
use super::format::{EXTENSION, HEAD_BYTES, Head, Label, PART_BYTES_MIN, Seal};
use super::medium::Medium;
use super::{Cargo, Manifest, Piece};
use crate::state::codec;
use holm_transport::KeyPair;

/// Writes one bundle, with one piece in memory at a time. Dropping it removes its drafts.
pub struct Writer<'a> {
    drafts: Drafts<'a>,
    own: &'a KeyPair,
    /// `None`: it is drawn from the operating system.
    ephemeral: Option<KeyPair>,
    begun: Option<(Manifest, Label, Seal)>,
    has_ended: bool,
}

/// A bundle that is whole and durable.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Written {
    /// Its contents.
    pub manifest: Manifest,
    /// The names of its parts.
    pub files: Vec<String>,
    /// The size of all of them.
    pub bytes: u64,
}

/// The parts so far.
struct Drafts<'a> {
    medium: &'a mut dyn Medium,
    /// The beginning of their names.
    stem: String,
    /// The most bytes after a head.
    room: u64,
    /// The bytes after the head of each.
    lengths: Vec<u64>,
}

impl<'a> Writer<'a> {
    /// A writer that seals with this side's key. The names of its files begin with `to-NAME-`.
    pub fn new(medium: &'a mut dyn Medium, name: &str, own: &'a KeyPair) -> Self {
        let stem = format!("to-{name}");
        let drafts = Drafts { medium, stem, room: u64::MAX, lengths: Vec::new() };
        Self { drafts, own, ephemeral: None, begun: None, has_ended: false }
    }

    /// Splits the bundle into files of at most this size, or of [`PART_BYTES_MIN`].
    #[must_use]
    pub fn in_parts_of(mut self, bytes: u64) -> Self {
        self.drafts.room = bytes.max(PART_BYTES_MIN) - HEAD_BYTES as u64;
        self
    }

    /// For simulations. Two bundles with the same ephemeral key are neither secret nor authentic.
    #[doc(hidden)]
    #[must_use]
    pub fn with_ephemeral(self, key: KeyPair) -> Self {
        Self { ephemeral: Some(key), ..self }
    }

    /// Writes all pieces, and finishes.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    pub fn write_all<V: Cargo, Q: Cargo, A: Cargo>(
        mut self,
        pieces: impl IntoIterator<Item = Piece<V, Q, A>>,
    ) -> Result<Written, BundleError> {
        pieces.into_iter().try_for_each(|piece| self.write(&piece))?;
        self.finish()
    }

    /// Writes the next piece.
    ///
    /// # Errors
    /// [`Flaw::Io`] or [`Flaw::Unpackable`]. Drop the writer then.
    pub fn write<V: Cargo, Q: Cargo, A: Cargo>(
        &mut self,
        piece: &Piece<V, Q, A>,
    ) -> Result<(), BundleError> {
        let mut write = || {
            if let (Piece::Begin(manifest), None) = (piece, &self.begun) {
                self.begin(manifest)?;
            }
            let (.., seal) = self.begun.as_mut().ok_or_else(incomplete)?;
            let plain = codec::encode(piece, Vec::new()).map_err(Flaw::Unpackable)?;
            self.drafts.append(&seal.seal(&plain)?)
        };
        write().map_err(|flaw| flaw.of(&self.drafts.stem))?;
        self.has_ended = matches!(piece, Piece::End);
        Ok(())
    }

    /// Makes the files durable, and gives them their names.
    ///
    /// # Errors
    /// [`Flaw::Io`], or [`Flaw::Unpackable`] if the last piece has not come.
    pub fn finish(mut self) -> Result<Written, BundleError> {
        let Some((manifest, label, _)) = self.begun.filter(|_| self.has_ended) else {
            return Err(incomplete().of(&self.drafts.stem));
        };
        let bytes = self.drafts.lengths.iter().map(|bytes| HEAD_BYTES as u64 + bytes).sum();
        let files = self.drafts.publish(label).map_err(|flaw| flaw.of(&self.drafts.stem))?;
        Ok(Written { manifest, files, bytes })
    }

    fn begin(&mut self, manifest: &Manifest) -> Result<(), Flaw> {
        let Manifest { to, packed_at_ms, since, revision, .. } = *manifest;
        let once = self.ephemeral.take().unwrap_or_else(KeyPair::random);
        let (from, ephemeral) = (self.own.public(), once.public());
        if from == to {
            let why = "the courier has this side's key; give it that of the other side";
            return Err(Flaw::Unpackable(why.to_owned()));
        }
        let label = Label { from, to, ephemeral, packed_at_ms, since, revision };
        self.drafts.stem += &format!("-{revision}-{:012x}", label.id() >> 16);
        self.begun = Some((manifest.clone(), label, Seal::of_sender(&label, self.own, &once)?));
        Ok(())
    }
}

fn incomplete() -> Flaw {
    Flaw::Unpackable("its first or last piece has not come; pack it again".to_owned())
}

impl Drafts<'_> {
    fn name(&self, part: usize) -> String {
        format!(".{}.{part}.tmp", self.stem)
    }

    fn append(&mut self, mut bytes: &[u8]) -> Result<(), Flaw> {
        while !bytes.is_empty() {
            if self.lengths.last().is_none_or(|length| *length >= self.room) {
                if self.lengths.len() == usize::from(u16::MAX) {
                    let why = format!("it needs more than {} parts; make them larger", u16::MAX);
                    return Err(Flaw::Unpackable(why));
                }
                self.lengths.push(0);
            }
            let name = self.name(self.lengths.len());
            let length = self.lengths.last_mut().expect("one was begun");
            let room = usize::try_from(self.room - *length).unwrap_or(usize::MAX);
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.medium.write(&name, HEAD_BYTES as u64 + *length, now)?;
            *length += now.len() as u64;
            bytes = later;
        }
        Ok(())
    }

    /// Writes the heads, which need the number of parts, and renames the drafts.
    fn publish(&mut self, label: Label) -> Result<Vec<String>, Flaw> {
        let parts = u16::try_from(self.lengths.len()).expect("checked for each");
        let mut files = Vec::new();
        for (part, &bytes) in (1..=parts).zip(&self.lengths) {
            let draft = self.name(part.into());
            let number = if parts == 1 { String::new() } else { format!("-{part}of{parts}") };
            let name = format!("{}{number}{EXTENSION}", self.stem);
            self.medium.write(&draft, 0, &Head { label, part, parts, bytes }.encode())?;
            self.medium.publish(&draft, &name)?;
            files.push(name);
        }
        self.lengths.clear();
        Ok(files)
    }
}

impl Drop for Drafts<'_> {
    fn drop(&mut self) {
        for part in 1..=self.lengths.len() {
            // A leftover draft is harmless: readers skip it.
            let _ = self.medium.remove(&self.name(part));
        }
    }
}
