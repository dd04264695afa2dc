//! `cargo xtask fuzz-mutations`: measures how soon the fuzz targets find each mutation.

use super::fuzzer::{Fuzzer, Run};
use crate::{install, root};
use serde::Deserialize;
use std::collections::BTreeMap;

const CSV_HEADER: &str = "mutation,class,target,seed,result,executions,seconds,failure";
/// The class of the mutations that the plan does not exclude.
const SAFETY: &str = "safety";

const METHOD: &str = "\
Each mutation is fuzzed in one process, from an empty corpus, with libFuzzer's default mutators and
input lengths. An input that runs for 10 s is a failure too. The first failing input is kept as
target/fuzz-mutations/TARGET/MUTATION.input. Runs share that directory, so start one at a time.

Columns:
  mutation    the bug
  class       `safety`, or the reason for its exclusion in fuzz/mutations.toml
  target      the target that fuzz/mutations.toml assigns
  seed        libFuzzer's seed
  result      found      an input fails, and passes without the mutation
              invalid    that input also fails without the mutation
              missed     no input failed
              unreached  see below
  executions  the inputs until the failure or the time limit
  seconds     the elapsed time until then
  failure     the first line of the failed check's message

A run of all mutations first fuzzes each target without one, for the same time and with the same
seed. A mutation whose code that run never executed is `unreached`, and is not fuzzed. Named
mutations and those of --safety are always fuzzed.";

#[derive(clap::Args)]
#[command(after_help = METHOD)]
pub(crate) struct Args {
    /// Only these mutations.
    mutations: Vec<String>,
    /// Only the safety bugs within a target's reach.
    #[arg(long)]
    safety: bool,
    /// Fuzz all mutations of this target's crate with it, instead of following fuzz/mutations.toml.
    #[arg(long)]
    target: Option<String>,
    /// How long for each mutation, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// libFuzzer's seed.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    seed: u32,
}

/// Fuzzes the selected mutations one after the other, and prints a line of CSV for each.
pub(crate) fn measure(args: &Args) -> Result<(), String> {
    let mut plan = Plan::read()?;
    if let Some(target) = &args.target {
        plan.targets = BTreeMap::from([(target.clone(), Vec::new())]);
    }

    install("fuzz")?;

    // Build everything first, so that a wrong name ends the command before a long run.
    let mut work = Vec::new();
    for target in plan.targets.keys() {
        let fuzzer = Fuzzer::build(target, args.seconds, args.seed)?;
        let mut mutations = fuzzer.mutations()?;
        mutations.retain(|name| plan.assigns(name, target));
        work.push((target, fuzzer, mutations));
    }

    let is_known = |name| work.iter().any(|(_, _, mutations)| mutations.contains(name));
    if let Some(name) = args.mutations.iter().find(|name| !is_known(name)) {
        return Err(format!("no selected target has the mutation {name}"));
    }

    println!("{CSV_HEADER}");
    for (target, fuzzer, mut mutations) in work {
        mutations.retain(|name| args.mutations.is_empty() || args.mutations.contains(name));
        mutations.retain(|name| !args.safety || plan.class(name) == SAFETY);

        // The run without a mutation pays off only if it saves other runs, and no safety bug is
        // expected to be out of reach.
        let has_control = args.mutations.is_empty() && !args.safety;
        if has_control {
            fuzzer.fuzz_control()?;
        }

        for name in &mutations {
            let is_unreached = has_control && !fuzzer.control_reaches(name)?;
            let columns =
                if is_unreached { "unreached,,,".to_owned() } else { fuzz(&fuzzer, name)? };
            println!("{name},{},{target},{},{columns}", plan.class(name), args.seed);
        }
    }
    Ok(())
}

/// Fuzzes one mutation, and returns the columns from `result` on.
fn fuzz(fuzzer: &Fuzzer, mutation: &str) -> Result<String, String> {
    let Run { executions, seconds, failure } = fuzzer.fuzz(mutation)?;
    let result = match failure {
        None => "missed",
        Some(_) if fuzzer.finding_passes_unmutated(mutation)? => "found",
        Some(_) => "invalid",
    };

    let failure = failure.unwrap_or_default().replace('"', "\"\"");
    Ok(format!("{result},{executions},{seconds:.2},\"{failure}\""))
}

/// The contents of `fuzz/mutations.toml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Plan {
    /// The mutations of each target. A target without any takes the other mutations of its crate.
    targets: BTreeMap<String, Vec<String>>,
    /// The mutations of each class except [`SAFETY`].
    excluded: BTreeMap<String, Vec<String>>,
}

impl Plan {
    fn read() -> Result<Self, String> {
        let text = std::fs::read_to_string(root().join("fuzz/mutations.toml"));
        let text = text.map_err(|error| format!("reading fuzz/mutations.toml: {error}"))?;
        toml::from_str(&text).map_err(|error| format!("parsing fuzz/mutations.toml: {error}"))
    }

    /// Whether `target` fuzzes `mutation`, which is a mutation of the target's crate.
    fn assigns(&self, mutation: &str, target: &str) -> bool {
        match key_of(&self.targets, mutation) {
            Some(assigned) => assigned == target,
            None => self.targets[target].is_empty(),
        }
    }

    fn class(&self, mutation: &str) -> &str {
        key_of(&self.excluded, mutation).unwrap_or(SAFETY)
    }
}

/// Returns the key of the list that contains `mutation`.
fn key_of<'a>(lists: &'a BTreeMap<String, Vec<String>>, mutation: &str) -> Option<&'a str> {
    let (key, _) = lists.iter().find(|(_, names)| names.iter().any(|name| name == mutation))?;
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_names_only_existing_mutations() {
        let files = ["raft-core/src/support", "wal/src", "transport/src"];
        let read = |directory| std::fs::read_to_string(root().join(directory).join("mutation.rs"));
        let definitions = files.map(|directory| read(directory).unwrap()).concat();

        let plan = Plan::read().unwrap();
        for name in plan.targets.values().chain(plan.excluded.values()).flatten() {
            assert!(definitions.contains(&format!("    {name},")), "no mutation {name}");
        }
    }

    #[test]
    fn listed_mutation_goes_to_its_target_alone() {
        let text = "targets = { general = [], special = ['Listed'] }\nexcluded = {}";
        let plan: Plan = toml::from_str(text).unwrap();

        assert!(plan.assigns("Listed", "special") && !plan.assigns("Listed", "general"));
        assert!(plan.assigns("Other", "general") && !plan.assigns("Other", "special"));
    }
}
