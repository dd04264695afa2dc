//! Acquires and renews the claim of `holm lock`, and ends the command before the claim can expire.
//!
//! All deadlines count from the time at which the last successful request was first sent, which
//! precedes the log entry from which the cluster counts the TTL. A request with an unknown outcome
//! extends no deadline.

use super::job::Job;
use super::{EXIT_NOT_STARTED, LockArgs};
use crate::client::{ClientRequest, percent_encode};
use crate::commands::client::{NOT_HOLM_ERROR, check_status};
use crate::commands::{Failure, print_error};
use axum::http::{Method, StatusCode};
use holm_runtime::config::environment::{Clock, Environment};
use rustix::process::Signal;
use serde_json::Value;
use std::cell::Cell;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::sleep;

const EXIT_LOST: u8 = 123;
const EXIT_BUSY: u8 = 124;

/// The percentages of the TTL after which the claim is renewed, and the command gets SIGTERM and
/// SIGKILL. With the tolerated clock drift, the claim can expire after 9/11 of the TTL.
const RENEW_PERCENT: u32 = 20;
const TERMINATE_PERCENT: u32 = 60;
const KILL_PERCENT: u32 = 75;
/// The interval between a waiter's reads, and between failed renewals.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of reads after which a waiter tries to acquire the claim anyway, because the reads
/// may be stale.
const POLLS_MAX: u32 = 25;
/// The time that processes get to exit after the command has exited, and again after SIGKILL.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Runs `holm lock`, and returns the command's exit code.
pub(in crate::commands) async fn run(args: &LockArgs) -> Result<u8, Failure> {
    // Resolved before the wait, during which an upgrade may replace the file.
    let program = std::env::current_exe()
        .unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into());

    let not_started = |failure| Failure { code: EXIT_NOT_STARTED, ..failure };
    let lock = Lock::acquire(args).await.map_err(not_started)?.ok_or_else(|| Failure {
        code: EXIT_BUSY,
        message: format!("the lock `{}` is held; try again, or use a longer --wait", args.name),
    })?;

    let mut job = match lock.start(&program).await {
        Ok(job) => job,
        Err(failure) => {
            lock.release().await;
            return Err(not_started(failure));
        }
    };

    // `None` means that the lock was lost: `keep_alive` returns only in that case.
    let code = tokio::select! {
        biased;
        code = lock.supervise(&mut job) => code,
        () = lock.keep_alive() => None,
    };

    // The lock is released only if no process of the command is left.
    if !job.kill().await {
        print_error("warning: a process of the command survived SIGKILL; end it yourself");
    } else if code.is_some() {
        lock.release().await;
    }

    code.ok_or_else(|| {
        let default = "no renewal succeeded in time; check the cluster, or use a longer --ttl";
        let cause = lock.error.take().unwrap_or_else(|| default.into());
        let message = format!("lost the lock `{}` and terminated the command: {cause}", args.name);
        Failure { code: EXIT_LOST, message }
    })
}

/// Reads a monotonic clock that all processes share, and that runs while the machine is suspended.
pub(super) fn now() -> Duration {
    static CLOCK: LazyLock<Arc<dyn Clock>> = LazyLock::new(|| Environment::in_memory().clock);
    Duration::from_millis(CLOCK.now())
}

/// An acquired claim.
struct Lock<'a> {
    args: &'a LockArgs,
    token: u64,
    /// The time at which the last successful request was first sent.
    renewed_at: Cell<Duration>,
    /// The error response to the last renewal.
    error: Cell<Option<String>>,
}

impl<'a> Lock<'a> {
    /// Acquires the lock, which is a claim: an exclusive lease on a key, with a fencing token.
    /// Waits while another client holds it, and returns `None` after `--wait`.
    async fn acquire(args: &'a LockArgs) -> Result<Option<Self>, Failure> {
        let name = percent_encode(&args.name);
        let start = now();
        let has_time = || args.wait.is_none_or(|wait| now() < start + wait);

        // The idempotency key identifies the holder, so it is random despite `--idempotency-key`.
        let path = format!("/v1/claims/{name}?time_ms={}", args.ttl.as_millis());
        let claim = ClientRequest::idempotent(Method::PUT, path, "");
        let read = ClientRequest::get(format!("/v1/rendezvous/{name}"));

        loop {
            // The TTL counts from before the request, so it never ends later than in the cluster.
            let renewed_at = Cell::new(now());
            let response = args.client_args.send_within(&claim, args.client_args.timeout).await?;
            let token = response.json::<Value>().and_then(|body| body["token"].as_u64());
            if response.status != StatusCode::CONFLICT {
                check_status(response)?;
                let token = token.ok_or(NOT_HOLM_ERROR)?;
                let lock = Self { args, token, renewed_at, error: Cell::default() };
                // A slow response has used up a part of the TTL, or all of it.
                if !lock.is_due(RENEW_PERCENT) || lock.renew(args.client_args.timeout).await? {
                    return Ok(Some(lock));
                }
            }

            if !has_time() {
                return Ok(None);
            }

            // Poll until the holder, whose token came with the conflict, has changed. Unlike an
            // attempt to acquire the claim, a read appends nothing to the log.
            for _ in (0..POLLS_MAX).take_while(|_| has_time()) {
                sleep(POLL_INTERVAL).await;
                let body: Value = args.client_args.send(&read).await?.json().unwrap_or_default();
                if body["holder"]["token"].as_u64() != token {
                    break;
                }
            }
        }
    }

    /// Starts the command, unless so much of the TTL has passed that it would be terminated.
    /// `program` is the `holm` executable, which runs the helper processes.
    async fn start(&self, program: &Path) -> Result<Job, Failure> {
        let job = Job::spawn(program, self.args, self.token, self.deadline(KILL_PERCENT));
        let job = job.map_err(|error| format!("can't start {}: {error}", program.display()))?;

        if self.is_due(TERMINATE_PERCENT) {
            job.kill().await;
            return Err("acquiring the lock took most of its TTL; use a longer --ttl".into());
        }

        // The new process has stopped itself, and executes the command only after this signal.
        job.signal(Signal::CONT);
        Ok(job)
    }

    /// Waits until the job has exited or must be killed. Returns the command's exit code, or `None`
    /// if the lock was lost.
    async fn supervise(&self, job: &mut Job) -> Option<u8> {
        let mut grace_end = None;
        let mut is_lost = false;
        loop {
            job.tick().await;

            // Pass any renewal on to the watchdog, the process that kills the job at its deadline.
            // It may have acted on the previous deadline while this process was stopped.
            if !job.extend(self.deadline(KILL_PERCENT)) {
                return None;
            }

            // SIGTERM is sent once: when the lock is lost, or to what the command has left running.
            is_lost |= job.exit_code.is_none() && self.is_due(TERMINATE_PERCENT);
            if grace_end.is_none() && (is_lost || job.exit_code.is_some()) {
                job.signal(Signal::TERM);
                grace_end =
                    Some(if is_lost { self.deadline(KILL_PERCENT) } else { now() + GRACE_PERIOD });
            }

            if grace_end.is_some_and(|end| job.is_gone || now() >= end) {
                return job.exit_code.filter(|_| !is_lost);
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

    async fn release(&self) {
        let request = ClientRequest { method: Method::DELETE, ..ClientRequest::get(self.path()) };
        let response = self.args.client_args.send(&request).await;

        // A retry gets 412 if an earlier attempt has succeeded.
        let is_released = response.is_ok_and(|response| {
            matches!(response.status, StatusCode::OK | StatusCode::PRECONDITION_FAILED)
        });
        if !is_released {
            print_error("warning: can't release the lock; it expires after its TTL");
        }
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
    use crate::client::mock::Reaction::{Json, Member, Proxy, RetryAfter};
    use crate::commands::{Cli, Command};
    use clap::Parser;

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
