//! An authenticated member that then misbehaves: see `holm_transport::fuzz_session`.
//!
//! Only authentic messages may arrive, once and with the correct sender. A restart must end a
//! session. A frame may be forwarded only once, and never back.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_session);
