//! The store's snapshot format and commands, and the format of tables: see
//! `holm_runtime::fuzzing::fuzz_store`.
//!
//! Besides the round trip, the target checks that the index and the size match the rows, and that
//! the admission checks bound the growth. Holm validates the keys in a snapshot, but trusts the
//! couriers' counters and queues once the checksum matches, so the target applies no courier's step
//! to decoded couriers.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_fuzz::run_with_memory_limit(holm_runtime::fuzzing::fuzz_store, data, 4 << 10);
});
