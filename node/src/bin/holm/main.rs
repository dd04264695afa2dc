//! The `holm` binary. The implementation is in `holm_cli`.
#![forbid(unsafe_code)]

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::fit_into_resource_limits();
    holm_cli::commands::main(holm_version::version!())
}
