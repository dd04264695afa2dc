//! Files that claim to be bundles, and whatever a sender with the right key may put into one.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm::courier::fuzz_bundles(data);
});
