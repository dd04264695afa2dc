//! [`AnySchedule`] is a schedule for either simulator, generated from a seed or read from a file.
//! The first line of a file identifies the simulator.

use super::{RunOptions, ScheduleSource, World};
use holm_sim::{Outcome, Shrunk, Tracing};
use holm_sim::{core_sim, node_sim};
use std::path::Path;

/// A schedule for the core simulator or the node simulator.
#[derive(Clone)]
pub(super) enum AnySchedule {
    Core(core_sim::plan::Plan),
    Node(node_sim::plan::Plan),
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
        let parsed = if text.starts_with(node_sim::text::NAME) {
            node_sim::plan::Plan::parse(text).map(Self::Node)
        } else {
            core_sim::plan::Plan::parse(text).map(Self::Core)
        };
        parsed.map_err(|error| format!("{}, {error}", path.display()))
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Core(plan) => plan.text(),
            Self::Node(plan) => plan.text(),
        }
    }

    pub(super) fn summary(&self) -> String {
        match self {
            Self::Core(plan) => plan.summary(),
            Self::Node(plan) => plan.summary(),
        }
    }

    pub(super) fn seed(&self) -> u64 {
        match self {
            Self::Core(plan) => plan.settings.seed,
            Self::Node(plan) => plan.settings.seed,
        }
    }

    /// Returns the subdirectory of the regressions directory that holds this simulator's schedules.
    pub(super) fn subdirectory(&self) -> &'static str {
        match self {
            Self::Core(_) => "",
            Self::Node(_) => "node",
        }
    }

    /// Runs the schedule. Fails if it needs the node simulator and this build lacks it.
    pub(super) fn run(&self, tracing: Tracing) -> Result<Outcome, String> {
        match self {
            Self::Core(plan) => Ok(core_sim::replay(plan.clone(), tracing)),
            Self::Node(plan) => run_node(plan, tracing),
        }
    }

    /// Shrinks the schedule to a minimal reproduction. Fails if the schedule violates no invariant.
    pub(super) fn shrink(&self, tries_max: u64) -> Result<Shrunk<Self>, String> {
        let shrunk = match self {
            Self::Core(plan) => {
                core_sim::shrink(plan, tries_max).map(|s| wrap_shrunk(s, Self::Core))
            }
            Self::Node(plan) => shrink_node(plan, tries_max)?.map(|s| wrap_shrunk(s, Self::Node)),
        };
        shrunk.ok_or_else(|| {
            format!("seed {} violates no invariant: {}", self.seed(), self.summary())
        })
    }
}

fn wrap_shrunk<P>(shrunk: Shrunk<P>, wrap: fn(P) -> AnySchedule) -> Shrunk<AnySchedule> {
    let Shrunk { plan, checker, says, tried } = shrunk;
    Shrunk { plan: wrap(plan), checker, says, tried }
}

#[cfg(madsim)]
#[expect(clippy::unnecessary_wraps, reason = "without madsim it can't be run")]
fn run_node(plan: &node_sim::plan::Plan, tracing: Tracing) -> Result<Outcome, String> {
    Ok(node_sim::replay(plan.clone(), tracing))
}

#[cfg(madsim)]
type ShrunkNode = Result<Option<Shrunk<node_sim::plan::Plan>>, String>;

#[cfg(madsim)]
#[expect(clippy::unnecessary_wraps, reason = "without madsim it can't be run")]
fn shrink_node(plan: &node_sim::plan::Plan, tries_max: u64) -> ShrunkNode {
    Ok(node_sim::shrink(plan, tries_max))
}

#[cfg(not(madsim))]
const NEEDS_MADSIM: &str = "the node simulator requires --cfg madsim; run it with `cargo sim`";

#[cfg(not(madsim))]
fn run_node(_: &node_sim::plan::Plan, _: Tracing) -> Result<Outcome, String> {
    Err(NEEDS_MADSIM.to_owned())
}

#[cfg(not(madsim))]
fn shrink_node(
    _: &node_sim::plan::Plan,
    _: u64,
) -> Result<Option<Shrunk<node_sim::plan::Plan>>, String> {
    Err(NEEDS_MADSIM.to_owned())
}
