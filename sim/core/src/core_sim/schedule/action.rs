//! The actions of the core simulator: faults by class, operator actions and client requests. One
//! list generates the type, its text in schedule files, and the rows of the coverage table.

use crate::common::schedule::Site;
use crate::common::schedule::actions::actions;
use crate::common::schedule::value::{FieldType, Value};

actions! {
    /// Cuts the direct link in the direction from one member to another. Routing notices the cut.
    Link "cut" Cut { from, to, lasting }
    /// Cuts the direct link between two members in both directions. Routing notices the cut.
    Link "partition" Partition { a, b, lasting }
    /// Silently drops all messages between two members, without routing noticing.
    Link "half-open" HalfOpen { a, b, lasting }
    /// Drops the appends with entries from one member to another, but no heartbeat.
    Link "drop-entries" DropEntries { from, to, lasting } [Scripted]
    /// Cuts and restores a link repeatedly.
    Link "flap" Flap { a, b, period, lasting }
    /// Multiplies the latency from one member to another by `factor`.
    Link "slow" Slow { from, to, factor, lasting }
    /// Drops this fraction of the messages from one member to another.
    Link "lossy" Lossy { from, to, millionths, lasting }
    /// Duplicates this fraction of the messages. A black box gets no duplicates while about 1,000
    /// messages are in flight.
    Link "duplicate" Duplicate { from, to, millionths, lasting }
    /// Delays this fraction of the messages, so that later ones overtake them.
    Link "reorder" Reorder { from, to, millionths, lasting }
    /// Delivers the messages that one member has sent to another in a past `period`, whether or not
    /// they have arrived before. The period began `age` ago. Only for a black box.
    Link "redeliver" Redeliver {
        from, to, age as "age" in Micros, period
    } [Scripted, NeverPersists]
    /// Limits the bandwidth from one member to another.
    Link "throttle" Throttle { from, to, bytes as "bandwidth" in BytesPerMilli, lasting }
    /// Cuts a member off from all others.
    Link "isolate" Isolate { member, lasting }
    /// Cuts the current leader off from all others.
    Link "isolate-leader" IsolateLeader { lasting }
    /// Cuts an island (a group of members on one network) off from all other members.
    Link "isolate-island" IsolateIsland { island: Site, lasting }
    /// Disables relaying on all members.
    Link "no-relay" NoRelay { lasting }

    /// Kills a process and restarts it.
    Process "kill" Kill { member, lasting }
    /// Cuts a machine's power and restores it.
    Process "power-cut" PowerCut { member, lasting }
    /// Cuts a machine's power after at most `operations` disk operations, and restores it. Does so
    /// `cuts` times, also during recovery.
    Process "power-cut-in-io" PowerCutInIo { member, operations, cuts }
    /// Cuts a machine's power that many disk operations after its log has created or deleted a
    /// file, and restores the power. Does so `cuts` times. A log write that contains both a new
    /// term and entries also triggers the cut.
    Process "power-cut-at-file-change" PowerCutAtFileChange {
        member, soon as "operations" in Plain, cuts
    }
    /// Cuts a machine's power right after a log write that contains both a new term and entries, so
    /// that the write is torn at some sector, and restores the power. Does so `cuts` times.
    Process "power-cut-at-term" PowerCutAtTerm { member, cuts }
    /// Suspends a process and later resumes it.
    Process "pause" Pause { member, lasting }
    /// Kills and restarts a process `times` times, once every `period`.
    Process "restart-loop" RestartLoop { member, times, period }
    /// Kills and restarts a process, and stalls its disk after the restart.
    Process "slow-start" SlowStart { member, lasting }
    /// Wipes a member's disk, so that the member returns as a new incarnation.
    Process "wipe" Wipe { member, lasting } [NeverPersists]

    /// Makes the disk's next sync fail.
    Disk "fail-sync" FailSync { member }
    /// Makes the disk's next read fail.
    Disk "fail-read" FailRead { member }
    /// Makes the disk full.
    Disk "fill-disk" FillDisk { member, lasting }
    /// Stalls the disk, so that no operation completes.
    Disk "stall" Stall { member, lasting }
    /// Adds a latency of up to 10 s to each job of the disk, for the rest of the run.
    Disk "slow-disk" SlowDisk { member, micros as "latency" in Micros } [Scripted]
    /// Kills the process and corrupts the newest log segment: flips a bit, zeroes the segment's
    /// end, truncates the segment or deletes it.
    Disk "corrupt-log" CorruptLog { member } [Scripted]
    /// Flips a bit on the disk, and later restarts the process so that recovery detects the
    /// corruption.
    Disk "flip-bit" FlipBit { member, lasting } [NeverPersists]
    /// Writes a sector to the wrong location, and later restarts the process.
    Disk "misdirect-write" MisdirectWrite { member, lasting } [NeverPersists]
    /// Copies the disk, and later restarts the member on that copy.
    Disk "revert-disk" RevertDisk { member, lasting } [Scripted, NeverPersists]
    /// Copies all disks. At the end of the run, all other members begin a second history from
    /// their copies, which this member must notice.
    Disk "revert-others" RevertOthers { member } [Scripted]
    /// Restarts the member with a record of past leaderships that contradicts its log.
    Disk "stale-history" StaleHistory { member } [Scripted]

    /// Runs a member's clock at this rate, relative to real time.
    Clock "clock-rate" ClockRate { member, permille, lasting }
    /// Makes a member's clock jump forward.
    Clock "clock-jump" ClockJump { member, millis as "by" in Millis }

    /// Adds a voter.
    Operator "add" Add { member, at: Recipient }
    /// Adds a learner.
    Operator "add-learner" AddLearner { member, at: Recipient }
    /// Adds a member that becomes a voter once it has caught up.
    Operator "join" Join { member, at: Recipient }
    /// Removes a member.
    Operator "remove" Remove { member, at: Recipient }
    /// Removes the leader.
    Operator "remove-leader" RemoveLeader {}
    /// Replaces some members by others, through a joint configuration. Each key may name several
    /// members, as in `member=4,5 leaves=1,2`.
    Operator "replace" Replace { member: Members, leaves: Members, at: Recipient }
    /// Transfers leadership.
    Operator "transfer" Transfer { member }
    /// Lets a member's election timer expire now. The member may lose. With check-quorum, the
    /// minimum timeout must have passed since its start and since it heard a leader. After a new
    /// connection, it needs a round trip first.
    Operator "campaign" Campaign { member } [Scripted]
    /// Makes a member take a snapshot now, and compact its log up to it. The snapshots of
    /// `snapshot_entries` compact the log only up to the previous one. A crash before the snapshot
    /// is saved loses it.
    Operator "snapshot" Snapshot { member }
    /// Postpones the retries of all clients, which would make a long fault expensive.
    Operator "pause-retries" PauseRetries { lasting } [Scripted]

    /// Sets a key, and returns its previous value.
    Client "put" Put { client, key, value, at }
    /// Adds a number to a key.
    Client "add-to" AddTo { client, key, value, at }
    /// Reads a key with ReadIndex (a heartbeat round).
    Client "read" Read { client, key, at }
    /// Reads a key under the leader's lease, which needs check-quorum.
    Client "lease-read" LeaseRead { client, key, at }
}

/// The member that is asked for a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Recipient {
    /// The running leader with the highest term.
    Leader,
    Member(u64),
}

impl FieldType for Recipient {
    const WORDS: &[&str] = &["leader"];

    fn value(self) -> Value {
        match self {
            Self::Leader => Value::Word("leader"),
            Self::Member(id) => Value::Number(id),
        }
    }

    fn from_value(value: Value) -> Self {
        value.number().map_or(Self::Leader, Self::Member)
    }
}

/// One member, or several that one action changes together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Members(Value);

impl FieldType for Members {
    const HAS_SETS: bool = true;

    fn value(self) -> Value {
        self.0
    }

    fn from_value(value: Value) -> Self {
        Self(value)
    }
}

impl Action {
    /// Returns the member whose disk this fault corrupts. Such a fault ends with a restart.
    pub(crate) const fn corrupted_member(&self) -> Option<u64> {
        match *self {
            Self::CorruptLog { member }
            | Self::FlipBit { member, .. }
            | Self::MisdirectWrite { member, .. } => Some(member),
            _ => None,
        }
    }
}
