//! Ends a command on a signal.

use crate::commands::Failure;
use holm_server::signals::Signals;

/// Runs `work` until it completes or a signal arrives. On a signal, `work` is dropped and must
/// clean up in its destructors.
pub(crate) async fn until_interrupted(
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let signals = Signals::listen();
    let mut signals =
        signals.map_err(|error| format!("can't install the signal handlers: {error}"))?;

    tokio::select! {
        result = work => result,
        _ = signals.next() => Err("interrupted; everything is cleaned up".into()),
    }
}
