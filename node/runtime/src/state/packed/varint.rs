//! Numbers in packed memory: seven bits a byte, the lowest first. Unlike postcard, these functions
//! trust their input, so they must not read what comes from a disk or a peer.

/// How many bytes a number takes.
#[inline]
pub(crate) const fn len(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

#[inline]
pub(crate) fn write(mut number: u64, mut push: impl FnMut(u8)) {
    while number >= 0x80 {
        push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    push(number.to_le_bytes()[0]);
}

/// Reads a number, and moves `at` past it.
#[inline(always)]
pub(crate) const fn read(bytes: &[u8], at: &mut usize) -> u64 {
    let (mut number, mut shift) = (bytes[*at] as u64 & 0x7f, 0);
    while bytes[*at] >= 0x80 {
        (*at, shift) = (*at + 1, shift + 7);
        number |= (bytes[*at] as u64 & 0x7f) << shift;
    }
    *at += 1;
    number
}

#[inline(always)]
pub(crate) fn read_len(bytes: &[u8], at: &mut usize) -> usize {
    usize::try_from(read(bytes, at)).expect("it was a length")
}
