//! `holm kv watch`: long-polls for changes and prints them.

use super::listing::{Changes, KeyMirror, format_changes};
use super::with_courier;
use crate::client::{ClientRequest, ClientResponse};
use crate::commands::client::{NOT_HOLM_ERROR, check_status};
use crate::commands::{ClientArgs, Failure, Output, StdoutWriter, print, print_error};
use holm_raft_core::Backoff;
use std::time::Duration;
use tokio::time::{Instant, sleep};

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

/// Long-polls for changes and prints them. Fails if no member responds to the first request.
async fn follow(
    client_args: &ClientArgs,
    courier: Option<&str>,
    prefix: &str,
    output: Output,
) -> Result<(), Failure> {
    let mut mirror = KeyMirror::default();
    let next_request =
        |mirror: &KeyMirror| with_courier(courier, ClientRequest::get(mirror.next_path(prefix)));

    // A member never holds the first request, which has no cursor.
    let mut response = client_args.send(&next_request(&mirror)).await?;
    loop {
        let changes: Changes = check_status(response)?.json().ok_or(NOT_HOLM_ERROR)?;
        // Applying a page also advances the cursor that `next_path` uses.
        let changed = mirror.apply(changes);
        print(format_changes(changed.iter(), output)?.as_bytes())?;
        response = poll_through_outage(client_args, &next_request(&mirror)).await?;
    }
}

/// Repeats a long poll until a member responds, unless the user has set `--timeout`.
async fn poll_through_outage(
    client_args: &ClientArgs,
    request: &ClientRequest,
) -> Result<ClientResponse, Failure> {
    match client_args.long_poll(request).await {
        Err(failure) if client_args.has_default_timeout() => {
            print_error(&format!("waiting for the cluster: {}", failure.message));
        }
        result => return result,
    }

    let mut backoff = Backoff::NEW;
    loop {
        let sent_at = Instant::now();
        if let Ok(response) = client_args.long_poll(request).await {
            return Ok(response);
        }
        sleep(client_args.pause_after_failure(sent_at.elapsed(), &mut backoff)).await;
    }
}
