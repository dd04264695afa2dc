//! [`AnySimulator`]: the simulator that the options of `holm-sim` select.

use super::World;
use super::subject::{FOUND_IN_PROGRAM, ProgramOptions, Subject};
use clap::{ArgGroup, Args};
use holm_runtime::topology::Topology;
use holm_sim::core_sim::FixedTopology;
use holm_sim::protocol::Scope;
use holm_sim::{AnySchedule, Mode, Outcome, Shrunk, TextError, Tracing};
use holm_sim_core::cli::{RunOptions, Simulator, require_shrinkable};
use holm_sim_core::common::schedule::file::ScheduleFile;
use holm_sim_core::core_sim::schedule::Plan;
use std::path::Path;
use std::sync::OnceLock;

pub(super) const NEEDS_MADSIM: &str =
    "the node simulator requires --cfg madsim; run it with `cargo sim`";

/// The options that apply only to Holm's own simulators.
const OWN_OPTIONS: &[&str] = &[
    "world",
    "beyond_drift",
    "beyond_disks",
    "witness",
    "topology",
    "guarantees_only",
    #[cfg(feature = "mutations")]
    "mutation",
];

#[derive(Args)]
#[command(group(
    ArgGroup::new("subject").args(["black_box", "command"]).conflicts_with_all(OWN_OPTIONS)
))]
pub(super) struct AnySimulator {
    /// The simulator: `core` (Raft core and log, fast), `node` (the whole node), `short` (the same,
    /// in short runs with one feature each) or `couriers` (two clusters that exchange files). All
    /// but the first require `cargo sim`.
    #[arg(long, value_enum, default_value_t = World::DEFAULT)]
    world: World,
    #[command(flatten)]
    options: RunOptions,
    /// Let the disks of a majority fail at once (node simulator only).
    #[arg(long, conflicts_with_all = ["beyond_drift", "witness"])]
    beyond_disks: bool,
    /// Record each violation for `cargo xtask dead-checks`, instead of ending the run at the first.
    #[cfg(feature = "mutations")]
    #[arg(long, hide = true, requires = "mutation")]
    past_violations: bool,
    /// Use the islands, members and links of this topology file (core simulator only).
    #[arg(long, value_name = "FILE", value_parser = read_topology, conflicts_with = "witness")]
    topology: Option<FixedTopology>,
    /// Run Holm's core as `check` does. With this or a program, a seed is that seed of `check`.
    #[arg(long)]
    black_box: bool,
    #[command(flatten)]
    program: ProgramOptions,
    /// The black box, once it is needed.
    #[arg(skip)]
    subject: OnceLock<Result<Subject, String>>,
    /// The error of `generate`, which the run that follows reports.
    #[arg(skip)]
    generation_error: OnceLock<String>,
}

impl AnySimulator {
    pub(super) const fn is_black_box(&self) -> bool {
        self.black_box || self.program.is_given()
    }

    fn subject(&self) -> Result<&Subject, String> {
        if let Some(error) = self.generation_error.get() {
            return Err(error.clone());
        }
        self.subject
            .get_or_init(|| self.program.launch(Scope::default()))
            .as_ref()
            .map_err(String::clone)
    }

    /// Returns the plan of a seed of `check`. After an error, any plan will do, because none runs.
    fn generate_for_black_box(&self, seed: u64) -> AnySchedule {
        match self.subject().and_then(|subject| subject.generate(seed, Scope::default())) {
            Ok((_, plan)) => AnySchedule::from_core(plan),
            Err(error) => {
                self.generation_error.get_or_init(|| error);
                AnySchedule::core(seed, Mode::Within)
            }
        }
    }

    fn shrink_on_black_box(
        &self,
        schedule: &AnySchedule,
        tries_max: u64,
    ) -> Result<Shrunk<AnySchedule>, String> {
        if let Some(violation) = self.run(schedule, Tracing::Off)?.violation {
            require_shrinkable(&violation)?;
        }

        let Shrunk { plan, checker, says, tried } =
            self.subject()?.shrink(core_plan(schedule), Scope::default(), tries_max)?;
        Ok(Shrunk { plan: AnySchedule::from_core(plan), checker, says, tried })
    }
}

fn core_plan(schedule: &AnySchedule) -> &Plan {
    schedule.as_core().expect("a black box generates and parses only such plans")
}

impl Simulator for AnySimulator {
    type Plan = AnySchedule;

    fn options(&self) -> &RunOptions {
        &self.options
    }

    fn mode(&self) -> Mode {
        if self.beyond_disks { Mode::BeyondDisks } else { self.options.mode() }
    }

    fn validate(&self) -> Result<(), String> {
        let customizes_runs =
            self.mode() != Mode::Within || self.options.witness || self.topology.is_some();
        if self.world == World::Couriers && customizes_runs {
            return Err(
                "the courier simulation has fixed clusters and faults; omit --beyond-drift, \
                --beyond-disks, --witness and --topology"
                    .to_owned(),
            );
        }

        if self.world == World::Short && customizes_runs {
            return Err("each seed of a short run has its own cluster and faults; omit \
                --beyond-drift, --beyond-disks, --witness and --topology"
                .to_owned());
        }

        if self.beyond_disks && self.world == World::Core {
            return Err(
                "--beyond-disks requires the node simulator; run it with `cargo sim`".to_owned()
            );
        }

        if self.topology.is_none() || self.world == World::Core {
            return Ok(());
        }
        Err("the node simulator generates its own topologies; omit --topology, or add --world core"
            .to_owned())
    }

    fn validate_for_file(&self) -> Result<(), String> {
        if self.topology.is_some() {
            return Err("a schedule has its own islands and links; omit --topology".to_owned());
        }
        Ok(())
    }

    fn generate(&self, seed: u64) -> AnySchedule {
        if self.is_black_box() {
            return self.generate_for_black_box(seed);
        }

        let mode = self.mode();
        match self.world {
            World::Core if let Some(topology) = &self.topology => {
                AnySchedule::core_on(seed, mode, topology)
            }
            World::Core if self.options.witness => AnySchedule::core_with_witness(seed, mode),
            World::Core => AnySchedule::core(seed, mode),
            World::Node if self.options.witness => AnySchedule::node_with_witness(seed, mode),
            World::Node => AnySchedule::node(seed, mode),
            World::Short => AnySchedule::short(seed),
            World::Couriers => AnySchedule::couriers(seed),
        }
    }

    fn parse(&self, text: &str) -> Result<AnySchedule, TextError> {
        if self.program.is_given() {
            return Plan::parse_for_any_protocol(text).map(AnySchedule::from_core);
        }

        // A run that passes on Holm would look as if the program had been fixed.
        if text.contains(FOUND_IN_PROGRAM) {
            eprintln!("warning: this runs Holm's core; add `-- COMMAND` to run the failed program");
        }

        if self.black_box {
            return Plan::parse_for_black_box(text).map(AnySchedule::from_core);
        }
        AnySchedule::parse(text)
    }

    fn shrink(
        &self,
        schedule: &AnySchedule,
        tries_max: u64,
    ) -> Option<Result<Shrunk<AnySchedule>, String>> {
        self.is_black_box().then(|| self.shrink_on_black_box(schedule, tries_max))
    }

    fn run(&self, schedule: &AnySchedule, tracing: Tracing) -> Result<Outcome, String> {
        if self.is_black_box() {
            return self.subject()?.run(core_plan(schedule), tracing);
        }

        self.options.select_checkers();

        #[cfg(feature = "mutations")]
        if let Some(name) = &self.options.mutation {
            holm_sim::checkers::reached::set_continuing(self.past_violations);
            return super::mutants::replay(name, schedule, tracing);
        }

        schedule.run(tracing).ok_or_else(|| NEEDS_MADSIM.to_owned())
    }

    fn validate_for_trace(&self) -> Result<(), String> {
        if self.is_black_box() {
            return Err("the file is not a schedule, so nothing runs; pass a schedule, or view a \
                trace without a program and --black-box"
                .to_owned());
        }
        Ok(())
    }

    fn is_restricted(&self) -> bool {
        self.options.witness || matches!(self.world, World::Short | World::Couriers)
    }

    #[cfg(madsim)]
    fn report_coverage(
        &self,
        coverage: &holm_sim::Coverage,
        seeds: u64,
        counters: bool,
    ) -> Option<super::CommandResult> {
        (self.world == World::Couriers).then(|| {
            if counters {
                super::couriers::print_counters(&coverage.others)?;
            }
            super::couriers::report(&coverage.others, seeds)
        })
    }
}

/// Reads a topology file and converts it for the core simulator.
fn read_topology(path: &str) -> Result<FixedTopology, String> {
    let path = Path::new(path);
    let text = holm_text::read(path)
        .map_err(|error| format!("reading {} failed: {error}; name a topology", path.display()))?;

    let converted =
        Topology::parse(&text).and_then(|topology| FixedTopology::from_topology(&topology));
    converted.map_err(|error| error.in_file(path).to_string())
}
