//! The checkers of what members do. Each workload checks the responses to its own clients.

pub(crate) mod blocking;
pub(crate) mod committed_log;
pub(crate) mod confirmations;
pub(crate) mod events;
pub(crate) mod features;
pub(crate) mod hold_time;
pub(crate) mod initial_version;
pub(crate) mod log_time;
pub(crate) mod outcomes;
pub(crate) mod protocol;
pub(crate) mod reachability;
pub(crate) mod relay_sessions;
pub(crate) mod restarts;
pub(crate) mod revocations;
pub(crate) mod split_alarm;
pub(crate) mod system_model;
pub(crate) mod witness;

/// Calls `check` in a new context, and returns the name of the first checker that has failed.
#[cfg(test)]
pub(super) fn failed_checker(check: impl FnOnce() + Send + 'static) -> Option<&'static str> {
    let findings = super::context::isolate(crate::common::outcome::Tracing::Off, check);
    findings.violation.map(|violation| violation.checker)
}
