//! `holm demo` as an example: `cargo run --example demo`.
//!
//! Cargo builds an example with the features of the tests, so `cargo test` reuses this build,
//! unlike that of `cargo run -- demo`.

use std::env;
use std::process::{Command, ExitCode};

fn main() -> std::io::Result<ExitCode> {
    // With arguments, this program is `holm`, because the demo starts its members from it.
    if env::args_os().len() > 1 {
        return Ok(holm_cli::commands::main(env!("CARGO_PKG_VERSION")));
    }

    let status = Command::new(env::current_exe()?).arg("demo").status()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
