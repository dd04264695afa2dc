//! `cargo xtask fuzz`: runs the fuzz targets with cargo-fuzz.

pub(crate) mod benchmark;
mod fuzzer;
#[cfg(test)]
#[cfg(unix)]
mod tests;

use crate::{cargo, install, root, run};
use serde::Deserialize;
use std::path::Path;
use std::process::Command;

/// The only target that runs Holm's `unsafe` code. A sanitizer would slow the others several times.
const SANITIZED_TARGET: &str = "wal_real_files";

/// Fuzzes every target, or `only` one, for `seconds` each.
pub(crate) fn fuzz(only: Option<&str>, seconds: u64) -> Result<(), String> {
    let mut targets = targets(&root().join("fuzz"))?;
    if let Some(name) = only {
        if !targets.iter().any(|target| target == name) {
            return Err(format!("no target {name}; there are {}", targets.join(", ")));
        }
        targets = vec![name.to_owned()];
    }

    install("fuzz")?;

    let limit = format!("-max_total_time={seconds}");
    for target in &targets {
        let mut command = fuzz_command(target);
        command.args(["--", &limit]);
        run(command)?;
    }
    Ok(())
}

/// Returns the command that fuzzes `target`, with a sanitizer if one is useful and available.
fn fuzz_command(target: &str) -> Command {
    if target == SANITIZED_TARGET {
        // Without this variable, rustup would download a missing toolchain.
        let nightly = cargo(&["+nightly", "--version"]).env("RUSTUP_AUTO_INSTALL", "0").output();
        if nightly.is_ok_and(|output| output.status.success()) {
            return cargo(&["+nightly", "fuzz", "run", target]);
        }
        eprintln!(
            "xtask: there is no nightly toolchain, so {target} runs without AddressSanitizer"
        );
    }

    cargo(&["fuzz", "run", "--sanitizer", "none", target])
}

/// Returns the sorted names of the targets in the directory `fuzz`, as `cargo fuzz list` does.
fn targets(fuzz: &Path) -> Result<Vec<String>, String> {
    #[derive(Deserialize)]
    struct Manifest {
        bin: Vec<Binary>,
    }

    #[derive(Deserialize)]
    struct Binary {
        name: String,
    }

    let text = std::fs::read_to_string(fuzz.join("Cargo.toml"));
    let text = text.map_err(|error| format!("reading fuzz/Cargo.toml: {error}"))?;
    let manifest = toml::from_str::<Manifest>(&text);
    let manifest = manifest.map_err(|error| format!("parsing fuzz/Cargo.toml: {error}"))?;

    let mut names: Vec<_> = manifest.bin.into_iter().map(|binary| binary.name).collect();
    names.sort();
    Ok(names)
}
