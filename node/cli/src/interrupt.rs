//! The response of every command to a stop signal: SIGINT, SIGTERM or SIGHUP.
//!
//! The process dies of the signal, because a shell aborts its script only in that case. That
//! happens at once, unless the command has called [`defer`] in order to clean up first.

use crate::commands::Failure;
use signal_hook::consts::signal;
use signal_hook::{flag, low_level};
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// Shells report a death by signal N as this exit code plus N.
pub(crate) const EXIT_SIGNAL_BASE: i32 = 128;
/// The interval between checks for a deferred signal.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const NO_SIGNAL: usize = 0;

/// Whether a stop signal ends the process at once.
static IS_IMMEDIATE: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));
/// The number of the latest stop signal.
static RECEIVED: LazyLock<Arc<AtomicUsize>> = LazyLock::new(|| Arc::new(NO_SIGNAL.into()));

/// Installs the handlers, which need neither a thread nor a file descriptor.
pub(crate) fn install() -> io::Result<()> {
    // If SIGCHLD stayed ignored, the kernel would discard the exit status of every child.
    #[cfg(unix)]
    flag::register(signal::SIGCHLD, Arc::default())?;

    for signal in stop_signals() {
        let is_immediate = Arc::clone(&IS_IMMEDIATE);
        // Windows has no death by signal, and `signal_hook` knows no default action for SIGBREAK.
        if cfg!(windows) || is_process_1() {
            flag::register_conditional_shutdown(signal, EXIT_SIGNAL_BASE + signal, is_immediate)?;
        } else {
            flag::register_conditional_default(signal, is_immediate)?;
        }

        let number = usize::try_from(signal).map_err(io::Error::other)?;
        flag::register_usize(signal, Arc::clone(&RECEIVED), number)?;
    }
    Ok(())
}

/// Postpones the effect of stop signals until the command has returned. The caller must finish
/// soon, or watch for them.
pub(crate) fn defer() {
    IS_IMMEDIATE.store(false, SeqCst);
}

/// Returns the latest deferred signal.
pub(crate) fn received() -> Option<i32> {
    match RECEIVED.load(SeqCst) {
        NO_SIGNAL => None,
        number => number.try_into().ok(),
    }
}

/// Waits for a deferred signal.
pub(crate) async fn wait() {
    while received().is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Forgets the deferred signal, because another process has handled it.
#[cfg(unix)]
pub(crate) fn dismiss() {
    RECEIVED.store(NO_SIGNAL, SeqCst);
}

/// Runs `work` until it completes or a stop signal arrives. On a signal, `work` is dropped and must
/// clean up in its destructors.
pub(crate) async fn until_interrupted<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    defer();
    tokio::select! {
        result = work => result,
        () = wait() => Err("interrupted; everything is cleaned up".into()),
    }
}

/// Ends the process with the deferred signal, if there is one.
pub(crate) fn deliver() {
    IS_IMMEDIATE.store(true, SeqCst);
    if let Some(signal) = received() {
        // The handler does not return. If the signal can't be raised, the command's code remains.
        let _ = low_level::raise(signal);
    }
}

/// The kernel applies no default action to the first process of a container, so that process can't
/// die of a signal.
fn is_process_1() -> bool {
    std::process::id() == 1
}

#[cfg(windows)]
fn stop_signals() -> Vec<i32> {
    vec![signal::SIGINT, signal::SIGTERM, signal::SIGBREAK]
}

#[cfg(unix)]
fn stop_signals() -> Vec<i32> {
    let mut signals = vec![signal::SIGINT, signal::SIGTERM, signal::SIGHUP];
    // Some images name SIGQUIT as their stop signal.
    if is_process_1() {
        signals.push(signal::SIGQUIT);
    }
    without_ignored(signals)
}

/// Removes the signals that this process ignores, as under `nohup`. A handler would end that
/// protection, also for child processes.
#[cfg(unix)]
pub(crate) fn without_ignored(mut signals: Vec<i32>) -> Vec<i32> {
    let Some(process) = crate::processes::Process::current() else {
        return trappable_by_shell(&signals).unwrap_or(signals);
    };
    signals.retain(|signal| !process.ignores(*signal));
    signals
}

/// Finds the signals that are not ignored, without `/proc` and without the unsafe `sigaction`.
/// POSIX forbids a shell to trap a signal that was ignored at its start.
#[cfg(unix)]
fn trappable_by_shell(signals: &[i32]) -> Option<Vec<i32>> {
    const SCRIPT: &str = r#"for n do trap "echo $n" $n; kill -$n $$; done; exit 0"#;

    let mut shell = std::process::Command::new("/bin/sh");
    shell.args(["-c", SCRIPT, "sh"]).args(signals.iter().map(i32::to_string));
    let output = shell.output().ok().filter(|output| output.status.success())?;
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.parse().ok()).collect()
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn shell_reports_signals_that_are_not_ignored() {
        let signals = vec![signal::SIGUSR1, signal::SIGTERM];
        assert_eq!(trappable_by_shell(&signals), Some(signals));
    }
}
