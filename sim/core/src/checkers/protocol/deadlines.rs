//! No deadline is missed: the ticks through which a driver may sleep have no effect.

use crate::checkers::{Check, ensure};
use holm_raft_core::{Input, MemberId, Raft};

/// What a member has declared about its next ticks.
#[derive(Clone, Default)]
pub(super) struct Deadline {
    /// The ticks up to and including the one that may have an effect.
    ticks_left: u32,
    /// The role and the leader before the tick in progress, if that tick must have no effect.
    expected: Option<(&'static str, Option<MemberId>)>,
}

impl Deadline {
    /// Records the member's deadline before it handles `input`.
    pub(super) fn before_input(&mut self, raft: &Raft, input: &Input) {
        if !matches!(input, Input::Tick { .. }) {
            return self.reset();
        }

        // A driver asks once, and then sleeps through all ticks before the deadline.
        if self.ticks_left == 0 {
            self.ticks_left = raft.ticks_until_deadline();
        }

        self.ticks_left -= 1;
        self.expected = (self.ticks_left > 0).then(|| role_and_leader(raft));
    }

    /// Forgets the deadline, which an input may change.
    pub(super) const fn reset(&mut self) {
        self.ticks_left = 0;
    }

    /// Checks the effect of the input.
    pub(super) fn after_step(&mut self, raft: &Raft) -> Check {
        let Some(expected) = self.expected.take() else { return Ok(()) };
        let is_unchanged = role_and_leader(raft) == expected && !raft.has_output();

        ensure(is_unchanged.into(), "no deadline is missed", || {
            let me = raft.status().me.node;
            let ticks = self.ticks_left;
            format!("member {me} acts {ticks} ticks before the deadline that it has named")
        })
    }
}

fn role_and_leader(raft: &Raft) -> (&'static str, Option<MemberId>) {
    (raft.status_summary().role, raft.leader())
}
