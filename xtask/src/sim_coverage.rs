//! `cargo xtask sim-coverage`: measures which lines of the core, the log, the transport and the
//! runtime the simulators execute. No test runs, so a line counts only if a simulated run reaches
//! it.

use crate::{cargo, output, root, run, run_accepting, target};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The measured crates.
const CRATES: [&str; 6] = [
    "raft-core/src/",
    "wal/src/",
    "transport/src/",
    "node/state/src/",
    "node/store/src/",
    "node/runtime/src/",
];

/// The beginnings of the paths whose code cannot run in a simulation.
const EXCLUDED: &[&str] = &[
    // Real files, threads and sockets, which the simulators replace.
    "wal/src/disk/jobs",
    "wal/src/disk/map",
    "wal/src/disk/read_only",
    "wal/src/disk/real",
    "wal/src/disk/removal",
    "wal/src/disk/space",
    "wal/src/disk/system",
    "wal/src/disk/write_buffer",
    "transport/src/network",
    "node/runtime/src/config/secrets",
    "node/runtime/src/config/setup",
    "node/runtime/src/config/text",
    "node/runtime/src/storage/backup/file",
    // Test equipment.
    "wal/src/disk/sim",
    "node/runtime/src/state/replica/harness",
];
/// The file of each crate that holds its mutations.
const MUTATIONS_FILE: &str = "/mutation.rs";

/// Instruments only this workspace, so that the dependencies are shared with `cargo sim`.
const WRAPPER: &str = "#!/bin/sh\nexec \"$@\" -C instrument-coverage\n";

/// The numbers of the lines of one file that have code, each with whether it was executed.
type Lines = BTreeMap<usize, bool>;

/// Runs `seeds` seeds of the node simulator, ten times as many short runs and seeds of the core
/// simulator, and a tenth as many courier runs. Prints the coverage of each crate, and lists the
/// missed lines in a file.
pub(super) fn measure(seeds: u64) -> Result<(), String> {
    let merge = find_tool("llvm-profdata");
    let export = find_tool("llvm-cov");
    let directory = target().join("sim-coverage");
    let binary = build(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;

    let jobs = std::thread::available_parallelism().map_or(1, usize::from).to_string();
    let mut merge = Command::new(merge);
    let merged = directory.join("merged.profdata");
    merge.args(["merge", "--sparse", "-o"]).arg(&merged);

    for (name, arguments, seeds) in [
        ("node", &["sweep", "--world", "node", "--jobs", &jobs][..], seeds),
        ("short", &["sweep", "--world", "short", "--jobs", &jobs], seeds * 10),
        ("core", &["sweep", "--world", "core", "--jobs", &jobs], seeds * 10),
        ("couriers", &["couriers"], seeds.div_ceil(10)),
    ] {
        let profile = directory.join(format!("{name}.profraw"));
        let mut sweep = Command::new(&binary);
        sweep.args(arguments).args(["--seeds", &format!("0..{seeds}")]);
        sweep.env("LLVM_PROFILE_FILE", &profile);
        // A failing seed is reported, and has coverage like any other.
        run_accepting(sweep, &[1])?;
        merge.arg(profile);
    }
    run(merge)?;

    let profile = format!("--instr-profile={}", merged.display());
    let binary = binary.display().to_string();
    let lcov = output(&export, &["export", "--format=lcov", &profile, &binary])?;

    let (table, missed) = report(&parse(&lcov, root()));
    let list = directory.join("missed.txt");
    std::fs::write(&list, missed).map_err(|error| format!("{}: {error}", list.display()))?;
    println!("\n{table}\nThe lines that never ran are in {}", list.display());
    Ok(())
}

/// Returns the tool of rustup's component `llvm-tools`, or else its plain name for a search of
/// `PATH`. Its version must be that of rustc's LLVM.
fn find_tool(name: &str) -> String {
    let libraries = output("rustc", &["--print", "target-libdir"]).unwrap_or_default();
    let path = Path::new(&libraries).join("../bin").join(name);
    if path.exists() { path.display().to_string() } else { name.to_owned() }
}

/// Builds the instrumented simulator, and returns its path.
fn build(directory: &Path) -> Result<PathBuf, Box<dyn std::error::Error>> {
    std::fs::create_dir_all(directory)?;
    let wrapper = directory.join("instrument");
    std::fs::write(&wrapper, WRAPPER)?;
    output("chmod", &["+x", &wrapper.display().to_string()])?;

    let mut command = cargo(&["sim", "--version"]);
    command.env("RUSTC_WORKSPACE_WRAPPER", wrapper);
    command.env("LLVM_PROFILE_FILE", directory.join("build.profraw"));
    run(command)?;

    let host = output("rustc", &["--print", "host-tuple"])?;
    let binary = directory.join("holm-sim");
    std::fs::copy(target().join(host).join("sim/holm-sim"), &binary)?;
    Ok(binary)
}

/// Returns the lines of the measured files, by their path below `root`. Mutations are left out.
fn parse(lcov: &str, root: &Path) -> BTreeMap<String, Lines> {
    // In LCOV, `SF:` names a record's source file, and `DA:` gives a line and its execution count.
    let file = |record: &str| {
        let path = Path::new(record.lines().find_map(|line| line.strip_prefix("SF:"))?);
        let name = path.strip_prefix(root).ok()?.to_str()?.to_owned();
        let is_measured = CRATES.iter().any(|prefix| name.starts_with(prefix))
            && !EXCLUDED.iter().any(|prefix| name.starts_with(prefix))
            && !name.ends_with(MUTATIONS_FILE);

        let line = |line: &str| {
            let (number, count) = line.strip_prefix("DA:")?.split_once(',')?;
            Some((number.parse().ok()?, count != "0"))
        };
        let mut lines: Lines = record.lines().filter_map(line).collect();
        remove_mutations(&mut lines, &std::fs::read_to_string(path).unwrap_or_default());
        is_measured.then_some((name, lines))
    };

    lcov.split("end_of_record").filter_map(file).collect()
}

/// Removes the lines of each `bug!(…);` statement in `source`.
fn remove_mutations(lines: &mut Lines, source: &str) {
    let mut is_inside = false;
    for (number, line) in (1..).zip(source.lines()) {
        is_inside |= line.trim_start().starts_with("bug!(");
        if is_inside {
            lines.remove(&number);
            is_inside = !line.ends_with(");");
        }
    }
}

/// Returns a table with a row for each crate, and the missed lines of each file.
fn report(files: &BTreeMap<String, Lines>) -> (String, String) {
    let mut table = format!("{:<20}{:>8}{:>10}{:>8}\n", "crate", "lines", "executed", "share");
    // The empty prefix matches all files, and gives the row with the total.
    for prefix in CRATES.into_iter().chain([""]) {
        let crate_files = files.iter().filter(|(name, _)| name.starts_with(prefix));
        let lines: Vec<bool> = crate_files.flat_map(|(_, lines)| lines.values().copied()).collect();
        let total = lines.len();
        let executed = lines.iter().filter(|line| **line).count();

        let share = format!("{:.1} %", 100.0 * executed as f64 / total as f64);
        let name = prefix.strip_suffix("/src/").unwrap_or("all");
        _ = writeln!(table, "{name:<20}{total:>8}{executed:>10}{share:>8}");
    }

    let mut missed = String::new();
    for (name, lines) in files {
        let numbers: Vec<usize> = lines.keys().copied().filter(|line| !lines[line]).collect();
        let runs = numbers.chunk_by(|one, next| one + 1 == *next);
        let runs: Vec<_> = runs.map(|run| format!("{}-{}", run[0], run[run.len() - 1])).collect();
        _ = writeln!(missed, "{name}: {} of {}: {}", numbers.len(), lines.len(), runs.join(" "));
    }

    (table, missed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_counts_only_measured_lines() {
        let record =
            |path| format!("SF:/r/{path}\nDA:1,7\nDA:2,0\nDA:3,0\nDA:5,0\nend_of_record\n");
        let paths =
            ["wal/src/log.rs", "wal/src/disk/real.rs", "wal/src/mutation.rs", "sim/src/a.rs"];
        let (table, missed) = report(&parse(&paths.map(record).concat(), Path::new("/r")));
        assert_eq!(missed, "wal/src/log.rs: 3 of 4: 2-3 5-5\n");
        assert!(table.ends_with("       4         1  25.0 %\n"), "{table}");
        let mut lines = (1..=5).map(|number| (number, false)).collect();
        remove_mutations(&mut lines, "a();\n  bug!(A => {\n  b\n  });\nc();");
        assert_eq!(lines.into_keys().collect::<Vec<_>>(), [1, 5]);
    }
}
