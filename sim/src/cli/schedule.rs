//! Generates, reads, runs and shrinks a schedule as the options of the command line say.

use super::progress::ShrinkDisplay;
use super::{RunOptions, ScheduleSource, World};
use holm_sim::{AnySchedule, Outcome, Shrunk, Tracing};
use std::path::Path;

pub(super) const NEEDS_MADSIM: &str =
    "the node simulator requires --cfg madsim; run it with `cargo sim`";

/// Generates the schedule of a seed for the selected simulator, fault mode and topology.
pub(super) fn generate(seed: u64, options: &RunOptions) -> AnySchedule {
    let mode = options.mode();
    match options.world {
        World::Core if let Some(topology) = &options.topology => {
            AnySchedule::core_on(seed, mode, topology)
        }
        World::Core if options.witness => AnySchedule::core_with_witness(seed, mode),
        World::Core => AnySchedule::core(seed, mode),
        World::Node if options.witness => AnySchedule::node_with_witness(seed, mode),
        World::Node => AnySchedule::node(seed, mode),
        World::Couriers => AnySchedule::couriers(seed),
    }
}

/// Generates the schedule of the given seed, or reads it from the given file.
pub(super) fn load(source: &ScheduleSource, options: &RunOptions) -> Result<AnySchedule, String> {
    options.validate()?;
    if let Some(seed) = source.seed {
        return Ok(generate(seed, options));
    }
    if options.topology.is_some() {
        return Err("a schedule has its own islands and links; omit --topology".to_owned());
    }

    // clap requires either a seed or a file, so the default path is never used.
    let path = source.file.as_deref().unwrap_or(Path::new(""));
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("reading {} failed: {error}; name a schedule", path.display()))?;
    parse(&text, path)
}

/// Parses the text of the file `path`.
pub(super) fn parse(text: &str, path: &Path) -> Result<AnySchedule, String> {
    AnySchedule::parse(text).map_err(|error| format!("{}, {error}", path.display()))
}

/// Runs the schedule. Fails if this build lacks its simulator, or the selected mutation.
#[cfg_attr(not(feature = "mutations"), expect(unused_variables, reason = "no mutations"))]
pub(super) fn run(
    schedule: &AnySchedule,
    tracing: Tracing,
    options: &RunOptions,
) -> Result<Outcome, String> {
    #[cfg(feature = "mutations")]
    if let Some(name) = &options.mutation {
        return super::mutants::replay(name, schedule, tracing);
    }

    schedule.run(tracing).ok_or_else(|| NEEDS_MADSIM.to_owned())
}

/// Shrinks the schedule to a minimal reproduction, and shows the progress on standard error.
/// Fails if the schedule violates no invariant.
pub(super) fn shrink(
    schedule: &AnySchedule,
    tries_max: u64,
    options: &RunOptions,
) -> Result<Shrunk<AnySchedule>, String> {
    // This run also reveals a missing simulator or mutation, so later runs can't return errors.
    if run(schedule, Tracing::Off, options)?.violation.is_none() {
        return Err(format!(
            "seed {} violates no invariant: {}",
            schedule.seed(),
            schedule.summary()
        ));
    }

    let run = |candidate| run(&candidate, Tracing::Off, options).expect("the original runs");
    let mut display = ShrinkDisplay::new(tries_max);
    let shrunk = schedule.shrink(&run, tries_max, &mut |progress| display.update(progress));
    shrunk.ok_or_else(|| format!("seed {} fails only in some runs", schedule.seed()))
}
