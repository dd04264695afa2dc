//! Arbitrary bytes as bundle files, and arbitrary bundle contents from a sender that has the right
//! key.
//!
//! Only accepted keys may be written, and the store must survive a round trip.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_runtime::courier::fuzz_bundles(data);
});
