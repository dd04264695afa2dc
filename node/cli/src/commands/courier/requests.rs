//! `holm courier requests` and `holm courier answer`: the writes that were queued for a remote
//! cluster, and their responses.

use super::{courier_path, pluralize};
use crate::client::ClientRequest;
use crate::commands::client::{NOT_HOLM_ERROR, check_status, fetch_json};
use crate::commands::{ClientArgs, Failure, Output, print, print_error, table_cell};
use axum::http::StatusCode;
use holm_server::http::store::couriers::requests::{RequestEntry, RequestOutcome, RequestPage};
use holm_server::terminal::{align_columns, escape};

/// The maximum number of keys that the description of one request names.
const KEYS_SHOWN_MAX: usize = 3;
/// The maximum number of refused requests that an import lists for one courier.
const REFUSALS_SHOWN_MAX: usize = 10;

#[derive(clap::Args)]
pub(in crate::commands) struct RequestsArgs {
    /// Courier name
    name: String,
    /// List only requests with a higher number
    #[arg(long, value_name = "NUMBER", default_value = "0")]
    after: u64,
    /// List only requests that the remote cluster has refused
    #[arg(long)]
    refused: bool,
    /// Output format; json prints one object per line
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// Runs `holm courier requests`.
pub(super) async fn list(client_args: &ClientArgs, args: &RequestsArgs) -> Result<(), Failure> {
    let mut rows = vec![["request", "change", "outcome"].map(String::from).to_vec()];
    for_each_request(client_args, &args.name, args.after, |entry| {
        match args.output {
            _ if args.refused && entry.outcome != RequestOutcome::Refused => {}
            Output::Json => print((serde_json::to_string(entry)? + "\n").as_bytes())?,
            Output::Table => {
                let change = format_change(entry).unwrap_or_else(|| "-".to_owned());
                rows.push(vec![entry.request.to_string(), change, format_outcome(entry)]);
            }
        }
        Ok(())
    })
    .await?;

    match args.output {
        Output::Json => Ok(()),
        Output::Table if rows.len() == 1 => print(b"no requests\n"),
        Output::Table => print((align_columns(&rows).join("\n") + "\n").as_bytes()),
    }
}

/// Runs `holm courier answer`: prints the status and body of the response to the request `number`.
/// Fails if the request is pending or was refused.
pub(super) async fn answer(
    client_args: &ClientArgs,
    name: &str,
    number: u64,
) -> Result<(), Failure> {
    let request = ClientRequest::get(format!("{}/requests/{number}", courier_path(name)));
    let response = client_args.send(&request).await?;

    // A request whose response was lost, or has expired, may have been applied.
    let is_forgotten = response.status == StatusCode::GONE && response.problem().is_some();
    let failure: fn(String) -> Failure =
        if is_forgotten { Failure::unknown } else { Failure::from };
    let entry: RequestEntry =
        check_status(response).map_err(failure)?.json().ok_or(NOT_HOLM_ERROR)?;

    let subject = format_subject(&entry);
    let Some(status) = entry.status else {
        let hint = format!("export a bundle to {name}, then import a bundle from there");
        return Err(Failure::unknown(format!("{subject} waits for a courier; {hint}")));
    };

    print(format!("{status} {}\n", entry.body).as_bytes())?;
    if status != StatusCode::OK.as_u16() {
        return Err(Failure::no(format!("{name} refused {subject}: {}", format_refusal(&entry))));
    }

    // Scripts parse standard output, so the request is named on standard error.
    print_error(&format!("{name} applied {subject}"));
    Ok(())
}

/// Prints the refused requests among those with a number above `after`.
pub(super) async fn report_refusals(
    client_args: &ClientArgs,
    name: &str,
    after: u64,
) -> Result<(), Failure> {
    let mut refused = 0_usize;
    for_each_request(client_args, name, after, |entry| {
        if entry.outcome != RequestOutcome::Refused {
            return Ok(());
        }
        refused += 1;
        if refused > REFUSALS_SHOWN_MAX {
            return Ok(());
        }

        let subject = format_subject(entry);
        let reason = format_refusal(entry);
        print(format!("{name} refused {subject}: {reason}\n").as_bytes())
    })
    .await?;

    if refused > REFUSALS_SHOWN_MAX {
        let more = pluralize((refused - REFUSALS_SHOWN_MAX) as u64, "more request");
        // A courier's name needs no quotes in a shell.
        let command = format!("holm courier requests {name} --refused --after {after}");
        print(format!("{name} refused {more}; see `{command}`\n").as_bytes())?;
    }
    Ok(())
}

/// Fetches the requests with a number above `after`, page by page.
async fn for_each_request(
    client_args: &ClientArgs,
    name: &str,
    mut after: u64,
    mut visit: impl FnMut(&RequestEntry) -> Result<(), Failure>,
) -> Result<(), Failure> {
    loop {
        let request = ClientRequest::get(format!("{}/requests?after={after}", courier_path(name)));
        let page: RequestPage = fetch_json(client_args, &request).await?;
        for entry in &page.requests {
            visit(entry)?;
        }

        match page.requests.last() {
            Some(last) if page.more => after = last.request,
            _ => return Ok(()),
        }
    }
}

/// Names a request, such as `request 7 (put orders/7)`.
fn format_subject(entry: &RequestEntry) -> String {
    let change = format_change(entry).map(|change| format!(" ({change})"));
    format!("request {}{}", entry.request, change.unwrap_or_default())
}

/// Describes a request's changes, such as `put a, delete b`, if the member still knows them.
fn format_change(entry: &RequestEntry) -> Option<String> {
    let keys = entry.keys.as_ref()?;
    let puts = keys.put.iter().map(|key| format!("put {}", table_cell(key)));
    let deletes = keys.delete.iter().map(|key| format!("delete {}", table_cell(key)));
    let shown = puts.chain(deletes).take(KEYS_SHOWN_MAX).collect::<Vec<_>>().join(", ");

    Some(match keys.put.len() + keys.delete.len() {
        0 => "no change".to_owned(),
        1..=KEYS_SHOWN_MAX => shown,
        count => format!("{shown} and {} more", count - KEYS_SHOWN_MAX),
    })
}

fn format_outcome(entry: &RequestEntry) -> String {
    match entry.outcome {
        RequestOutcome::Pending => "pending".to_owned(),
        RequestOutcome::Applied => format!("applied at revision {}", entry.body["revision"]),
        RequestOutcome::Refused => format!("refused: {}", format_refusal(entry)),
        RequestOutcome::Unknown => "unknown: the response was lost".to_owned(),
    }
}

/// Formats the status and the reason of a refusal.
fn format_refusal(entry: &RequestEntry) -> String {
    let field = |name| escape(entry.body[name].as_str().unwrap_or_default());
    format!("{} {}: {}", entry.status.unwrap_or_default(), field("error"), field("detail"))
}
