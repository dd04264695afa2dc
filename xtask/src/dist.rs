//! `cargo xtask dist`: builds the binaries and Debian packages of a release, with their checksums.

use super::cross::{self, Action};
use super::{cargo, output, root, run, target};
use clap::ValueEnum;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The programs of a release. Each has a package of its name.
pub(super) const SERVER: &str = "holm";
const SIMULATOR: &str = "holm-sim";

/// A platform of a release. The architectures have the names that container images use.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Binary {
    LinuxAmd64,
    LinuxArm64,
    /// ARMv7 with hardware floating point.
    LinuxArm,
    /// Needs a Mac.
    MacosArm64,
    /// Needs a Mac.
    MacosAmd64,
}

/// The binaries that any machine can build. They are linked statically.
const STATIC_BINARIES: [Binary; 3] = [Binary::LinuxAmd64, Binary::LinuxArm64, Binary::LinuxArm];

impl Binary {
    pub(super) const fn triple(self) -> &'static str {
        match self {
            Self::LinuxAmd64 => "x86_64-unknown-linux-musl",
            Self::LinuxArm64 => "aarch64-unknown-linux-musl",
            Self::LinuxArm => "armv7-unknown-linux-musleabihf",
            Self::MacosArm64 => "aarch64-apple-darwin",
            Self::MacosAmd64 => "x86_64-apple-darwin",
        }
    }

    const fn debian_architecture(self) -> Option<&'static str> {
        match self {
            Self::LinuxAmd64 => Some("amd64"),
            Self::LinuxArm64 => Some("arm64"),
            Self::LinuxArm => Some("armhf"),
            Self::MacosArm64 | Self::MacosAmd64 => None,
        }
    }

    fn file_name(self, program: &str) -> String {
        let value = self.to_possible_value().expect("no variant is skipped");
        format!("{program}-{}", value.get_name())
    }

    /// Builds the stripped binary of a program, and returns its path in cargo's directory.
    pub(super) fn build(self, program: &str) -> Result<PathBuf, String> {
        let mut build = cross::cargo_for(Action::Build, self.triple())?;
        build.args(["--profile", "dist", "--package", program, "--bin", program]);
        run(build)?;
        Ok(cross::directory().join(self.triple()).join("dist").join(program))
    }
}

/// Writes `binaries`, or else the static ones, to `target/dist`.
pub(super) fn dist(binaries: &[Binary]) -> Result<(), String> {
    let binaries = if binaries.is_empty() { &STATIC_BINARIES } else { binaries };
    let directory = target().join("dist");
    let failed = |error| format!("{}: {error}", directory.display());

    // A binary of an earlier run must not be taken for a part of this release.
    super::remove_directory(&directory)?;
    std::fs::create_dir_all(&directory).map_err(failed)?;

    for binary in binaries {
        // One build of both would give the server the simulator's features.
        for program in [SERVER, SIMULATOR] {
            let name = binary.file_name(program);
            std::fs::copy(binary.build(program)?, directory.join(&name)).map_err(failed)?;
            write_checksum(&directory, &name)?;
            println!("{}", directory.join(name).display());
        }
    }

    if output("dpkg-deb", &["--version"]).is_err() {
        println!("NOT BUILT: the Debian packages, which need dpkg-deb");
        return Ok(());
    }
    write_packages(binaries, &directory)
}

/// Writes a Debian package beside each static binary in `directory`.
fn write_packages(binaries: &[Binary], directory: &Path) -> Result<(), String> {
    let native = native_binary(binaries, directory)?;
    for binary in binaries {
        let Some(architecture) = binary.debian_architecture() else { continue };
        let name = binary.file_name(SERVER);
        let package = format!("{name}.deb");

        let mut build = Command::new(root().join("packaging/debian/build"));
        build.args([&name, architecture, &package]).arg(&native).current_dir(directory);
        run(build)?;
        write_checksum(directory, &package)?;
    }
    Ok(())
}

/// Returns a binary that runs on this machine, and builds one if the release has none.
fn native_binary(binaries: &[Binary], directory: &Path) -> Result<PathBuf, String> {
    let mut paths = binaries.iter().map(|binary| directory.join(binary.file_name(SERVER)));
    if let Some(path) = paths.find(|path| output(&path.to_string_lossy(), &["--version"]).is_ok()) {
        return Ok(path);
    }

    run(cargo(&["build", "--locked", "--package", "holm", "--bin", "holm"]))?;
    Ok(target().join("debug/holm"))
}

/// Writes `NAME.sha256`, which `sha256sum --check` reads.
fn write_checksum(directory: &Path, name: &str) -> Result<(), String> {
    let path = directory.join(format!("{name}.sha256"));
    let file = std::fs::File::create(&path);
    let file = file.map_err(|error| format!("{}: {error}", path.display()))?;

    let mut checksum = Command::new(if cfg!(target_os = "macos") { "shasum" } else { "sha256sum" });
    if cfg!(target_os = "macos") {
        checksum.args(["--algorithm", "256"]);
    }
    checksum.arg(name).current_dir(directory).stdout(file);
    run(checksum)
}
