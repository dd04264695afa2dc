//! `cargo xtask ignored`: runs the long tests, and those whose prerequisites a machine may lack.
//! The test harness can't skip a test at run time, so such a test panics with a message that begins
//! with `NOT RUN: `. This command distinguishes those panics from failures.

use super::cargo;
use super::wal::not_run;
use std::process::{ExitCode, Stdio};

/// The results that the test binaries printed.
#[derive(Debug, Default, PartialEq, Eq)]
struct Report<'a> {
    passed: Vec<&'a str>,
    /// The name of each skipped test, with its missing prerequisite.
    not_run: Vec<(&'a str, &'a str)>,
    /// Whether a test failed for another reason, or a test program crashed.
    has_failure: bool,
}

/// Runs the ignored tests that match `filters`, and prints one result per test.
pub(super) fn run(filters: &[String]) -> Result<ExitCode, String> {
    super::run(cargo(&["test", "--locked", "--workspace", "--tests", "--no-run"]))?;

    let mut tests =
        cargo(&["test", "--locked", "--workspace", "--tests", "--no-fail-fast", "--", "--ignored"]);
    // Many of these tests start a browser.
    tests.args(["--test-threads", "3"]);
    tests.args(["--format", "pretty", "--color", "never"]).args(filters);
    let output = tests.env_remove("RUST_TEST_NOCAPTURE").stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("cargo did not start: {error}"))?;

    let text = String::from_utf8_lossy(&output.stdout);
    let report = Report::parse(&text);
    if report.has_failure || (!output.status.success() && report.not_run.is_empty()) {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{text}{errors}\nthe ignored tests failed: {}", output.status));
    }

    for name in &report.passed {
        println!("test {name} ... ok");
    }
    for (name, reason) in &report.not_run {
        println!("test {name} ... NOT RUN: {reason}");
    }

    match (report.passed.len(), report.not_run.len()) {
        (0, 0) => Err(format!("no ignored test matches {filters:?}")),
        (_, 0) => Ok(ExitCode::SUCCESS),
        (passed, missing) => {
            Ok(not_run("ignored", &format!("{missing} of {} tests", passed + missing)))
        }
    }
}

impl<'a> Report<'a> {
    /// Parses the standard output of `cargo test`.
    fn parse(output: &'a str) -> Self {
        let mut report = Self::default();
        let results = || output.lines().filter_map(|line| line.strip_prefix("test "));
        report.passed = results().filter_map(|line| line.strip_suffix(" ... ok")).collect();

        for failure in output.split("\n---- ").skip(1) {
            let Some((name, text)) = failure.split_once(" stdout ----") else { continue };
            let mut lines = text.lines().skip_while(|line| !line.contains(" panicked at "));
            // The panic message is on the line after `panicked at`.
            let reason = lines.nth(1).and_then(|message| message.strip_prefix("NOT RUN: "));
            if let Some(reason) = reason {
                report.not_run.push((name, reason));
            }
        }

        // Every test that started must be accounted for.
        let count =
            |line: &str| line.strip_prefix("running ")?.split(' ').next()?.parse::<usize>().ok();
        let started: usize = output.lines().filter_map(count).sum();
        let programs = output.lines().filter_map(count).count();
        let ended = results().filter(|line| line.starts_with("result: ")).count();
        report.has_failure =
            started != report.passed.len() + report.not_run.len() || programs != ended;
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "\nrunning 2 tests\ntest a ... ok\ntest b ... FAILED\n\nfailures:\n\n\
        ---- b stdout ----\n\nthread 'b' (7) panicked at b.rs:1:1:\nNOT RUN: no browser\n\n\
        test result: FAILED. 1 passed; 1 failed\n";

    #[test]
    fn missing_prerequisite_is_no_failure() {
        let (passed, not_run) = (vec!["a"], vec![("b", "no browser")]);
        assert_eq!(Report::parse(OUTPUT), Report { passed, not_run, has_failure: false });
    }

    #[test]
    fn other_panic_or_crash_is_a_failure() {
        assert!(Report::parse(&OUTPUT.replace("NOT RUN", "assertion failed")).has_failure);
        assert!(Report::parse(&format!("{OUTPUT}\nrunning 1 test\n")).has_failure);
    }
}
