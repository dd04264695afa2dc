//! [`AnySimulator`]: the simulator that the options of `holm-sim` select.

use super::World;
use clap::Args;
use holm_runtime::topology::Topology;
use holm_sim::core_sim::FixedTopology;
use holm_sim::{AnySchedule, Mode, Outcome, Tracing};
use holm_sim_core::cli::{RunOptions, Simulator};
use std::path::Path;

pub(super) const NEEDS_MADSIM: &str =
    "the node simulator requires --cfg madsim; run it with `cargo sim`";

#[derive(Args)]
pub(super) struct AnySimulator {
    /// The simulator: `core` (Raft core and log, fast), `node` (the whole node) or `couriers` (two
    /// clusters that exchange files). The last two require `cargo sim`.
    #[arg(long, value_enum, default_value_t = World::DEFAULT)]
    world: World,
    #[command(flatten)]
    options: RunOptions,
    /// Let the disks of a majority fail at once (node simulator only).
    #[arg(long, conflicts_with_all = ["beyond_drift", "witness"])]
    beyond_disks: bool,
    /// Use the islands, members and links of this topology file (core simulator only).
    #[arg(long, value_name = "FILE", value_parser = read_topology, conflicts_with = "witness")]
    topology: Option<FixedTopology>,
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
        let mode = self.mode();
        match self.world {
            World::Core if let Some(topology) = &self.topology => {
                AnySchedule::core_on(seed, mode, topology)
            }
            World::Core if self.options.witness => AnySchedule::core_with_witness(seed, mode),
            World::Core => AnySchedule::core(seed, mode),
            World::Node if self.options.witness => AnySchedule::node_with_witness(seed, mode),
            World::Node => AnySchedule::node(seed, mode),
            World::Couriers => AnySchedule::couriers(seed),
        }
    }

    fn run(&self, schedule: &AnySchedule, tracing: Tracing) -> Result<Outcome, String> {
        self.options.select_checkers();

        #[cfg(feature = "mutations")]
        if let Some(name) = &self.options.mutation {
            return super::mutants::replay(name, schedule, tracing);
        }

        schedule.run(tracing).ok_or_else(|| NEEDS_MADSIM.to_owned())
    }

    fn is_restricted(&self) -> bool {
        self.options.witness || self.world == World::Couriers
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
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("reading {} failed: {error}; name a topology", path.display()))?;

    let converted =
        Topology::parse(&text).and_then(|topology| FixedTopology::from_topology(&topology));
    converted.map_err(|error| error.in_file(path).to_string())
}
