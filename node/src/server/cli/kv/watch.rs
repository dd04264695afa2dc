//! `holm kv watch`: long-polls for changes and prints them.

use super::listing::{Changes, KeyMirror, format_changes};
use super::with_courier;
use crate::server::cli::client::{NOT_HOLM_ERROR, check_status};
use crate::server::cli::{ClientArgs, Failure, Output, StdoutWriter};
use crate::server::client::{ClientError, ClientRequest, ClientResponse};
use std::io::Write;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The delay before trying the next endpoint after a failure.
const FAILOVER_DELAY: Duration = Duration::from_millis(100);
/// The interval between checks that standard output is still open.
const STDOUT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs `holm kv watch`: prints key changes from any available member, until standard output is
/// closed.
pub(super) async fn watch(
    client_args: &ClientArgs,
    courier: Option<&str>,
    prefix: &str,
    output: Output,
) -> Result<(), Failure> {
    tokio::select! {
        result = follow(client_args, courier, prefix, output) => result,
        () = stdout_closed() => Ok(()),
    }
}

/// Completes when the reader of standard output has closed the pipe.
async fn stdout_closed() {
    while StdoutWriter::has_reader() {
        sleep(STDOUT_POLL_INTERVAL).await;
    }
}

/// Long-polls for changes and prints them, moving to the next endpoint after a failure. Fails once
/// every endpoint has failed and the failures have lasted for `--timeout`.
async fn follow(
    client_args: &ClientArgs,
    courier: Option<&str>,
    prefix: &str,
    output: Output,
) -> Result<(), Failure> {
    let (client, mut mirror) = (client_args.client()?, KeyMirror::default());
    // The start time and the length of the current run of consecutive failures.
    let mut failures: Option<(Instant, usize)> = None;
    for endpoint in client_args.endpoint.iter().cycle() {
        loop {
            let sent_at = Instant::now();
            let request = with_courier(courier, ClientRequest::get(mirror.next_path(prefix)));
            let response = client.send(endpoint, &request, client_args.timeout).await;
            // Any response other than 503 or 504 ends the run of failures. `check_status` makes the
            // remaining error statuses fatal.
            if response.as_ref().is_ok_and(|response| !response.is_retryable()) {
                failures = None;
                let changes: Changes = check_status(response?)?.json().ok_or(NOT_HOLM_ERROR)?;
                // Applying a page also advances the cursor that `next_path` uses.
                let changed = mirror.apply(changes);
                let mut out = StdoutWriter::new();
                out.write_all(format_changes(changed.iter(), output)?.as_bytes())?;
                out.flush()?;
                continue;
            }
            let (first_failure_at, count) = failures.unwrap_or((sent_at, 0));
            failures = Some((first_failure_at, count + 1));
            if count + 1 >= client_args.endpoint.len()
                && first_failure_at.elapsed() >= client_args.timeout
            {
                return Err(to_failure(response));
            }
            break;
        }
        sleep(FAILOVER_DELAY).await;
    }
    Ok(())
}

/// Converts the result of the last failed request into the command's failure.
fn to_failure(response: Result<ClientResponse, ClientError>) -> Failure {
    match response.map(check_status) {
        Ok(Err(problem)) => problem.into(),
        // A successful status can't occur here, because the request failed with 503 or 504.
        Ok(Ok(_)) => NOT_HOLM_ERROR.into(),
        Err(error) => {
            format!("{error}; is a member running there? Specify other members with --endpoint")
                .into()
        }
    }
}
