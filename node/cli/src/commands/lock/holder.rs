//! Renews the claim of `holm lock`, and ends the command before the claim can expire.
//!
//! All deadlines count from the time at which the last successful request was first sent, which
//! precedes the log entry from which the cluster counts the TTL. A request with an unknown outcome
//! extends no deadline.

use super::LockArgs;
use super::job::Job;
use super::waiter::{acquire, not_started};
use crate::client::{ClientRequest, percent_encode};
use crate::commands::client::{NOT_HOLM_ERROR, check_status};
use crate::commands::{Failure, print_error};
use crate::interrupt::{self, EXIT_SIGNAL_BASE};
use axum::http::{Method, StatusCode};
use holm_runtime::config::environment::{Clock, Environment};
use serde_json::Value;
use std::cell::Cell;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::sleep;

const EXIT_LOST: u8 = 123;

/// The percentages of the TTL after which the claim is renewed, and the command gets SIGTERM and
/// SIGKILL. With the tolerated clock drift, the claim can expire after 9/11 of the TTL.
const RENEW_PERCENT: u32 = 25;
const TERMINATE_PERCENT: u32 = 60;
const KILL_PERCENT: u32 = 75;
/// The interval between a waiter's reads, and between failed renewals.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The default time between SIGTERM and SIGKILL for processes that outlive the command.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// The default time for which a shutdown may continue after the command's exit. It needs a limit,
/// because a process that has survived the signal looks like one that is still shutting down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `holm lock`, and returns the command's exit code.
pub(in crate::commands) async fn run(args: &LockArgs) -> Result<u8, Failure> {
    let lock = acquire(args).await?;

    let start_by = lock.deadline(TERMINATE_PERCENT);
    let mut job = match Job::spawn(args, lock.token, start_by, lock.deadline(KILL_PERCENT)).await {
        Ok(job) => job,
        Err(error) => {
            lock.release().await;
            return Err(not_started(format!("can't start the command: {error}").into()));
        }
    };

    // `None` means that the lock was lost: `keep_alive` returns only in that case.
    let status = tokio::select! {
        biased;
        status = lock.supervise(&mut job) => status,
        () = lock.keep_alive() => None,
    };

    // This process dies of a forwarded signal only if the command did.
    if status.is_some_and(|status| status.signal() != interrupt::received()) {
        interrupt::dismiss();
    }

    // The lock is released only if no process of the command is left.
    if !job.kill().await {
        print_error("warning: a process of the command survived SIGKILL; end it yourself");
    } else if status.is_some() && lock.release().await == Release::Lost {
        let cause = "it was released with its token, or the cluster was restored";
        let message = format!("lost the lock `{}` before the command ended: {cause}", args.name);
        return Err(Failure { code: EXIT_LOST, message });
    }

    status.map(exit_code).ok_or_else(|| {
        let default = "no renewal succeeded in time; check the cluster, or use a longer --ttl";
        let cause = lock.error.take().unwrap_or_else(|| default.into());
        let message = format!("lost the lock `{}` and terminated the command: {cause}", args.name);
        Failure { code: EXIT_LOST, message }
    })
}

/// Returns whether a shutdown has run out of time, `elapsed` after the command's exit.
fn is_overdue(elapsed: Duration, grace: Option<Duration>) -> bool {
    elapsed >= grace.unwrap_or(SHUTDOWN_TIMEOUT)
}

/// Returns the exit code that a shell would report.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.signal().map(|signal| EXIT_SIGNAL_BASE + signal).or(status.code());
    code.and_then(|code| code.try_into().ok()).unwrap_or(u8::MAX)
}

/// Reads a monotonic clock that all processes share, and that runs while the machine is suspended.
pub(super) fn now() -> Duration {
    static CLOCK: LazyLock<Arc<dyn Clock>> = LazyLock::new(|| Environment::in_memory().clock);
    Duration::from_millis(CLOCK.now())
}

/// An acquired claim.
pub(super) struct Lock<'a> {
    args: &'a LockArgs,
    token: u64,
    /// The time at which the last successful request was first sent.
    renewed_at: Cell<Duration>,
    /// The error response to the last renewal.
    error: Cell<Option<String>>,
}

/// What a release has found out about the lock.
#[derive(Debug, PartialEq, Eq)]
enum Release {
    /// The lock had ended before its expiry, so another holder may have overlapped with this one.
    Lost,
    NotKnownToBeLost,
}

impl<'a> Lock<'a> {
    /// Takes over the claim with the fencing token `token`. Its TTL counts from `requested_at`, so
    /// it never ends later than in the cluster.
    pub(super) async fn confirm(
        args: &'a LockArgs,
        token: u64,
        requested_at: Duration,
    ) -> Result<Self, Failure> {
        let lock = Self { args, token, renewed_at: requested_at.into(), error: Cell::default() };

        // A slow response has used up a part of the TTL, or all of it.
        if lock.is_due(RENEW_PERCENT) && !lock.renew(args.client_args.timeout).await? {
            return Err("the lock expired before the response arrived; use a longer --ttl".into());
        }
        Ok(lock)
    }

    /// Waits until the job has exited or must be killed. Returns the command's status, or `None` if
    /// the lock was lost.
    async fn supervise(&self, job: &mut Job) -> Option<ExitStatus> {
        let mut exited_at = None;
        let mut kill_at = None;
        let mut is_terminated = false;
        let mut is_lost = false;
        loop {
            job.tick().await;

            // Pass any renewal on to the watchdog, the process that kills the job at its deadline.
            // It may have acted on the previous deadline while this process was stopped.
            if !job.extend(self.deadline(KILL_PERCENT)) {
                return None;
            }
            if job.has_lost_watchdog() {
                self.error.set(Some("the watchdog process has ended".into()));
                return None;
            }
            if job.is_gone || kill_at.is_some_and(|time| now() >= time) {
                return job.status.filter(|_| !is_lost);
            }

            let has_exited = job.status.is_some();
            if !has_exited && self.is_due(TERMINATE_PERCENT) {
                is_lost = true;
                kill_at.get_or_insert(self.deadline(KILL_PERCENT));
            }

            let mut has_leftovers = false;
            if has_exited {
                let exited_at = *exited_at.get_or_insert_with(now);
                if let Some(grace) = self.args.grace {
                    kill_at.get_or_insert(exited_at + grace);
                }

                let elapsed = now().saturating_sub(exited_at);
                has_leftovers = !job.is_shutting_down() || is_overdue(elapsed, self.args.grace);
            }

            // SIGTERM is sent once: when the lock is lost, or to what the command has left running.
            // A second signal would abort a shutdown that is under way.
            if !is_terminated && (is_lost || has_leftovers) {
                job.terminate();
                is_terminated = true;
                kill_at.get_or_insert(now() + GRACE_PERIOD);
            }
        }
    }

    /// Renews the lock's lease until a member reports that the lease has ended.
    async fn keep_alive(&self) {
        // A renewal may take the time from when it is due until the command would get SIGTERM.
        let timeout = self.args.ttl * (TERMINATE_PERCENT - RENEW_PERCENT) / 100;
        loop {
            // The sleeps are short, because timers stop while the machine is suspended.
            while !self.is_due(RENEW_PERCENT) {
                sleep(self.deadline(RENEW_PERCENT).saturating_sub(now()).min(POLL_INTERVAL)).await;
            }

            match self.renew(timeout).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Renews the lock's lease, and returns whether it is still valid. An error response is kept,
    /// to explain a later loss of the lock.
    async fn renew(&self, timeout: Duration) -> Result<bool, Failure> {
        let path = format!("{}&time_ms={}", self.path(), self.args.ttl.as_millis());
        let request = ClientRequest::idempotent(Method::PUT, path, "");
        let sent_at = now();
        let response = self.args.client_args.send_within(&request, timeout).await?;

        let has_ended = response.status == StatusCode::PRECONDITION_FAILED;
        let response = check_status(response);
        self.error.set(response.as_ref().err().cloned());
        if has_ended {
            return Ok(false);
        }

        // A proxy's own page with status 200 renews nothing.
        let body = response?.json::<Value>();
        body.filter(|body| body["token"] == self.token).ok_or(NOT_HOLM_ERROR)?;
        self.renewed_at.set(sent_at);
        Ok(true)
    }

    async fn release(&self) -> Release {
        let client_args = &self.args.client_args;

        // If an attempt has an unknown outcome, `send` fails instead of returning a retry's 412.
        let request = ClientRequest { method: Method::DELETE, ..ClientRequest::get(self.path()) };
        let status = client_args.send(&request).await.ok().map(|response| response.status);

        // After a slow release, the lock may simply have expired since the command's end.
        let has_ended = status == Some(StatusCode::PRECONDITION_FAILED);
        if status == Some(StatusCode::OK) || has_ended && self.is_due(KILL_PERCENT) {
            return Release::NotKnownToBeLost;
        }

        // A program that embeds Holm 0.1.6 also sends 412 for a claim of another member.
        if has_ended && matches!(self.renew(client_args.timeout).await, Ok(false)) {
            return Release::Lost;
        }

        print_error("warning: the lock may not have been released; it expires after its TTL");
        Release::NotKnownToBeLost
    }

    fn path(&self) -> String {
        format!("/v1/claims/{}?token={}", percent_encode(&self.args.name), self.token)
    }

    /// Returns the time at which `percent` of the TTL has passed since the last renewal.
    fn deadline(&self, percent: u32) -> Duration {
        self.renewed_at.get() + self.args.ttl * percent / 100
    }

    fn is_due(&self, percent: u32) -> bool {
        now() >= self.deadline(percent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::mock::MockServer;
    use crate::client::mock::Reaction::{Disconnect, Json, Member, Proxy, RetryAfter};
    use crate::commands::{Cli, Command};
    use clap::Parser;

    #[test]
    fn shutdown_has_a_time_limit_that_grace_replaces() {
        assert!(!is_overdue(GRACE_PERIOD, None));
        assert!(is_overdue(SHUTDOWN_TIMEOUT, None));
        assert!(!is_overdue(SHUTDOWN_TIMEOUT, Some(SHUTDOWN_TIMEOUT * 2)));
    }

    #[tokio::test]
    async fn release_reports_only_a_confirmed_loss() {
        for (script, expected) in [
            ([Member(412), Member(412)], Release::Lost),
            ([Member(412), Json(r#"{"token":7}"#)], Release::NotKnownToBeLost),
            ([Member(403), Member(412)], Release::NotKnownToBeLost),
            ([Disconnect, Member(412)], Release::NotKnownToBeLost),
        ] {
            let mock = MockServer::start(&script).await;
            let line = format!("holm lock a --ttl 1h --endpoint {} -- true", mock.endpoint);
            let Command::Lock(args) = Cli::parse_from(line.split(' ')).command else { panic!() };
            let Ok(lock) = Lock::confirm(&args, 7, now()).await else { panic!() };
            assert_eq!(lock.release().await, expected, "{script:?}");
        }
    }

    #[tokio::test]
    async fn deadline_counts_from_sending_of_confirmed_renewal() {
        // Only the first renewal succeeds, a second after it was first sent.
        let script = [RetryAfter("1"), Json(r#"{"token":7}"#), Proxy(200), Member(412)];
        let mock = MockServer::start(&script).await;
        let line = format!("holm lock a --ttl 1h --endpoint {} -- true", mock.endpoint);
        let Command::Lock(args) = Cli::parse_from(line.split(' ')).command else { panic!() };
        let lock =
            Lock { args: &args, token: 7, renewed_at: Cell::default(), error: Cell::default() };
        let start = now();
        for expected in [Some(true), None, Some(false)] {
            assert_eq!(lock.renew(args.ttl).await.ok(), expected);
            assert!((start..=now() - Duration::from_secs(1)).contains(&lock.renewed_at.get()));
        }
    }
}
