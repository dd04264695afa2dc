//! Special checks of the log: `wal-device` counts operations of the block device, and `miri`
//! detects undefined behaviour. If a prerequisite is missing, a check prints NOT RUN and exits with
//! code 3, so that the result is not mistaken for success.

use crate::{cargo, run};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

/// The exit code of a check that could not be run.
const NOT_RUN: u8 = 3;

/// Counts what durable appends cost on the device under this directory (`benches/log`).
pub(crate) fn device(directory: Option<&Path>) -> Result<ExitCode, String> {
    let mut command = cargo(&["bench", "-p", "holm-log-benches", "--bench", "wal_device", "--"]);
    // The benchmark runs in another directory.
    let directory = directory.map(std::path::absolute).transpose();
    command.args(directory.map_err(|error| format!("the directory: {error}"))?);
    exit_code_of(command)
}

/// Runs the tests of the write-ahead log under Miri, if the nightly toolchain has Miri. The tests
/// cover the log's format and index, and whole logs in memory and on the simulated disk. Tests on
/// the real disk are left out, because Miri can't map files.
pub(crate) fn miri() -> Result<ExitCode, String> {
    let mut version = cargo(&["+nightly", "miri", "--version"]);
    if !version.stderr(Stdio::null()).output().is_ok_and(|output| output.status.success()) {
        return Ok(not_run(
            "miri",
            "the nightly toolchain lacks it; `rustup component add --toolchain nightly miri`",
        ));
    }

    for tests in [
        &["--lib", "--", "format::", "table::"][..],
        &["--test", "wal", "--", "golden::", "faults::"],
    ] {
        let mut command = cargo(&["+nightly", "miri", "test", "-p", "holm-wal"]);
        // Few cases: Miri is about a thousand times slower.
        command.args(tests).env("PROPTEST_CASES", "8").env("MIRIFLAGS", "-Zmiri-disable-isolation");
        run(command)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Reports that `task` was skipped, and returns the exit code for that.
pub(crate) fn not_run(task: &str, reason: &str) -> ExitCode {
    eprintln!("xtask {task}: NOT RUN: {reason}");
    ExitCode::from(NOT_RUN)
}

/// Runs a command, and returns its exit code.
fn exit_code_of(mut command: Command) -> Result<ExitCode, String> {
    eprintln!("xtask: {command:?}");
    let status = command.status().map_err(|error| format!("{command:?} did not start: {error}"))?;

    Ok(match status.code() {
        Some(0) => ExitCode::SUCCESS,
        Some(code) if code == i32::from(NOT_RUN) => ExitCode::from(NOT_RUN),
        _ => ExitCode::FAILURE,
    })
}
