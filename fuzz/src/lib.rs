//! The memory limit of the fuzz targets for parsers.

/// The memory that a target may use for any input, in bytes.
const FIXED_BYTES_MAX: u64 = 32 << 20;

/// Runs `body` on `data`, and panics if the peak of its allocations exceeds a fixed amount plus
/// `factor` bytes for each byte of input. This finds parsers that trust a length field.
pub fn run_with_memory_limit<T>(body: fn(&[u8]) -> T, data: &[u8], factor: u64) {
    let peak = allocation_counter::measure(|| drop(body(data))).bytes_max;
    let limit = FIXED_BYTES_MAX + factor * data.len() as u64;
    assert!(peak <= limit, "{} bytes of input allocated {peak} bytes", data.len());
}
