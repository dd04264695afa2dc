//! `holm kv watch`: long-polls for changes and prints them.

use super::listing::{Changes, KeyMirror, format_changes, page_path};
use super::scan::consume_in_background;
use super::with_courier;
use crate::client::{ClientRequest, ClientResponse};
use crate::commands::client::{NOT_HOLM_ERROR, check_status};
use crate::commands::{ClientArgs, Failure, Output, StdoutWriter, print_error, print_text};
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
    let request_after =
        |since: Option<&str>| with_courier(courier, ClientRequest::get(page_path(prefix, since)));
    let print_changes = move |mirror: &mut KeyMirror, page| {
        print_text(&format_changes(mirror.apply(page).iter(), output))
    };

    // A member never holds the first request, which has no cursor.
    let mut response = client_args.send(&request_after(None)).await?;
    let mut mirror = KeyMirror::default();
    loop {
        let page: Changes = check_status(response)?.json().ok_or(NOT_HOLM_ERROR)?;
        let request = request_after(Some(&page.since));

        // A failure to print ends the command at once, and a failed poll only after the output.
        let printing = consume_in_background(mirror, page, print_changes);
        let polling = async { Ok(poll_through_outage(client_args, &request).await) };
        let polled;
        (mirror, polled) = tokio::try_join!(printing, polling)?;
        response = polled?;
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
