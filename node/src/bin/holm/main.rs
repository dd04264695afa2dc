//! The `holm` binary: everything is in `holm::server`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// Faster than the system's allocator, and it puts a large state on huge pages.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    holm::server::cli::main()
}
