//! Rendezvous requests forwarded between members, and clients' routing hints: see
//! `holm::rendezvous::http::fuzz_points`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm::rendezvous::http::fuzz_points(data);
});
