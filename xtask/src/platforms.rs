//! `cargo xtask platforms`: checks every platform that the README names, on one x86-64 Linux
//! machine. A platform is run if this machine can emulate it, and type-checked otherwise.

mod emulator;

use super::cross::{self, Action};
use super::dist::Binary;
use super::run;
use super::wal::not_run;
use clap::ValueEnum;
use emulator::Emulator;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// Wine needs no Microsoft libraries for this target.
const WINDOWS_GNU: &str = "x86_64-pc-windows-gnu";
/// Selects the tests of the core and the log that are ignored only for their duration.
const LONG_TESTS: [&str; 4] = ["--ignored", "exhaustive::", "every_mutation", "discard_is_atomic"];

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Platform {
    /// Type-check the library, the binary and the tests.
    Macos,
    /// Type-check the library and the binary, for Microsoft's toolchain.
    Windows,
    /// Type-check the library and the binary.
    Freebsd,
    /// Run the static build.
    LinuxAmd64,
    /// Run the static build under qemu.
    LinuxArm64,
    /// Run the static build under qemu.
    LinuxArm,
    /// Run a Windows build under Wine.
    Wine,
}

/// The result of a check that found no fault.
enum Outcome {
    TypeChecked,
    Passed,
    /// This machine lacks a prerequisite.
    NotRun(String),
}

/// Checks `platforms`, or else all of them, and prints one line for each.
pub(super) fn platforms(platforms: &[Platform]) -> Result<ExitCode, String> {
    let platforms = if platforms.is_empty() { Platform::value_variants() } else { platforms };
    let results: Vec<_> = platforms.iter().map(|platform| platform.check()).collect();

    for (platform, result) in platforms.iter().zip(&results) {
        let summary = match result {
            Ok(Outcome::TypeChecked) => "ok: type-checked".to_owned(),
            Ok(Outcome::Passed) => "ok: the demo, and the tests of the core and the log".to_owned(),
            Ok(Outcome::NotRun(reason)) => format!("NOT RUN: {reason}"),
            Err(error) => format!("FAILED: {error}"),
        };
        let value = platform.to_possible_value().expect("no variant is skipped");
        println!("{:12} {summary}", value.get_name());
    }

    if results.iter().any(Result::is_err) {
        return Err("a platform failed".into());
    }
    if results.iter().any(|result| matches!(result, Ok(Outcome::NotRun(_)))) {
        return Ok(not_run("platforms", "this machine can't run all of them"));
    }
    Ok(ExitCode::SUCCESS)
}

impl Platform {
    fn check(self) -> Result<Outcome, String> {
        match self {
            Self::Macos => type_check("aarch64-apple-darwin", &["--all-targets"]),
            Self::Windows => type_check("x86_64-pc-windows-msvc", &[]),
            Self::Freebsd => type_check("x86_64-unknown-freebsd", &[]),
            Self::LinuxAmd64 => run_linux(Binary::LinuxAmd64, Emulator::None),
            Self::LinuxArm64 => run_linux(Binary::LinuxArm64, Emulator::QemuArm64),
            Self::LinuxArm => run_linux(Binary::LinuxArm, Emulator::QemuArm),
            Self::Wine => run_on(WINDOWS_GNU, Emulator::Wine, build_for_windows),
        }
    }
}

fn type_check(triple: &str, selection: &[&str]) -> Result<Outcome, String> {
    let mut check = cross::cargo_for(Action::Check, triple)?;
    check.arg("--keep-going").args(selection).env("RUSTFLAGS", "--deny warnings");
    run(check)?;
    Ok(Outcome::TypeChecked)
}

/// Runs the demo with the very binary that a release ships.
fn run_linux(binary: Binary, emulator: Emulator) -> Result<Outcome, String> {
    run_on(binary.triple(), emulator, || binary.build(super::dist::SERVER))
}

fn build_for_windows() -> Result<PathBuf, String> {
    let mut build = cross::cargo_for(Action::Build, WINDOWS_GNU)?;
    build.args(["--package", "holm", "--bin", "holm"]);
    run(build)?;
    Ok(cross::directory().join(WINDOWS_GNU).join("debug/holm.exe"))
}

/// Runs the tests of the core and the log, and then the demo of the binary that `build` returns.
fn run_on(
    triple: &str,
    emulator: Emulator,
    build: impl FnOnce() -> Result<PathBuf, String>,
) -> Result<Outcome, String> {
    if let Some(reason) = emulator.missing_prerequisite() {
        return Ok(Outcome::NotRun(reason));
    }
    let runner = emulator.prepare()?;

    run_tests(triple, emulator, &runner, &[])?;
    run_tests(triple, emulator, &runner, &LONG_TESTS)?;
    run_demo(&build()?, &runner)?;
    Ok(Outcome::Passed)
}

fn run_tests(
    triple: &str,
    emulator: Emulator,
    runner: &[String],
    selection: &[&str],
) -> Result<(), String> {
    let mut tests = cross::cargo_for(Action::Test, triple)?;
    tests.args(["--package", "holm-raft-core", "--package", "holm-wal"]);
    tests.args(["--tests", "--no-fail-fast"]);

    // A JSON array of strings is valid TOML.
    let runner = serde_json::to_string(runner).map_err(|error| error.to_string())?;
    tests.arg("--config").arg(format!("target.{triple}.runner = {runner}"));
    tests.arg("--").args(selection);

    // Model checking makes no system calls, and takes many minutes in an emulator.
    if !matches!(emulator, Emulator::None) {
        tests.args(["--skip", "exhaustive::"]);
    }
    run(tests)
}

fn run_demo(binary: &Path, runner: &[String]) -> Result<(), String> {
    let mut demo = Command::new(&runner[0]);
    demo.args(&runner[1..]).arg(binary).arg("demo");
    run(demo)
}
