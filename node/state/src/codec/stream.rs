//! Decodes a value from a stream. Memory is reserved only for the bytes that the value's decoder
//! borrows, and not for the whole input as postcard's own stream decoder requires.

use memmap2::MmapMut;
use postcard::de_flavors::Flavor;
use postcard::{Deserializer, Error};
use serde::de::DeserializeOwned;
use std::cell::Cell;
use std::io::Read;

/// The size of the first block of scratch space, in bytes. Later blocks add a quarter each.
const BLOCK_BYTES_MIN: usize = 64 << 10;
/// The scratch space grows by its size divided by this number.
const GROWTH_DIVISOR: usize = 4;
/// The number of blocks, which together exceed any address space.
const BLOCKS_MAX: usize = 128;

/// Decodes a value from a stream of at most `length` bytes. The outer error means that scratch
/// space could not be reserved.
pub fn read<T: DeserializeOwned>(
    reader: impl Read,
    length: u64,
) -> Result<postcard::Result<T>, String> {
    let mut blocks = [const { None }; BLOCKS_MAX];
    let refused_bytes = Cell::new(None);
    let value = T::deserialize(&mut Deserializer::from_flavor(Stream {
        reader,
        length: usize::try_from(length).unwrap_or(usize::MAX),
        temporary: Vec::new(),
        free: &mut [],
        blocks: blocks.iter_mut(),
        reserved_bytes: 0,
        refused_bytes: &refused_bytes,
    }));

    // Check the flag first, because a decoder may have replaced the error with a default value.
    match refused_bytes.get() {
        Some(bytes) => Err(format!("cannot reserve {bytes} more bytes of memory")),
        None => Ok(value),
    }
}

struct Stream<'de, R> {
    reader: R,
    length: usize,
    /// The buffer for bytes that the decoder copies at once.
    temporary: Vec<u8>,
    /// The unused end of the newest block. Blocks hold the bytes that the decoder borrows.
    free: &'de mut [u8],
    blocks: std::slice::IterMut<'de, Option<MmapMut>>,
    reserved_bytes: usize,
    /// The size of an allocation that has failed.
    refused_bytes: &'de Cell<Option<usize>>,
}

impl<R> Stream<'_, R> {
    /// Rejects a length prefix that exceeds the whole input, before memory is reserved for it.
    const fn check_length(&self, count: usize) -> postcard::Result<()> {
        if count > self.length { Err(Error::DeserializeUnexpectedEnd) } else { Ok(()) }
    }

    /// Records a failed allocation, for which postcard has no error, and returns a substitute.
    fn out_of_memory(&self, bytes: usize) -> Error {
        self.refused_bytes.set(Some(bytes));
        Error::DeserializeUnexpectedEnd
    }
}

impl<'de, R: Read + 'de> Flavor<'de> for Stream<'de, R> {
    type Remainder = ();
    type Source = ();

    #[inline]
    fn pop(&mut self) -> postcard::Result<u8> {
        let mut byte = [0];
        self.reader.read_exact(&mut byte).map_err(|_| Error::DeserializeUnexpectedEnd)?;
        Ok(byte[0])
    }

    #[inline]
    fn try_take_n(&mut self, count: usize) -> postcard::Result<&'de [u8]> {
        // The decoder still borrows from the earlier blocks, so they can't be reused or moved.
        if count > self.free.len() {
            self.check_length(count)?;
            let bytes = count.max(BLOCK_BYTES_MIN).max(self.reserved_bytes / GROWTH_DIVISOR);
            let block = self.blocks.next().zip(MmapMut::map_anon(bytes).ok());
            let (slot, block) = block.ok_or_else(|| self.out_of_memory(bytes))?;
            self.free = &mut slot.insert(block)[..];
            self.reserved_bytes += bytes;
        }

        let (taken, free) = std::mem::take(&mut self.free).split_at_mut(count);
        self.free = free;
        self.reader.read_exact(taken).map_err(|_| Error::DeserializeUnexpectedEnd)?;
        Ok(taken)
    }

    #[inline]
    fn try_take_n_temp<'a>(&'a mut self, count: usize) -> postcard::Result<&'a [u8]>
    where
        'de: 'a,
    {
        if count > self.temporary.len() {
            self.check_length(count)?;
            // Free the old buffer first, so that its contents are not copied.
            self.temporary = Vec::new();
            self.temporary.try_reserve_exact(count).map_err(|_| self.out_of_memory(count))?;
            self.temporary.resize(count, 0);
        }

        let taken = &mut self.temporary[..count];
        self.reader.read_exact(taken).map_err(|_| Error::DeserializeUnexpectedEnd)?;
        Ok(taken)
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    /// A string whose decoder borrows from the input.
    #[derive(Debug, PartialEq)]
    struct Borrowing(String);

    impl<'de> Deserialize<'de> for Borrowing {
        fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            <&str>::deserialize(from).map(|text| Self(text.to_owned()))
        }
    }

    #[test]
    fn length_beyond_memory_is_not_reserved() {
        let texts: Vec<String> = (0..600).map(|n| n.to_string().repeat(n * 3 % 700)).collect();
        let bytes = postcard::to_stdvec(&(&texts, &texts)).unwrap();
        let (owned, borrowed): (Vec<String>, Vec<Borrowing>) =
            read(&bytes[..], 1 << 60).unwrap().unwrap();
        assert_eq!(owned, texts);
        assert_eq!(borrowed, texts.into_iter().map(Borrowing).collect::<Vec<_>>());
    }

    #[test]
    fn oversized_prefix_is_rejected() {
        let prefix = postcard::to_stdvec(&(1_u64 << 60)).unwrap();
        assert_eq!(read::<String>(&prefix[..], 100), Ok(Err(Error::DeserializeUnexpectedEnd)));
        let error = read::<Borrowing>(&prefix[..], u64::MAX).unwrap_err();
        assert!(error.contains("cannot reserve"), "{error}");
    }
}
