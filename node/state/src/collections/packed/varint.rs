//! Varints for packed memory: seven bits per byte, least significant first. Unlike postcard, these
//! functions trust their input, so they must never parse data from a disk or a peer.

/// Returns the encoded length of `number`, in bytes.
#[inline]
pub const fn len(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

/// Encodes `number` as a varint, and passes each byte to `push`.
#[inline]
pub fn write(mut number: u64, mut push: impl FnMut(u8)) {
    while number >= 0x80 {
        push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    push(number.to_le_bytes()[0]);
}

/// Reads the varint at `offset` and advances `offset` past it.
#[inline(always)]
pub const fn read(bytes: &[u8], offset: &mut usize) -> u64 {
    let (mut number, mut shift) = (bytes[*offset] as u64 & 0x7f, 0);
    while bytes[*offset] >= 0x80 {
        (*offset, shift) = (*offset + 1, shift + 7);
        number |= (bytes[*offset] as u64 & 0x7f) << shift;
    }
    *offset += 1;
    number
}

/// Reads a length, and advances `offset` past it.
#[inline(always)]
pub fn read_len(bytes: &[u8], offset: &mut usize) -> usize {
    usize::try_from(read(bytes, offset)).expect("the value was written as a length")
}
