//! Compresses snapshots with zstd: `Compressor` and `decompress`. The feature `zstd` selects its C
//! library, which is several times as fast and needs a C compiler; without it, a crate in Rust does
//! the work. Each reads what the other one wrote.

#[cfg(feature = "zstd")]
use by_c as selected;
#[cfg(not(feature = "zstd"))]
use by_rust as selected;
use std::io::{self, BufWriter, Write};

/// How much is compressed at a time.
const BLOCK_BYTES: usize = 128 << 10;

/// Compresses what is written to it, one byte at least, as it comes.
pub(super) struct Compressor<W: Write> {
    to: BufWriter<selected::Encoder<W>>,
    written: u64,
}

impl<W: Write> Compressor<W> {
    /// Appends to `out`.
    pub(super) fn new(out: W) -> io::Result<Self> {
        let encoder = selected::encoder(out)?;
        Ok(Self { to: BufWriter::with_capacity(BLOCK_BYTES, encoder), written: 0 })
    }

    /// How many bytes were written.
    pub(super) const fn written(&self) -> u64 {
        self.written
    }

    pub(super) fn finish(self) -> io::Result<W> {
        self.to.into_inner()?.finish()
    }
}

impl<W: Write> Write for Compressor<W> {
    fn write(&mut self, plain: &[u8]) -> io::Result<usize> {
        let taken = self.to.write(plain)?;
        self.written += taken as u64;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Compresses one byte or more.
pub(crate) fn compress(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = selected::encoder(Vec::new())?;
    encoder.write_all(plain)?;
    encoder.finish()
}

/// Decompresses what must have `length` bytes.
pub(crate) fn decompress(packed: &[u8], length: u64) -> Result<Vec<u8>, String> {
    // One byte more than expected shows whether there are too many.
    let plain = selected::decompress(packed, length.saturating_add(1));
    let plain = plain.map_err(|error| error.to_string())?;
    if plain.len() as u64 != length {
        return Err(format!("it has {} bytes of {length}", plain.len()));
    }
    Ok(plain)
}

#[cfg(any(test, feature = "zstd"))]
mod by_c {
    use std::io::{self, Read};

    /// Fast, with most of the saving.
    const LEVEL: i32 = 1;

    pub(super) type Encoder<W> = zstd::stream::write::Encoder<'static, W>;

    pub(super) fn encoder<W: io::Write>(out: W) -> io::Result<Encoder<W>> {
        Encoder::new(out, LEVEL)
    }

    pub(super) fn decompress(packed: &[u8], bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        zstd::stream::read::Decoder::new(packed)?.take(bytes_max).read_to_end(&mut plain)?;
        Ok(plain)
    }
}

#[cfg(any(test, not(feature = "zstd")))]
mod by_rust {
    use ruzstd::decoding::StreamingDecoder;
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};
    use std::io::{self, Read, Write};

    /// Each write becomes one frame or more. The encoder finds nothing that repeats at a greater
    /// distance than a block, so larger frames would save nothing.
    pub(super) struct Encoder<W>(W);

    #[allow(clippy::unnecessary_wraps, reason = "the C library's may fail")]
    pub(super) const fn encoder<W>(out: W) -> io::Result<Encoder<W>> {
        Ok(Encoder(out))
    }

    impl<W> Encoder<W> {
        #[allow(clippy::unnecessary_wraps, reason = "the C library's may fail")]
        pub(super) fn finish(self) -> io::Result<W> {
            Ok(self.0)
        }
    }

    impl<W: Write> Write for Encoder<W> {
        fn write(&mut self, plain: &[u8]) -> io::Result<usize> {
            let plain = &plain[..plain.len().min(super::BLOCK_BYTES)];
            self.0.write_all(&checked(compress_to_vec(plain, CompressionLevel::Fastest), plain))?;
            Ok(plain.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// The frame, or one that has `plain` as it is if the encoder has made a mistake: a snapshot
    /// replaces the log, so it must be readable.
    pub(super) fn checked(frame: Vec<u8>, plain: &[u8]) -> Vec<u8> {
        if decompress(&frame, u64::MAX).is_ok_and(|read| read == plain) {
            frame
        } else {
            compress_to_vec(plain, CompressionLevel::Uncompressed)
        }
    }

    pub(super) fn decompress(mut packed: &[u8], bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        while let left = bytes_max - plain.len() as u64
            && left > 0
            && !packed.is_empty()
        {
            let frame = StreamingDecoder::new(&mut packed).map_err(io::Error::other)?;
            frame.take(left).read_to_end(&mut plain)?;
        }
        Ok(plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Compress = fn(&[u8]) -> io::Result<Vec<u8>>;
    type Decompress = fn(&[u8], u64) -> io::Result<Vec<u8>>;
    const ENCODERS: [(&str, Compress); 2] = [("C", compress_by_c), ("Rust", compress_by_rust)];
    const DECODERS: [(&str, Decompress); 2] =
        [("C", by_c::decompress), ("Rust", by_rust::decompress)];

    fn compress_by_c(plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut encoder = by_c::encoder(Vec::new())?;
        encoder.write_all(plain)?;
        encoder.finish()
    }

    fn compress_by_rust(plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut encoder = by_rust::encoder(Vec::new())?;
        encoder.write_all(plain)?;
        encoder.finish()
    }

    /// Records as in a state: parts of them repeat, near and far.
    fn records(count: u64) -> Vec<u8> {
        let number = |nth: u64| nth.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        let record = |nth| format!("{:08}{{\"from\":{},\"on\":true}}", number(nth), nth % 1000);
        (0..count).map(record).collect::<String>().into_bytes()
    }

    /// Bytes that hardly compress.
    fn noise(count: u64) -> Vec<u8> {
        let byte = |nth: u64| (nth.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % 251;
        (0..count).map(|nth| u8::try_from(byte(nth * nth)).unwrap()).collect()
    }

    #[test]
    fn each_implementation_reads_what_the_other_one_wrote() {
        for plain in [vec![7], vec![7; 1 << 20], records(40_000), noise(500_000)] {
            for (encoder, compress) in ENCODERS {
                let packed = compress(&plain).unwrap();
                assert!(packed.len() <= plain.len() + 100, "{} by {encoder}", packed.len());
                for (decoder, decompress) in DECODERS {
                    let read = decompress(&packed, u64::MAX).unwrap();
                    assert!(read == plain, "{} bytes by {encoder}, for {decoder}", plain.len());
                }
            }
        }
    }

    #[test]
    fn a_wrong_frame_is_replaced() {
        let wrong = compress_by_rust(b"something else").unwrap();
        for wrong in [wrong, b"no frame".to_vec()] {
            let frame = by_rust::checked(wrong, b"plain");
            assert_eq!(by_c::decompress(&frame, u64::MAX).unwrap(), b"plain");
        }
    }

    #[test]
    fn records_take_less_than_a_third() {
        let plain = records(40_000);
        for (encoder, compress) in ENCODERS {
            let packed = compress(&plain).unwrap();
            assert!(packed.len() * 3 < plain.len(), "{} by {encoder}", packed.len());
        }
    }

    #[test]
    fn what_is_cut_or_longer_is_refused() {
        let plain = records(20_000);
        let length = plain.len() as u64;
        let mut compressor = Compressor::new(Vec::new()).unwrap();
        plain.chunks(7).for_each(|few| compressor.write_all(few).unwrap());
        assert_eq!(compressor.written(), length);
        let packed = compressor.finish().unwrap();
        for cut in [1, 2, 3, 100, packed.len() / 2, packed.len()] {
            assert!(decompress(&packed[..packed.len() - cut], length).is_err(), "without {cut}");
        }
        assert!(decompress(&[&packed[..], &[0]].concat(), length).is_err());
        assert!(decompress(&packed, length - 1).is_err());
        assert!(decompress(&packed, length + 1).is_err());
        assert_eq!(decompress(&packed, length), Ok(plain));
    }

    proptest! {
        #[test]
        fn garbage_is_no_panic(garbage in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut packed = compress_by_c(&records(10)).unwrap();
            packed.truncate(9);
            packed.extend(garbage);
            for (_, decompress) in DECODERS {
                // Whether this is a frame, chance decides.
                let _ = decompress(&packed, 1000);
            }
        }
    }
}
