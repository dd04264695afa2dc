//! `cargo xtask …`: tasks that are too long or too special for `cargo test`.

mod compat;
mod cross;
mod dead_checks;
mod dist;
mod flakey;
mod fuzz;
mod ignored;
mod lab;
mod lessons;
mod performance;
mod platforms;
mod playground;
mod sim_coverage;
mod wal;

use clap::{Parser, Subcommand};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// Long or special runs.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run the tests that `cargo test` ignores because they are long, or need a browser, root or
    /// external data (exit code 3 if the machine lacks what some of them need).
    Ignored {
        /// Only tests whose names contain one of these.
        filters: Vec<String>,
    },
    /// Build stripped binaries with checksums into target/dist (installs Zig with Python's pip).
    Dist {
        /// By default the static binaries for Linux.
        binaries: Vec<dist::Binary>,
    },
    /// Check other platforms from Linux on x86-64 (needs qemu-user and wine; else exit code 3).
    Platforms {
        /// By default all.
        platforms: Vec<platforms::Platform>,
    },
    /// Build docs/playground.html: the core simulator in a browser, as one file.
    Playground,
    /// Draw the frames of the lessons into docs/lessons, from their traces.
    Lessons {
        /// A simulator with the feature `mutations` [default: a new build].
        #[arg(long)]
        simulator: Option<String>,
    },
    /// Fuzz each target in turn (installs cargo-fuzz; only the target that runs `unsafe` code gets
    /// a sanitizer, if there is a nightly toolchain).
    Fuzz {
        /// Only this target.
        target: Option<String>,
        /// How long for each target, in seconds.
        #[arg(long, default_value_t = 60)]
        seconds: u64,
    },
    /// Fuzz each mutation from an empty corpus, and print the executions and seconds until it is
    /// found as CSV (installs cargo-fuzz).
    FuzzMutations(fuzz::benchmark::Args),
    /// Measure which lines the simulators execute (needs `rustup component add llvm-tools`, or
    /// llvm-cov and llvm-profdata of rustc's LLVM version).
    SimCoverage {
        /// Seeds for the node simulator; the core simulator gets ten times as many.
        #[arg(long, default_value_t = 300)]
        seeds: u64,
    },
    /// List the simulators' checks that no mutation and no test has made fail, and fail if there is
    /// one (20 minutes).
    DeadChecks {
        /// Run nothing, and read this file, which earlier runs with `HOLM_SIM_REACHED=FILE` wrote.
        #[arg(long, value_name = "FILE")]
        reached: Option<PathBuf>,
    },
    /// Model-check the core with larger bounds (needs minutes, and gigabytes of memory).
    Exhaustive,
    /// Mutate the core's quorums, progress, membership and snapshots, and fail if its tests miss a
    /// mutation (half an hour; installs cargo-mutants).
    Mutants,
    /// Run the test data of other consensus crates against the core, random inputs against both,
    /// and openraft's log tests against the log.
    Outside,
    /// Measure every figure of the performance page, and rewrite its tables (45 minutes; needs
    /// root, valgrind, perf and the programs that `cluster` compares).
    Performance {
        /// Only rewrite the tables, from the recorded results.
        #[arg(long)]
        tables_only: bool,
        /// Measure only these, by the names of their files in `benches/results`
        #[arg(long, value_delimiter = ',', conflicts_with = "tables_only")]
        only: Vec<String>,
    },
    /// Compare the core's speed with other consensus crates.
    Peers,
    /// Simulate how long three consensus cores need to recover from partial partitions, with and
    /// without relaying, and write a report to the target folder.
    Partitions,
    /// Count flushes, writes and bytes of durable appends at the block device (exit code 3 where
    /// it can't be counted).
    WalDevice {
        /// The device under this directory; by default target/bench.
        directory: Option<PathBuf>,
    },
    /// Run the log's format and simulated disk under Miri (exit code 3 where it is not installed).
    Miri,
    /// Cut the power of a device under the log (needs root and dm-flakey; else exit code 3).
    Flakey,
    /// Run members as real processes on islands of network namespaces, and cut links between them
    /// (needs root and iproute2; else exit code 3).
    Lab(lab::LabArgs),
    /// Compile the documented programs of the previous release with today's library, and upgrade a
    /// cluster of that release under load.
    Compat(compat::CompatArgs),
    /// Run the code of 0.1.6 and today's in one simulated cluster, with upgrades and downgrades at
    /// its restarts.
    Upgrades {
        /// The seeds, as FIRST..END.
        #[arg(long, default_value = "0..300")]
        seeds: String,
    },
    /// Compare whole clusters, as processes on this machine, with other crates and databases (a
    /// quarter of an hour).
    Cluster {
        /// Arguments for the benchmark; see `--help`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Run a mixed load on real processes that are killed, frozen and partitioned. Holm's checker
    /// and porcupine-rs must both find the history linearizable (otherwise exit code 1, and the
    /// history stays in `failures`).
    Load {
        /// The duration.
        #[arg(long, default_value_t = 10.0)]
        minutes: f64,
        /// The seed for operations and faults; random by default.
        #[arg(long)]
        seed: Option<u64>,
        /// The build: `dev` compiles sooner and checks invariants, but runs fewer operations.
        #[arg(long, default_value = "release", value_parser = ["release", "dev"])]
        profile: String,
    },
    /// Compare the log with other logs (several minutes, and 4 GiB of disk).
    LogPeers {
        /// A short run of half a minute.
        #[arg(long)]
        quick: bool,
        /// The directory for the logs, whose disk is measured; by default target/bench.
        directory: Option<PathBuf>,
    },
}

/// The manifest of the comparisons with other crates. They are a separate workspace, so that
/// ordinary builds don't compile those crates.
const PEERS: &str = "benches/peers/Cargo.toml";

fn main() -> ExitCode {
    let result = match Cli::parse().task {
        Task::Ignored { filters } => return exit_code(ignored::run(&filters)),
        Task::Dist { binaries } => dist::dist(&binaries),
        Task::Platforms { platforms } => return exit_code(platforms::platforms(&platforms)),
        Task::Playground => playground::build(),
        Task::Lessons { simulator } => lessons::draw(simulator),

        Task::Fuzz { target, seconds } => fuzz::fuzz(target.as_deref(), seconds),
        Task::FuzzMutations(args) => fuzz::benchmark::measure(&args),
        Task::SimCoverage { seeds } => sim_coverage::measure(seeds),
        Task::DeadChecks { reached } => dead_checks::list(reached.as_deref()),
        Task::Exhaustive => exhaustive(),
        Task::Mutants => mutants(),
        Task::Outside => {
            run(cargo(&["test", "--release", "--workspace", "--manifest-path", PEERS]))
        }

        Task::Performance { tables_only, only } => {
            performance::performance(tables_only, &only).map_err(|error| error.to_string())
        }
        Task::Peers => run(cargo(&["run", "--release", "--manifest-path", PEERS])),
        Task::Partitions => partitions(),
        Task::WalDevice { directory } => return exit_code(wal::device(directory.as_deref())),
        Task::Miri => return exit_code(wal::miri()),
        Task::Flakey => return exit_code(flakey::flakey()),
        Task::Lab(args) => return exit_code(lab::lab(&args)),
        Task::Compat(args) => compat::compat(&args),
        Task::Upgrades { seeds } => compat::upgrades(&seeds),
        Task::Cluster { arguments } => cluster(&arguments),
        Task::Load { minutes, seed, profile } => load(minutes, seed, &profile),
        Task::LogPeers { quick, directory } => {
            log_peers(quick.then_some("--quick"), directory.as_deref())
        }
    };
    exit_code(result.map(|()| ExitCode::SUCCESS))
}

/// Prints the error of a task, if any, and returns the process's exit code.
fn exit_code(result: Result<ExitCode, String>) -> ExitCode {
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}

fn exhaustive() -> Result<(), String> {
    for [package, test, filter] in
        [["holm-raft-core", "raft", "exhaustive::"], ["holm-spec", "models", "_safe"]]
    {
        let tests = ["test", "--release", "-p", package, "--test", test, filter];
        let mut command = cargo(
            &[&tests[..], &["--", "--include-ignored", "--nocapture", "--test-threads", "1"]]
                .concat(),
        );
        command.env("HOLM_EXHAUSTIVE", "large");
        run(command)?;
    }
    Ok(())
}

/// Runs cargo-mutants on the core. `.cargo/mutants.toml` lists the mutated files and the mutants
/// that may survive. The quick tests kill most mutants; the survivors are run again with the slow
/// tests.
fn mutants() -> Result<(), String> {
    install("mutants")?;
    let found = root().join("target/mutants");
    if found.exists() {
        std::fs::remove_dir_all(&found).map_err(|error| format!("{}: {error}", found.display()))?;
    }
    std::fs::create_dir_all(&found).map_err(|error| format!("{}: {error}", found.display()))?;
    let shared_arguments =
        ["mutants", "-p", "holm-raft-core", "-o", "target/mutants", "--timeout", "120"];
    // The list ends with `--skip`: each of the two runs appends the name of the tests to skip.
    let tests = ["--", "--lib", "--test", "raft", "--", "--skip", "exhaustive::", "--skip"];
    let quick = cargo(&[&shared_arguments[..], &tests, &["fuzzing"]].concat());
    // Exit code 2 means that some mutants survived, 3 that some timed out; everything else is a
    // failure.
    run_accepting(quick, &[2, 3])?;
    // `--iterate` tests only the mutants that the first run did not catch.
    run(cargo(
        &[&shared_arguments[..], &["--iterate"], &tests, &["every_mutation_is_detected"]].concat(),
    ))
}

/// Installs `cargo NAME`, unless it is already installed.
fn install(name: &str) -> Result<(), String> {
    let installed = cargo(&[name, "--version"]).output().is_ok_and(|o| o.status.success());
    let package = format!("cargo-{name}");
    if installed { Ok(()) } else { run(cargo(&["install", "--locked", &package])) }
}

/// Builds Holm's release binary and runs the cluster benchmark with it.
fn cluster(arguments: &[OsString]) -> Result<(), String> {
    // These packages select the features of `cargo build --release`, whose libraries are reused.
    let mut build = cargo(&["build", "--release", "--locked", "-p", "holm", "-p", "holm-sim"]);
    build.args(["-p", "holm-bench-member", "--features", "holm-bench-member/holm"]);
    build.args(["--bin", "holm", "--bin", "holm-bench-member"]);
    run(build)?;

    let target = target();
    let mut command = cargo(&["run", "--release", "--manifest-path", PEERS]);
    command.args(["-p", "holm-cluster-bench", "--target-dir"]).arg(&target);
    let names_durable = |argument: &OsString| {
        argument.to_string_lossy().split(['=', ',']).any(|word| word == "durable")
    };
    if arguments.iter().any(names_durable) {
        command.args(["--features", "sqlite"]);
    }
    command.args(["--", "run"]);

    // The benchmark reports the subject as missing if Go or Debian's packages are not installed.
    let member = target.join("hashicorp-member");
    let mut go = Command::new("go");
    go.args(["build", "-o"])
        .arg(&member)
        .current_dir(root().join("benches/peers/cluster/hashicorp"));
    go.env("GO111MODULE", "off").env("GOPATH", "/usr/share/gocode");
    if go.status().is_ok_and(|status| status.success()) {
        command.arg("--hashicorp").arg(member);
    }
    command.arg("--directory").arg(&target).arg("--holm").arg(target.join("release/holm"));
    command.args(arguments);
    run(command)
}

/// Builds the server and the program around porcupine-rs, and runs the load test with them.
fn load(minutes: f64, seed: Option<u64>, profile: &str) -> Result<(), String> {
    let with_profile = |action| cargo(&[action, "--locked", "--profile", profile]);

    let mut server = with_profile("build");
    server.args(["-p", "holm"]);
    run(server)?;

    // The load test looks for both programs in its own target directory.
    let mut porcupine = with_profile("build");
    porcupine.args(["--manifest-path", PEERS, "-p", "holm-porcupine"]);
    porcupine.arg("--target-dir").arg(target());
    run(porcupine)?;

    let mut command = with_profile("run");
    command.args(["-p", "holm-benches", "--example", "load", "--"]);
    command.arg("--minutes").arg(minutes.to_string());
    if let Some(seed) = seed {
        command.arg("--seed").arg(seed.to_string());
    }
    run(command)
}

/// Runs the benchmark that compares the log with other write-ahead logs.
fn log_peers(quick_flag: Option<&str>, directory: Option<&Path>) -> Result<(), String> {
    let cargo_run = ["run", "--release", "--manifest-path", PEERS, "-p", "holm-log-peers", "--"];
    let mut command = cargo(&cargo_run);
    command.args(quick_flag);
    if let Some(directory) = directory {
        let absolute = std::path::absolute(directory);
        command.arg(absolute.map_err(|error| format!("{}: {error}", directory.display()))?);
    }
    run(command)
}

fn target() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()))
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is in the workspace")
}

/// Removes a directory with its contents, if it exists.
fn remove_directory(path: &Path) -> Result<(), String> {
    let result = if path.exists() { std::fs::remove_dir_all(path) } else { Ok(()) };
    result.map_err(|error| format!("removing {}: {error}", path.display()))
}

/// `cargo` as rustup's proxy, so that `+nightly` works, in the workspace.
fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new("cargo");
    command.args(arguments).current_dir(root()).env_remove("RUSTUP_TOOLCHAIN").env_remove("CARGO");

    // `cargo run` has set these for xtask. The build script of ring watches them, so cargo would
    // compile it and the server again, and once more in the next build without xtask.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Compares Holm with other libraries in partial partitions.
fn partitions() -> Result<(), String> {
    let mut command = cargo(&["run", "--release", "--manifest-path", PEERS, "--bin", "protocols"]);
    command.arg("target/partial-partitions");

    let describe = ["describe", "--always", "--abbrev=12", "--exclude=*", "--dirty=-modified"];
    if let Ok(commit) = output("git", &describe) {
        command.env("HOLM_BUILD_COMMIT", commit);
    }
    run(command)
}

fn run(command: Command) -> Result<(), String> {
    run_accepting(command, &[])
}

/// Runs a command, and treats the exit codes in `codes` as success, too.
fn run_accepting(mut command: Command, codes: &[i32]) -> Result<(), String> {
    eprintln!("xtask: {command:?}");
    let status = command.status().map_err(|error| format!("{command:?} did not start: {error}"))?;
    let accepted = status.success() || status.code().is_some_and(|code| codes.contains(&code));
    if accepted { Ok(()) } else { Err(format!("{command:?} failed: {status}")) }
}

/// Runs a command, and returns its output.
fn output(program: &str, arguments: &[&str]) -> Result<String, String> {
    let result = Command::new(program).args(arguments).output();
    let result = result.map_err(|error| format!("{program} did not start: {error}"))?;
    if !result.status.success() {
        let reason = String::from_utf8_lossy(&result.stderr);
        return Err(format!("{program} {}: {reason}", arguments.join(" ")));
    }
    Ok(String::from_utf8_lossy(&result.stdout).trim().to_owned())
}
