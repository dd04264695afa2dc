//! The compilers for other targets. [`cargo_for`] returns a cargo command for a target, after it
//! has installed what is missing into `target/cross`.
//!
//! The static binaries are built with Zig and musl. One download then compiles and links the C code
//! of ring, zstd and mimalloc for every target, whereas GCC needs a toolchain for each. The
//! ordinary build stays dynamic, so that `LD_PRELOAD` can inject disk faults.

use super::{cargo, output, root, run, target};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The Rust version that is taken from conda-forge: the oldest supported one that has macOS there.
const CONDA_RUST: &str = "1.96.0";
/// conda-forge's packages. The source serves all targets that have no package of their own.
const CONDA_PACKAGES: [&str; 4] =
    ["rust", "rust-src", "rust-std-aarch64-apple-darwin", "rust-std-x86_64-pc-windows-msvc"];
/// Zig is the C compiler, C library and linker for every target. Both come from their makers.
const ZIG_PACKAGES: [&str; 2] = ["cargo-zigbuild==0.24.1", "ziglang==0.17.1"];

/// What cargo does for a target.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Check,
    Build,
    Test,
}

/// Returns the directory of the tools and of the builds for other targets.
pub(super) fn directory() -> PathBuf {
    target().join("cross")
}

/// Returns a cargo command for the target `triple`, to which the caller appends arguments.
pub(super) fn cargo_for(action: Action, triple: &str) -> Result<Command, String> {
    // Only Apple's own linker can build for macOS.
    let is_apple = triple.contains("-apple-");
    let mut command = match action {
        Action::Check => cargo(&["check"]),
        Action::Build if is_apple => cargo(&["build"]),
        Action::Build => zigbuild("zigbuild")?,
        Action::Test => zigbuild("test")?,
    };
    command.args(["--locked", "--target", triple, "--target-dir"]).arg(directory());

    // A type check links nothing, so the C code of dependencies need not be compiled.
    if action == Action::Check {
        command.env("CC", "true").env("CXX", "true");
        command.env("AR", root().join("xtask/src/cross/empty-archive.sh"));
    }

    provide_standard_library(&mut command, triple)?;
    Ok(command)
}

/// Returns `cargo rustc` for the target `triple`, with a standard library built from its source.
pub(super) fn cargo_with_own_standard_library(triple: &str) -> Result<Command, String> {
    let mut command = cargo(&["rustc", "--locked", "-Zbuild-std", "--target", triple]);
    command.arg("--target-dir").arg(directory()).env("RUSTC_BOOTSTRAP", "1");

    provide_library_source(&mut command)?;
    Ok(command)
}

/// Makes the source of the installed toolchain's standard library available to `command`.
fn provide_library_source(command: &mut Command) -> Result<(), String> {
    const SOURCE: &str = "lib/rustlib/src/rust/library";

    if Path::new(&output("rustc", &["--print", "sysroot"])?).join(SOURCE).exists() {
        return Ok(());
    }
    if output("micromamba", &["--version"]).is_err() {
        eprintln!("xtask: adding the component rust-src (a download of 5 MB) to your toolchain");
        return output("rustup", &["component", "add", "rust-src"]).map(drop);
    }

    // An isolated network may mirror conda-forge but not rustup.
    let version = output("rustc", &["--version"])?;
    let version = version.split(' ').nth(1).unwrap_or_default();
    let prefix = directory().join(format!("rust-src-{version}"));
    if !prefix.join(SOURCE).exists() {
        eprintln!("xtask: installing rust-src (a download of 5 MB) into {}", prefix.display());
        let mut create = conda_create(&prefix);
        create.arg(format!("rust-src={version}"));
        run(create).map_err(|error| format!("{error}; run `rustup component add rust-src`"))?;
    }

    // Cargo has no stable way to name a source outside the sysroot.
    command.env("__CARGO_TESTS_ONLY_SRC_ROOT", prefix.join(SOURCE));
    Ok(())
}

/// Returns a command that installs the packages that the caller appends, without dependencies.
fn conda_create(prefix: &Path) -> Command {
    let mut command = Command::new("micromamba");
    command.args(["create", "--yes", "--quiet", "--no-deps", "--channel", "conda-forge"]);
    command.arg("--prefix").arg(prefix);
    command
}

/// Returns a command that runs Zig's C compiler.
pub(super) fn c_compiler() -> Result<Command, String> {
    let mut command = Command::new(install_zig()?.join("python3"));
    command.args(["-m", "ziglang", "cc"]);
    Ok(command)
}

fn zigbuild(subcommand: &str) -> Result<Command, String> {
    let programs = install_zig()?;
    let mut command = Command::new(programs.join("cargo-zigbuild"));
    command.arg(subcommand).current_dir(root());
    command.env("CARGO_ZIGBUILD_PYTHON_PATH", programs.join("python3"));
    Ok(command)
}

/// Installs Zig unless that was done before, and returns the directory of its programs.
fn install_zig() -> Result<PathBuf, String> {
    let environment = directory().join("zig");
    let programs = environment.join("bin");
    if programs.join("cargo-zigbuild").exists() {
        return Ok(programs);
    }

    let mut create = Command::new("python3");
    create.args(["-m", "venv"]).arg(&environment);
    run(create).map_err(|error| format!("{error}; install Python 3 with its module venv"))?;

    let mut install = Command::new(programs.join("python3"));
    install.args(["-m", "pip", "install", "--quiet"]).args(ZIG_PACKAGES);
    run(install)?;
    Ok(programs)
}

/// Makes the standard library of `triple` available to `command`.
///
/// The user's toolchain is preferred. If it lacks the target, a machine with micromamba gets a
/// second toolchain from conda-forge, because an isolated network may mirror that but not rustup.
fn provide_standard_library(command: &mut Command, triple: &str) -> Result<(), String> {
    if has_standard_library(Path::new("rustc"), triple) {
        return Ok(());
    }
    if output("micromamba", &["--version"]).is_err() {
        let mut add = Command::new("rustup");
        add.args(["target", "add", triple]);
        return run(add);
    }

    let programs = use_conda_rust(command)?;

    // Building the standard library is an unstable feature of cargo.
    command.env("RUSTC_BOOTSTRAP", "1");
    if !has_standard_library(&programs.join("rustc"), triple) {
        command.arg("-Zbuild-std");
        if triple.contains("-musl") {
            stub_startup_objects(triple)?;
        }
    }
    Ok(())
}

/// Makes `command` use conda-forge's Rust, and returns the directory of its programs.
fn use_conda_rust(command: &mut Command) -> Result<PathBuf, String> {
    let programs = install_conda_rust()?;
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let directories = [programs.clone()].into_iter().chain(std::env::split_paths(&inherited));
    command.env("PATH", std::env::join_paths(directories).map_err(|error| error.to_string())?);
    command.env("CARGO", programs.join("cargo"));
    Ok(programs)
}

/// rustc links musl's startup objects from its sysroot, where only rustup installs them.
/// cargo-zigbuild recognizes them by their path and takes Zig's instead, so they may be empty.
fn stub_startup_objects(triple: &str) -> Result<(), String> {
    let sysroot = directory().join("rust/lib/rustlib").join(triple).join("lib/self-contained");
    let failed = |error| format!("{}: {error}", sysroot.display());
    std::fs::create_dir_all(&sysroot).map_err(failed)?;
    for name in ["crt1", "rcrt1", "crti", "crtn", "crtbegin", "crtbeginS", "crtend", "crtendS"] {
        std::fs::write(sysroot.join(name).with_extension("o"), "").map_err(failed)?;
    }
    Ok(())
}

fn has_standard_library(rustc: &Path, triple: &str) -> bool {
    let arguments = ["--print", "target-libdir", "--target", triple];
    let Ok(libraries) = output(&rustc.to_string_lossy(), &arguments) else { return false };
    let mut files = std::fs::read_dir(libraries).into_iter().flatten().flatten();
    files.any(|file| file.file_name().to_string_lossy().starts_with("libstd-"))
}

/// Installs conda-forge's Rust unless that was done before, and returns the directory of its
/// programs.
fn install_conda_rust() -> Result<PathBuf, String> {
    let prefix = directory().join("rust");
    let programs = prefix.join("bin");
    if programs.join("rustc").exists() {
        return Ok(programs);
    }

    // The dependencies would only add a second C compiler.
    let mut create = conda_create(&prefix);
    create.args(CONDA_PACKAGES.map(|package| format!("{package}={CONDA_RUST}")));
    let host = output("rustc", &["--print", "host-tuple"])?;
    create.arg(format!("rust-std-{host}={CONDA_RUST}"));
    run(create)?;
    Ok(programs)
}
