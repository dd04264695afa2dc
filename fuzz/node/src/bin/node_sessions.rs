//! Session tokens, tickets, and Holm's internal commands and state. Every input that decodes must
//! encode to an equivalent form.
//!
//! Everything that is due must expire.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_runtime::session::fuzz::fuzz_sessions(data);
});
