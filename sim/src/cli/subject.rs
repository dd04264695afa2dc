//! The protocol that a subcommand tests as a black box: a program, or Holm's own core.

use clap::Args;
use holm_sim::protocol::{self, Holm, Program, Scope};
use holm_sim::{Outcome, Shrunk, Tracing};
use holm_sim_core::cli::ShrinkDisplay;
use holm_sim_core::core_sim::schedule::Plan;
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The comment in a schedule on which a program has failed.
pub(super) const FOUND_IN_PROGRAM: &str = "# found in a program; run it with `-- COMMAND`";

pub(super) enum Subject {
    Holm,
    Program(Program),
}

// The options that name a program.
#[derive(Args)]
pub(super) struct ProgramOptions {
    /// How long the program may take for one response [default: 10s].
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[arg(requires = "command")]
    response_timeout: Option<Duration>,
    /// A program to test instead of Holm, with its arguments (see "Protocol format" in the manual).
    #[arg(last = true)]
    command: Vec<String>,
}

impl ProgramOptions {
    pub(super) const fn is_given(&self) -> bool {
        !self.command.is_empty()
    }

    /// Starts the program, if there is one.
    pub(super) fn launch(&self, scope: Scope) -> Result<Subject, String> {
        if !self.is_given() {
            return Ok(Subject::Holm);
        }

        let timeout = self.response_timeout.unwrap_or(RESPONSE_TIMEOUT);
        Program::launch(&self.command, timeout, scope).map(Subject::Program)
    }

    /// Returns the arguments that select the same subject for `replay`, quoted for a shell.
    pub(super) fn replay_arguments(&self) -> String {
        if !self.is_given() {
            return "--black-box".to_owned();
        }

        let words: Vec<_> = self.command.iter().map(|word| quote(word)).collect();
        let timeout = self.response_timeout.map(|timeout| {
            format!(
                "--response-timeout {} ",
                quote(&humantime::format_duration(timeout).to_string())
            )
        });
        format!("{}-- {}", timeout.unwrap_or_default(), words.join(" "))
    }
}

/// Quotes an argument for a shell.
pub(super) fn quote(argument: &str) -> String {
    shlex::try_quote(argument).expect("an argument has no NUL").into_owned()
}

impl Subject {
    /// Runs a seed of `check`, and also returns its plan.
    pub(super) fn generate(&self, seed: u64, scope: Scope) -> Result<(Outcome, Plan), String> {
        match self {
            Self::Holm => Ok(protocol::generate_with::<Holm>(seed, scope)),
            Self::Program(program) => program.generate(seed, scope),
        }
    }

    pub(super) fn run(&self, plan: &Plan, tracing: Tracing) -> Result<Outcome, String> {
        match self {
            Self::Holm => Ok(protocol::run_plan::<Holm>(plan.clone(), tracing)),
            Self::Program(program) => program.run(plan, tracing),
        }
    }

    /// Shrinks a plan, and shows the progress on standard error. Fails if the plan passes.
    pub(super) fn shrink(
        &self,
        plan: &Plan,
        scope: Scope,
        tries_max: u64,
    ) -> Result<Shrunk<Plan>, String> {
        let mut display = ShrinkDisplay::new(tries_max);
        let report = &mut |progress| display.update(progress);
        let shrunk = match self {
            Self::Holm => protocol::shrink_plan::<Holm>(plan, scope, tries_max, report),
            Self::Program(program) => program.shrink(plan, scope, tries_max, report)?,
        };

        let seed = plan.settings.seed;
        shrunk.ok_or_else(|| format!("seed {seed} violates no invariant: {}", plan.summary()))
    }
}
