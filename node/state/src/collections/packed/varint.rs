//! Varints for packed memory: seven bits per byte, least significant first. Unlike postcard, these
//! functions trust their input, so they must never parse data from a disk or a peer.

/// The number of a value's bits in each byte.
const PAYLOAD_BITS: usize = 7;
const PAYLOAD_MASK: u64 = 0x7f;
/// Set in every byte except the last.
const CONTINUATION_BIT: u8 = 0x80;

/// Returns the encoded length of `number`, in bytes.
#[inline]
pub const fn len(number: u64) -> usize {
    // Setting the lowest bit changes no length, and avoids the logarithm of 0.
    (number | 1).ilog2() as usize / PAYLOAD_BITS + 1
}

/// Encodes `number` as a varint, and passes each byte to `push`.
#[inline]
pub fn write(mut number: u64, mut push: impl FnMut(u8)) {
    while number > PAYLOAD_MASK {
        push(number.to_le_bytes()[0] | CONTINUATION_BIT);
        number >>= PAYLOAD_BITS;
    }
    push(number.to_le_bytes()[0]);
}

/// Reads the varint at `offset` and advances `offset` past it.
#[inline(always)]
pub const fn read(bytes: &[u8], offset: &mut usize) -> u64 {
    let mut number = bytes[*offset] as u64 & PAYLOAD_MASK;
    let mut shift = 0;
    while bytes[*offset] >= CONTINUATION_BIT {
        *offset += 1;
        shift += PAYLOAD_BITS;
        number |= (bytes[*offset] as u64 & PAYLOAD_MASK) << shift;
    }
    *offset += 1;
    number
}

/// Reads a length, and advances `offset` past it.
#[inline(always)]
pub fn read_len(bytes: &[u8], offset: &mut usize) -> usize {
    usize::try_from(read(bytes, offset)).expect("the value was written as a length")
}
