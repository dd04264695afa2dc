//! Loads and shrinks a schedule as the options of the command line say.

use super::progress::ShrinkDisplay;
use super::{ScheduleSource, Simulator};
use crate::common::schedule::file::ScheduleFile;
use crate::{Shrunk, Tracing};
use std::path::Path;

/// Generates the schedule of the given seed, or reads it from the given file.
pub(super) fn load<S: Simulator>(
    source: &ScheduleSource,
    simulator: &S,
) -> Result<S::Plan, String> {
    simulator.validate()?;
    if let Some(seed) = source.seed {
        return Ok(simulator.generate(seed));
    }
    simulator.validate_for_file()?;

    // clap requires either a seed or a file, so the default path is never used.
    let path = source.file.as_deref().unwrap_or(Path::new(""));
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("reading {} failed: {error}; name a schedule", path.display()))?;
    parse(&text, path)
}

/// Parses the text of the file `path`.
pub(super) fn parse<P: ScheduleFile>(text: &str, path: &Path) -> Result<P, String> {
    P::parse(text).map_err(|error| format!("{}, {error}", path.display()))
}

/// Shrinks the schedule to a minimal reproduction, and shows the progress on standard error.
/// Fails if the schedule violates no invariant.
pub(super) fn shrink<S: Simulator>(
    schedule: &S::Plan,
    tries_max: u64,
    simulator: &S,
) -> Result<Shrunk<S::Plan>, String> {
    // This run also reveals a missing simulator or mutation, so later runs can't return errors.
    if simulator.run(schedule, Tracing::Off)?.violation.is_none() {
        return Err(format!(
            "seed {} violates no invariant: {}",
            schedule.seed(),
            schedule.summary()
        ));
    }

    let run = |candidate| simulator.run(&candidate, Tracing::Off).expect("the original runs");
    let mut display = ShrinkDisplay::new(tries_max);
    let shrunk = schedule.shrink(&run, tries_max, &mut |progress| display.update(progress));
    shrunk.ok_or_else(|| format!("seed {} fails only in some runs", schedule.seed()))
}
