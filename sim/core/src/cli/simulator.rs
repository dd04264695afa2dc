//! [`Simulator`]: what the subcommands need from a simulator, and the core simulator's version.

use super::CommandResult;
use crate::checkers::GUARANTEES_ONLY;
use crate::common::schedule::file::ScheduleFile;
use crate::core_sim::run_plan;
use crate::core_sim::schedule::Plan;
use crate::trace::provenance::Provenance;
use crate::{Coverage, Mode, Outcome, Shrunk, TextError, Tracing};
use clap::Args;

/// A simulator, as the options of the command line have configured it.
pub trait Simulator: Args + Sync {
    type Plan: ScheduleFile;

    fn options(&self) -> &RunOptions;

    fn mode(&self) -> Mode;

    /// Rejects options that contradict each other.
    fn validate(&self) -> Result<(), String> {
        Ok(())
    }

    /// Rejects options that contradict a schedule from a file.
    fn validate_for_file(&self) -> Result<(), String> {
        Ok(())
    }

    /// Rejects options that contradict viewing a finished trace.
    fn validate_for_trace(&self) -> Result<(), String> {
        Ok(())
    }

    fn generate(&self, seed: u64) -> Self::Plan;

    /// Parses the text of a schedule file.
    fn parse(&self, text: &str) -> Result<Self::Plan, TextError> {
        Self::Plan::parse(text)
    }

    /// Shrinks a failing plan, if this simulator has a shrinker of its own.
    fn shrink(
        &self,
        _plan: &Self::Plan,
        _tries_max: u64,
    ) -> Option<Result<Shrunk<Self::Plan>, String>> {
        None
    }

    /// Runs a plan. Fails if this build lacks its simulator, or the selected mutation.
    fn run(&self, plan: &Self::Plan, tracing: Tracing) -> Result<Outcome, String>;

    fn provenance(&self) -> Provenance {
        Provenance {
            #[cfg(feature = "mutations")]
            mutation: self.options().mutation.clone(),
            ..super::provenance()
        }
    }

    /// Like [`run`](Self::run), for an outcome that is written out with its provenance.
    fn run_for_output(&self, plan: &Self::Plan, tracing: Tracing) -> Result<Outcome, String> {
        let mut outcome = self.run(plan, tracing)?;
        outcome.trace.provenance = self.provenance();
        Ok(outcome)
    }

    /// Whether the seeds leave out some dimensions, so that a sweep can't reach every event.
    fn is_restricted(&self) -> bool {
        self.options().witness
    }

    /// Reports a sweep without failures, if this simulator has coverage events of its own.
    fn report_coverage(
        &self,
        _coverage: &Coverage,
        _seeds: u64,
        _counters: bool,
    ) -> Option<CommandResult> {
        None
    }
}

// The options of every simulator. On their own, they select the core simulator.
#[derive(Args)]
pub struct RunOptions {
    /// Run each seed twice and compare the traces byte by byte.
    #[arg(long)]
    pub twice: bool,
    /// Let clocks drift beyond the bound that leases assume.
    #[arg(long)]
    pub beyond_drift: bool,
    /// Give every seed a witness.
    #[arg(long, conflicts_with = "beyond_drift")]
    pub witness: bool,
    /// Enable the mutation (injected bug) with this name.
    #[cfg(feature = "mutations")]
    #[arg(long, value_name = "NAME")]
    pub mutation: Option<String>,
    /// Check only Raft's guarantees, such as one leader per term, and not Holm's own rules; for a
    /// mutation or a changed protocol.
    #[arg(long)]
    guarantees_only: bool,
}

impl RunOptions {
    /// Selects the checkers for the runs of this process.
    pub fn select_checkers(&self) {
        GUARANTEES_ONLY.store(self.guarantees_only, std::sync::atomic::Ordering::Relaxed);
    }
}

impl Simulator for RunOptions {
    type Plan = Plan;

    fn options(&self) -> &RunOptions {
        self
    }

    fn mode(&self) -> Mode {
        if self.beyond_drift { Mode::BeyondDrift } else { Mode::Within }
    }

    fn generate(&self, seed: u64) -> Plan {
        let generate = if self.witness { Plan::generate_with_witness } else { Plan::generate };
        generate(seed, self.mode()).degraded()
    }

    fn run(&self, plan: &Plan, tracing: Tracing) -> Result<Outcome, String> {
        self.select_checkers();
        let run = || run_plan(plan.clone(), tracing);

        #[cfg(feature = "mutations")]
        if let Some(name) = &self.mutation {
            let (outcome, _) = crate::mutations::Mutation::named(name)?.enable(run);
            return Ok(outcome);
        }
        Ok(run())
    }
}
