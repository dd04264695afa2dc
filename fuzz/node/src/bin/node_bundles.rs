//! Arbitrary bytes as bundle files, and arbitrary bundle contents from a sender that has the right
//! key.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_runtime::courier::fuzz_bundles(data);
});
