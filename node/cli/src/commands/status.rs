//! `holm status`: prints a verdict on the cluster, its members and its current problems. With
//! `--output json`, prints the unprocessed status of each endpoint or, with `--cluster`, of each
//! member.

mod details;
mod survey;
#[cfg(test)]
mod tests;
mod text;

use super::client::check_status;
use super::{ClientArgs, Failure, Output};
use crate::client::ClientRequest;
use axum::http::Method;
use clap::Args;
use holm_runtime::health::diagnosis::Verdict;
use serde_json::{Value, json};
use std::time::SystemTime;
use survey::{Pace, Surveyor};
use text::Detail;
pub(super) use text::describe_witness;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm status
  holm status --endpoint 10.0.0.1,10.0.0.2,10.0.0.3
  holm status --verbose --endpoint 10.0.0.1
  holm status -o json --cluster --endpoint https://north --ca ca.pem --token-file reader.token

The verdict is healthy, degraded (writes work, but there are problems) or unavailable. The exit code
is 0 if any member responds, unless --healthy is given. To probe one member, use --ready.";

#[derive(Args)]
pub(super) struct StatusArgs {
    /// Use only the first endpoint that responds, and list all members in JSON output
    #[arg(long)]
    cluster: bool,
    /// Print nothing, and fail unless every endpoint is ready to serve; needs no token
    #[arg(long, conflicts_with_all = ["cluster", "verbose", "output"])]
    ready: bool,
    /// Fail unless the verdict is healthy; waits briefly for that, also with JSON output
    #[arg(long, conflicts_with = "ready")]
    healthy: bool,
    /// Also show the links, their history, timeouts, secret ids and key shares
    #[arg(short, long)]
    verbose: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// Runs `holm status`. Fails if no member responds.
pub(super) async fn run(client_args: &ClientArgs, args: &StatusArgs) -> Result<(), Failure> {
    if args.ready {
        return check_ready(client_args).await;
    }

    let needs_verdict = args.healthy || matches!(args.output, Output::Table);
    let pace = if needs_verdict { Pace::Thorough } else { Pace::Quick };
    let mut surveyor = Surveyor::new(client_args, pace)?;
    if args.cluster {
        surveyor.ask_cluster().await?;
    } else {
        surveyor.ask_endpoints().await;
    }
    surveyor.complete().await;

    if pace == Pace::Thorough {
        surveyor.settle().await;
    }

    // The released output is an array, so each element carries the diagnosis.
    let Surveyor { survey, mut responses, .. } = surveyor;
    let diagnosis = survey.diagnose(SystemTime::now());
    for response in &mut responses {
        response["verdict"] = json!(diagnosis.verdict);
        response["problems"] = json!(diagnosis.problems);
    }

    let detail = if args.verbose { Detail::Verbose } else { Detail::Summary };
    super::print_output(args.output, &Value::Array(responses), || {
        text::format_report(&survey, &diagnosis, detail)
    })?;

    if survey.reports().next().is_none() {
        let mut errors = survey.endpoints.iter().filter_map(|(_, report)| report.as_ref().err());
        if errors.any(|error| error.access_hint.is_some()) {
            return Err("access was refused; follow the hint above".into());
        }
        return Err("no member responded; specify other members with --endpoint".into());
    }
    if args.healthy && diagnosis.verdict != Verdict::Healthy {
        return Err(format!("the cluster is {}; fix the problems above", diagnosis.verdict).into());
    }
    Ok(())
}

/// Probes each endpoint once.
async fn check_ready(client_args: &ClientArgs) -> Result<(), Failure> {
    let client = client_args.client()?;
    let request = ClientRequest { method: Method::OPTIONS, ..ClientRequest::get("/") };
    for endpoint in client_args.endpoints() {
        let response = client.send(endpoint, &request, client_args.timeout).await;
        let response = response.map_err(|error| format!("{endpoint}: {}", error.problem))?;
        check_status(response).map_err(|error| format!("{endpoint}: {error}"))?;
    }
    Ok(())
}
