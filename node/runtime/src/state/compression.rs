//! Compresses snapshots with zstd: `Compressor` and `decompress`. The feature `zstd` selects its C
//! library, which is several times as fast and needs a C compiler; without it, a crate in Rust does
//! the work. Each reads what the other one wrote.

#[cfg(feature = "zstd")]
use by_c as selected;
#[cfg(not(feature = "zstd"))]
use by_rust as selected;
use std::io::{self, BufReader, BufWriter, Read, Write};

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

    /// Postcard calls this for every field.
    #[inline]
    fn write_all(&mut self, plain: &[u8]) -> io::Result<()> {
        self.written += plain.len() as u64;
        self.to.write_all(plain)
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
    read(packed, length, |reader| {
        let mut plain = Vec::new();
        reader.read_to_end(&mut plain).map(|_| plain).map_err(|error| error.to_string())
    })
}

/// The same as a stream. `consume` need not read it to its end; the rest is still checked.
pub(super) fn read<T>(
    packed: &[u8],
    length: u64,
    consume: impl FnOnce(&mut BufReader<&mut dyn Read>) -> Result<T, String>,
) -> Result<T, String> {
    let from = selected::decoder(packed).map_err(|error| error.to_string())?;
    // One byte more than expected shows whether there are too many.
    let limit = length.saturating_add(1);
    let mut plain = UntilError { from, failed: None }.take(limit);
    let consumed = consume(&mut BufReader::with_capacity(BLOCK_BYTES, &mut plain));
    io::copy(&mut plain, &mut io::sink()).map_err(|error| error.to_string())?;
    match (limit - plain.limit(), plain.into_inner().failed) {
        (_, Some(error)) => Err(error.to_string()),
        (found, None) if found != length => Err(format!("it has {found} bytes of {length}")),
        _ => consumed,
    }
}

/// Ends at the first error and keeps it, because postcard would hide it.
struct UntilError<R> {
    from: R,
    failed: Option<io::Error>,
}

impl<R: Read> Read for UntilError<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.failed.is_none() {
            match self.from.read(to) {
                Ok(count) => return Ok(count),
                Err(error) => self.failed = Some(error),
            }
        }
        Ok(0)
    }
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

    pub(super) fn decoder(packed: &[u8]) -> io::Result<impl Read> {
        zstd::stream::read::Decoder::with_buffer(packed)
    }
}

#[cfg(any(test, not(feature = "zstd")))]
mod by_rust {
    use ruzstd::decoding::{FrameDecoder, StreamingDecoder};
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
        let mut read = Vec::with_capacity(plain.len());
        if decoder(&frame).and_then(|mut it| it.read_to_end(&mut read)).is_ok() && read == plain {
            frame
        } else {
            compress_to_vec(plain, CompressionLevel::Uncompressed)
        }
    }

    pub(super) fn decoder(packed: &[u8]) -> io::Result<Frames<'_>> {
        StreamingDecoder::new(packed).map(Frames).map_err(io::Error::other)
    }

    /// Reads one frame after the other.
    pub(super) struct Frames<'a>(StreamingDecoder<&'a [u8], FrameDecoder>);

    impl Read for Frames<'_> {
        fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
            loop {
                let count = self.0.read(to)?;
                let rest = *self.0.get_ref();
                if count > 0 || to.is_empty() || rest.is_empty() {
                    return Ok(count);
                }
                *self = decoder(rest)?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Compress = fn(&[u8]) -> io::Result<Vec<u8>>;
    type Decompress = fn(&[u8], u64) -> io::Result<Vec<u8>>;
    const ENCODERS: [(&str, Compress); 2] = [("C", compress_by_c), ("Rust", compress_by_rust)];
    const DECODERS: [(&str, Decompress); 2] = [
        ("C", |packed, max| first(by_c::decoder(packed)?, max)),
        ("Rust", |packed, max| first(by_rust::decoder(packed)?, max)),
    ];

    fn first(from: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        from.take(bytes_max).read_to_end(&mut plain).map(|_| plain)
    }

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
            assert_eq!(DECODERS[0].1(&frame, u64::MAX).unwrap(), b"plain");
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
            assert!(read(&packed[..packed.len() - cut], length, |_| Ok(())).is_err(), "unread");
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
