//! `holm kv watch`: long-polls for changes and prints them.

use super::listing::{Changes, KeyMirror, format_changes};
use super::with_courier;
use crate::client::ClientRequest;
use crate::commands::client::{NOT_HOLM_ERROR, check_status};
use crate::commands::{ClientArgs, Failure, Output, StdoutWriter, print};
use std::time::Duration;
use tokio::time::sleep;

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

/// Long-polls for changes and prints them. Fails once no endpoint has responded for `--timeout`.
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
        response = client_args.long_poll(&next_request(&mirror)).await?;
    }
}
