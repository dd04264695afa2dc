//! Snapshot compression with zstd: `Compressor` and `decompress`. The `zstd` feature selects the C
//! library, which is several times faster but needs a C compiler. Without the feature, a pure Rust
//! implementation is used. Each implementation reads the output of the other.

#[cfg(feature = "zstd")]
use by_c as selected;
#[cfg(not(feature = "zstd"))]
use by_rust as selected;
use std::io::{self, BufReader, BufWriter, Read, Write};

/// The number of bytes compressed at a time.
const BLOCK_BYTES: usize = 128 << 10;
/// zstd's highest compression ratio: a block of one repeated byte takes four bytes.
const RATIO_MAX: u64 = BLOCK_BYTES as u64 / 4;

/// A streaming compressor. At least one byte must be written before `finish`.
pub struct Compressor<W: Write> {
    encoder: BufWriter<selected::Encoder<W>>,
    written: u64,
}

impl<W: Write> Compressor<W> {
    /// Creates a compressor that appends its output to `out`.
    pub fn new(out: W) -> io::Result<Self> {
        let encoder = selected::encoder(out)?;
        Ok(Self { encoder: BufWriter::with_capacity(BLOCK_BYTES, encoder), written: 0 })
    }

    /// Returns the number of uncompressed bytes written so far.
    pub const fn written(&self) -> u64 {
        self.written
    }

    /// Compresses the buffered bytes, and returns the inner writer.
    pub fn finish(self) -> io::Result<W> {
        self.encoder.into_inner()?.finish()
    }
}

impl<W: Write> Write for Compressor<W> {
    fn write(&mut self, uncompressed: &[u8]) -> io::Result<usize> {
        let count = self.encoder.write(uncompressed)?;
        self.written += count as u64;
        Ok(count)
    }

    /// Overridden for speed, because postcard calls `write_all` for every field.
    #[inline]
    fn write_all(&mut self, uncompressed: &[u8]) -> io::Result<()> {
        self.written += uncompressed.len() as u64;
        self.encoder.write_all(uncompressed)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.encoder.flush()
    }
}

/// Compresses `uncompressed`, which must not be empty.
pub fn compress(uncompressed: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = selected::encoder(Vec::new())?;
    encoder.write_all(uncompressed)?;
    encoder.finish()
}

/// Decompresses `compressed`. Fails unless the result has exactly `length` bytes.
pub fn decompress(compressed: &[u8], length: u64) -> Result<Vec<u8>, String> {
    read(compressed, length, |reader| {
        let mut uncompressed = Vec::new();
        reader.read_to_end(&mut uncompressed).map_err(|error| error.to_string())?;
        Ok(uncompressed)
    })
}

/// Decompresses `compressed` as a stream and passes the stream to `consume`. Fails unless the
/// stream has exactly `length` bytes. Bytes that `consume` leaves unread are still checked.
pub fn read<T>(
    compressed: &[u8],
    length: u64,
    consume: impl FnOnce(&mut BufReader<&mut dyn Read>) -> Result<T, String>,
) -> Result<T, String> {
    // Decoders allocate up to `length` bytes for one string before they read it.
    if length / RATIO_MAX > compressed.len() as u64 {
        return Err(format!("{} bytes can't expand to {length} bytes", compressed.len()));
    }

    let inner = selected::decoder(compressed).map_err(|error| error.to_string())?;
    // Allow one extra byte, to detect a stream that is too long.
    let limit = length.saturating_add(1);
    let mut uncompressed = UntilError { inner, error: None }.take(limit);
    let result = consume(&mut BufReader::with_capacity(BLOCK_BYTES, &mut uncompressed));

    // Drain the stream. The number of bytes decompressed is then the used part of `limit`.
    io::copy(&mut uncompressed, &mut io::sink()).map_err(|error| error.to_string())?;
    let actual = limit - uncompressed.limit();

    if let Some(error) = uncompressed.into_inner().error {
        return Err(error.to_string());
    }
    if actual != length {
        return Err(format!("decompressed to {actual} bytes, expected {length}"));
    }
    result
}

/// A reader that signals end of file at the first error and stores the error, because postcard
/// would discard it.
struct UntilError<R> {
    inner: R,
    error: Option<io::Error>,
}

impl<R: Read> Read for UntilError<R> {
    /// Reads from the inner reader. After an error, stores the error and reports end of file.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.error.is_none() {
            match self.inner.read(buffer) {
                Ok(count) => return Ok(count),
                Err(error) => self.error = Some(error),
            }
        }
        Ok(0)
    }
}

#[cfg(any(test, feature = "zstd"))]
mod by_c {
    use std::io::{self, Read};

    /// Level 1 is fast and achieves most of the possible size reduction.
    const LEVEL: i32 = 1;

    pub(super) type Encoder<W> = zstd::stream::write::Encoder<'static, W>;

    pub(super) fn encoder<W: io::Write>(out: W) -> io::Result<Encoder<W>> {
        Encoder::new(out, LEVEL)
    }

    pub(super) fn decoder(compressed: &[u8]) -> io::Result<impl Read> {
        zstd::stream::read::Decoder::with_buffer(compressed)
    }
}

#[cfg(any(test, not(feature = "zstd")))]
mod by_rust {
    use ruzstd::decoding::{FrameDecoder, StreamingDecoder};
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};
    use std::io::{self, Read, Write};

    /// Encodes each write as one or more frames. The encoder finds no matches beyond the distance
    /// of one block, so larger frames would not compress better.
    pub(super) struct Encoder<W>(W);

    #[allow(clippy::unnecessary_wraps, reason = "matches the fallible C backend")]
    pub(super) const fn encoder<W>(out: W) -> io::Result<Encoder<W>> {
        Ok(Encoder(out))
    }

    impl<W> Encoder<W> {
        #[allow(clippy::unnecessary_wraps, reason = "matches the fallible C backend")]
        pub(super) fn finish(self) -> io::Result<W> {
            Ok(self.0)
        }
    }

    impl<W: Write> Write for Encoder<W> {
        /// Compresses up to one block as a separate frame, and verifies the frame.
        fn write(&mut self, uncompressed: &[u8]) -> io::Result<usize> {
            let uncompressed = &uncompressed[..uncompressed.len().min(super::BLOCK_BYTES)];
            let frame = compress_to_vec(uncompressed, CompressionLevel::Fastest);
            self.0.write_all(&verify_frame(frame, uncompressed))?;
            Ok(uncompressed.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns `frame` if it decompresses to `uncompressed`, and otherwise an uncompressed frame of
    /// `uncompressed`. This guards against encoder bugs: a snapshot replaces the log, so it must be
    /// readable.
    pub(super) fn verify_frame(frame: Vec<u8>, uncompressed: &[u8]) -> Vec<u8> {
        let mut decoded = Vec::with_capacity(uncompressed.len());
        if decoder(&frame).and_then(|mut reader| reader.read_to_end(&mut decoded)).is_ok()
            && decoded == uncompressed
        {
            frame
        } else {
            compress_to_vec(uncompressed, CompressionLevel::Uncompressed)
        }
    }

    pub(super) fn decoder(compressed: &[u8]) -> io::Result<Frames<'_>> {
        StreamingDecoder::new(compressed).map(Frames).map_err(io::Error::other)
    }

    /// Decodes a sequence of concatenated frames.
    pub(super) struct Frames<'a>(StreamingDecoder<&'a [u8], FrameDecoder>);

    impl Read for Frames<'_> {
        /// Reads decompressed bytes, and starts the next frame when the current frame ends.
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            loop {
                let count = self.0.read(buffer)?;
                let rest = *self.0.get_ref();
                if count > 0 || buffer.is_empty() || rest.is_empty() {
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
    const ENCODERS: [(&str, Compress); 2] = [("C", compress_with_c), ("Rust", compress_with_rust)];
    const DECODERS: [(&str, Decompress); 2] = [
        ("C", |compressed, max| read_at_most(by_c::decoder(compressed)?, max)),
        ("Rust", |compressed, max| read_at_most(by_rust::decoder(compressed)?, max)),
    ];

    fn read_at_most(from: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut uncompressed = Vec::new();
        from.take(bytes_max).read_to_end(&mut uncompressed).map(|_| uncompressed)
    }

    fn compress_with_c(uncompressed: &[u8]) -> io::Result<Vec<u8>> {
        let mut encoder = by_c::encoder(Vec::new())?;
        encoder.write_all(uncompressed)?;
        encoder.finish()
    }

    fn compress_with_rust(uncompressed: &[u8]) -> io::Result<Vec<u8>> {
        let mut encoder = by_rust::encoder(Vec::new())?;
        encoder.write_all(uncompressed)?;
        encoder.finish()
    }

    /// Generates records that resemble a real state, with short-range and long-range repetition.
    fn records(count: u64) -> Vec<u8> {
        let number = |nth: u64| nth.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        let record = |nth| format!("{:08}{{\"from\":{},\"on\":true}}", number(nth), nth % 1000);
        (0..count).map(record).collect::<String>().into_bytes()
    }

    /// Generates nearly incompressible bytes.
    fn noise(count: u64) -> Vec<u8> {
        let byte = |nth: u64| (nth.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % 251;
        (0..count).map(|nth| u8::try_from(byte(nth * nth)).unwrap()).collect()
    }

    #[test]
    fn c_and_rust_backends_interoperate() {
        for uncompressed in [vec![7], vec![7; 1 << 20], records(40_000), noise(500_000)] {
            for (encoder, compress) in ENCODERS {
                let compressed = compress(&uncompressed).unwrap();
                assert!(
                    compressed.len() <= uncompressed.len() + 100,
                    "{} by {encoder}",
                    compressed.len()
                );
                for (decoder, decompress) in DECODERS {
                    let read = decompress(&compressed, u64::MAX).unwrap();
                    assert!(
                        read == uncompressed,
                        "{} bytes by {encoder}, for {decoder}",
                        uncompressed.len()
                    );
                }
            }
        }
    }

    #[test]
    fn incorrect_frame_is_replaced() {
        let wrong = compress_with_rust(b"something else").unwrap();
        for wrong in [wrong, b"no frame".to_vec()] {
            let frame = by_rust::verify_frame(wrong, b"plain");
            assert_eq!(DECODERS[0].1(&frame, u64::MAX).unwrap(), b"plain");
        }
    }

    #[test]
    fn records_compress_to_one_third() {
        let uncompressed = records(40_000);
        for (encoder, compress) in ENCODERS {
            let compressed = compress(&uncompressed).unwrap();
            assert!(compressed.len() * 3 < uncompressed.len(), "{} by {encoder}", compressed.len());
        }
    }

    #[test]
    fn decompress_rejects_wrong_length() {
        let uncompressed = records(20_000);
        let length = uncompressed.len() as u64;
        let mut compressor = Compressor::new(Vec::new()).unwrap();
        uncompressed.chunks(7).for_each(|chunk| compressor.write_all(chunk).unwrap());
        assert_eq!(compressor.written(), length);
        let compressed = compressor.finish().unwrap();
        for cut in [1, 2, 3, 100, compressed.len() / 2, compressed.len()] {
            assert!(
                decompress(&compressed[..compressed.len() - cut], length).is_err(),
                "without {cut}"
            );
            assert!(
                read(&compressed[..compressed.len() - cut], length, |_| Ok(())).is_err(),
                "unread"
            );
        }
        assert!(decompress(&[&compressed[..], &[0]].concat(), length).is_err());
        assert!(decompress(&compressed, length - 1).is_err());
        assert!(decompress(&compressed, length + 1).is_err());
        assert_eq!(decompress(&compressed, length), Ok(uncompressed));
    }

    proptest! {
        #[test]
        fn garbage_input_does_not_panic(garbage in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut compressed = compress_with_c(&records(10)).unwrap();
            compressed.truncate(9);
            compressed.extend(garbage);
            for (_, decompress) in DECODERS {
                // The input may or may not be a valid frame, so the result is ignored.
                let _ = decompress(&compressed, 1000);
            }
        }
    }

    #[test]
    fn impossible_length_fails_before_decoding() {
        let zeros = vec![0; 8 << 20];
        let compressed = compress(&zeros).unwrap();
        assert!(decompress(&compressed, 8 << 20) == Ok(zeros));
        let result = read::<()>(&compressed, 1 << 40, |_| panic!("the length was trusted"));
        assert!(result.unwrap_err().contains("can't expand"));
    }
}
