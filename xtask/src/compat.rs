//! `cargo xtask compat`: checks that programs, scripts and stored data of each release still work
//! with today's build. This compares the library's public API; the tests `released` in
//! `node/tests/processes` check the rest against the release's own binary.

mod api;

use super::{cargo, output, root, run};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A released version.
struct Release {
    version: &'static str,
    commit: &'static str,
    /// Its examples of embedding programs, as folders in `examples`.
    programs: &'static [&'static str],
}

/// Oldest first, as in `node/tests/processes/released.rs`.
const RELEASES: [Release; 2] = [
    Release { version: "0.1.0", commit: "e27af1ab7619", programs: &["embed"] },
    Release { version: "0.1.1", commit: "e0dda0f833f6", programs: &["embed", "guests"] },
];

#[derive(clap::Args)]
pub(super) struct CompatArgs {
    /// The binary of a release. Without it, the binary and the example programs of that release
    /// are built from the repository's history.
    #[arg(long, value_name = "VERSION=PATH", value_parser = parse_binary)]
    binary: Vec<(&'static str, PathBuf)>,
    /// Compare only the public API, from the pages of `cargo doc --workspace --no-deps`.
    #[arg(long)]
    api: bool,
}

fn parse_binary(text: &str) -> Result<(&'static str, PathBuf), String> {
    let versions = RELEASES.map(|release| release.version);
    let split = |version| Some((version, text.strip_prefix(version)?.strip_prefix('=')?));
    let Some((version, path)) = versions.into_iter().find_map(split) else {
        return Err(format!("write VERSION=PATH, with one of {}", versions.join(", ")));
    };
    Ok((version, Path::new(path).canonicalize().map_err(|error| format!("{path}: {error}"))?))
}

pub(super) fn compat(args: &CompatArgs) -> Result<(), String> {
    if args.api {
        return check_api();
    }
    let mut tests = cargo(&["test", "--locked", "--test", "processes", "released"]);
    tests.args(["--", "--include-ignored"]);
    for release in &RELEASES {
        let binary = match args.binary.iter().find(|(version, _)| *version == release.version) {
            Some((_, binary)) => {
                println!("NOT RUN: the example programs of {}, with --binary", release.version);
                binary.clone()
            }
            None => {
                let folder = target().join(format!("released-{}", release.commit));
                let source = source(release, folder)?;
                check_programs(release, &source)?;
                build(&source)?
            }
        };
        tests.env(format!("HOLM_RELEASED_{}", release.version.replace('.', "_")), binary);
    }
    run(cargo(&["doc", "--locked", "--workspace", "--no-deps"]))?;
    check_api()?;
    run(tests)?;
    let versions = RELEASES.map(|release| release.version).join(" and ");
    println!("the API, scripts and stored data of {versions} work with this build");
    Ok(())
}

/// `cargo xtask upgrades`: runs `sim/upgrades`, which depends on the first release's source.
pub(super) fn upgrades(seeds: &str) -> Result<(), String> {
    // Cargo can't lock two packages from paths with the same name and version.
    let manifest = source(&RELEASES[0], root().join("target/released"))?.join("Cargo.toml");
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

/// Each line of the released API must still be there. The file of a release has only the lines that
/// the earlier releases lack; `RELEASE=VERSION` writes it first.
fn check_api() -> Result<(), String> {
    let today = api::listing(&target().join("doc"))?;
    let mut kept = BTreeSet::new();
    for Release { version, .. } in RELEASES {
        let path = root().join(format!("xtask/src/compat/api-{version}.txt"));
        let failed = |error| format!("{}: {error}", path.display());
        if std::env::var_os("RELEASE").is_some_and(|recorded| recorded == version) {
            let added: String = today.difference(&kept).map(|line| format!("{line}\n")).collect();
            std::fs::write(&path, added).map_err(failed)?;
        }
        kept.extend(std::fs::read_to_string(&path).map_err(failed)?.lines().map(String::from));
        let gone: Vec<&str> = kept.difference(&today).map(String::as_str).collect();
        if !gone.is_empty() {
            let gone = gone.join("\n");
            return Err(format!("released in {version}, and gone or changed in the API:\n{gone}"));
        }
        println!("the public API has all {} facts of {version}", kept.len());
    }
    Ok(())
}

/// The release's source, checked out in this folder.
fn source(Release { commit, .. }: &Release, source: PathBuf) -> Result<PathBuf, String> {
    let repository = root().to_str().ok_or("the repository's path is no text")?;
    let git = |words: &[&str]| output("git", &[&["-C", repository], words].concat());
    if git(&["cat-file", "-e", &format!("{commit}^{{commit}}")]).is_err() {
        return Err(format!(
            "the released commit {commit} is not in this clone; `git fetch --unshallow` brings \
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
        output("git", &["-C", path, "checkout", "--quiet", "--detach", commit])?;
    }
    Ok(source)
}

/// Tests the release's examples of embedding programs with today's library.
fn check_programs(release: &Release, source: &Path) -> Result<(), String> {
    let folders = release.programs.iter().map(|name| source.join("examples").join(name));
    // They may share a lock file, so all of them are changed before the first is built.
    for folder in folders.clone() {
        replace_in(&folder.join("Cargo.toml"), "\"../../", &format!("\"{}/", root().display()))?;
    }
    for folder in folders {
        let mut tests = cargo(&["test", "--target-dir"]);
        tests.arg(source.join("target")).current_dir(folder);
        run(tests)?;
    }
    Ok(())
}

/// Builds the release's binary in a target folder of its own. Both releases have the same version
/// in their manifests, so in a shared folder cargo would take the build of one for the other.
fn build(source: &Path) -> Result<PathBuf, String> {
    let mut build = cargo(&["build", "--locked", "-p", "holm", "--target-dir", "target"]);
    build.current_dir(source);
    run(build)?;
    Ok(source.join("target/debug/holm"))
}
