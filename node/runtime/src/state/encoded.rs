//! `Encoded`: the bytes of a frozen state, which need not be in memory. A file is created with its
//! final size, so a large state is encoded twice: to count its bytes, and into the file.

use bytes::Bytes;
use std::io::{self, ErrorKind, Write};

type Writing = Box<dyn FnOnce(&mut dyn Write) -> Result<(), String>>;

pub(crate) enum Encoded {
    Kept(Bytes),
    Later { length: u64, write: Writing },
}

impl Encoded {
    pub(crate) const fn len(&self) -> u64 {
        match self {
            Self::Kept(bytes) => bytes.len() as u64,
            Self::Later { length, .. } => *length,
        }
    }

    pub(crate) fn write(self, to: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Kept(bytes) => to.write_all(&bytes),
            Self::Later { write, .. } => {
                write(to).map_err(|why| io::Error::new(ErrorKind::InvalidData, why))
            }
        }
    }

    /// The bytes of a state that was encoded without a limit.
    pub(crate) fn kept(self) -> Bytes {
        let Self::Kept(bytes) = self else { unreachable!("there was no limit") };
        bytes
    }
}

/// Counts the written bytes, and keeps them unless they exceed `kept_max`.
pub(super) struct Counted {
    pub(super) length: u64,
    pub(super) kept: Option<Vec<u8>>,
    kept_max: u64,
}

impl Counted {
    pub(super) const fn new(kept_max: u64) -> Self {
        Self { length: 0, kept: Some(Vec::new()), kept_max }
    }
}

impl Write for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.length += bytes.len() as u64;
        match &mut self.kept {
            Some(kept) if self.length <= self.kept_max => kept.extend_from_slice(bytes),
            _ => self.kept = None,
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
