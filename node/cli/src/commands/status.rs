//! `holm status`: prints a verdict on the cluster, its members and its current problems. With
//! `--output json`, prints the unprocessed status of each endpoint or, with `--cluster`, of each
//! member.

mod details;
mod diagnosis;
mod survey;
#[cfg(test)]
mod tests;
mod text;

use super::client::check_status;
use super::{ClientArgs, Failure, Output};
use crate::client::ClientRequest;
use axum::http::Method;
use clap::Args;
pub(super) use diagnosis::loss_warnings;
use holm_runtime::cluster::status::Status;
use serde_json::{Value, json};
use survey::{Reporter, Survey};
use text::Detail;
pub(super) use text::describe_witness;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm status
  holm status --endpoint 10.0.0.1,10.0.0.2,10.0.0.3
  holm status --verbose --endpoint 10.0.0.1
  holm status -o json --cluster --endpoint https://north --ca ca.pem --token-file reader.token

The verdict is healthy, degraded (writes work, but there are problems) or unavailable. The exit code
is 0 if any member responds, whatever the verdict. For a health check, use --ready.";

#[derive(Args)]
pub(super) struct StatusArgs {
    /// Use only the first endpoint that responds, and list all members in JSON output
    #[arg(long)]
    cluster: bool,
    /// Print nothing, and fail unless every endpoint is ready to serve; needs no token
    #[arg(long, conflicts_with_all = ["cluster", "verbose", "output"])]
    ready: bool,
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

    let mut survey = if args.cluster {
        Survey::of_cluster(client_args).await?
    } else {
        Survey::of_endpoints(client_args).await?
    };

    // JSON shows the first responses as they are. Only the text has a verdict, which needs further
    // requests, and a short wait for transient problems to pass.
    let json = to_json(&survey);
    if matches!(args.output, Output::Table) {
        survey.complete(client_args, diagnosis::is_unsettled).await;
    }

    let detail = if args.verbose { Detail::Verbose } else { Detail::Summary };
    super::print_output(args.output, &json, || text::format_report(&survey, detail))?;

    if survey.views().any(|(_, status)| status.is_ok()) {
        return Ok(());
    }
    Err("no member responded; specify other members with --endpoint".into())
}

/// Probes each endpoint once. Unlike `/health/probe`, `OPTIONS /` also exists in version 0.1.2.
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

/// Converts the status reports into a JSON array, with a `status` or an `error` for each source.
fn to_json(survey: &Survey) -> Value {
    survey.views().map(|(reporter, status)| report_to_json(survey, reporter, status)).collect()
}

/// Converts one status report into JSON. Adds the fields of the member's response that `Status`
/// lacks, which `survey` stores separately.
fn report_to_json(survey: &Survey, reporter: &Reporter, status: &Result<Status, String>) -> Value {
    let mut view = match reporter {
        Reporter::Endpoint(endpoint) => json!({ "endpoint": endpoint.to_string() }),
        Reporter::Member(id) => json!({ "member": id }),
    };

    match status {
        Ok(status) => {
            view["status"] = json!(status);
            let clusters = survey.clusters_in(status);
            if !clusters.is_empty() {
                view["status"]["clusters"] = json!(clusters);
            }
            view["status"]["error_causes"] = json!(survey.causes_in(status));
            let other = survey.other_fields.get(&status.node).and_then(Value::as_object);
            for (name, value) in other.into_iter().flatten() {
                view["status"][name] = value.clone();
            }
            if let Some(access) = survey.access.get(&status.node) {
                view["status"]["access"] = json!(access);
            }
            if let Some(writes) = survey.writes.get(&status.node) {
                view["status"]["writes"] = json!(writes);
            }
            if let Some(timeouts) = survey.timeouts_of(status.node) {
                view["status"]["timeouts"] = json!(timeouts);
            }
            if let Some(certificates) = survey.certificates.get(&status.node) {
                view["status"]["certificates"] = json!(certificates);
            }
            if let Some(witness) = survey.witness_seen_by(status.node) {
                view["status"]["witness"] = json!(witness);
            }
        }
        Err(error) => view["error"] = json!(error),
    }

    if let Reporter::Member(id) = reporter
        && let Some(versions) = &survey.versions
    {
        view["version"] = json!(versions.members.iter().find(|member| member.node == *id));
        view["version"]["state_version"] = json!(versions.state_version);
    }
    view
}
