//! The subcommand `experiment`.

use super::CommandResult;
use super::subject::{ProgramOptions, Subject};
use clap::Args;
use holm_sim::experiment::{self, Experiment};
use holm_sim::protocol::{Holm, ProgramMember, Scope};
use holm_sim::trace::Trace;
use holm_sim_core::cli::print;
use holm_sim_core::cli::provenance;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Args)]
pub(super) struct Options {
    /// The experiment file.
    file: PathBuf,
    /// Output directory [default: the file's name without `.toml`, in the current directory].
    #[arg(long)]
    out: Option<PathBuf>,
    /// Instead of the report, write the trace of this seed, as JSON and for the trace viewer.
    #[arg(long, value_name = "SEED")]
    view: Option<u64>,
    /// The scenario to view, by its name or its number from 1.
    #[arg(long, requires = "view")]
    scenario: Option<String>,
    /// Enable the mutation (injected bug) of the Raft core with this name.
    #[cfg(feature = "mutations")]
    #[arg(long, value_name = "NAME", conflicts_with = "command")]
    mutation: Option<String>,
    #[command(flatten)]
    program: ProgramOptions,
}

/// Runs an experiment on its subject, prints the summary and writes the report. With a seed to
/// view, writes the trace of that seed instead.
pub(super) fn run(options: Options) -> CommandResult {
    let Options { file, out, view, scenario, .. } = options;
    let experiment = Experiment::read(&file).map_err(|error| error.to_string())?;
    if !options.program.is_given() {
        experiment.check_for_holm().map_err(|problem| format!("{}: {problem}", file.display()))?;
    }

    let experiment = experiment.with_commit(provenance().keys().commit);
    #[cfg(feature = "mutations")]
    let experiment = match &options.mutation {
        Some(name) => experiment.with_mutation(name)?,
        None => experiment,
    };

    let out = out.unwrap_or_else(|| file.file_stem().unwrap_or_default().into());
    let unwritable = |error| format!("cannot write to {}: {error}; choose --out", out.display());

    // Fail before the runs, which may take long.
    std::fs::create_dir_all(&out).map_err(unwritable)?;

    let subject = options.program.launch(Scope::default())?;
    if let Some(seed) = view {
        let index = find_scenario(&experiment, scenario.as_deref())?;
        let trace = trace(&experiment, &subject, index, seed)?.json();
        let page = holm_sim::view::page(&trace).map_err(|error| error.to_string())?;

        let path = out.join(format!("scenario-{}-seed-{seed}.html", index + 1));
        std::fs::write(path.with_extension("jsonl"), trace).map_err(unwritable)?;
        std::fs::write(&path, page).map_err(unwritable)?;
        print(&format!("{}: open it in a browser\n", path.display()))?;
        return Ok(ExitCode::SUCCESS);
    }

    let report = measure(&experiment, &subject)?;
    report.write(&out).map_err(unwritable)?;
    print(&format!("{report}\nwrote {}\n", out.join("report.html").display()))?;
    Ok(ExitCode::SUCCESS)
}

fn protocol(subject: &Subject) -> experiment::Subject {
    match subject {
        Subject::Holm => experiment::Subject::of::<Holm>(),
        Subject::Program(program) if program.needs_ordered_links() => {
            experiment::Subject::of::<ProgramMember<true>>()
        }
        Subject::Program(_) => experiment::Subject::of::<ProgramMember<false>>(),
    }
}

/// Returns the trace of one seed in the scenario with this index.
fn trace(
    experiment: &Experiment,
    subject: &Subject,
    index: usize,
    seed: u64,
) -> Result<Trace, String> {
    let run = || experiment.trace(protocol(subject), index, seed).expect("the scenario exists");
    match subject {
        Subject::Holm => Ok(run()),
        Subject::Program(program) => program.trace(run),
    }
}

fn measure(experiment: &Experiment, subject: &Subject) -> Result<experiment::Report, String> {
    let result = match subject {
        Subject::Holm => experiment.run(&[protocol(subject)]),
        Subject::Program(program) => {
            // Tracing repeats the run, which reveals a program that is not deterministic.
            trace(experiment, subject, 0, 0)?;

            let result = experiment.run(&[protocol(subject)]);
            program.check()?;
            result
        }
    };
    result.map_err(|error| error.to_string())
}

/// Returns the index of the scenario with this name or number. A sole scenario is the default.
fn find_scenario(experiment: &Experiment, wanted: Option<&str>) -> Result<usize, String> {
    let names: Vec<_> = experiment.scenarios().collect();
    let wanted = wanted.or((names.len() == 1).then_some("1"));
    let by_name = names.iter().position(|name| Some(*name) == wanted);
    let index = by_name.or_else(|| wanted?.parse::<usize>().ok()?.checked_sub(1));

    index.filter(|index| *index < names.len()).ok_or_else(|| {
        let list = (1..).zip(names).map(|(number, name)| format!("\n{number:>4}  {name}"));
        format!("pass --scenario with one of these numbers or names:{}", list.collect::<String>())
    })
}
