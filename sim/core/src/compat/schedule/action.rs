//! The core simulator's actions as 0.1.5 released them: a membership change has no recipient, and
//! `Replace` has one pair of members.

use crate::common::schedule::Site;
use crate::common::schedule::actions::{AnyAction, actions};
use crate::common::schedule::step::Step;
use crate::common::schedule::value::{FieldType, Value};
use crate::core_sim::schedule::Recipient;

actions! {
    Link "cut" Cut { from, to, lasting }
    Link "partition" Partition { a, b, lasting }
    Link "half-open" HalfOpen { a, b, lasting }
    Link "drop-entries" DropEntries { from, to, lasting } [Scripted]
    Link "flap" Flap { a, b, period, lasting }
    Link "slow" Slow { from, to, factor, lasting }
    Link "lossy" Lossy { from, to, millionths, lasting }
    Link "duplicate" Duplicate { from, to, millionths, lasting }
    Link "reorder" Reorder { from, to, millionths, lasting }
    Link "throttle" Throttle { from, to, bytes as "bandwidth" in BytesPerMilli, lasting }
    Link "isolate" Isolate { member, lasting }
    Link "isolate-leader" IsolateLeader { lasting }
    Link "isolate-island" IsolateIsland { island: Site, lasting }
    Link "no-relay" NoRelay { lasting }

    Process "kill" Kill { member, lasting }
    Process "power-cut" PowerCut { member, lasting }
    Process "power-cut-in-io" PowerCutInIo { member, operations, cuts }
    Process "power-cut-at-file-change" PowerCutAtFileChange {
        member, soon as "operations" in Plain, cuts
    }
    Process "power-cut-at-term" PowerCutAtTerm { member, cuts }
    Process "pause" Pause { member, lasting }
    Process "restart-loop" RestartLoop { member, times, period }
    Process "slow-start" SlowStart { member, lasting }
    Process "wipe" Wipe { member, lasting } [NeverPersists]

    Disk "fail-sync" FailSync { member }
    Disk "fail-read" FailRead { member }
    Disk "fill-disk" FillDisk { member, lasting }
    Disk "stall" Stall { member, lasting }
    Disk "slow-disk" SlowDisk { member, micros as "latency" in Micros } [Scripted]
    Disk "corrupt-log" CorruptLog { member } [Scripted]
    Disk "flip-bit" FlipBit { member, lasting } [NeverPersists]
    Disk "misdirect-write" MisdirectWrite { member, lasting } [NeverPersists]
    Disk "revert-disk" RevertDisk { member, lasting } [Scripted, NeverPersists]
    Disk "revert-others" RevertOthers { member } [Scripted]
    Disk "stale-history" StaleHistory { member } [Scripted]

    Clock "clock-rate" ClockRate { member, permille, lasting }
    Clock "clock-jump" ClockJump { member, millis as "by" in Millis }

    Operator "add" Add { member }
    Operator "add-learner" AddLearner { member }
    Operator "join" Join { member }
    Operator "remove" Remove { member }
    Operator "remove-leader" RemoveLeader {}
    Operator "replace" Replace { member, leaves }
    Operator "transfer" Transfer { member }
    Operator "campaign" Campaign { member } [Scripted]
    Operator "snapshot" Snapshot { member }
    Operator "pause-retries" PauseRetries { lasting } [Scripted]

    Client "put" Put { client, key, value, at }
    Client "add-to" AddTo { client, key, value, at }
    Client "read" Read { client, key, at }
    Client "lease-read" LeaseRead { client, key, at }
}

/// Converts an action between its released and its current type. A set keeps its first member.
pub(super) fn convert_action<A: AnyAction>(action: &impl AnyAction) -> A {
    A::build(action.kind().keyword, |name| match action.get(name) {
        Some(set @ Value::Set(_)) => Value::Number(set.numbers().next().unwrap_or_default()),
        Some(value) => value,
        None => Recipient::Leader.value(),
    })
}

/// Like [`convert_action`], for a step.
pub(super) fn convert_step<A: AnyAction>(step: &Step<impl AnyAction>) -> Step<A> {
    let Step { ref action, naming, is_persistent, is_optional, line } = *step;
    Step { action: convert_action(action), naming, is_persistent, is_optional, line }
}
