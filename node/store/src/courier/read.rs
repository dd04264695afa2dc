//! Reading bundles. [`find`] groups the files of a medium into [`Bundle`]s, which can be verified
//! and imported with only one chunk in memory at a time.

use super::format::{ChunkCipher, HEADER_BYTES, Header, Label};
use super::medium::Medium;
use super::parts::{PartFile, PartReader};
use super::{
    BundleError, BundleErrorKind, Chunk, Delivery, History, ImportStatus, Manifest, NewOrigin,
    Payload, names,
};
use holm_raft_core::bug;
use holm_state::codec;
use holm_transport::KeyPair;
use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;
use std::fmt;
use std::io;

/// The files that make up one bundle. Only their headers have been read, so the contents are not
/// authenticated yet.
pub struct Bundle<'a> {
    medium: &'a dyn Medium,
    label: Label,
    parts: u16,
    /// The parts present on the medium, by number, with one or more copies of each.
    present_parts: BTreeMap<u16, Vec<PartFile>>,
}

impl fmt::Debug for Bundle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bundle").field("parts", &self.parts).finish_non_exhaustive()
    }
}

/// Finds the bundles on a medium by the contents of its files, whatever their names are. A bundle
/// may be split into several files, its *parts*. Only the first 157 bytes of each file are read.
///
/// Returns the bundles in the order in which to import them, and an error for each part that is
/// truncated or has a corrupt header. Files of other programs are ignored, as are incomplete files
/// that are hidden or have an extension such as `.part`.
///
/// # Errors
/// Fails if the files cannot be listed.
pub fn find(medium: &dyn Medium) -> io::Result<(Vec<Bundle<'_>>, Vec<BundleError>)> {
    let mut names = medium.names()?;
    names.retain(|name| !names::is_temporary(name));
    // An original precedes its copies, such as `NAME (1).bundle`.
    names.sort_unstable_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));

    let mut bundles = BTreeMap::new();
    let mut invalid = Vec::new();
    for name in names {
        let mut start = Vec::new();
        match read_header(medium, &name, &mut start) {
            Ok(Header { label, part, parts, body_bytes }) => {
                // Parts of one bundle have the same map key. The key sorts bundles by the revision
                // after which their changes start (`since`), then newest first.
                let order = (label.since, Reverse(label.revision), label, parts);
                let empty = Bundle { medium, label, parts, present_parts: BTreeMap::new() };
                let copies = bundles.entry(order).or_insert(empty).present_parts.entry(part);
                copies.or_default().push(PartFile { name, body_bytes });
            }
            Err(kind) if is_reported(&name, &start, &kind) => {
                invalid.push((kind.in_file(&name), start));
            }
            Err(_) => {}
        }
    }

    // Attribute each invalid file to its bundle, so that callers can tell whether it is obsolete.
    let labels = bundles.values().map(|bundle| (bundle.label.short_id(), bundle.label)).collect();
    let errors = invalid.into_iter().map(|(error, start)| {
        let label = identify(&error, &start, &labels).map(Box::new);
        BundleError { label, ..error }
    });
    let errors = errors.collect();
    Ok((bundles.into_values().collect(), errors))
}

/// Reads the beginning of a file into `start`, decodes the header, and checks the file's length
/// against the header.
fn read_header(
    medium: &dyn Medium,
    name: &str,
    start: &mut Vec<u8>,
) -> Result<Header, BundleErrorKind> {
    let length = medium.length(name)?;
    start.resize(HEADER_BYTES.min(usize::try_from(length).unwrap_or(usize::MAX)), 0);
    medium.read(name, 0, start)?;
    let header = Header::decode(start)?;

    // `decode` has rejected a file that is shorter than a header.
    match (length - HEADER_BYTES as u64).cmp(&header.body_bytes) {
        Ordering::Less => Err(BundleErrorKind::Cut),
        Ordering::Greater => Err(BundleErrorKind::Altered),
        Ordering::Equal => Ok(header),
    }
}

/// Returns whether a file that begins with `start` and is not a valid part is worth an error.
fn is_reported(name: &str, start: &[u8], kind: &BundleErrorKind) -> bool {
    // The contents of an unreadable file are unknown, so its extension has to decide.
    let is_unreadable_bundle =
        matches!(kind, BundleErrorKind::Io(_)) && name.to_lowercase().ends_with(names::EXTENSION);
    !names::may_be_incomplete(name)
        && (Header::is_recognized(start) || names::is_bundle_name(name) || is_unreadable_bundle)
}

/// Returns the label of the bundle that an invalid file belongs to. No field of a corrupt header is
/// reliable, so such a file is matched by its random id against the `labels` of the valid parts.
fn identify(error: &BundleError, start: &[u8], labels: &BTreeMap<u64, Label>) -> Option<Label> {
    // An unreadable file, or one in a newer format, may be intact, and its header is unknown.
    if matches!(error.flaw, BundleErrorKind::Io(_) | BundleErrorKind::Version(_)) {
        return None;
    }

    let by_header = Header::decode(start).ok().map(|header| header.label);
    let by_key = || {
        let ephemeral = Header::ephemeral_key(start)?;
        labels.values().find(|label| label.ephemeral == ephemeral)
    };
    let by_name = || {
        let (_, short_id) = names::parse(&error.file)?;
        labels.get(&short_id).filter(|_| Header::is_blank(start) || Header::is_recognized(start))
    };
    by_header.or_else(|| by_key().or_else(by_name).copied())
}

impl<'a> Bundle<'a> {
    /// Returns the bundle that the file `name` is a part of.
    ///
    /// # Errors
    /// Fails if the file is not an intact part of a bundle.
    pub fn with_file(medium: &'a dyn Medium, name: &str) -> Result<Self, BundleError> {
        let Header { label, part, parts, body_bytes } =
            read_header(medium, name, &mut Vec::new()).map_err(|kind| kind.in_file(name))?;
        let mut bundle = Self { medium, label, parts, present_parts: BTreeMap::new() };

        if parts > 1 {
            let (all, _) =
                find(medium).map_err(|error| BundleErrorKind::Io(error).in_file(name))?;
            let same = all.into_iter().find(|other| (other.label, other.parts) == (label, parts));
            bundle = same.unwrap_or(bundle);
        }

        // The first copy of a part is the one that is read, so put the named file there.
        let copies = bundle.present_parts.entry(part).or_default();
        copies.retain(|copy| copy.name != name);
        copies.insert(0, PartFile { name: name.to_owned(), body_bytes });
        Ok(bundle)
    }

    /// Returns the bundle's cleartext metadata.
    #[must_use]
    pub const fn label(&self) -> &Label {
        &self.label
    }

    /// Returns the file names of the parts that are present, in order.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.present_parts.values().map(|copies| copies[0].name.as_str())
    }

    /// Like [`files`](Self::files), but includes every copy of each part.
    pub fn copies(&self) -> impl Iterator<Item = &str> {
        self.present_parts.values().flatten().map(|copy| copy.name.as_str())
    }

    /// Returns the file name of the first part that is present.
    #[must_use]
    pub fn name(&self) -> &str {
        self.files().next().unwrap_or_default()
    }

    /// Checks that no part is missing.
    ///
    /// # Errors
    /// [`BundleErrorKind::Missing`].
    pub fn check_parts(&self) -> Result<(), BundleError> {
        bug!(CourierOverlooksMissingParts => return Ok(()));
        let missing: Vec<_> =
            (1..=self.parts).filter(|part| !self.present_parts.contains_key(part)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(BundleErrorKind::Missing { missing, parts: self.parts }.in_file(self.name()))
    }

    /// Decrypts and decodes the whole bundle with the recipient's key pair, and calls `visit` for
    /// each chunk between the manifest and the end marker. Returns the manifest.
    ///
    /// # Errors
    /// Fails at the first missing part, undecodable chunk, or chunk that is corrupt in all copies.
    pub fn check<V: Payload, Q: Payload, A: Payload>(
        &self,
        key_pair: &KeyPair,
        mut visit: impl FnMut(Chunk<V, Q, A>),
    ) -> Result<Manifest, BundleError> {
        let (manifest, mut chunks) = self.open(key_pair)?;
        bug!(CourierTakesUnchecked => return Ok(manifest));

        loop {
            match chunks.next()? {
                Chunk::End if chunks.stream.has_ended() => return Ok(manifest),
                // Data after the end marker means that the bundle was altered.
                Chunk::End => return Err(BundleErrorKind::Altered.in_file(chunks.stream.file())),
                chunk => visit(chunk),
            }
        }
    }

    /// Decrypts and returns the manifest, without reading the remaining chunks.
    ///
    /// # Errors
    /// Fails if a part is missing, or if the first chunk cannot be decrypted or decoded.
    pub fn manifest(&self, key_pair: &KeyPair) -> Result<Manifest, BundleError> {
        self.open(key_pair).map(|(manifest, _)| manifest)
    }

    /// Imports the bundle. Verifies the whole bundle first, and then passes each chunk that the
    /// cluster needs to the callback `propose`. The callback must propose the chunk to the cluster
    /// as a [`Step::Take`](super::Step::Take), the command that imports one chunk, and return the
    /// resulting status.
    ///
    /// Reading from the medium blocks the calling thread. After an error, or if the future is
    /// dropped, import the bundle again: the import resumes after the last applied chunk.
    ///
    /// # Errors
    /// Returns the first [`BundleError`], or the first error of `propose`.
    pub async fn import<V: Payload, Q: Payload, A: Payload, E: From<BundleError>, F>(
        &self,
        key_pair: &KeyPair,
        new_origin: NewOrigin,
        mut propose: impl FnMut(Delivery<V, Q, A>) -> F,
    ) -> Result<ImportStatus, E>
    where
        F: Future<Output = Result<ImportStatus, E>>,
    {
        self.import_checked(key_pair, new_origin, |delivery, _| propose(delivery)).await
    }

    /// Like [`import`](Self::import), but `propose` must propose each chunk as a
    /// [`Step::TakeChecked`](super::Step::TakeChecked), which also detects a rollback of either
    /// cluster. Together with the first chunk, `propose` receives the [`History`] that this check
    /// needs, if the bundle has one.
    ///
    /// # Errors
    /// Returns the first [`BundleError`], or the first error of `propose`.
    pub async fn import_checked<V: Payload, Q: Payload, A: Payload, E: From<BundleError>, F>(
        &self,
        key_pair: &KeyPair,
        new_origin: NewOrigin,
        mut propose: impl FnMut(Delivery<V, Q, A>, Option<History>) -> F,
    ) -> Result<ImportStatus, E>
    where
        F: Future<Output = Result<ImportStatus, E>>,
    {
        // Verify the whole bundle first, so that a corrupt one changes nothing. The same pass
        // collects the history, which is encoded as replies.
        let mut history_bytes = Vec::new();
        self.check::<V, Q, A>(key_pair, |chunk| {
            if let Chunk::Answers(replies) = chunk {
                History::collect(&replies, &mut history_bytes);
            }
        })?;
        let mut history = History::decode(&history_bytes)
            .map_err(|reason| BundleErrorKind::Unknown(reason).in_file(self.name()))?;

        let (manifest, mut chunks) = self.open(key_pair)?;
        let from = self.label.from;
        let bundle = self.label.id();
        let mut number = 0;
        let mut chunk = Chunk::Begin(Box::new(manifest));
        loop {
            let delivery = Delivery { from, bundle, number, new_origin, piece: chunk };
            let status = propose(delivery, history.take()).await?;
            let Some(next) = status.next else { return Ok(status) };

            // Skip the chunks that an earlier attempt has already imported.
            loop {
                chunk = chunks.next()?;
                number += 1;
                if number >= next {
                    break;
                }
            }
        }
    }

    /// Starts decrypting the bundle. Returns the manifest and a reader for the remaining chunks.
    fn open(&self, key_pair: &KeyPair) -> Result<(Manifest, ChunkReader<'_>), BundleError> {
        let cipher = ChunkCipher::for_recipient(&self.label, key_pair)
            .map_err(|kind| kind.in_file(self.name()))?;
        self.check_parts()?;

        let stream = PartReader::new(self.medium, self.present_parts.values().map(Vec::as_slice));
        let mut chunks = ChunkReader { cipher, stream };
        // The manifest contains none of the state machine's types, so any type arguments work.
        match chunks.next::<u8, u8, u8>()? {
            Chunk::Begin(manifest) => Ok((*manifest, chunks)),
            _ => Err(BundleErrorKind::Unknown("no manifest".to_owned()).in_file(self.name())),
        }
    }
}

/// Decrypts and decodes the chunks of a bundle one at a time.
struct ChunkReader<'a> {
    cipher: ChunkCipher,
    stream: PartReader<'a>,
}

impl ChunkReader<'_> {
    /// Reads, decrypts and decodes the next chunk. An error names the file in which it occurred.
    fn next<V: Payload, Q: Payload, A: Payload>(&mut self) -> Result<Chunk<V, Q, A>, BundleError> {
        let plaintext =
            self.stream.try_copies(|stream| self.cipher.decrypt(|len| stream.read(len)));
        let chunk = plaintext
            .and_then(|plaintext| codec::decode(&plaintext).map_err(BundleErrorKind::Unknown));
        chunk.map_err(|kind| kind.in_file(self.stream.file()))
    }
}
