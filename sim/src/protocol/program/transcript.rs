//! Records the responses of a run, and compares those of a repetition with them.
//!
//! The simulator is deterministic, so both runs have the same requests up to the first response
//! that differs.

use super::output::excerpt;
use std::cell::RefCell;
use std::collections::VecDeque;

/// A run's later responses are not compared.
const TRANSCRIPT_BYTES_MAX: usize = 64 << 20;
/// The number of starts in a repetition that get a new process. One costs as much as a whole run.
const NEW_PROCESSES_MAX: u32 = 8;

/// The first responses of a run, in order.
#[derive(Default)]
pub(super) struct Transcript {
    responses: VecDeque<Vec<u8>>,
    bytes: usize,
}

enum Activity {
    Recording(Transcript),
    Comparing { transcript: Transcript, new_processes: u32 },
}

thread_local! {
    static ACTIVITY: RefCell<Option<Activity>> = const { RefCell::new(None) };
}

/// Calls `run`, and also returns the responses that this thread has received meanwhile.
pub(super) fn record<T>(run: impl FnOnce() -> T) -> (T, Transcript) {
    ACTIVITY.set(Some(Activity::Recording(Transcript::default())));
    let result = run();

    let Some(Activity::Recording(transcript)) = ACTIVITY.take() else {
        unreachable!("recordings are not nested")
    };
    (result, transcript)
}

impl Transcript {
    /// Calls `run`, during which [`observe`] fails at the first response that differs.
    pub(super) fn compare<T>(self, run: impl FnOnce() -> T) {
        ACTIVITY.set(Some(Activity::Comparing { transcript: self, new_processes: 0 }));
        run();
        ACTIVITY.set(None);
    }
}

/// Counts the start of a member, and returns whether it must get a new process. That has no state
/// which an earlier member could have left behind, so a repetition reveals such state.
pub(super) fn claim_new_process() -> bool {
    ACTIVITY.with_borrow_mut(|activity| match activity {
        Some(Activity::Comparing { new_processes, .. }) if *new_processes < NEW_PROCESSES_MAX => {
            *new_processes += 1;
            true
        }
        _ => false,
    })
}

/// Records or compares a response. An error has excerpts of both responses.
pub(super) fn observe(response: &[u8]) -> Result<(), Difference> {
    ACTIVITY.with_borrow_mut(|activity| match activity {
        Some(Activity::Recording(transcript)) if transcript.bytes < TRANSCRIPT_BYTES_MAX => {
            transcript.bytes += response.len();
            transcript.responses.push_back(response.to_vec());
            Ok(())
        }
        Some(Activity::Comparing { transcript, .. }) => match transcript.responses.pop_front() {
            Some(first) if !is_same(&first, response) => Err(Difference::new(&first, response)),
            _ => Ok(()),
        },
        _ => Ok(()),
    })
}

/// The order of an object's keys has no effect on a run, and some languages randomize it.
fn is_same(first: &[u8], second: &[u8]) -> bool {
    let parse = |bytes| serde_json::from_slice::<serde_json::Value>(bytes).ok();
    first == second || parse(first).is_some_and(|first| Some(first) == parse(second))
}

/// Excerpts of two responses to the same request, which include their first difference.
pub(super) struct Difference {
    pub(super) first: String,
    pub(super) second: String,
}

impl Difference {
    fn new(first: &[u8], second: &[u8]) -> Self {
        const CONTEXT_BYTES: usize = 500;

        let common = first.iter().zip(second).take_while(|(first, second)| first == second).count();
        let skipped = common.saturating_sub(CONTEXT_BYTES);
        let ellipsis = if skipped > 0 { "…" } else { "" };
        let show = |response: &[u8]| format!("{ellipsis}{}", excerpt(&response[skipped..]));
        Self { first: show(first), second: show(second) }
    }
}
