//! Rendezvous requests forwarded between members, and clients' routing hints: see
//! `holm_server::routing::fuzz_points`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_server::routing::fuzz_points(data);
});
