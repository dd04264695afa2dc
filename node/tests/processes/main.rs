//! Tests of the `holm` binary, with real processes on loopback: signals, sockets, TLS, resource
//! limits, exit codes, the command line and the releases. Any other behaviour belongs in the
//! `library` tests, which run in virtual time.
//!
//! All tests are in one program, because linking a program for each file would take longer than
//! running the tests. To run one file: `cargo test -p holm --test processes islands`.
#![cfg(feature = "server")]

mod backups;
mod browser;
mod checking;
mod claims;
mod cluster;
mod command_line;
mod compaction;
mod corruption;
mod couriers;
mod data_directories;
mod disk_faults;
mod embedded;
mod exit_codes;
mod hints;
mod hosts;
mod init;
mod install;
mod islands;
mod keys;
#[cfg(target_os = "linux")]
mod listeners;
mod lock;
mod members;
mod memory;
mod outbound_proxies;
mod packaging;
mod page;
mod proxies;
mod recovery;
mod released;
mod resources;
mod rewind;
mod secrets;
mod security;
mod sites;
mod status;
mod support;
mod watching;
mod witness;
