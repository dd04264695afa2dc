//! Loads and shrinks a schedule as the options of the command line say.

use super::progress::ShrinkDisplay;
use super::{ScheduleSource, Simulator};
use crate::common::schedule::file::ScheduleFile;
use crate::legacy::interface_note;
use crate::trace::blames_schedule;
use crate::{Shrunk, Tracing};
use std::path::Path;

/// Reads the schedule from the given file, or else generates that of the given seed.
pub(super) fn load<S: Simulator>(
    source: &ScheduleSource,
    simulator: &S,
) -> Result<S::Plan, String> {
    simulator.validate()?;
    let Some(path) = &source.file else {
        return Ok(simulator.generate(source.seed.expect("clap requires a file or a seed")));
    };

    Ok(source.reseed(read(path, simulator)?))
}

impl ScheduleSource {
    /// Gives the plan of a file the seed from the command line, if there is one.
    pub(super) fn reseed<P: ScheduleFile>(&self, plan: P) -> P {
        self.seed.map(|seed| plan.with_seed(seed)).unwrap_or(plan)
    }
}

pub(super) fn read<S: Simulator>(path: &Path, simulator: &S) -> Result<S::Plan, String> {
    simulator.validate_for_file()?;
    parse(&read_text(path)?, path, simulator)
}

pub(super) fn read_text(path: &Path) -> Result<String, String> {
    holm_text::read(path)
        .map_err(|error| format!("reading {} failed: {error}; name a schedule", path.display()))
}

/// Parses the text of the file `path`.
pub(super) fn parse<S: Simulator>(
    text: &str,
    path: &Path,
    simulator: &S,
) -> Result<S::Plan, String> {
    let plan = simulator.parse(text).map_err(|error| format!("{}, {error}", path.display()))?;
    if let Some(note) = interface_note(text) {
        eprintln!("note: {}: {note}", path.display());
    }
    Ok(plan)
}

/// Shrinks the schedule to a minimal reproduction, and shows the progress on standard error.
/// Fails if the schedule violates no invariant.
pub(super) fn shrink<S: Simulator>(
    schedule: &S::Plan,
    tries_max: u64,
    simulator: &S,
) -> Result<Shrunk<S::Plan>, String> {
    // This run also reveals a missing simulator or mutation, so later runs can't return errors.
    let seed = schedule.seed();
    let Some(violation) = simulator.run(schedule, Tracing::Off)?.violation else {
        return Err(format!("seed {seed} violates no invariant: {}", schedule.summary()));
    };
    require_shrinkable(&violation)?;

    let run = |candidate| simulator.run(&candidate, Tracing::Off).expect("the original runs");
    let mut display = ShrinkDisplay::new(tries_max);
    let shrunk = schedule.shrink(&run, tries_max, &mut |progress| display.update(progress));
    shrunk.ok_or_else(|| format!("seed {seed} fails only in some runs"))
}

/// Checks that a run has ended with a violation of an invariant.
///
/// # Errors
/// Fails if one of the schedule's own lines has ended it.
pub fn require_shrinkable(violation: &crate::Violation) -> Result<(), String> {
    if blames_schedule(violation.checker) {
        return Err(format!(
            "only a violation can be shrunk, but a line of the schedule fails first; correct or \
             remove it: {}",
            violation.says
        ));
    }
    Ok(())
}
