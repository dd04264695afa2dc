//! `cargo xtask compat`: checks that the programs, scripts and stored data of each release still
//! work with the current build. This module compares the library's public API, and runs the
//! `released` tests in `node/tests/processes`, which check scripts and stored data with each
//! release's own binary.

mod aliases;
mod api;

use super::{cargo, output, remove_directory, root, run, target};
use aliases::Renames;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A released version.
struct Release {
    version: &'static str,
    commit: &'static str,
    /// Its examples of embedding programs, as directories in `examples`.
    programs: &'static [&'static str],
}

impl Release {
    /// Returns the directory for the release's source and its build.
    fn directory(&self) -> PathBuf {
        target().join(format!("released-{}", self.commit))
    }

    /// Returns the environment variable in which the tests expect the release's binary.
    fn binary_variable(&self) -> String {
        format!("HOLM_RELEASED_{}", self.version.replace('.', "_"))
    }
}

/// Oldest first, as in `node/tests/processes/released.rs`.
const RELEASES: [Release; 6] = [
    Release { version: "0.1.0", commit: "e27af1ab7619", programs: &["embed"] },
    Release { version: "0.1.1", commit: "e0dda0f833f6", programs: &["embed", "guests"] },
    Release {
        version: "0.1.2",
        commit: "488f3ea58cee",
        programs: &["embed", "guests", "sqlite", "tutorial"],
    },
    Release {
        version: "0.1.3",
        commit: "2469cc5a788f",
        programs: &["embed", "guests", "sqlite", "tutorial"],
    },
    Release {
        version: "0.1.4",
        commit: "52e591bc8893",
        programs: &["embed", "jobs", "sqlite", "tutorial"],
    },
    Release {
        version: "0.1.5",
        commit: "b83302b3dc83",
        programs: &["connector", "embed", "jobs", "sqlite", "tutorial"],
    },
];

#[derive(clap::Args)]
pub(super) struct CompatArgs {
    /// The binary of a release. Without it, the binary and the example programs of that release
    /// are built from the repository's history.
    #[arg(long, value_name = "VERSION=PATH", value_parser = parse_binary)]
    binary: Vec<(&'static str, PathBuf)>,
    /// Check only the public API, and that its documentation has no warnings.
    #[arg(long)]
    api: bool,
    /// Check only the rolling upgrade from the previous release.
    #[arg(long, conflicts_with_all = ["api", "binary"])]
    upgrade: bool,
}

fn parse_binary(text: &str) -> Result<(&'static str, PathBuf), String> {
    let versions = RELEASES.map(|release| release.version);
    let split = |version| Some((version, text.strip_prefix(version)?.strip_prefix('=')?));
    let Some((version, path)) = versions.into_iter().find_map(split) else {
        return Err(format!("write VERSION=PATH, with one of {}", versions.join(", ")));
    };
    Ok((version, Path::new(path).canonicalize().map_err(|error| format!("{path}: {error}"))?))
}

/// Runs `cargo xtask compat`: builds each release and its example programs, then checks the API and
/// runs the tests that need the released binaries.
pub(super) fn compat(args: &CompatArgs) -> Result<(), String> {
    if args.api {
        return check_api();
    }
    if args.upgrade {
        return check_upgrade();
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
                let source = source(release, release.directory())?;
                check_programs(release, &source)?;
                build(&source)?
            }
        };
        tests.env(release.binary_variable(), binary);
    }

    check_api()?;
    run(tests)?;
    let versions = RELEASES.map(|release| release.version).join(", ");
    println!("the API, scripts and stored data of {versions} work with this build");
    Ok(())
}

/// Builds the previous release, and upgrades a cluster of it under load.
fn check_upgrade() -> Result<(), String> {
    let [.., previous] = &RELEASES;
    let binary = build(&source(previous, previous.directory())?)?;

    let mut test = cargo(&["test", "--locked", "--test", "processes", "rolling_upgrade"]);
    test.args(["--", "--ignored"]).env(previous.binary_variable(), binary);
    run(test)
}

/// `cargo xtask upgrades`: checks out the first release's source, and runs the simulation in
/// `sim/upgrades`, which mixes that release with the current code in one cluster.
pub(super) fn upgrades(seeds: &str) -> Result<(), String> {
    // Give the release another version number, because Cargo can't lock two path dependencies with
    // the same name and version.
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

/// Checks that the public API of each release still exists: every item path compiles, and every
/// signature is unchanged except for renames.
///
/// An API is a set of facts, one line `path: signature` each. The file `api-VERSION.txt` lists the
/// facts that a release added. If the environment has `RELEASE=VERSION`, that file is first written
/// from the current API.
fn check_api() -> Result<(), String> {
    let with_hidden = documented_api(&unhidden_copy()?, "--cap-lints allow")?;
    // This run also checks the documentation, so that CI needs no other.
    let current = documented_api(root(), "-D warnings")?;
    let renames = Renames::read(root())?;
    let canonical: BTreeSet<String> =
        current.union(&with_hidden).map(|fact| renames.canonical(fact)).collect();

    let mut released = BTreeSet::new();
    for Release { version, .. } in RELEASES {
        let path = root().join(format!("xtask/src/compat/api-{version}.txt"));
        let failed = |error| format!("{}: {error}", path.display());
        if std::env::var_os("RELEASE").is_some_and(|recorded| recorded == version) {
            let added = current.difference(&released).map(|fact| format!("{fact}\n"));
            std::fs::write(&path, added.collect::<String>()).map_err(failed)?;
        }
        released.extend(std::fs::read_to_string(&path).map_err(failed)?.lines().map(String::from));

        let is_missing = |fact: &&str| !is_kept(&canonical, &renames.canonical(fact));
        let missing: Vec<&str> = released.iter().map(String::as_str).filter(is_missing).collect();
        if !missing.is_empty() {
            let missing = missing.join("\n");
            return Err(format!("released in {version}, but now missing or changed:\n{missing}"));
        }
        println!("the public API has all {} facts of {version}", released.len());
    }

    println!("a program with all {} released paths compiles", aliases::compile_uses(&released)?);
    Ok(())
}

/// Whether `api` has `fact`. A non-exhaustive variant may append fields, because other crates can
/// neither construct it nor match it without `..`.
fn is_kept(api: &BTreeSet<String>, fact: &str) -> bool {
    let fields = fact.strip_suffix(" }").filter(|_| fact.contains(": #[non_exhaustive] "));
    let start = fields.map(|fields| format!("{fields}, "));
    api.contains(fact) || start.is_some_and(|start| api.iter().any(|it| it.starts_with(&start)))
}

/// Documents the workspace in `source`, and lists the API on the resulting pages.
fn documented_api(source: &Path, rustdoc_flags: &str) -> Result<BTreeSet<String>, String> {
    let pages = target().join("doc");
    // Cargo would not notice that the pages were generated from another copy of the source. The
    // second pass repeats the crates whose links need the finished pages of the internal crates.
    for outdated in [vec![pages.clone()], vec![pages.join("holm"), pages.join("holm_sim")]] {
        outdated.iter().try_for_each(|directory| remove_directory(directory))?;
        let mut doc = cargo(&["doc", "--locked", "--workspace", "--no-deps", "--keep-going"]);
        doc.arg("--target-dir").arg(target()).current_dir(source);
        doc.env("RUSTDOCFLAGS", rustdoc_flags);
        run(doc)?;
    }
    api::listing(&pages)
}

/// Copies the source tree without its `doc(hidden)` attributes, so that rustdoc shows the aliases
/// of renamed items. Returns the copy's directory.
fn unhidden_copy() -> Result<PathBuf, String> {
    let copy = target().join("unhidden");
    remove_directory(&copy)?;

    let repository = root().to_str().ok_or("the repository's path is not UTF-8")?;
    let list = ["-C", repository, "ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    for name in output("git", &list)?.split('\0').filter(|name| root().join(name).is_file()) {
        copy_unhidden(name, &copy).map_err(|error| format!("copying {name}: {error}"))?;
    }
    Ok(copy)
}

/// Copies the repository's file `name` into the tree `copy`, and reveals its hidden items.
fn copy_unhidden(name: &str, copy: &Path) -> std::io::Result<()> {
    let from = root().join(name);
    let to = copy.join(name);
    std::fs::create_dir_all(to.parent().unwrap_or(copy))?;

    if name.ends_with(".rs") {
        let source = std::fs::read_to_string(&from)?;
        if source.contains("[doc(hidden)]") {
            let source = aliases::without_deprecations(&source);
            return std::fs::write(to, source.replace("[doc(hidden)]", "[allow(missing_docs)]"));
        }
    }

    // The copy shares its build artifacts with the original. With a new modification time, cargo
    // would rebuild the macro crate, and then all that depends on it.
    std::fs::copy(&from, &to)?;
    std::fs::File::options().write(true).open(to)?.set_modified(from.metadata()?.modified()?)
}

/// Checks out the release's commit in the directory `source`, unless that was done before, and
/// returns the directory.
fn source(Release { commit, .. }: &Release, source: PathBuf) -> Result<PathBuf, String> {
    let repository = root().to_str().ok_or("the repository's path is not UTF-8")?;
    let git = |words: &[&str]| output("git", &[&["-C", repository], words].concat());
    if git(&["cat-file", "-e", &format!("{commit}^{{commit}}")]).is_err() {
        return Err(format!(
            "the released commit {commit} is not in this clone; `git fetch --unshallow` brings \
             it, or give its binary with --binary"
        ));
    }

    if !source.join("Cargo.toml").exists() {
        let path = source.to_str().ok_or("the target directory's path is not UTF-8")?;
        // An interrupted checkout may have left files.
        remove_directory(&source)?;
        output("git", &["clone", "--quiet", "--shared", "--no-checkout", repository, path])?;
        output("git", &["-C", path, "checkout", "--quiet", "--detach", commit])?;
    }
    Ok(source)
}

/// Runs the tests of the release's example programs, after pointing their path dependencies at the
/// current library.
fn check_programs(release: &Release, source: &Path) -> Result<(), String> {
    let directories = release.programs.iter().map(|name| source.join("examples").join(name));
    // The examples may share a lock file, so rewrite all manifests before building any example.
    for directory in directories.clone() {
        replace_in(&directory.join("Cargo.toml"), "\"../../", &format!("\"{}/", root().display()))?;
    }
    for directory in directories {
        let mut tests = cargo(&["test", "--target-dir"]);
        tests.arg(source.join("target")).current_dir(directory);
        run(tests)?;
    }
    Ok(())
}

/// Builds the binary of the release in `source`, in a target directory of its own. Some releases
/// have the same version number in their manifests, so in a shared directory cargo would mistake
/// the build of one release for another.
fn build(source: &Path) -> Result<PathBuf, String> {
    let mut build = cargo(&["build", "--locked", "-p", "holm", "--target-dir", "target"]);
    build.current_dir(source);
    run(build)?;
    Ok(source.join("target/debug/holm"))
}
