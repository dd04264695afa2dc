//! Runs the golden scripts in `scripts/`, and the crate's example.
//!
//! A script is named `area_situation_outcome.txt`. Each command starts with `> `, and is followed
//! by its expected output. `src/support/testing/commands.rs` lists the commands. A difference in
//! the output fails the test; `UPDATE=1` rewrites the expected output instead.

use crate::testing::cluster::{run_script, script_paths};
use std::fs;

/// A lower count means that scripts were lost.
const SCRIPTS_MIN: usize = 300;

#[test]
fn scripts_match_expected_output() {
    let update = std::env::var_os("UPDATE").is_some();
    let mut failures = Vec::new();
    let scripts = script_paths();
    assert!(scripts.len() >= SCRIPTS_MIN, "only {} scripts", scripts.len());
    for path in scripts {
        let golden = fs::read_to_string(&path).expect("a readable script");
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        println!("{name}"); // Identifies the script if the core panics.
        let actual = match run_script(&golden) {
            Ok(actual) => actual,
            Err(error) => {
                failures.push(format!("{name}: {error}"));
                continue;
            }
        };
        if update && actual != golden {
            fs::write(&path, &actual).expect("a writable script");
        } else if actual != golden {
            failures.push(format!("{name}:\n{}", difference(&golden, &actual)));
        }
    }
    assert!(
        failures.is_empty(),
        "{} scripts differ (UPDATE=1 rewrites them, after you have reviewed the difference)\n\n{}",
        failures.len(),
        failures.join("\n")
    );
}

#[test]
fn invalid_command_reports_its_line() {
    let error = |script: &str| run_script(script).expect_err("an invalid script");
    assert_eq!(error("> nodes 3\n\n> fly 1\n"), "line 3: there is no command `fly`");
    assert_eq!(error("> nodes 3\n> tick 4\n"), "line 2: there is no member 4");
    assert_eq!(error("> nodes 3\n> tick 1 x\n"), "line 2: `x` is not a count");
    assert_eq!(error("> nodes 3\n> heal 1\n"), "line 2: unexpected `1`");
    assert_eq!(error("> nodes 3\nwhat\n"), "line 2: expected a command, a comment or output");
    assert_eq!(error("> nodes 3 pre-vote=no\n"), "line 1: `pre-vote=no` is neither on nor off");
    assert_eq!(error("> nodes 3 drift=x\n"), "line 1: `drift=x` cannot be read");
}

#[test]
fn invalid_settings_are_rejected() {
    let error =
        |settings: &str| run_script(&format!("> nodes 3 {settings}\n")).expect_err("refused");
    assert!(error("check-quorum=off").contains("pre_vote without check_quorum"));
    assert!(error("stalled=14").contains("less than an election timeout"));
    assert!(error("drift=1000").contains("clock_drift_permille less than 1000"));
    assert!(error("entries=0").contains("or nothing is sent"));
}

#[test]
fn example_survives_leader_crash() {
    crate::three_members::main();
}

/// Formats the first difference between the expected and the actual output, with context lines.
fn difference(golden: &str, actual: &str) -> String {
    let (golden, actual): (Vec<&str>, Vec<&str>) =
        (golden.lines().collect(), actual.lines().collect());
    let equal_lines = golden.iter().zip(&actual).take_while(|(a, b)| a == b).count();
    let tail = |lines: &[&str], sign: &str| -> String {
        let tail = lines.iter().skip(equal_lines).take(6);
        tail.map(|line| format!("{sign}{line}\n")).collect()
    };
    let context: String = golden[equal_lines.saturating_sub(4)..equal_lines]
        .iter()
        .map(|line| format!("  {line}\n"))
        .collect();
    let heading = format!("from line {}:\n", equal_lines + 1);
    heading + &context + &tail(&golden, "- ") + &tail(&actual, "+ ")
}
