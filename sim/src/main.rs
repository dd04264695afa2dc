//! The `holm-sim` binary: runs seeds and schedules, and reports the outcomes.
#![forbid(unsafe_code)]

mod cli;

use std::process::ExitCode;

/// The node simulator spends an eighth of its time in glibc's allocator.
#[cfg(madsim)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    holm_sim_core::cli::BUILD.get_or_init(|| holm_version::version!());
    holm_sim_core::cli::finish(cli::Cli::from_arguments().run())
}
