//! [`PartReader`] reads the parts of a bundle as one stream. If a part is present in several
//! copies, the reader searches for the copies with which each chunk is authentic.

use super::BundleErrorKind;
use super::format::HEADER_BYTES;
use super::medium::Medium;
use holm_state::digest::hash_parts;
use std::collections::BTreeSet;

/// The maximum number of combinations of copies that are tried for one chunk. The limit covers all
/// combinations of eight parts that have two different copies each.
const COMBINATIONS_MAX: usize = 256;
/// The size of the blocks in which copies are compared.
const BLOCK_BYTES: usize = 64 << 10;

/// A file with a valid header and the length that the header states.
#[derive(Clone)]
pub(super) struct PartFile {
    pub(super) name: String,
    /// The length of the file after the header.
    pub(super) body_bytes: u64,
}

pub(super) struct PartReader<'a> {
    medium: &'a dyn Medium,
    /// For each part, its copies. The first copy is the one that is read.
    parts: Vec<Vec<&'a PartFile>>,
    /// Whether identical copies have been removed from `parts`.
    is_deduplicated: bool,
    position: Position,
}

#[derive(Clone, Copy, Default)]
struct Position {
    /// The index of a part.
    part: usize,
    /// The offset in that part's body.
    offset: u64,
}

impl<'a> PartReader<'a> {
    /// `parts` yields at least one part, and at least one copy of each.
    pub(super) fn new(medium: &'a dyn Medium, parts: impl Iterator<Item = &'a [PartFile]>) -> Self {
        let parts = parts.map(|copies| copies.iter().collect()).collect();
        Self { medium, parts, is_deduplicated: false, position: Position::default() }
    }

    /// Returns the name of the current file.
    pub(super) fn file(&self) -> &'a str {
        &self.parts[self.position.part][0].name
    }

    /// Returns whether the last part has been read to the end of one of its copies.
    pub(super) fn has_ended(&self) -> bool {
        let Position { part, offset } = self.position;
        part + 1 == self.parts.len()
            && self.parts[part].iter().any(|copy| copy.body_bytes == offset)
    }

    /// Reads exactly `len` bytes, continuing in the next part at the end of each file.
    pub(super) fn read(&mut self, len: usize) -> Result<Vec<u8>, BundleErrorKind> {
        let mut buffer = vec![0; len];
        let mut rest = &mut buffer[..];

        while !rest.is_empty() {
            let Position { part, offset } = self.position;
            let file = self.parts[part][0];
            match file.body_bytes.checked_sub(offset) {
                Some(0) if part + 1 < self.parts.len() => {
                    self.position = Position { part: part + 1, offset: 0 };
                }
                // No file is truncated, so a chunk length or a header was altered.
                Some(0) | None => return Err(BundleErrorKind::Altered),
                Some(remaining) => {
                    let remaining = usize::try_from(remaining).unwrap_or(usize::MAX);
                    let (target, tail) = rest.split_at_mut(remaining.min(rest.len()));
                    self.medium.read(&file.name, HEADER_BYTES as u64 + offset, target)?;
                    self.position.offset += target.len() as u64;
                    rest = tail;
                }
            }
        }
        Ok(buffer)
    }

    /// Calls `read_chunk`. If the data is corrupt or unreadable, repeats the call from the same
    /// position with other copies. A chunk may span many parts, and a failed authentication does
    /// not reveal which part is corrupt. Returns the first error if no combination succeeds.
    pub(super) fn try_copies<T>(
        &mut self,
        mut read_chunk: impl FnMut(&mut Self) -> Result<T, BundleErrorKind>,
    ) -> Result<T, BundleErrorKind> {
        let start = self.position;
        let error = match read_chunk(self) {
            Err(error @ (BundleErrorKind::Altered | BundleErrorKind::Io(_))) => error,
            result => return result,
        };
        let failed_at = self.position;

        // Only parts whose copies differ offer an alternative.
        self.deduplicate();
        let ambiguous: Vec<_> = (start.part..self.parts.len())
            .filter(|part| self.parts[*part].len() > 1)
            .map(|part| (part, self.parts[part].clone()))
            .collect();
        let counts: Vec<_> = ambiguous.iter().map(|(_, copies)| copies.len()).collect();

        for combination in combinations(&counts) {
            for ((part, copies), choice) in ambiguous.iter().zip(combination) {
                self.parts[*part].clone_from(copies);
                self.parts[*part].swap(0, choice);
            }
            self.position = start;
            match read_chunk(self) {
                Err(BundleErrorKind::Altered | BundleErrorKind::Io(_)) => {}
                result => return result,
            }
        }

        // Let `file` name the file in which the first attempt failed.
        for (part, copies) in ambiguous {
            self.parts[part] = copies;
        }
        self.position = failed_at;
        Err(error)
    }

    /// Keeps only one of each set of identical copies.
    fn deduplicate(&mut self) {
        if std::mem::replace(&mut self.is_deduplicated, true) {
            return;
        }

        for copies in self.parts.iter_mut().filter(|copies| copies.len() > 1) {
            let mut seen = BTreeSet::new();
            // The intact chunks of a partly unreadable copy may still be needed.
            copies.retain(|copy| hash_body(self.medium, copy).is_none_or(|hash| seen.insert(hash)));
        }
    }
}

/// Returns the alternatives to choosing the first copy of every part, given each part's number of
/// copies. Complete sets of copies come first. Then the earliest parts vary fastest, because the
/// later parts may lie beyond the chunk.
fn combinations(counts: &[usize]) -> impl Iterator<Item = Vec<usize>> {
    let most = counts.iter().copied().max().unwrap_or(1);
    let sets = (1..most).map(|set| counts.iter().map(|count| set.min(count - 1)).collect());

    // Count in mixed radix, with one digit per part.
    let total = counts.iter().fold(1_usize, |total, count| total.saturating_mul(*count));
    let mixed = (1..total).map(|mut number| {
        let digit = |count: &usize| {
            let digit = number % count;
            number /= count;
            digit
        };
        counts.iter().map(digit).collect()
    });

    sets.take(COMBINATIONS_MAX).chain(mixed.take(COMBINATIONS_MAX))
}

/// Returns a hash of a part's body, or `None` if the file cannot be read.
fn hash_body(medium: &dyn Medium, file: &PartFile) -> Option<[u8; 32]> {
    let mut hash = [0; 32];
    let mut block = Vec::new();
    for offset in (0..file.body_bytes).step_by(BLOCK_BYTES) {
        let remaining = usize::try_from(file.body_bytes - offset).unwrap_or(usize::MAX);
        block.resize(remaining.min(BLOCK_BYTES), 0);
        medium.read(&file.name, HEADER_BYTES as u64 + offset, &mut block).ok()?;
        hash = hash_parts(&[&hash, &block]);
    }
    Some(hash)
}
