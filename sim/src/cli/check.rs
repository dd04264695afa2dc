//! The subcommand `check`.

use super::CommandResult;
use super::subject::{FOUND_IN_PROGRAM, ProgramOptions, Subject, quote};
use clap::Args;
use holm_sim::protocol::{Scope, Summary};
use holm_sim::trace::{Trace, TraceEvent};
use holm_sim::{Shrunk, Tracing, Violation, view};
use holm_sim_core::cli::{parse_range, print, provenance, save_page, save_schedule};
use holm_sim_core::core_sim::schedule::Plan;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Args)]
pub(super) struct Check {
    /// The seeds, as FIRST..END (END is exclusive).
    #[arg(long, value_parser = parse_range, default_value = "0..1000")]
    seeds: Range<u64>,
    /// Give each seed this many members, instead of one to five.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=Scope::MEMBERS_MAX))]
    members: Option<u64>,
    /// Never restart a member, for a Raft that does not persist yet.
    #[arg(long)]
    no_restarts: bool,
    /// Directory for the schedule and the page of a failure.
    #[arg(long, value_name = "DIRECTORY", default_value = "failures")]
    out: PathBuf,
    /// Maximum number of smaller schedules to try.
    #[arg(long, default_value_t = 400)]
    tries: u64,
    #[command(flatten)]
    program: ProgramOptions,
}

impl Check {
    /// Runs the seeds up to the first failure.
    pub(super) fn run(self) -> CommandResult {
        let subject = self.program.launch(self.scope())?;

        let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {eta}");
        let bar = ProgressBar::new(self.seeds.end - self.seeds.start)
            .with_style(style.expect("the template is valid"))
            .with_finish(ProgressFinish::AndClear);

        let mut summary = Summary::default();
        for seed in self.seeds.clone() {
            let (outcome, plan) = subject.generate(seed, self.scope())?;
            if let Some(violation) = outcome.violation {
                bar.finish_and_clear();
                eprintln!(
                    "seed {seed} fails the check of {}: {}",
                    violation.checker, violation.says
                );
                self.report_failure(&subject, seed, &plan, violation)?;
                return Ok(ExitCode::FAILURE);
            }

            summary.add(&outcome);
            bar.inc(1);
        }

        bar.finish_and_clear();
        print(&format!("{summary}\n"))?;
        Ok(ExitCode::SUCCESS)
    }

    fn scope(&self) -> Scope {
        let scope = Scope::default();
        let scope = self.members.map_or(scope, |members| scope.with_members(members));
        if self.no_restarts { scope.without_restarts() } else { scope }
    }

    /// Names a seed with the options that it needs to give the same run.
    fn describe_source(&self, seed: u64) -> String {
        let members = self.members.map(|members| format!(" --members {members}"));
        let restarts = if self.no_restarts { " --no-restarts" } else { "" };
        format!("shrunk from seed {seed}{}{restarts}", members.unwrap_or_default())
    }

    /// Shrinks a failing plan, prints it, and saves it with its page.
    fn report_failure(
        &self,
        subject: &Subject,
        seed: u64,
        plan: &Plan,
        Violation { checker, says }: Violation,
    ) -> Result<(), String> {
        let mut origin = provenance().to_string();
        if self.program.is_given() {
            origin = format!("{origin}\n{FOUND_IN_PROGRAM}");
        }

        // Shrinking may take long, so an interruption must not lose the failure.
        let path = self.out.join(format!("{}-{seed}.schedule", checker.replace(' ', "-")));
        let original = Shrunk { plan: plan.clone(), checker, says, tried: 0 };
        save_schedule(&original, &origin, &path)?;

        let shrunk = subject.shrink(plan, self.scope(), self.tries)?;
        let source = self.describe_source(seed);
        save_schedule(&shrunk, &format!("{source}; {origin}"), &path)?;

        let mut trace = trace_failure(subject, &shrunk)?;
        trace.provenance = provenance();

        let label = holm_sim_core::trace::failure_label(shrunk.checker);
        print(&format!("seed {seed}: {label}: {}: {}\n", shrunk.checker, shrunk.says))?;
        print(&format!("{}\n{}\n", last_log_lines(&trace), shrunk.plan.text()))?;

        let page = view::page_with_origin(&trace.json(), Some(&source));
        let page = page.map_err(|error| error.to_string())?;
        save_page(&page, &path.with_extension("html"))?;

        let binary = std::env::args_os().next().unwrap_or_else(|| "holm-sim".into());
        let binary = quote(&binary.to_string_lossy());
        let file = quote(&path.to_string_lossy());
        let arguments = self.program.replay_arguments();
        print(&format!(
            "\nto repeat it, as text or as a page:\n  {binary} replay {file} {arguments}\n  \
             {binary} view {file} {arguments}\n"
        ))
    }
}

/// Returns the trace of a failure. Fails if tracing changes the run, which only `describe` can do.
fn trace_failure(subject: &Subject, failure: &Shrunk<Plan>) -> Result<Trace, String> {
    // A later clause may quote the program's standard error, which can have a time in it.
    let is_same = |says: &str| says.split(';').next() == failure.says.split(';').next();

    let outcome = subject.run(&failure.plan, Tracing::Kept)?;
    match outcome.violation {
        Some(traced) if is_same(&traced.says) => Ok(outcome.trace),
        other => Err(format!(
            "the run ends differently with a trace, for which the program also gets `describe`; \
             that request must succeed, change nothing, and draw no random number\n  \
             without a trace: {}: {}\n  with a trace:    {}\n{}",
            failure.checker,
            failure.says,
            other.map_or("it passes".to_owned(), |violation| violation.to_string()),
            last_log_lines(&outcome.trace),
        )),
    }
}

/// Returns the log lines that directly precede a trace's violation. A crash keeps its whole stack
/// trace, whose cause may be at either end.
fn last_log_lines(trace: &Trace) -> String {
    const LINES_MAX: usize = 10;

    let mut events = trace.lines().iter().rev().map(|line| &line.what);
    let is_crash =
        matches!(events.next(), Some(TraceEvent::Violation { checker: "own assertions", .. }));

    let mut lines = Vec::new();
    for event in events.take(if is_crash { usize::MAX } else { LINES_MAX }) {
        let TraceEvent::Said { node, says } = event else { break };
        lines.push(format!("  member {node}: {says}\n"));
    }
    lines.into_iter().rev().collect()
}
