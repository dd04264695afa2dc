//! Drives a core through the deprecated calls of version 0.1.3, as an older program does. Such a
//! core exchanges no reports.
#![allow(deprecated, reason = "this profile tests the deprecated calls")]

use holm_raft_core::{Config, Event, Input, Output, Raft, Ready, Restored};
use holm_wal::CommitHint;

/// Creates a core. With `recorded_millis`, it exchanges lease promises, and the record is raised to
/// cover them.
pub(super) fn start(
    config: Config,
    log: Restored,
    commit_hint: Option<&CommitHint>,
    recorded_millis: Option<&mut u64>,
) -> Raft {
    let mut raft = Raft::new(config, log).expect("the settings are valid");

    if let Some(recorded_millis) = recorded_millis {
        *recorded_millis = raft.promise_millis().max(*recorded_millis);
        raft.exchange_promises(*recorded_millis);
    }
    if let Some(commit_hint) = commit_hint {
        for last in commit_hint.committed_entries() {
            raft.recall_commit(*last);
        }
        raft.recall_loss(commit_hint.lost());
    }
    raft
}

/// Passes an input to the core, as an event or through a setter.
pub(super) fn step(raft: &mut Raft, input: Input) {
    let event = match input {
        Input::Tick { now } => Event::Tick { now },
        Input::Clock { now } => Event::Clock { now },
        Input::Persisted(number) => Event::Persisted(number),
        Input::Full(persist) => Event::Full(persist),
        Input::Stored { snapshot, stored } => Event::Stored { snapshot, stored },
        Input::Propose { number, data } => Event::Propose { number, data },
        Input::Read { number } => Event::Read { number },
        Input::ReadByLease { number, now } => Event::ReadByLease { number, now },
        Input::Change { number, expected, steps, leave } => {
            Event::Change { number, expected, steps, leave }
        }
        Input::LeaveJoint { number } => Event::LeaveJoint { number },
        Input::Transfer { to } => Event::Transfer { to },
        Input::Unsent { number } => Event::Unsent { number },
        Input::Forget { number } => Event::Forget { number },
        Input::Form(configuration) => Event::Form(configuration),
        Input::Compact(start) => Event::Compact(start),

        Input::AddWitness { number, expected, member } => {
            return raft.add_witness(number, expected, member);
        }
        Input::Links(links) => return raft.set_links(links),
        Input::Announcement { from, announcement } => {
            return raft.set_announcement(from, announcement);
        }
        Input::AdaptToLinks(switch) => return raft.adapt_to_links(switch),
        Input::SetPriority(priority) => return raft.set_priority(priority),
        Input::Campaign | Input::SetElectionSpread(_) => return raft.step(input),
        other => unreachable!("this profile has no input {other:?}"),
    };
    raft.handle(event);
}

pub(super) fn has_output(raft: &Raft) -> bool {
    raft.has_ready()
}

/// Takes the core's pending work.
pub(super) fn poll(raft: &mut Raft, output: &mut Output) {
    let Ready { persist, send, committed, chunks, proposals, changes, reads } = raft.ready();
    output.persist = persist;
    output.send = send;
    output.committed = committed;
    output.chunks = chunks;
    output.proposals = proposals;
    output.changes = changes;
    output.reads = reads;
}
