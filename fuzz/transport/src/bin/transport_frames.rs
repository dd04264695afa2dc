//! A peer's frames, hello messages and Raft messages. Every input that decodes must encode to the
//! same bytes.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_frames);
