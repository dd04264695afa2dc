//! The `holm` binary. The implementation is in `holm::server`.
#![forbid(unsafe_code)]

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::fit_into_resource_limits();
    holm::server::cli::main_with_version(holm_version::version!())
}
