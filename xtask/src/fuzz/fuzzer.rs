//! Builds a fuzz target with mutations, runs it, and reads libFuzzer's output.

use crate::{cargo, output, remove_directory, root, run, target};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

/// The variable that selects a mutation, and the line that a target prints when it has executed the
/// mutated code (`fuzz/switch`).
const MUTATION_VARIABLE: &str = "HOLM_MUTATION";
const REACHED_LINE: &str = "the mutation was reached";
/// An input that runs longer counts as a hang.
const TIMEOUT_FLAG: &str = "-timeout=10";

/// A fuzz target that was built with the feature `mutations`.
pub(super) struct Fuzzer {
    /// Holds the program, the corpus of the control run, and each mutation's failing input.
    directory: PathBuf,
    program: PathBuf,
    seconds: u32,
    seed: u32,
}

/// The result of fuzzing until the first failure or the time limit.
#[derive(Debug, PartialEq)]
pub(super) struct Run {
    pub(super) executions: u64,
    pub(super) seconds: f64,
    /// The first line of the failure's message.
    pub(super) failure: Option<String>,
}

impl Fuzzer {
    /// Builds the target `name`. Each of its runs lasts for at most `seconds`.
    pub(super) fn build(name: &str, seconds: u32, seed: u32) -> Result<Self, String> {
        let host = output("rustc", &["--print", "host-tuple"])?;
        let builds = root().join("fuzz/target");
        let mut build = cargo(&["fuzz", "build", "--sanitizer", "none", "--features", "mutations"]);
        build.args(["--target", &host, name]).env("CARGO_TARGET_DIR", &builds);
        run(build)?;

        // Run a copy, because any other build of the target replaces the program.
        let directory = target().join("fuzz-mutations").join(name);
        let program = directory.join(name);
        fs::create_dir_all(&directory)
            .and_then(|()| fs::copy(builds.join(host).join("release").join(name), &program))
            .map_err(|error| format!("copying {}: {error}", program.display()))?;
        Ok(Self { directory, program, seconds, seed })
    }

    /// Returns the names of the mutations of the target's crate.
    pub(super) fn mutations(&self) -> Result<Vec<String>, String> {
        // A target without mutations ignores the variable, and would fuzz forever.
        let result = self.command(Some("list")).arg("-runs=0").output();
        let result = result.map_err(|error| format!("{}: {error}", self.program.display()))?;

        let names = String::from_utf8_lossy(&result.stdout);
        if names.is_empty() {
            return Err(format!("{} has no mutations", self.program.display()));
        }
        Ok(names.lines().map(str::to_owned).collect())
    }

    /// Fuzzes `mutation` from an empty corpus.
    pub(super) fn fuzz(&self, mutation: &str) -> Result<Run, String> {
        let command = self.fuzz_command(Some(mutation), mutation);
        let started = Instant::now();
        let log = Log::of(command)?;
        log.to_run(started.elapsed().as_secs_f64())
    }

    /// Whether the input on which `mutation` has failed passes without a mutation.
    pub(super) fn finding_passes_unmutated(&self, mutation: &str) -> Result<bool, String> {
        let mut command = self.command(None);
        command.arg(format!("{mutation}.input"));
        Ok(Log::of(command)?.is_success)
    }

    /// Fuzzes without a mutation, and keeps the corpus for [`Self::control_reaches`].
    pub(super) fn fuzz_control(&self) -> Result<(), String> {
        let corpus = self.directory.join("corpus");
        remove_directory(&corpus)?;
        fs::create_dir(&corpus).map_err(|error| format!("{}: {error}", corpus.display()))?;

        let mut command = self.fuzz_command(None, "control");
        command.arg(corpus);
        let log = Log::of(command)?;
        if log.is_success {
            return Ok(());
        }
        Err(format!("{} fails without a mutation:\n{}", self.program.display(), log.text))
    }

    /// Whether the control run has executed the code that `mutation` changes. Its corpus has an
    /// input for each branch that it took.
    pub(super) fn control_reaches(&self, mutation: &str) -> Result<bool, String> {
        let mut command = self.command(Some(mutation));
        command.args(["-runs=0", "-exact_artifact_path=replay.input", "corpus"]);
        let log = Log::of(command)?;
        Ok(!log.is_success || log.text.contains(REACHED_LINE))
    }

    /// Returns the command that fuzzes, and saves a failing input as `INPUT_NAME.input`.
    fn fuzz_command(&self, mutation: Option<&str>, input_name: &str) -> Command {
        let mut command = self.command(mutation);
        command.arg(format!("-max_total_time={}", self.seconds));
        command.arg(format!("-seed={}", self.seed));
        command.arg(format!("-exact_artifact_path={input_name}.input"));
        command.arg("-print_final_stats=1");
        command
    }

    fn command(&self, mutation: Option<&str>) -> Command {
        let mut command = Command::new(&self.program);
        command.current_dir(&self.directory).arg(TIMEOUT_FLAG).env("RUST_BACKTRACE", "0");
        match mutation {
            Some(name) => command.env(MUTATION_VARIABLE, name),
            None => command.env_remove(MUTATION_VARIABLE),
        };
        command
    }
}

/// The standard error and the exit status of a fuzz target.
struct Log {
    text: String,
    is_success: bool,
}

impl Log {
    fn of(mut command: Command) -> Result<Self, String> {
        let result = command.output();
        let result = result.map_err(|error| format!("{command:?} did not start: {error}"))?;
        let text = String::from_utf8_lossy(&result.stderr).into_owned();
        Ok(Self { text, is_success: result.status.success() })
    }

    fn to_run(&self, seconds: f64) -> Result<Run, String> {
        let unexpected = || format!("unexpected output of libFuzzer:\n{}", self.text);
        let after = |prefix| self.text.lines().find_map(|line| line.strip_prefix(prefix));

        let executions = after("stat::number_of_executed_units:");
        let executions = executions.and_then(|count| count.trim().parse().ok());
        let executions = executions.ok_or_else(unexpected)?;
        if self.is_success {
            return Ok(Run { executions, seconds, failure: None });
        }

        // A panic's message follows its location. A hang or a lack of memory has only a summary.
        let panic = self.text.lines().skip_while(|line| !line.contains(" panicked at ")).nth(1);
        let failure = panic.or_else(|| after("SUMMARY: ")).ok_or_else(unexpected)?;
        Ok(Run { executions, seconds, failure: Some(failure.to_owned()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_run(text: &str) -> Result<Run, String> {
        Log { text: text.to_owned(), is_success: false }.to_run(1.0)
    }

    #[test]
    fn failure_is_the_panic_or_else_the_summary() {
        let end = "SUMMARY: libFuzzer: timeout\nstat::number_of_executed_units: 42\n";
        let panic = format!("thread '<unnamed>' (7) panicked at a.rs:1:1:\ntwo leaders\n{end}");

        for (text, failure) in [(end, "libFuzzer: timeout"), (&panic, "two leaders")] {
            let failure = Some(failure.to_owned());
            assert_eq!(failed_run(text), Ok(Run { executions: 42, seconds: 1.0, failure }));
        }
    }

    #[test]
    fn interrupted_run_is_no_finding() {
        assert!(failed_run("#2 INITED\n").is_err());
        assert!(
            failed_run("libFuzzer: run interrupted\nstat::number_of_executed_units: 9").is_err()
        );
    }
}
