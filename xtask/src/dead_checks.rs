//! `cargo xtask dead-checks`: lists the places in the simulators that could report a violation, but
//! that no mutation and no test has made report one. Such a check may be unable to fail.
//!
//! A run normally ends at its first violation, which would hide the checks behind it. The command
//! therefore also lets a few seeds of each mutation continue, with `mutants --past-violations`. A
//! place is a call of `ensure`, `report!` or their like, so several conditions that share one call
//! count once.
//!
//! A violation also counts if the run then excuses it, for example after it has reverted disks on
//! purpose, because it shows that the check can fail.
//!
//! The file of `--reached` names lines, so it is valid for only one version of the source.

use crate::{cargo, output, root, run, target};
use std::collections::BTreeSet;
use std::path::Path;

/// Names the file to which the simulators append each place that reports a violation.
const VARIABLE: &str = "HOLM_SIM_REACHED";

/// The arguments of cargo for everything that should make checks fail.
const RUNS: [&str; 4] = [
    "test -p holm-sim -p holm-sim-core --lib --tests",
    "sim-test",
    "sim-mutants --world core --seeds 5000 --starts 1 --control-seeds 0 --past-violations 5",
    "sim-mutants --seeds 2000 --starts 1 --control-seeds 0 --past-violations 2 \
     --known-seeds sim/node-mutations.txt",
];

/// The arguments of `holm-sim` for mutations of the core or the node that reach a check only in
/// another kind of run than their own.
const FAILING_RUNS: [&str; 3] = [
    "mutants --everywhere --only WitnessAlwaysActive --starts 1 --control-seeds 0 \
     --past-violations 1 --known-seeds sim/node-mutations.txt",
    "sweep --world couriers --mutation NoTermJump --seeds 3..4",
    "sweep sim/regressions/node/leader-killed-once-redundant.schedule --guarantees-only \
     --mutation RedundantTooEarly --seeds 0..20",
];

/// Mutations that reach a check in few seeds, with the simulator and one such seed. Each comment
/// names the check's file.
const RARE_SEEDS: [(&str, &str, u64); 15] = [
    ("AppliedOutOfOrder", "short", 524),              // store.rs
    ("BackupWaitsForNextEntry", "node", 132_631),     // resources.rs
    ("BatchAppliedInPart", "short", 545),             // outcomes.rs
    ("CheckQuorumNeedsAll", "node", 132_730),         // quiet.rs
    ("ClaimMarginAdded", "short", 70),                // claims.rs
    ("KeyUnwrappedAsFirst", "short", 41),             // tokens.rs
    ("LateHeartbeatStartsElection", "node", 132_741), // quiet.rs
    ("MembersSkipReadIndex", "node", 132_667),        // operations.rs
    ("ProposalSometimesLost", "node", 132_467),       // thin_link.rs
    ("RefusedTicketBlamesTtl", "node", 132_782),      // outage.rs
    ("RefusedTicketBlamesTtl", "short", 99),          // tickets.rs
    ("ResponseGoesToNewestCall", "short", 37),        // rpc.rs
    ("SentCallRefused", "short", 37),                 // rpc.rs
    ("TicketExpiresWithoutOutage", "node", 132_815),  // process.rs
    ("WitnessAlwaysActive", "node", 132_467),         // thin_link.rs
];

/// The functions and macros that report a violation.
const REPORTERS: [&str; 6] =
    ["ensure(", "report!(", "report_violation(", "Violation::found(", ".require(", ".violation("];

/// Runs the tests and the mutations, or reads an earlier `record` of theirs. Prints each place that
/// was not reached, and fails if there is one.
pub(super) fn list(record: Option<&Path>) -> Result<(), String> {
    let new_record = target().join("reached-checks.txt");
    if record.is_none() {
        record_runs(&new_record)?;
    }

    let record = read(record.unwrap_or(&new_record))?;
    let reached: BTreeSet<_> = record.lines().collect();

    let mut total = 0;
    let mut dead = 0;
    for file in source_files()? {
        for (number, line) in find_places(&read(&root().join(&file))?) {
            total += 1;
            if !reached.contains(format!("{file}:{number}").as_str()) {
                dead += 1;
                println!("{file}:{number}: {line}");
            }
        }
    }

    if dead > 0 {
        return Err(format!(
            "{dead} of {total} checks never failed; renew a seed that no longer reaches its check, \
             add a mutation or a test, or delete the check"
        ));
    }
    println!("each of {total} checks has failed at least once");
    Ok(())
}

fn record_runs(record: &Path) -> Result<(), String> {
    let emptied = std::fs::create_dir_all(target()).and_then(|()| std::fs::write(record, ""));
    emptied.map_err(|error| format!("{}: {error}", record.display()))?;

    for arguments in RUNS {
        let mut command = cargo(&arguments.split_whitespace().collect::<Vec<_>>());
        command.env(VARIABLE, record);
        run(command)?;
    }

    // A run that passes, or does not start, leaves its check in the list.
    let rare_runs = RARE_SEEDS.map(|(mutation, world, seed)| {
        let seeds = format!("{seed}..{}", seed + 1);
        format!("sweep --world {world} --seeds {seeds} --mutation {mutation} --past-violations")
    });
    for arguments in FAILING_RUNS.into_iter().chain(rare_runs.iter().map(String::as_str)) {
        let mut command = cargo(&["sim-run", "--features", "mutations", "--"]);
        command.args(arguments.split_whitespace()).env(VARIABLE, record);
        _ = run(command);
    }
    Ok(())
}

/// Lists the simulators' sources, relative to the repository's root.
fn source_files() -> Result<Vec<String>, String> {
    let root = root().display().to_string();
    let files = output("git", &["-C", &root, "ls-files", "sim/src/*.rs", "sim/core/src/*.rs"])?;
    Ok(files.lines().filter(|file| !file.ends_with("/tests.rs")).map(str::to_owned).collect())
}

fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Returns the lines of formatted `source` that report a violation, with their numbers. A function
/// with `#[track_caller]` reports in the name of its callers, so its own lines don't count.
fn find_places(source: &str) -> Vec<(usize, &str)> {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();

    let mut places = Vec::new();
    let mut end_of_reporter = None;
    for (number, line) in (1..).zip(code.lines()) {
        if let Some(indentation) = line.strip_suffix("#[track_caller]") {
            end_of_reporter = Some(format!("{indentation}}}"));
        }

        if let Some(end) = &end_of_reporter {
            if line == end {
                end_of_reporter = None;
            }
        } else if calls_reporter(line.trim()) {
            places.push((number, line.trim()));
        }
    }
    places
}

fn calls_reporter(line: &str) -> bool {
    let is_macro_body = line.contains("$crate");
    !line.starts_with("//")
        && !is_macro_body
        && REPORTERS.iter().any(|reporter| line.contains(reporter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_exclude_comments_wrappers_and_tests() {
        let source = "\
// Calls ensure(..).
impl Checker {
    #[track_caller]
    fn require(&self, holds: bool) {
        if !holds {
        }
        report!(NAME, \"wrapped\");
    }

    fn check(&self) {
        self.require(true);
    }
}

#[cfg(test)]
mod tests {
    fn test() { ensure(false); }
}";
        assert_eq!(find_places(source), [(11, "self.require(true);")]);
    }
}
