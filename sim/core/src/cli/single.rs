//! Subcommands that work on a single seed or schedule, in any simulator.

use super::schedule;
use super::{CommandResult, Form, ScheduleSource, Simulator, compare_traces};
use crate::common::schedule::file::ScheduleFile;
use crate::common::schedule::shrink::Shrunk;
use crate::common::schedule::text::format_name;
use crate::trace::{Trace, blames_schedule};
use crate::view::page_with_origin;
use crate::{Outcome, Tracing};
use std::fmt::Display;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub(super) fn run(seed: u64, simulator: &impl Simulator) -> CommandResult {
    simulator.validate()?;
    run_and_print(&simulator.generate(seed), simulator)
}

pub(super) fn replay(source: &ScheduleSource, simulator: &impl Simulator) -> CommandResult {
    run_and_print(&schedule::load(source, simulator)?, simulator)
}

pub(super) fn schedule(source: &ScheduleSource, simulator: &impl Simulator) -> CommandResult {
    print(&cited_text(&schedule::load(source, simulator)?, &simulator.provenance()))?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a schedule and prints its trace in the requested format.
pub(super) fn trace(
    source: &ScheduleSource,
    form: Form,
    simulator: &impl Simulator,
) -> CommandResult {
    silence_panics();
    let outcome = simulator.run_for_output(&schedule::load(source, simulator)?, Tracing::Kept)?;
    print(&match form {
        Form::Text => outcome.trace.text(),
        Form::Json => outcome.trace.json(),
        Form::Shiviz => outcome.trace.shiviz(),
    })?;
    report_deviations(&outcome)
}

/// Names the lines of a file that did not run as written, and fails if they had to, or if an
/// expectation was not met.
fn report_deviations(outcome: &Outcome) -> CommandResult {
    for warning in outcome.trace.warnings() {
        eprintln!("{warning}");
    }
    match &outcome.violation {
        Some(violation) if blames_schedule(violation.checker) => Err(violation.says.clone()),
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// Writes text to standard output, ignoring a closed pipe.
pub fn print(text: &str) -> Result<(), String> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(format!("printing: {error}")),
        _ => Ok(()),
    }
}

/// Runs a schedule and prints its trace and outcome. With `--twice`, also checks that a second run
/// produces the same trace.
fn run_and_print<S: Simulator>(schedule: &S::Plan, simulator: &S) -> CommandResult {
    silence_panics();
    let outcome = simulator.run_for_output(schedule, Tracing::Kept)?;
    if simulator.options().twice {
        let second_run = simulator.run_for_output(schedule, Tracing::Kept)?;
        compare_traces(outcome.seed, &outcome.trace.json(), &second_run.trace.json())?;
    }

    print(&format!("{}\n\n{}\n{outcome}\n", Trace::COLUMNS, outcome.trace.text()))?;
    report_deviations(&outcome)?;
    Ok(exit_code(&outcome))
}

/// Shrinks a failing schedule. Prints the result to standard output and a summary to standard
/// error.
pub(super) fn shrink(
    source: &ScheduleSource,
    tries: u64,
    simulator: &impl Simulator,
) -> CommandResult {
    silence_panics();
    let original = schedule::load(source, simulator)?;
    let shrunk = match simulator.shrink(&original, tries) {
        Some(result) => result?,
        None => schedule::shrink(&original, tries, simulator)?,
    };

    eprintln!("{} schedules tried", shrunk.tried);
    eprintln!("before: {}", original.summary());
    eprintln!("after:  {}", shrunk.plan.summary());
    eprintln!("{}: {}", shrunk.checker, shrunk.says);
    print(&cited_text(&shrunk.plan, &simulator.provenance()))?;
    Ok(ExitCode::SUCCESS)
}

/// Shrinks a failing schedule and saves it under `directory` as a regression test, with the
/// violation as a comment in the second line.
pub(super) fn regress(
    source: &ScheduleSource,
    directory: &Path,
    tries: u64,
    simulator: &impl Simulator,
) -> CommandResult {
    silence_panics();
    let original = schedule::load(source, simulator)?;
    let shrunk = schedule::shrink(&original, tries, simulator)?;

    let name = format!("{}-{}.schedule", shrunk.checker.replace(' ', "-"), original.seed());
    let subdirectory = if original.is_core() { "" } else { "node" };
    save_schedule(&shrunk, &simulator.provenance(), &directory.join(subdirectory).join(name))?;
    Ok(ExitCode::SUCCESS)
}

/// Formats a plan as a file that ends with its provenance.
pub fn cited_text(plan: &impl ScheduleFile, provenance: &impl Display) -> String {
    format!("{}# {provenance}\n", plan.text())
}

/// Writes a shrunk schedule with its violation as a comment, and prints its path and its summary.
pub fn save_schedule(
    shrunk: &Shrunk<impl ScheduleFile>,
    provenance: &impl Display,
    path: &Path,
) -> Result<(), String> {
    let text = cited_text(&shrunk.plan, provenance);
    let (header, rest) = text.split_once('\n').unwrap_or((&text, ""));
    let message = shrunk.says.lines().next().unwrap_or_default();
    let contents = format!("{header}\n# {}: {message}\n{rest}", shrunk.checker);

    let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    created.and_then(|()| std::fs::write(path, contents)).map_err(|error| {
        format!("writing {} failed: {error}; choose a writable directory", path.display())
    })?;
    println!("{}: {}", path.display(), shrunk.plan.summary());
    Ok(())
}

fn exit_code(outcome: &Outcome) -> ExitCode {
    if outcome.violation.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Suppresses the output of panics, whose messages are reported as violations in the outcome.
pub fn silence_panics() {
    std::panic::set_hook(Box::new(|_| {}));
}

/// Writes the HTML view of a seed, schedule or trace to `out`, or to a file named after the input.
pub(super) fn view(
    source: &ScheduleSource,
    out: Option<PathBuf>,
    simulator: &impl Simulator,
) -> CommandResult {
    simulator.validate()?;
    silence_panics();

    let (trace, result) = load_trace(source, simulator)?;
    let name: PathBuf = match &source.file {
        Some(path) => path.file_name().unwrap_or_default().into(),
        None => format!("seed-{}", source.seed.unwrap_or(0)).into(),
    };

    let origin = source.seed.filter(|_| source.file.is_none()).map(|seed| format!("seed {seed}"));
    let page = page_with_origin(&trace, origin.as_deref()).map_err(|error| {
        let file = source.file.as_deref().unwrap_or(Path::new("the trace"));
        format!("{}, {error}", file.display())
    })?;

    save_page(&page, &out.unwrap_or_else(|| name.with_extension("html")))?;
    result
}

/// Writes a page of the viewer, and prints its path.
pub fn save_page(page: &str, out: &Path) -> Result<(), String> {
    std::fs::write(out, page)
        .map_err(|error| format!("writing {} failed: {error}; name a file", out.display()))?;
    println!("{}: open it in a browser", out.display());
    Ok(())
}

/// Returns the JSON trace of a seed, a schedule or a trace file, and the command's result.
fn load_trace<S: Simulator>(
    source: &ScheduleSource,
    simulator: &S,
) -> Result<(String, CommandResult), String> {
    let plan = match &source.file {
        None => schedule::load(source, simulator)?,
        Some(path) => {
            let text = schedule::read_text(path)?;
            if !format_name(&text).ends_with("-schedule") && source.seed.is_none() {
                simulator.validate_for_trace()?;
                return Ok((text, Ok(ExitCode::SUCCESS)));
            }
            source.reseed(schedule::parse(&text, path, simulator)?)
        }
    };

    let outcome = simulator.run_for_output(&plan, Tracing::Kept)?;
    Ok((outcome.trace.json(), report_deviations(&outcome)))
}
