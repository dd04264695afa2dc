//! Runs the two linearizability checkers, each of which gives a [`Finding`] for every key.
//!
//! The second checker is the program `holm-porcupine`, in `benches/peers/porcupine`. Porcupine-rs
//! depends on a second version of criterion and other crates, which would slow down every build of
//! this workspace.

use crate::history::Keys;
use holm_sim::checkers::linearizable::{self, Operation, first_violation, search};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

/// Holm's search for one key ends undecided after this many steps.
const STEPS_MAX: u64 = 20_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One checker's result for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) outcome: Outcome,
    /// The number of operations that the checker has seen.
    pub(crate) operations: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Linearizable,
    Violated,
    /// The search has reached its limit.
    Undecided,
}

/// The findings of one checker, by the key's path.
pub(crate) type Findings = BTreeMap<String, Finding>;

/// Runs Holm's checker.
pub(crate) fn holm(keys: &Keys) -> Findings {
    let mut findings = Findings::new();
    for (path, operations) in keys {
        let outcome = match search(operations, STEPS_MAX) {
            linearizable::Verdict::Possible => Outcome::Linearizable,
            linearizable::Verdict::Impossible { .. } => Outcome::Violated,
            linearizable::Verdict::Unknown => Outcome::Undecided,
        };
        findings.insert(path.clone(), Finding { outcome, operations: operations.len() });
    }
    findings
}

/// Returns the first operation that Holm's checker can't explain, if there is one.
pub(crate) fn first_offender(operations: &[Operation]) -> Option<Operation> {
    first_violation(operations, STEPS_MAX)
}

/// Runs `holm-porcupine` on a history file, and keeps its output beside that file.
pub(crate) async fn porcupine(program: &Path, history: &Path) -> Result<Findings, String> {
    let describe = |error| format!("cannot run {}: {error}", program.display());
    let output = history.with_file_name("porcupine.txt");

    let mut command = Command::new(program);
    command.arg(history).stdout(File::create(&output).map_err(describe)?);
    let mut process = KillOnDrop(command.spawn().map_err(describe)?);

    let status = loop {
        match process.0.try_wait().map_err(describe)? {
            Some(status) => break status,
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };

    // Exit code 1 only says that some key is not linearizable.
    if !matches!(status.code(), Some(0 | 1)) {
        return Err(format!("{} failed: {status}", program.display()));
    }
    parse_findings(&fs::read_to_string(&output).map_err(describe)?)
}

/// Parses the output of `holm-porcupine`.
pub(crate) fn parse_findings(text: &str) -> Result<Findings, String> {
    let mut findings = Findings::new();
    for line in text.lines() {
        let unexpected = || format!("porcupine has printed the unexpected line {line:?}");
        let words: Vec<&str> = line.split(' ').collect();
        let [path, operations, outcome] = words[..] else { return Err(unexpected()) };

        let operations = operations.parse().map_err(|_| unexpected())?;
        let outcome = match outcome {
            "linearizable" => Outcome::Linearizable,
            "violated" => Outcome::Violated,
            "undecided" => Outcome::Undecided,
            _ => return Err(unexpected()),
        };
        findings.insert(path.into(), Finding { outcome, operations });
    }
    Ok(findings)
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Usually the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
