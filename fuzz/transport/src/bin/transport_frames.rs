//! A peer's frames, hello messages and Raft messages. Every input that decodes must encode to the
//! same bytes.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| holm_transport::fuzz_frames(data));
