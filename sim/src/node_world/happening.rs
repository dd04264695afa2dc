//! The kinds of events in a schedule of the node world: `Happening` has faults by class, actions of
//! operators, and requests of clients.

pub use crate::schedule::Class;
use crate::schedule::happenings;

happenings! {
    /// Silently cuts the direct link from one member to another.
    Link "cut" Cut { from, to, lasting }
    /// Cuts the direct link between two members.
    Link "part" Part { a, b, lasting }
    /// Cuts and restores a link this many times, and resets its connections.
    Link "flap" Flap { a, b, times, lasting }
    /// Cuts a member off from all others.
    Link "isolate" Isolate { member, lasting }
    /// Cuts the current leader off from all others.
    Link "isolate-leader" IsolateLeader { lasting }
    /// Cuts an island off from all others.
    Link "island-off" IslandOff { island, lasting }
    /// Silently drops everything on the connections between two members.
    Link "hang" Hang { a, b }
    /// The same, but one of the two sees its connections break.
    Link "half-open" HalfOpen { a, b }
    /// Resets the connections between two members.
    Link "reset" Reset { a, b }
    /// Adds `micros` to the latency from one member to another, give or take a half.
    Link "slow" Slow { from, to, micros, lasting }
    /// Limits the bandwidth from one member to another, in bytes a second.
    Link "narrow" Narrow { from, to, bytes, lasting }
    /// Loses this fraction of the packets from one member to another; they are retransmitted later.
    Link "lossy" Lossy { from, to, millionths, lasting }
    /// Flips a bit in this fraction of the writes from one member to another, as if the packet
    /// checksums had missed it.
    Link "garble" Garble { from, to, millionths, lasting }
    /// Leaves a link cut after the other faults have ended, if the remaining links connect a
    /// quorum.
    Link "stay-cut" StayCut { a, b }

    /// Kills a process and restarts it. Its machine closes the connections.
    Process "kill" Kill { member, lasting }
    /// Cuts a machine's power and restores it: unsynced writes are lost, and peers are not
    /// notified.
    Process "power-cut" PowerCut { member, lasting }
    /// Stalls a member's disk for this long, and then cuts the power.
    Process "cut-amid-stall" CutAmidStall { member, lasting }
    /// Cuts a machine's power when its member enters a new term, while that is being written to
    /// disk. Triggered by a leadership transfer.
    Process "cut-at-term" CutAtTerm { member, lasting }
    /// Stops a process and lets it continue.
    Process "pause" Pause { member, lasting }
    /// Kills and restarts a process this many times.
    Process "restart-loop" RestartLoop { member, times, period }
    /// Kills a process; its disk is slow after the restart.
    Process "slow-start" SlowStart { member, lasting }

    /// Wipes a member's disk: it comes back as another incarnation with the same node id.
    Process "wipe" Wipe { member, lasting }

    /// Makes the disk's syncs fail for this long.
    Disk "fail-sync" FailSync { member, lasting }
    /// The same, followed by a power cut.
    Disk "fail-sync-and-cut" FailSyncAndCut { member, lasting }
    /// The disk is full.
    Disk "fill" Fill { member, lasting }
    /// The disk does nothing.
    Disk "stall" Stall { member, lasting }

    /// The disk's next read reports an error.
    Disk "fail-read" FailRead { member, lasting }
    /// Flips a bit; after a while the process is restarted and finds it. With `lasting=0`, kills
    /// the process, and flips a bit in the newest segment, zeroes its end, truncates or deletes it.
    Disk "rot" Rot { member, lasting }
    /// Writes a sector to the wrong place; after a while the process is restarted.
    Disk "misdirect" Misdirect { member, lasting }
    /// The disk acknowledges syncs without doing them, until its machine loses power; then it is
    /// replaced.
    Disk "lie" Lie { member, lasting }

    /// Runs a clock at this rate, in thousandths; timers are not affected.
    Clock "rate" Rate { member, permille, lasting }
    /// Moves a clock ahead, as if the machine had been suspended.
    Clock "jump" Jump { member, millis }

    /// Adds a voter, once it has caught up.
    Operator "add" Add { member }
    /// Adds a learner.
    Operator "learn" Learn { member }
    /// Lets a new machine join with a one-time ticket; it becomes a voter once it has caught up.
    Operator "join" Join { member }
    /// A learner becomes a voter.
    Operator "promote" Promote { member }
    /// A voter becomes a learner.
    Operator "demote" Demote { member }
    /// A member is removed.
    Operator "remove" Remove { member }
    /// Removes the leader.
    Operator "remove-leader" RemoveLeader {}
    /// Transfers leadership.
    Operator "transfer" Transfer { member }

    /// Sets a number, with a key that identifies the request.
    Client "put" Put { client, key, value, at }
    /// Adds to a number, with a key that identifies the request.
    Client "add-to" AddTo { client, key, value, at }
    /// Sets a number once, in a client session.
    Client "put-in-session" PutInSession { client, key, value, at }
    /// Reads a number by heartbeat round.
    Client "read" Read { client, key, at }
    /// Reads a number by lease.
    Client "lease-read" LeaseRead { client, key, at }
    /// Reads a member's local state, from the highest index that the client has seen.
    Client "read-on" ReadOn { client, at }
    /// Issues a one-time ticket that is valid for `millis` of log time.
    Client "issue" Issue { client, ticket, millis, at }
    /// Presents a ticket, and repeats it after the answer.
    Client "present" Present { client, ticket, at }
    /// Claims a key for `millis`, and holds it for `lasting`.
    Client "claim" Claim { client, key, millis, at, lasting }
    /// Presents a sealed session, changes it and seals it again; or begins one.
    Client "browse" Browse { client, at }
    /// Revokes a client's sessions.
    Client "log-out" LogOut { client, at }
    /// Rotates the keys of sealed sessions.
    Client "rotate-keys" RotateKeys { client, at }
    /// Backs up a member, and restores the backup as another cluster.
    Client "back-up" BackUp { client, at }
}
