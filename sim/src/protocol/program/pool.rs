//! What all members of the program share: its command, its idle processes and its first error.

use super::output::excerpt;
use super::process::Process;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

static POOL: OnceLock<Pool> = OnceLock::new();

/// Keeps the processes of stopped members, because a start costs as much as a thousand requests.
/// There are never more processes than members that have run at one time.
pub(super) struct Pool {
    command: Vec<String>,
    response_timeout: Duration,
    idle: Mutex<Vec<Process>>,
    error: OnceLock<String>,
}

impl Pool {
    /// Creates the only pool of this process.
    pub(super) fn install(
        command: &[String],
        response_timeout: Duration,
    ) -> Result<&'static Self, String> {
        let pool = Self {
            command: command.to_vec(),
            response_timeout,
            idle: Mutex::default(),
            error: OnceLock::new(),
        };
        POOL.set(pool).map_err(|_| "a process can test only one program")?;
        Ok(Self::get())
    }

    pub(super) fn get() -> &'static Self {
        POOL.get().expect("only a launched program has members")
    }

    pub(super) fn spawn(&self) -> Result<Process, String> {
        Process::spawn(&self.command, self.response_timeout).map_err(|error| {
            let command = excerpt(self.command.join(" ").as_bytes());
            format!("starting `{command}` failed: {error}; name a program after `--`")
        })
    }

    /// Returns an idle process, or else a new one.
    pub(super) fn take(&self) -> Result<Process, String> {
        let idle = self.idle().pop();
        idle.map_or_else(|| self.spawn(), Ok)
    }

    pub(super) fn put_back(&self, process: Process) {
        self.idle().push(process);
    }

    /// Ends the idle processes.
    pub(super) fn clear(&self) {
        self.idle().clear();
    }

    /// Records an error that invalidates all runs. Only the first one is kept.
    pub(super) fn set_error(&self, error: String) {
        self.error.get_or_init(|| error);
    }

    pub(super) fn error(&self) -> Option<&str> {
        self.error.get().map(String::as_str)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Process>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
