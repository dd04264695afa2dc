//! The kinds of events in a schedule: `Happening` has faults by class, actions of operators, and
//! requests of clients. One list generates the type, its text form in a schedule, and the rows of
//! the coverage table.

pub use crate::schedule::Class;
use crate::schedule::happenings;

happenings! {
    /// Cuts the direct link from one member to another; both notice.
    Link "cut" Cut { from, to, lasting }
    /// Cuts the direct link between two members; both notice.
    Link "part" Part { a, b, lasting }
    /// Silently drops everything between two members.
    Link "half-open" HalfOpen { a, b, lasting }
    /// Cuts and restores a link repeatedly.
    Link "flap" Flap { a, b, period, lasting }
    /// Multiplies the latency from one member to another by `factor`.
    Link "slow" Slow { from, to, factor, lasting }
    /// Drops this fraction of the messages from one member to another.
    Link "lossy" Lossy { from, to, millionths, lasting }
    /// Delivers this fraction of the messages twice.
    Link "repeat" Repeat { from, to, millionths, lasting }
    /// Lets later messages overtake this fraction of the messages.
    Link "reorder" Reorder { from, to, millionths, lasting }
    /// Limits the bandwidth from one member to another, in bytes a millisecond.
    Link "narrow" Narrow { from, to, bytes, lasting }
    /// Cuts a member off from all others.
    Link "isolate" Isolate { member, lasting }
    /// Cuts the current leader off from all others.
    Link "isolate-leader" IsolateLeader { lasting }
    /// Cuts an island off from all others.
    Link "island-off" IslandOff { island, lasting }
    /// Stops all members from relaying.
    Link "no-relay" NoRelay { lasting }

    /// Kills a process and restarts it.
    Process "kill" Kill { member, lasting }
    /// Cuts a machine's power and restores it.
    Process "power-cut" PowerCut { member, lasting }
    /// Cuts a machine's power after at most `operations` of its disk, and restores it; `cuts`
    /// times, also during starts.
    Process "lights-out" LightsOut { member, operations, cuts }
    /// Cuts a machine's power `soon` disk operations after its log has created or deleted a file,
    /// and restores it; `cuts` times. A batch with a term and entries counts as such a change.
    Process "cut-at-files" CutAtFiles { member, soon, cuts }
    /// Cuts a machine's power right after its log was given a term and entries in one batch;
    /// everything after some sector of the batch is lost. Restores it; `cuts` times.
    Process "cut-at-term" CutAtTerm { member, cuts }
    /// Stops a process and lets it continue.
    Process "pause" Pause { member, lasting }
    /// Kills and restarts a process this many times.
    Process "restart-loop" RestartLoop { member, times, period }
    /// Kills a process; its disk is slow after the restart.
    Process "slow-start" SlowStart { member, lasting }
    /// Wipes a member's disk: it comes back as another incarnation.
    Process "wipe" Wipe { member, lasting }

    /// The disk's next sync reports an error.
    Disk "fail-sync" FailSync { member }
    /// The disk's next read reports an error.
    Disk "fail-read" FailRead { member }
    /// The disk is full.
    Disk "fill" Fill { member, lasting }
    /// The disk does nothing.
    Disk "stall" Stall { member, lasting }
    /// Flips a bit; after a while the process is restarted and finds it. With `lasting=0`, kills
    /// the process, and flips a bit in the newest segment, zeroes its end, truncates or deletes it.
    Disk "rot" Rot { member, lasting }
    /// Writes a sector to the wrong place; after a while the process is restarted.
    Disk "misdirect" Misdirect { member, lasting }

    /// Runs a clock at this rate, in thousandths.
    Clock "rate" Rate { member, permille, lasting }
    /// Moves a clock ahead.
    Clock "jump" Jump { member, millis }

    /// Adds a voter.
    Operator "add" Add { member }
    /// Adds a learner.
    Operator "learn" Learn { member }
    /// Adds a voter once it has caught up.
    Operator "join" Join { member }
    /// A member is removed.
    Operator "remove" Remove { member }
    /// Removes the leader.
    Operator "remove-leader" RemoveLeader {}
    /// Replaces a member by another, through a joint configuration.
    Operator "swap" Swap { member, leaves }
    /// Transfers leadership.
    Operator "transfer" Transfer { member }
    /// A member takes a snapshot now.
    Operator "snapshot" Snapshot { member }

    /// A key is written.
    Client "put" Put { client, key, value, at }
    /// A number is added to a key.
    Client "add-to" AddTo { client, key, value, at }
    /// Reads a key by heartbeat round.
    Client "read" Read { client, key, at }
    /// Reads a key by lease.
    Client "lease-read" LeaseRead { client, key, at }
}
