//! [`Emulator`]: runs the programs of another platform, and the child processes that they start.

use crate::{cross, output, run};
use std::path::Path;
use std::process::Command;

/// Registers the rule `$0` with the kernel, and runs the remaining arguments. Since Linux 6.7, a
/// user namespace has rules of its own, so the machine is left unchanged.
const WITH_BINARY_FORMAT: &str = r#"
    mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
    printf '%s\n' "$0" >/proc/sys/fs/binfmt_misc/register
    exec "$@""#;
/// The position of the machine type in an ELF header, and its values.
const ELF_MACHINE_OFFSET: u8 = 18;
const ELF_MACHINE_ARM: u8 = 40;
const ELF_MACHINE_ARM64: u8 = 183;

/// Rust's standard library takes its entropy from this function, which Wine 8 lacks.
const PROCESS_PRNG: &str = "\
#include <windows.h>
BOOLEAN NTAPI SystemFunction036(PVOID, ULONG);
__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE data, SIZE_T size) {
    return SystemFunction036(data, size);
}
";

#[derive(Clone, Copy)]
pub(super) enum Emulator {
    None,
    QemuArm64,
    QemuArm,
    Wine,
}

impl Emulator {
    /// Returns what this machine lacks to run the emulator, if anything.
    pub(super) fn missing_prerequisite(self) -> Option<String> {
        if !cfg!(all(target_os = "linux", target_arch = "x86_64")) {
            return Some("needs Linux on x86-64".into());
        }
        match self {
            Self::None => None,
            Self::QemuArm64 | Self::QemuArm => {
                let probe = self.runner().and_then(|runner| {
                    let arguments: Vec<_> = runner[1..].iter().map(String::as_str).collect();
                    output(&runner[0], &[&arguments[..], &["true"]].concat())
                });
                probe.err().map(|_| "needs qemu-user, user namespaces and Linux 6.7".into())
            }
            Self::Wine => output("wine", &["--version"]).err().map(|_| "needs wine".into()),
        }
    }

    /// Sets the emulator up, and returns the words that precede a program on a command line.
    pub(super) fn prepare(self) -> Result<Vec<String>, String> {
        let runner = self.runner()?;
        if matches!(self, Self::Wine) {
            prepare_wine(&runner)?;
        }
        Ok(runner)
    }

    fn runner(self) -> Result<Vec<String>, String> {
        match self {
            Self::None => Ok(vec!["env".into()]),
            Self::QemuArm64 => qemu_runner("qemu-aarch64", ELF_MACHINE_ARM64),
            Self::QemuArm => qemu_runner("qemu-arm", ELF_MACHINE_ARM),
            Self::Wine => {
                let prefix = format!("WINEPREFIX={}", cross::directory().join("wine").display());
                Ok(["env", &prefix, "WINEDEBUG=-all", "wine"].map(String::from).into())
            }
        }
    }
}

/// qemu alone can't start child processes, so the kernel is told to start it for each program.
fn qemu_runner(qemu: &str, elf_machine: u8) -> Result<Vec<String>, String> {
    let path = output("sh", &["-c", "command -v \"$0\"", qemu])?;
    let rule = format!(":{qemu}:M:{ELF_MACHINE_OFFSET}:\\x{elf_machine:02x}\\x00::{path}:");
    let namespace =
        ["unshare", "--map-root-user", "--mount", "sh", "-ec", WITH_BINARY_FORMAT, &rule];

    // Under qemu 7, a forked child can deadlock in GLib's own allocator.
    let environment = ["env", "G_SLICE=always-malloc"];
    Ok(namespace.into_iter().chain(environment).map(String::from).collect())
}

/// Creates Wine's Windows directory, and adds the library that an old Wine lacks.
fn prepare_wine(runner: &[String]) -> Result<(), String> {
    let library = cross::directory().join("wine/drive_c/windows/system32/bcryptprimitives.dll");
    if library.exists() {
        return Ok(());
    }

    let mut boot = Command::new(&runner[0]);
    boot.args(&runner[1..]).args(["wineboot", "--init"]);
    std::fs::create_dir_all(cross::directory()).map_err(|error| error.to_string())?;
    run(boot)?;

    if library.exists() { Ok(()) } else { compile_process_prng(&library) }
}

fn compile_process_prng(library: &Path) -> Result<(), String> {
    let source = cross::directory().join("process_prng.c");
    let written = std::fs::write(&source, PROCESS_PRNG);
    written.map_err(|error| format!("{}: {error}", source.display()))?;

    let mut compile = cross::c_compiler()?;
    compile.args(["-target", "x86_64-windows-gnu", "-shared", "-o"]).arg(library);
    compile.arg(source).arg("-ladvapi32");
    run(compile)
}
