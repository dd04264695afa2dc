//! The actions in a schedule of the node simulator: faults, operator actions and client requests.
//!
//! In all actions, `lasting` is the duration in microseconds, and `at` is the member that first
//! receives a client's request. A fault whose `lasting` is 1 or 2 persists until the cluster has
//! made progress despite it.

pub use crate::common::schedule::Class;
use crate::compat::numeric::actions;

actions! {
    /// Silently cuts the direct link from one member to another, in that direction only.
    Link "cut" Cut { from, to, lasting }
    /// Cuts the direct link between two members in both directions.
    Link "part" Part { a, b, lasting }
    /// Cuts and restores a link `times` times, resetting its connections each time.
    Link "flap" Flap { a, b, times, lasting }
    /// Cuts all links of a member.
    Link "isolate" Isolate { member, lasting }
    /// Cuts all links of the current leader.
    Link "isolate-leader" IsolateLeader { lasting }
    /// Cuts all links between an island and the other islands.
    Link "island-off" IslandOff { island, lasting }
    /// Silently drops everything on the connections between two members.
    Link "hang" Hang { a, b }
    /// Silently drops everything on the connections between two members, and resets them at one end
    /// only.
    Link "half-open" HalfOpen { a, b }
    /// Resets the connections between two members.
    Link "reset" Reset { a, b }
    /// Sets the latency from one member to another to `micros`, plus a jitter of up to half of
    /// that.
    Link "slow" Slow { from, to, micros, lasting }
    /// Limits the bandwidth from one member to another, in bytes per second.
    Link "narrow" Narrow { from, to, bytes, lasting }
    /// Loses this fraction of the packets from one member to another; they are retransmitted later.
    Link "lossy" Lossy { from, to, millionths, lasting }
    /// Flips a bit in this fraction of the writes from one member to another, as if the packet
    /// checksums had missed the error.
    Link "garble" Garble { from, to, millionths, lasting }
    /// Leaves a link cut after the other faults have ended, if the remaining links connect a
    /// quorum.
    Link "stay-cut" StayCut { a, b }

    /// Kills a process and restarts it. Its machine closes the connections.
    Process "kill" Kill { member, lasting }
    /// Cuts a machine's power and restores it: unsynced writes are lost, and peers are not
    /// notified.
    Process "power-cut" PowerCut { member, lasting }
    /// Stalls a member's disk for the duration, and then cuts the power. If the duration is 0,
    /// instead crashes the machine between two steps of an operation on its files, and perhaps
    /// again during the recovery. The member may first be isolated, so that it needs a snapshot.
    Process "cut-amid-stall" CutAmidStall { member, lasting }
    /// Triggers a leadership transfer, and cuts a machine's power while its member is persisting
    /// the new term.
    Process "cut-at-term" CutAtTerm { member, lasting }
    /// Pauses a process and resumes it.
    Process "pause" Pause { member, lasting }
    /// Kills and restarts a process `times` times.
    Process "restart-loop" RestartLoop { member, times, period }
    /// Kills a process and restarts it with a stalled disk.
    Process "slow-start" SlowStart { member, lasting }

    /// Wipes a member's disk. The member returns as a new incarnation with the same node id.
    Process "wipe" Wipe { member, lasting }

    /// Makes the disk's next sync fail, if one occurs within the duration.
    Disk "fail-sync" FailSync { member, lasting }
    /// Makes the disk's next sync fail, and then cuts the power.
    Disk "fail-sync-and-cut" FailSyncAndCut { member, lasting }
    /// Makes the disk report that it is full.
    Disk "fill" Fill { member, lasting }
    /// Stalls all operations of the disk.
    Disk "stall" Stall { member, lasting }

    /// Makes the disk's next read fail.
    Disk "fail-read" FailRead { member, lasting }
    /// Flips a bit in a snapshot or in a log segment other than the newest, and later restarts the
    /// process so that it detects the corruption. If the duration is 0, instead kills the process
    /// and corrupts the newest segment: flips a bit, zeroes its tail, truncates it or deletes it.
    /// Sometimes a snapshot is corrupted instead.
    Disk "rot" Rot { member, lasting }
    /// Writes a sector to the wrong location, and later restarts the process.
    Disk "misdirect" Misdirect { member, lasting }
    /// Makes the disk acknowledge syncs without performing them, then cuts the power and replaces
    /// the disk.
    Disk "lie" Lie { member, lasting }

    /// Runs a clock at `permille` thousandths of its normal rate. Timers are not affected.
    Clock "rate" Rate { member, permille, lasting }
    /// Moves a clock ahead, as if the machine had been suspended.
    Clock "jump" Jump { member, millis }

    /// Adds a member, which becomes a voter once it has caught up.
    Operator "add" Add { member }
    /// Adds a learner.
    Operator "learn" Learn { member }
    /// Lets a new machine join with a one-time ticket; it becomes a voter once it has caught up.
    Operator "join" Join { member }
    /// Promotes a learner to a voter.
    Operator "promote" Promote { member }
    /// Demotes a voter to a learner.
    Operator "demote" Demote { member }
    /// Removes a member.
    Operator "remove" Remove { member }
    /// Removes the leader.
    Operator "remove-leader" RemoveLeader {}
    /// Transfers leadership.
    Operator "transfer" Transfer { member }

    /// Sets a register, using an idempotency key.
    Client "put" Put { client, key, value, at }
    /// Adds to a register, using an idempotency key.
    Client "add-to" AddTo { client, key, value, at }
    /// Sets a register through a client session, without retrying at other members.
    Client "put-in-session" PutInSession { client, key, value, at }
    /// Reads a register linearizably, using ReadIndex.
    Client "read" Read { client, key, at }
    /// Reads a register under the leader's lease.
    Client "lease-read" LeaseRead { client, key, at }
    /// Reads a member's local state, which must be at least as new as the last state that the
    /// client read.
    Client "read-on" ReadOn { client, at }
    /// Issues a one-time ticket that is valid for `millis` of log time.
    Client "issue" Issue { client, ticket, millis, at }
    /// Presents a ticket, and presents it again after the response.
    Client "present" Present { client, ticket, at }
    /// Claims a key with a TTL of `millis`, and holds the key for the action's duration.
    Client "claim" Claim { client, key, millis, at, lasting }
    /// Opens the client's session token, updates it and seals it again; or starts a session if
    /// there is none.
    Client "browse" Browse { client, at }
    /// Revokes a client's sessions.
    Client "log-out" LogOut { client, at }
    /// Rotates the keys of sealed sessions.
    Client "rotate-keys" RotateKeys { client, at }
    /// Backs up a member, and restores the backup as another cluster.
    Client "back-up" BackUp { client, at }
}
