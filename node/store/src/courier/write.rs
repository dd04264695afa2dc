//! [`Writer`] encrypts the chunks of a bundle into files. The files keep hidden temporary names
//! until all parts are complete.

use super::format::{ChunkCipher, HEADER_BYTES, Header, Label, PART_BYTES_MIN};
use super::medium::Medium;
use super::names::EXTENSION;
use super::{BundleError, BundleErrorKind, Chunk, Manifest, Payload};
use holm_state::codec;
use holm_transport::KeyPair;
use std::fmt;

/// Writes one bundle to a [`Medium`], with one chunk in memory at a time. Dropping an unfinished
/// writer removes its temporary files.
pub struct Writer<'a> {
    parts: TempParts<'a>,
    key_pair: &'a KeyPair,
    /// The bundle's ephemeral key pair. If `None`, a random key pair is generated.
    ephemeral: Option<KeyPair>,
    /// Set once the first chunk, the manifest, has been written.
    stream: Option<Stream>,
    has_ended: bool,
}

impl fmt::Debug for Writer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer").finish_non_exhaustive()
    }
}

/// The metadata and the encryption state of the bundle that is being written.
struct Stream {
    manifest: Manifest,
    label: Label,
    cipher: ChunkCipher,
}

/// Describes a bundle that was written completely and durably.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WrittenBundle {
    /// A summary of the bundle's contents.
    pub manifest: Manifest,
    /// The file names of the parts.
    pub files: Vec<String>,
    /// The total size of all parts, in bytes.
    pub bytes: u64,
}

/// The temporary files of a bundle that is being written, one per part.
struct TempParts<'a> {
    medium: &'a mut dyn Medium,
    /// The common prefix of the file names.
    stem: String,
    /// The maximum length of a part, excluding its header.
    body_bytes_max: u64,
    /// The current length of each part, excluding its header.
    lengths: Vec<u64>,
}

impl<'a> Writer<'a> {
    /// Creates a writer for a bundle to the courier `name`. `key_pair` authenticates this cluster
    /// as the sender. File names start with `to-NAME-`.
    pub fn new(medium: &'a mut dyn Medium, name: &str, key_pair: &'a KeyPair) -> Self {
        let stem = format!("to-{name}");
        // By default, the size of a part (one file of the bundle) is unlimited.
        let parts = TempParts { medium, stem, body_bytes_max: u64::MAX, lengths: Vec::new() };
        Self { parts, key_pair, ephemeral: None, stream: None, has_ended: false }
    }

    /// Splits the bundle into files of at most `bytes` each. Values below [`PART_BYTES_MIN`] are
    /// rounded up.
    #[must_use]
    pub fn with_part_bytes(mut self, bytes: u64) -> Self {
        self.parts.body_bytes_max = bytes.max(PART_BYTES_MIN) - HEADER_BYTES as u64;
        self
    }

    /// Sets the ephemeral key pair, for deterministic simulation only. Reusing an ephemeral key
    /// breaks both confidentiality and authenticity.
    #[doc(hidden)]
    #[must_use]
    pub fn with_ephemeral(self, key: KeyPair) -> Self {
        Self { ephemeral: Some(key), ..self }
    }

    /// Writes all chunks and then calls [`finish`](Self::finish).
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    pub fn write_all<V: Payload, Q: Payload, A: Payload>(
        mut self,
        chunks: impl IntoIterator<Item = Chunk<V, Q, A>>,
    ) -> Result<WrittenBundle, BundleError> {
        for chunk in chunks {
            self.write(&chunk)?;
        }
        self.finish()
    }

    /// Encrypts and writes the next chunk. The first chunk must be [`Chunk::Begin`].
    ///
    /// # Errors
    /// Fails with [`BundleErrorKind::Io`] or [`BundleErrorKind::Unpackable`]. The writer is
    /// unusable afterwards and should be dropped.
    pub fn write<V: Payload, Q: Payload, A: Payload>(
        &mut self,
        chunk: &Chunk<V, Q, A>,
    ) -> Result<(), BundleError> {
        self.encrypt_and_append(chunk).map_err(|kind| kind.in_file(&self.parts.stem))?;
        self.has_ended = matches!(chunk, Chunk::End);
        Ok(())
    }

    fn encrypt_and_append<V: Payload, Q: Payload, A: Payload>(
        &mut self,
        chunk: &Chunk<V, Q, A>,
    ) -> Result<(), BundleErrorKind> {
        // The first chunk holds the manifest, from which `begin` creates `self.stream`.
        if self.stream.is_none()
            && let Chunk::Begin(manifest) = chunk
        {
            self.begin(manifest)?;
        }

        let stream = self.stream.as_mut().ok_or_else(incomplete_error)?;
        let plaintext = codec::encode(chunk, Vec::new()).map_err(BundleErrorKind::Unpackable)?;
        self.parts.append(&stream.cipher.encrypt(&plaintext)?)
    }

    /// Syncs the files and renames them to their final names.
    ///
    /// # Errors
    /// Fails with [`BundleErrorKind::Io`], or with [`BundleErrorKind::Unpackable`] if
    /// [`Chunk::End`] was not written.
    pub fn finish(mut self) -> Result<WrittenBundle, BundleError> {
        // `stream` is set by the first chunk, and `has_ended` by the last chunk.
        let Some(Stream { manifest, label, .. }) = self.stream.filter(|_| self.has_ended) else {
            return Err(incomplete_error().in_file(&self.parts.stem));
        };

        let bytes = self.parts.lengths.iter().map(|bytes| HEADER_BYTES as u64 + bytes).sum();
        let files = self.parts.publish(label).map_err(|kind| kind.in_file(&self.parts.stem))?;
        Ok(WrittenBundle { manifest, files, bytes })
    }

    /// Starts the bundle: derives the cleartext label, the file name prefix and the cipher from the
    /// manifest, which is the bundle's first chunk.
    fn begin(&mut self, manifest: &Manifest) -> Result<(), BundleErrorKind> {
        let Manifest { to, packed_at_ms, since, revision, .. } = *manifest;
        let ephemeral_key = self.ephemeral.take().unwrap_or_else(KeyPair::random);
        let from = self.key_pair.public();
        let ephemeral = ephemeral_key.public();
        if from == to {
            let message = "the courier is configured with this cluster's own key; use the remote cluster's public key";
            return Err(BundleErrorKind::Unpackable(message.to_owned()));
        }

        let label = Label { from, to, ephemeral, packed_at_ms, since, revision };
        // Append the revision, and 48 bits of the bundle's random id as 12 hex digits.
        self.parts.stem += &format!("-{revision}-{:012x}", label.short_id());

        let cipher = ChunkCipher::for_sender(&label, self.key_pair, &ephemeral_key)?;
        self.stream = Some(Stream { manifest: manifest.clone(), label, cipher });
        Ok(())
    }
}

fn incomplete_error() -> BundleErrorKind {
    BundleErrorKind::Unpackable(
        "the first or last chunk is missing; export the bundle again".to_owned(),
    )
}

impl TempParts<'_> {
    fn temp_name(&self, part: usize) -> String {
        format!(".{}.{part}.tmp", self.stem)
    }

    /// Appends `bytes` to the last part, and starts a new part whenever a part reaches its size
    /// limit.
    fn append(&mut self, mut bytes: &[u8]) -> Result<(), BundleErrorKind> {
        while !bytes.is_empty() {
            if self.lengths.last().is_none_or(|length| *length >= self.body_bytes_max) {
                if self.lengths.len() == usize::from(u16::MAX) {
                    let message = format!(
                        "the bundle needs more than {} parts; increase the part size",
                        u16::MAX
                    );
                    return Err(BundleErrorKind::Unpackable(message));
                }
                self.lengths.push(0);
            }

            let name = self.temp_name(self.lengths.len());
            let length = self.lengths.last_mut().expect("a part was started above");
            let free_bytes = usize::try_from(self.body_bytes_max - *length).unwrap_or(usize::MAX);
            let (fitting, rest) = bytes.split_at(free_bytes.min(bytes.len()));

            // Reserve space for the header, which `publish` writes later.
            self.medium.write(&name, HEADER_BYTES as u64 + *length, fitting)?;
            *length += fitting.len() as u64;
            bytes = rest;
        }
        Ok(())
    }

    /// Writes the header of each part, now that the number of parts is known, and renames the
    /// temporary files. Returns the final file names.
    fn publish(&mut self, label: Label) -> Result<Vec<String>, BundleErrorKind> {
        let parts = u16::try_from(self.lengths.len()).expect("`append` limits the number of parts");
        let mut files = Vec::new();
        for (part, &body_bytes) in (1..=parts).zip(&self.lengths) {
            let temp_file = self.temp_name(part.into());
            let suffix = if parts == 1 { String::new() } else { format!("-{part}of{parts}") };
            let name = format!("{}{suffix}{EXTENSION}", self.stem);

            self.medium.write(
                &temp_file,
                0,
                &Header { label, part, parts, body_bytes }.encode(),
            )?;
            self.medium.publish(&temp_file, &name)?;
            files.push(name);
        }

        // No temporary files remain, so `drop` must have nothing to remove.
        self.lengths.clear();
        Ok(files)
    }
}

impl Drop for TempParts<'_> {
    /// Removes the temporary files of a bundle that was not finished.
    fn drop(&mut self) {
        for part in 1..=self.lengths.len() {
            // A leftover temporary file is harmless, because readers skip hidden files.
            let _ = self.medium.remove(&self.temp_name(part));
        }
    }
}
