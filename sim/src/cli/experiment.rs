//! The subcommand `experiment`.

use super::CommandResult;
use super::single::print;
use holm_sim::experiment::{Experiment, Subject};
use holm_sim::protocol::Holm;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Runs the experiment in `file` on Holm's core, prints the summary and writes the report.
pub(super) fn run(file: &Path, out: Option<PathBuf>) -> CommandResult {
    let experiment = Experiment::read(file).map_err(|error| error.to_string())?;
    let out = out.unwrap_or_else(|| file.file_stem().unwrap_or_default().into());
    let unwritable = |error| format!("cannot write to {}: {error}; choose --out", out.display());
    // Fail before the runs, which may take long.
    std::fs::create_dir_all(&out).map_err(unwritable)?;
    let report = experiment.run(&[Subject::of::<Holm>()]).map_err(|error| error.to_string())?;
    report.write(&out).map_err(unwritable)?;
    print(&format!("{report}\nwrote {}\n", out.join("report.html").display()))?;
    Ok(ExitCode::SUCCESS)
}
