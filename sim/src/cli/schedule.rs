//! [`AnySchedule`] is a schedule for any simulator, generated from a seed or read from a file.
//! The first line of a file identifies the simulator.

use super::progress::ShrinkDisplay;
use super::{RunOptions, ScheduleSource, World};
use holm_sim::node_sim::courier_plan;
use holm_sim::{Outcome, Schedule, Shrunk, Tracing, core_sim, node_sim, shrink_with_progress};
use std::path::Path;

/// A schedule for the core simulator, the node simulator or the courier simulation.
#[derive(Clone)]
pub(super) enum AnySchedule {
    Core(core_sim::plan::Plan),
    Node(node_sim::plan::Plan),
    Couriers(courier_plan::Plan),
}

impl AnySchedule {
    /// Generates the schedule of a seed for the selected simulator, fault mode and topology.
    pub(super) fn generate(seed: u64, options: &RunOptions) -> Self {
        match options.world {
            World::Core => Self::Core(match &options.topology {
                Some(topology) => core_sim::plan::Plan::generate_on(seed, options.mode(), topology),
                None if options.witness => {
                    core_sim::plan::Plan::generate_with_witness(seed, options.mode())
                }
                None => core_sim::plan::Plan::generate(seed, options.mode()),
            }),
            World::Couriers => Self::Couriers(courier_plan::Plan::generate(seed)),
            World::Node if options.witness => {
                Self::Node(node_sim::plan::Plan::generate_with_witness(seed, options.mode()))
            }
            World::Node => Self::Node(node_sim::plan::Plan::generate(seed, options.mode())),
        }
    }

    /// Generates the schedule of the given seed, or reads it from the given file.
    pub(super) fn load(source: &ScheduleSource, options: &RunOptions) -> Result<Self, String> {
        options.validate()?;
        if let Some(seed) = source.seed {
            return Ok(Self::generate(seed, options));
        }
        if options.topology.is_some() {
            return Err("a schedule has its own islands and links; omit --topology".to_owned());
        }

        // clap requires either a seed or a file, so the default path is never used.
        let path = source.file.as_deref().unwrap_or(Path::new(""));
        let text = std::fs::read_to_string(path).map_err(|error| {
            format!("reading {} failed: {error}; name a schedule", path.display())
        })?;
        Self::parse(&text, path)
    }

    /// Parses a schedule for the simulator that its first line names. `path` is used in error
    /// messages.
    pub(super) fn parse(text: &str, path: &Path) -> Result<Self, String> {
        // Strip the byte-order mark that some editors write.
        let text = text.trim_start_matches('\u{feff}');
        let parsed = if text.starts_with(node_sim::text::NAME) {
            node_sim::plan::Plan::parse(text).map(Self::Node)
        } else if text.starts_with(courier_plan::NAME) {
            courier_plan::Plan::parse(text).map(Self::Couriers)
        } else {
            core_sim::plan::Plan::parse(text).map(Self::Core)
        };
        parsed.map_err(|error| format!("{}, {error}", path.display()))
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Core(plan) => plan.text(),
            Self::Node(plan) => plan.text(),
            Self::Couriers(plan) => plan.text(),
        }
    }

    pub(super) fn summary(&self) -> String {
        match self {
            Self::Core(plan) => plan.summary(),
            Self::Node(plan) => plan.summary(),
            Self::Couriers(plan) => plan.summary(),
        }
    }

    pub(super) fn seed(&self) -> u64 {
        match self {
            Self::Core(plan) => plan.settings.seed,
            Self::Node(plan) => plan.settings.seed,
            Self::Couriers(plan) => plan.settings.seed,
        }
    }

    /// Returns the subdirectory of the regressions directory that holds this simulator's schedules.
    pub(super) fn subdirectory(&self) -> &'static str {
        match self {
            Self::Core(_) => "",
            Self::Node(_) | Self::Couriers(_) => "node",
        }
    }

    /// Runs the schedule. Fails if this build lacks its simulator, or the selected mutation.
    #[cfg_attr(not(feature = "mutations"), expect(unused_variables, reason = "no mutations"))]
    pub(super) fn run(&self, tracing: Tracing, options: &RunOptions) -> Result<Outcome, String> {
        #[cfg(feature = "mutations")]
        if let Some(name) = &options.mutation {
            return super::mutants::replay(name, self, tracing);
        }

        match self {
            Self::Core(plan) => Ok(core_sim::replay(plan.clone(), tracing)),
            #[cfg(madsim)]
            Self::Node(plan) => Ok(node_sim::replay(plan.clone(), tracing)),
            #[cfg(madsim)]
            Self::Couriers(plan) => Ok(node_sim::couriers::replay(plan.clone(), tracing)),
            #[cfg(not(madsim))]
            _ => Err(NEEDS_MADSIM.to_owned()),
        }
    }

    /// Shrinks the schedule to a minimal reproduction, and shows the progress on standard error.
    /// Fails if the schedule violates no invariant.
    pub(super) fn shrink(
        &self,
        tries_max: u64,
        options: &RunOptions,
    ) -> Result<Shrunk<Self>, String> {
        // This run also reveals a missing simulator or mutation, so later runs can't return errors.
        if self.run(Tracing::Off, options)?.violation.is_none() {
            return Err(format!("seed {} violates no invariant: {}", self.seed(), self.summary()));
        }

        let shrunk = match self {
            Self::Core(plan) => shrink(plan, Self::Core, tries_max, options),
            Self::Node(plan) => shrink(plan, Self::Node, tries_max, options),
            Self::Couriers(plan) => shrink(plan, Self::Couriers, tries_max, options),
        };
        shrunk.ok_or_else(|| format!("seed {} fails only in some runs", self.seed()))
    }
}

/// Shrinks the plan of one simulator, which `wrap` converts to a schedule.
fn shrink<P: Schedule>(
    plan: &P,
    wrap: fn(P) -> AnySchedule,
    tries_max: u64,
    options: &RunOptions,
) -> Option<Shrunk<AnySchedule>> {
    let run = |plan| wrap(plan).run(Tracing::Off, options).expect("the original schedule runs");
    let mut display = ShrinkDisplay::new(tries_max);
    let shrunk =
        shrink_with_progress(&run, plan, tries_max, &mut |progress| display.update(progress))?;
    let Shrunk { plan, checker, says, tried } = shrunk;
    Some(Shrunk { plan: wrap(plan), checker, says, tried })
}

#[cfg(not(madsim))]
pub(super) const NEEDS_MADSIM: &str =
    "the node simulator requires --cfg madsim; run it with `cargo sim`";
