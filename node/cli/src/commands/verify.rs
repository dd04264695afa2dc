//! `holm verify`: compares the members' states, and names a member that has diverged.

use super::client::{WHOLE_STATE_TIMEOUT, post_whole_state};
use super::{ClientArgs, Failure, Output, print_output};
use clap::Args;
use holm_runtime::{MemberVerdict, NodeIds, StateComparison, Verification};
use holm_server::terminal::escape;
use serde::{Deserialize, Serialize};

pub(super) const EXAMPLES: &str = "\
Examples:
  holm verify
  holm verify --output json --endpoint 10.0.0.1

Each member hashes its state at the same log index, while writes continue. The exit code is 0 only
if all members match. It is 5 if states differ, and 1 if some could not be compared.";

#[derive(Args)]
#[command(mut_arg("timeout", |timeout| timeout.default_value(WHOLE_STATE_TIMEOUT)))]
pub(super) struct VerifyArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The response to `POST /v1/verify`.
#[derive(Serialize, Deserialize)]
struct Report {
    #[serde(flatten)]
    verification: Verification,
    /// The description of the separate clusters with this cluster's name, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    split: Option<String>,
}

/// Runs `holm verify`. Fails unless there is one cluster, whose members all have the same state.
pub(super) async fn run(args: VerifyArgs) -> Result<(), Failure> {
    let report: Report = post_whole_state(&args.client_args, "/v1/verify").await?;
    let conclusion = match &report.split {
        Some(split) => Err(escape(split).to_string()),
        None => conclude(&report.verification),
    };

    print_output(args.output, &report, || {
        let lines = report.verification.members.iter().map(describe);
        lines.chain(conclusion.clone().ok()).collect()
    })?;

    let has_diverged = report.split.is_some() || !report.verification.differing().is_empty();
    match conclusion {
        Ok(_) => Ok(()),
        Err(problem) if has_diverged => Err(Failure::no(problem)),
        Err(problem) => Err(problem.into()),
    }
}

/// Returns one line about a member.
fn describe(MemberVerdict { node, verdict, hash, reason, .. }: &MemberVerdict) -> String {
    let verdict = match verdict {
        StateComparison::Matches => "matches",
        StateComparison::Differs => "DIFFERS",
        StateComparison::NotComparable => "not comparable",
        _ => "unavailable",
    };
    let hash = hash.as_deref().map(|hash| format!(" (hash {})", escape(hash)));
    let reason = reason.as_deref().map(|reason| format!(": {}", escape(reason)));
    format!("member {node}: {verdict}{}{}\n", hash.unwrap_or_default(), reason.unwrap_or_default())
}

/// Returns the last line of the output, or the error.
fn conclude(verification: &Verification) -> Result<String, String> {
    let index = verification.index;
    let members = &verification.members;
    let matching =
        members.iter().filter(|member| member.verdict == StateComparison::Matches).count();
    let repair = repair_steps(verification);

    match (&verification.differing()[..], matching) {
        ([], _) if verification.all_match() => {
            Ok(format!("all members have the same state at index {index}\n"))
        }
        ([], _) => Err(format!(
            "{} of {} members could not be compared; no divergence was found",
            members.len() - matching,
            members.len()
        )),
        // A single member is to blame only if there is a matching member to compare it with.
        ([node], 1..) => Err(format!(
            "the state of member {node} differs at index {index}; stop that member, {repair}"
        )),
        (nodes, _) => Err(format!(
            "the states of members {} differ at index {index}; take a backup from each with \
             `--consistency local` before you repair any",
            NodeIds(nodes.to_vec())
        )),
    }
}

/// Returns the steps that repair a diverged member once it has stopped. A database belongs to the
/// member's log, so a replaced member would refuse it.
const fn repair_steps(verification: &Verification) -> &'static str {
    match verification.has_database {
        Some(true) => "move only its database aside, keep its log, and start it again",
        Some(false) => "keep a copy of its data directory, and replace it",
        None => {
            "and move only its database aside if it has one; otherwise keep a copy of its data \
             directory, and replace it"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn verification(verdicts: [&str; 3]) -> Verification {
        let member = |(node, verdict)| json!({ "node": node, "verdict": verdict });
        let members: Vec<_> = (1..=3).zip(verdicts).map(member).collect();
        serde_json::from_value(json!({ "index": 9, "members": members })).unwrap()
    }

    #[test]
    fn repair_depends_on_where_state_is() {
        let mut verification = verification(["matches", "differs", "matches"]);
        for has_database in [Some(true), Some(false), None] {
            verification.has_database = has_database;
            let error = conclude(&verification).unwrap_err();
            assert_eq!(error.contains("database aside"), has_database != Some(false), "{error}");
            assert_eq!(error.contains("replace it"), has_database != Some(true), "{error}");
        }
    }

    #[test]
    fn conclusion_names_differing_members() {
        for (verdicts, expected) in [
            (["matches", "differs", "matches"], "the state of member 2 differs at index 9"),
            (["differs", "differs", "unavailable"], "the states of members 1, 2 differ"),
            (["matches", "matches", "not_comparable"], "1 of 3 members could not be compared"),
        ] {
            let error = conclude(&verification(verdicts)).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        assert!(conclude(&verification(["matches"; 3])).is_ok());
    }
}
