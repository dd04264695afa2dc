//! Runs a program in any language as a [`Protocol`](super::Protocol), over JSON lines on its
//! standard streams. The manual's page "Protocol format" describes them.

mod format;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz;
mod member;
mod output;
mod pool;
mod process;
mod system;
mod transcript;

pub use member::Member;

use super::{Scope, generate_with, run_plan, shrink_plan};
use crate::trace::{Trace, TraceEvent};
use crate::{Outcome, ShrinkProgress, Shrunk, Tracing};
use format::Extension;
use holm_sim_core::core_sim::schedule::Plan;
use pool::Pool;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Passing seeds are repeated when their count is a power of this, because a repetition starts many
/// processes.
const REPETITION_BASE: u64 = 4;

/// The program under test. This type is not part of the stable API.
///
/// `Protocol::start` has no receiver, so there can be only one program in a process. Dropping it
/// ends its processes.
///
/// An error means that the program has hung, has broken the format or is not deterministic. All
/// later calls return the same error. A crash is no error, but a violation.
pub struct Program {
    pool: &'static Pool,
    /// The command, as a trace names it.
    name: String,
    needs_ordered_links: bool,
    generated_seeds: AtomicU64,
}

impl Program {
    /// Starts `command`, which is a program and its arguments, and asks for its options.
    ///
    /// # Errors
    /// Fails if the program does not answer its first `start`, or if it is not the first program.
    pub fn launch(
        command: &[String],
        response_timeout: Duration,
        scope: Scope,
    ) -> Result<Self, String> {
        let pool = Pool::install(command, response_timeout)?;
        let needs_ordered_links =
            member::probe(pool, scope.members.unwrap_or(Scope::USUAL_MEMBERS))?
                .contains(&Extension::OrderedLinks);
        let name = command.join(" ");
        Ok(Self { pool, name, needs_ordered_links, generated_seeds: AtomicU64::new(0) })
    }

    /// Runs a seed, and also returns its plan. Repeats each failure, and a sample of the others.
    ///
    /// # Errors
    /// See [`Program`].
    pub fn generate(&self, seed: u64, scope: Scope) -> Result<(Outcome, Plan), String> {
        let generate = if self.needs_ordered_links {
            generate_with::<Member<true>>
        } else {
            generate_with::<Member<false>>
        };
        let ((outcome, plan), transcript) = transcript::record(|| generate(seed, scope));

        let count = self.generated_seeds.fetch_add(1, Ordering::Relaxed) + 1;
        let is_sampled = REPETITION_BASE.pow(count.ilog(REPETITION_BASE)) == count;
        if is_sampled || outcome.violation.is_some() {
            transcript.compare(|| generate(seed, scope));
        }

        self.check().map_err(|error| format!("seed {seed}: {error}"))?;
        Ok((outcome, plan))
    }

    /// Runs a plan, and repeats it.
    ///
    /// # Errors
    /// See [`Program`].
    pub fn run(&self, plan: &Plan, tracing: Tracing) -> Result<Outcome, String> {
        let run = if self.needs_ordered_links {
            run_plan::<Member<true>>
        } else {
            run_plan::<Member<false>>
        };
        let mut outcome = self.repeat(|| run(plan.clone(), tracing))?;
        add_crash_output(&mut outcome.trace);
        outcome.trace.program = Some(self.name.clone());
        Ok(outcome)
    }

    /// Returns the trace that `run` produces on [`Member`]s, and repeats it.
    ///
    /// # Errors
    /// See [`Program`].
    pub fn trace(&self, run: impl Fn() -> Trace) -> Result<Trace, String> {
        let mut trace = self.repeat(run)?;
        add_crash_output(&mut trace);
        Ok(trace)
    }

    /// Shrinks a plan, without repeating any run. Returns `None` if the plan does not fail.
    ///
    /// # Errors
    /// See [`Program`].
    pub fn shrink(
        &self,
        plan: &Plan,
        scope: Scope,
        tries_max: u64,
        report: &mut dyn FnMut(ShrinkProgress),
    ) -> Result<Option<Shrunk<Plan>>, String> {
        let shrunk = if self.needs_ordered_links {
            shrink_plan::<Member<true>>(plan, scope, tries_max, report)
        } else {
            shrink_plan::<Member<false>>(plan, scope, tries_max, report)
        };

        self.check()?;
        Ok(shrunk)
    }

    /// Returns the parameter of the [`Member`] that runs this program. After using that directly,
    /// call [`check`](Self::check).
    #[must_use]
    pub const fn needs_ordered_links(&self) -> bool {
        self.needs_ordered_links
    }

    /// Checks that the runs so far are valid.
    ///
    /// # Errors
    /// See [`Program`].
    pub fn check(&self) -> Result<(), String> {
        self.pool.error().map_or(Ok(()), |error| Err(error.to_owned()))
    }

    fn repeat<T>(&self, run: impl Fn() -> T) -> Result<T, String> {
        let (result, transcript) = transcript::record(&run);
        transcript.compare(run);
        self.check()?;
        Ok(result)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.pool.clear();
    }
}

/// Adds the standard error of a crash to the trace of this thread's latest run. The member could
/// not log it, because a call that unwinds has no effects.
fn add_crash_output(trace: &mut Trace) {
    let Some(crash) = member::take_crash() else { return };
    for says in crash.stderr {
        trace.record_before_last(TraceEvent::Said { node: crash.member, says });
    }
}
