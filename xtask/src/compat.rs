//! `cargo xtask compat`: the checks that need the source of a release. The programs that the
//! previous release documents must compile, and a cluster of it must survive a rolling upgrade.

mod programs;

use super::{cargo, output, remove_directory, root, run, target};
use std::path::{Path, PathBuf};

/// A released version.
struct Release {
    version: &'static str,
    commit: &'static str,
}

const PREVIOUS: Release = Release { version: "0.1.6", commit: "2f3dd9f6d860" };

#[derive(clap::Args)]
pub(super) struct CompatArgs {
    /// Only compile the release's examples and the Rust blocks of its guides.
    #[arg(long, conflicts_with_all = ["upgrade", "binary"])]
    programs: bool,
    /// Only run the rolling upgrade.
    #[arg(long)]
    upgrade: bool,
    /// The release's binary [default: a build from the repository's history].
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
}

pub(super) fn compat(args: &CompatArgs) -> Result<(), String> {
    if !args.upgrade {
        programs::check(&PREVIOUS)?;
    }
    if !args.programs {
        check_upgrade(args.binary.as_deref())?;
    }
    Ok(())
}

/// Upgrades a cluster of the previous release under load.
fn check_upgrade(binary: Option<&Path>) -> Result<(), String> {
    let binary = match binary {
        Some(path) => {
            path.canonicalize().map_err(|error| format!("{}: {error}", path.display()))?
        }
        None => build(&PREVIOUS)?,
    };

    let mut test = cargo(&["test", "--locked", "--test", "processes", "rolling_upgrade"]);
    test.args(["--", "--ignored"]);
    test.env(format!("HOLM_RELEASED_{}", PREVIOUS.version.replace('.', "_")), binary);
    run(test)
}

/// `cargo xtask upgrades`: runs the simulation in `sim/upgrades`, which mixes the previous release
/// with the current code in one cluster.
pub(super) fn upgrades(seeds: &str) -> Result<(), String> {
    // The simulation's manifest names this path, so it can't follow `CARGO_TARGET_DIR`.
    check_out(&PREVIOUS, &root().join(format!("target/released-{}", PREVIOUS.commit)))?;

    let mut command = cargo(&["run", "--manifest-path", "sim/upgrades/Cargo.toml"]);
    command.args(MADSIM).arg("--target-dir").arg(target()).args(["--", seeds]);
    run(command)
}

/// Cargo's arguments for a build that runs in the node simulator.
const MADSIM: [&str; 4] =
    ["--target", "host-tuple", "--config", "build.rustflags=['--cfg','madsim']"];

/// Checks out the release's commit in the directory `source`, unless that was done before.
fn check_out(Release { commit, .. }: &Release, source: &Path) -> Result<(), String> {
    if source.join("Cargo.toml").exists() {
        return Ok(());
    }

    let repository = root().to_str().ok_or("the repository's path is not UTF-8")?;
    if output("git", &["-C", repository, "cat-file", "-e", commit]).is_err() {
        return Err(format!(
            "the released commit {commit} is not in this clone; `git fetch --unshallow` brings it"
        ));
    }

    // An interrupted checkout may have left files.
    remove_directory(source)?;
    let path = source.to_str().ok_or("the target directory's path is not UTF-8")?;
    output("git", &["clone", "--quiet", "--shared", "--no-checkout", repository, path])?;
    output("git", &["-C", path, "checkout", "--quiet", "--detach", commit]).map(drop)
}

/// Builds the release's binary, in a target directory of its own. In a shared one, it would replace
/// the current binary.
fn build(release: &Release) -> Result<PathBuf, String> {
    let source = target().join(format!("released-{}", release.commit));
    check_out(release, &source)?;

    let mut build = cargo(&["build", "--locked", "-p", "holm", "--target-dir", "target"]);
    build.current_dir(&source);
    run(build)?;
    Ok(source.join("target/debug/holm"))
}

fn replace_in(file: &Path, from: &str, to: &str) -> Result<(), String> {
    write(file, &read(file)?.replace(from, to))
}

fn read(file: &Path) -> Result<String, String> {
    std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))
}

fn write(file: &Path, text: &str) -> Result<(), String> {
    std::fs::write(file, text).map_err(|error| format!("{}: {error}", file.display()))
}
