//! `holm compact`: compacts the members' logs, and reports the disk space that was freed.

use super::client::{WHOLE_STATE_TIMEOUT, post_whole_state};
use super::exit::record_write;
use super::{ClientArgs, Failure, Output, print_output};
use bytesize::ByteSize;
use clap::Args;
use holm_runtime::handle::SnapshotReport;
use holm_server::terminal::escape;
use serde::{Deserialize, Serialize};

pub(super) const EXAMPLES: &str = "\
Examples:
  holm compact
  holm compact --node 2 --endpoint 10.0.0.1

Members also compact by themselves as their logs grow. Afterwards, `holm backup --at` can't reach an
earlier state.

Each member takes two snapshots, so that it keeps a fallback. The log keeps only its newest
segments, and what a snapshot transfer in progress needs. The command fails if a member is down or
there is no quorum. A member that was down later catches up from a snapshot.";

#[derive(Args)]
#[command(mut_arg("timeout", |timeout| timeout.default_value(WHOLE_STATE_TIMEOUT)))]
pub(super) struct CompactArgs {
    /// Compact only this member [default: all members]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The response to `POST /v1/snapshot`.
#[derive(Serialize, Deserialize)]
struct Results {
    members: Vec<MemberResult>,
}

#[derive(Serialize, Deserialize)]
struct MemberResult {
    node: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<SnapshotReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Runs `holm compact`. Fails unless every member has compacted completely.
pub(super) async fn run(args: CompactArgs) -> Result<(), Failure> {
    let query = args.node.map(|node| format!("?node={node}")).unwrap_or_default();
    let results: Results =
        post_whole_state(&args.client_args, &format!("/v1/snapshot{query}")).await?;
    if results.members.iter().any(|member| member.snapshot.is_some()) {
        record_write();
    }

    print_output(args.output, &results, || results.members.iter().map(describe).collect())?;

    let is_incomplete =
        |member: &&MemberResult| member.snapshot.as_ref().is_none_or(|report| !report.complete);
    match results.members.iter().filter(is_incomplete).count() {
        0 => Ok(()),
        count => {
            let total = results.members.len();
            let problem = format!("{count} of {total} members did not compact completely");
            Err(format!("{problem}; check `holm status`, and try again").into())
        }
    }
}

/// Returns one line about a member's result.
fn describe(MemberResult { node, snapshot, error }: &MemberResult) -> String {
    let Some(report) = snapshot else {
        return format!("member {node}: failed: {}\n", escape(error.as_deref().unwrap_or("")));
    };

    let snapshot = ByteSize(report.snapshot_bytes);
    let before = ByteSize(report.disk_bytes_before);
    let after = ByteSize(report.disk_bytes_after);
    let note = if report.complete { "" } else { " (incomplete: the member can't commit entries)" };
    let index = report.index;
    let disk = format!("disk usage went from {before} to {after}");
    format!("member {node}: snapshot of {snapshot} at index {index}; {disk}{note}\n")
}
