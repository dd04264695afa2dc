//! The `holm` binary: everything is in `holm::server`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// The state is built on one thread and changed on another. Unlike glibc's arenas, this allocator
/// lets the second use the memory that it frees.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    holm::server::cli::main_with_version(holm_version::version!())
}
