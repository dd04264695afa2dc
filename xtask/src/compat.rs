//! `cargo xtask compat`: checks that programs, scripts and stored data of the release still work
//! with today's build. This compares the library's public API; the tests `released` in
//! `node/tests/processes` check the rest against the release's own binary.

mod api;

use super::{cargo, output, root, run};
use std::path::{Path, PathBuf};

/// The released commit.
const RELEASE: &str = "e27af1ab7619";
/// Its public API.
const API: &str = "xtask/src/compat/api.txt";

#[derive(clap::Args)]
pub(super) struct CompatArgs {
    /// The release's binary; by default it is built from the repository's history.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Compare only the public API, from the pages of `cargo doc --workspace --no-deps`.
    #[arg(long)]
    api: bool,
}

pub(super) fn compat(args: &CompatArgs) -> Result<(), String> {
    if args.api {
        return check_api();
    }
    let binary = match &args.binary {
        Some(binary) => binary
            .canonicalize()
            .map_err(|error| format!("--binary: {}: {error}", binary.display()))?,
        None => {
            let source = source(target().join(format!("released-{RELEASE}")))?;
            check_program(&source)?;
            build(&source)?
        }
    };
    run(cargo(&["doc", "--locked", "--workspace", "--no-deps"]))?;
    check_api()?;
    let mut tests = cargo(&["test", "--locked", "-p", "holm", "--test", "processes", "released"]);
    tests.env("HOLM_RELEASED", binary);
    run(tests)?;
    println!("programs, scripts and stored data of {RELEASE} work with this build");
    Ok(())
}

/// `cargo xtask upgrades`: runs `sim/upgrades`, which depends on the release's source.
pub(super) fn upgrades(seeds: &str) -> Result<(), String> {
    // Cargo can't lock two packages from paths with the same name and version.
    let manifest = source(root().join("target/released"))?.join("Cargo.toml");
    replace_in(&manifest, "\"0.1.0\"", "\"0.0.1\"")?;
    let mut command = cargo(&["run", "--manifest-path", "sim/upgrades/Cargo.toml"]);
    command.args(["--target", "host-tuple", "--config", "build.rustflags=['--cfg','madsim']"]);
    command.arg("--target-dir").arg(target()).args(["--", seeds]);
    run(command)
}

fn replace_in(file: &Path, from: &str, to: &str) -> Result<(), String> {
    let text = std::fs::read_to_string(file);
    let written = text.and_then(|text| std::fs::write(file, text.replace(from, to)));
    written.map_err(|error| format!("{}: {error}", file.display()))
}

fn target() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()))
}

/// Each line of the released API must still be there. `RELEASE=1` writes the file anew instead.
fn check_api() -> Result<(), String> {
    let today = api::listing(&target().join("doc"))?;
    let path = root().join(API);
    if std::env::var_os("RELEASE").is_some() {
        let lines: Vec<&str> = today.iter().map(String::as_str).collect();
        return std::fs::write(&path, lines.join("\n") + "\n").map_err(|e| format!("{API}: {e}"));
    }
    let kept = std::fs::read_to_string(&path).map_err(|error| format!("{API}: {error}"))?;
    let gone: Vec<&str> = kept.lines().filter(|line| !today.contains(*line)).collect();
    if gone.is_empty() {
        println!("the public API has all {} facts of the release", kept.lines().count());
        return Ok(());
    }
    Err(format!("released, and gone or changed in the public API:\n{}", gone.join("\n")))
}

/// The release's source, checked out in this folder.
fn source(source: PathBuf) -> Result<PathBuf, String> {
    let repository = root().to_str().ok_or("the repository's path is no text")?;
    let git = |words: &[&str]| output("git", &[&["-C", repository], words].concat());
    if git(&["cat-file", "-e", &format!("{RELEASE}^{{commit}}")]).is_err() {
        return Err(format!(
            "the released commit {RELEASE} is not in this clone; `git fetch --unshallow` brings \
             it, or give its binary with --binary"
        ));
    }
    if !source.join("Cargo.toml").exists() {
        let path = source.to_str().ok_or("the target folder's path is no text")?;
        if source.exists() {
            // An interrupted checkout.
            let removed = std::fs::remove_dir_all(&source);
            removed.map_err(|error| format!("removing {path}: {error}"))?;
        }
        output("git", &["clone", "--quiet", "--shared", "--no-checkout", repository, path])?;
        output("git", &["-C", path, "checkout", "--quiet", "--detach", RELEASE])?;
    }
    Ok(source)
}

/// Tests the release's example of an embedding program with today's library.
fn check_program(source: &Path) -> Result<(), String> {
    let program = source.join("examples/embed");
    replace_in(&program.join("Cargo.toml"), "\"../../", &format!("\"{}/", root().display()))?;
    let mut tests = cargo(&["test", "--target-dir"]);
    tests.arg(target()).current_dir(program);
    run(tests)
}

/// Builds the release's binary. It shares the target folder, because most dependencies are the
/// same, and is copied before today's binary replaces it.
fn build(source: &Path) -> Result<PathBuf, String> {
    let mut build = cargo(&["build", "--locked", "-p", "holm", "--target-dir"]);
    build.arg(target()).current_dir(source);
    run(build)?;
    let binary = source.join("holm");
    let copied = std::fs::copy(target().join("debug/holm"), &binary);
    copied.map_err(|error| format!("{}: {error}", binary.display()))?;
    Ok(binary)
}
