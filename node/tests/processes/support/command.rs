//! Builds and runs commands, and checks their exit codes and output.

use super::poll;
use rustix::process::Signal;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_holm");

/// Builds a `holm` command from the words of `line`.
pub(crate) fn holm(line: &str) -> Command {
    command(PROGRAM, line)
}

/// Builds a command from the words of `line`, without the caller's settings for Holm.
pub(crate) fn command(program: impl AsRef<OsStr>, line: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("HOLM_") && name != "HOLM_THREAD_LAYOUT" {
            command.env_remove(name);
        }
    }
    command.args(line.split_whitespace()).env("COLUMNS", "100").env_remove("NO_COLOR");
    command.stdin(Stdio::null());
    command
}

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Ways to run a [`Command`].
pub(crate) trait Run {
    fn run(&mut self) -> Outcome;
    /// Asserts success. Returns standard output without trailing whitespace.
    fn ok(&mut self) -> String;
    /// Asserts success and an empty standard error. Returns the exact standard output.
    fn ok_without_warning(&mut self) -> String;
    /// Asserts the exit code, and that standard error contains `expected`.
    fn fails(&mut self, code: i32, expected: &str) -> Outcome;
    /// Starts the command with standard output in a pipe.
    fn background(&mut self) -> Process;
}

impl Run for Command {
    fn run(&mut self) -> Outcome {
        let output = self.output().unwrap_or_else(|error| panic!("{self:?}: {error}"));
        let code = output.status.code().unwrap_or_else(|| panic!("{self:?}: {output:?}"));
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        Outcome { code, stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    #[track_caller]
    fn ok(&mut self) -> String {
        let outcome = self.run();
        assert_eq!(outcome.code, 0, "{self:?}: {outcome:#?}");
        outcome.stdout.trim_end().to_owned()
    }

    #[track_caller]
    fn ok_without_warning(&mut self) -> String {
        let outcome = self.run();
        assert!(outcome.code == 0 && outcome.stderr.is_empty(), "{self:?}: {outcome:#?}");
        outcome.stdout
    }

    #[track_caller]
    fn fails(&mut self, code: i32, expected: &str) -> Outcome {
        let outcome = self.run();
        let is_expected = outcome.code == code && outcome.stderr.contains(expected);
        assert!(is_expected, "{self:?}: expected code {code} and {expected:?}: {outcome:#?}");
        outcome
    }

    fn background(&mut self) -> Process {
        Process(self.stdout(Stdio::piped()).spawn().unwrap())
    }
}

/// A child process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    /// Returns the lines of standard output. Dropping the iterator closes the pipe.
    pub(crate) fn lines(&mut self) -> impl Iterator<Item = String> + use<> {
        BufReader::new(self.0.stdout.take().unwrap()).lines().map(Result::unwrap)
    }

    #[track_caller]
    pub(crate) fn wait_for_exit(&mut self) -> Option<i32> {
        poll(|| self.0.try_wait().unwrap(), Option::is_some)?.code()
    }

    /// Waits for the exit, and returns the signal of which the process died.
    #[track_caller]
    pub(crate) fn wait_for_signal(&mut self) -> Option<Signal> {
        let status = poll(|| self.0.try_wait().unwrap(), Option::is_some)?;
        Signal::from_named_raw(status.signal()?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
