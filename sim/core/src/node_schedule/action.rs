//! The actions of the node simulator: faults, operator actions and client requests. `at` is the
//! member that first receives a request.

use crate::common::schedule::Site;
use crate::common::schedule::actions::{AnyAction, actions};
use crate::common::schedule::value::{Value, words};

actions! {
    /// Silently cuts the direct link from one member to another, in that direction only.
    Link "cut" Cut { from, to, lasting }
    /// Cuts the direct link between two members in both directions.
    Link "partition" Partition { a, b, lasting }
    /// Cuts and restores a link `times` times, resetting its connections each time.
    Link "flap" Flap { a, b, times, lasting }
    /// Cuts all links of a member.
    Link "isolate" Isolate { member, lasting }
    /// Cuts all links of the current leader.
    Link "isolate-leader" IsolateLeader { lasting }
    /// Cuts all links between an island and the other islands.
    Link "isolate-island" IsolateIsland { island: Site, lasting }
    /// Silently drops everything on the connections between two members.
    Link "hang" Hang { a, b }
    /// Silently drops everything on the connections between two members, and resets them at one end
    /// only.
    Link "half-open" HalfOpen { a, b }
    /// Resets the connections between two members.
    Link "reset" Reset { a, b } [NeverPersists]
    /// Sets the latency from one member to another. An inexact plan adds a jitter of up to half of
    /// that.
    Link "slow" Slow { from, to, micros as "latency" in Micros, lasting }
    /// Limits the bandwidth from one member to another.
    Link "throttle" Throttle { from, to, bytes as "bandwidth" in BytesPerSecond, lasting }
    /// Loses this fraction of the packets from one member to another; they are retransmitted later.
    Link "lossy" Lossy { from, to, millionths, lasting }
    /// Flips a bit in this fraction of the writes from one member to another, as if the packet
    /// checksums had missed the error.
    Link "corrupt-packets" CorruptPackets { from, to, millionths, lasting }
    /// Leaves a link cut after the other faults have ended, if the remaining links connect a
    /// quorum.
    Link "stay-cut" StayCut { a, b } [NeverPersists]
    /// Makes all relays drop every frame, while they still advertise their links.
    Link "drop-relayed" DropRelayed { lasting } [Scripted, NeverPersists]
    /// Makes the receiver of events refuse every batch.
    Link "fail-receiver" FailReceiver { lasting } [Scripted, NeverPersists]

    /// Kills a process and restarts it. Its machine closes the connections.
    Process "kill" Kill { member, lasting }
    /// Cuts a machine's power and restores it: unsynced writes are lost, and peers are not
    /// notified.
    Process "power-cut" PowerCut { member, lasting }
    /// Crashes the machine between two steps of an operation on its files, and perhaps again during
    /// the recovery. The member may first be isolated, so that it needs a snapshot.
    Process "crash-point" CrashPoint { member } [Scripted]
    /// Crashes the machine after this many operations of its disk, if it performs them within the
    /// duration. A start of the process restarts the count.
    Process "crash-after" CrashAfter { member, operations, lasting } [Scripted, NeverPersists]
    /// Stalls a member's disk for the duration, and then cuts the power.
    Process "power-cut-in-stall" PowerCutInStall { member, lasting }
    /// Triggers a leadership transfer, and cuts a machine's power while its member is persisting
    /// the new term.
    Process "power-cut-at-term" PowerCutAtTerm { member, lasting }
    /// Pauses a process and resumes it.
    Process "pause" Pause { member, lasting }
    /// Blocks the state machine while it applies a command.
    Process "hang-applier" HangApplier { member } [Scripted]
    /// Blocks the state machine while it saves a snapshot.
    Process "hang-save" HangSave { member } [Scripted]
    /// Makes the state machine fail to save a snapshot.
    Process "fail-save" FailSave { member } [Scripted]
    /// Deletes the state machine's database, or reverts it to an older state.
    Process "lose-database" LoseDatabase { member } [Scripted]
    /// Kills and restarts a process `times` times.
    Process "restart-loop" RestartLoop { member, times, period }
    /// Kills a process and restarts it with a stalled disk.
    Process "slow-start" SlowStart { member, lasting }

    /// Wipes a member's disk. The member returns as a new incarnation with the same node id.
    Process "wipe" Wipe { member, lasting } [NeverPersists]
    /// Wipes a member's disk, and runs the machine apart from its cluster for the duration, twice.
    /// The machine is then off until no member reports it, and returns with an empty disk. The
    /// cause is a topology file that lists no other member, or a backup that is restored on this
    /// machine alone.
    Process "split" Split { member, cause: SplitCause, lasting } [Scripted, NeverPersists]
    /// Kills a process, and restarts it as this release with a state version up to 3, or else with
    /// the oldest version that its data allows.
    Process "upgrade" Upgrade {
        member, release: Release, state_version, lasting
    } [Scripted, NeverPersists]

    /// Makes the disk's next sync fail, if one occurs within the duration.
    Disk "fail-sync" FailSync { member, lasting }
    /// Makes the disk's next sync fail, and then cuts the power.
    Disk "power-cut-after-failed-sync" PowerCutAfterFailedSync { member, lasting }
    /// Makes the disk report that it is full.
    Disk "fill-disk" FillDisk { member, lasting }
    /// Leaves this many bytes free on the disk, so that only some new files fit.
    Disk "limit-disk" LimitDisk {
        member, bytes as "free" in Bytes, lasting
    } [Scripted, NeverPersists]
    /// Fails one in eight kinds of calls that the member makes of its disk and its network, once
    /// each. A kind is a method with a kind of file. The seed and the time choose the kinds, so
    /// write `try` unless the member restarts meanwhile.
    Disk "fail-calls" FailCalls { member, lasting } [Scripted, NeverPersists]
    /// Lets each call of the disk fail, find no space or take `delay` longer, at these rates. Each
    /// rate applies to a quarter of the kinds of calls, which the seed and the time choose. The
    /// fault may begin while the member is down, and outlasts the replacement of its disk.
    Disk "flaky-disk" FlakyDisk {
        member,
        errors as "errors" in Millionths,
        no_space as "no_space" in Millionths,
        delays as "delays" in Millionths,
        micros as "delay" in Micros,
        lasting
    } [Scripted, NeverPersists]
    /// Stalls all operations of the disk.
    Disk "stall" Stall { member, lasting }
    /// Makes each sync of the disk take this long.
    Disk "slow-disk" SlowDisk { member, micros as "sync" in Micros, lasting } [Scripted]

    /// Makes the disk's next read fail.
    Disk "fail-read" FailRead { member, lasting }
    /// Kills the process and corrupts the newest segment: flips a bit, zeroes its tail, truncates
    /// it or deletes it. Sometimes a snapshot is corrupted instead.
    Disk "corrupt-log" CorruptLog { member } [Scripted]
    /// Deletes the newest segment of a running member, and replaces the disk once the member has
    /// stopped.
    Disk "lose-file" LoseFile { member } [Scripted]
    /// Flips a bit in a snapshot or in a log segment other than the newest, and later restarts the
    /// process so that it detects the corruption.
    Disk "flip-bit" FlipBit { member, lasting } [NeverPersists]
    /// Writes a sector to the wrong location, and later restarts the process.
    Disk "misdirect-write" MisdirectWrite { member, lasting } [NeverPersists]
    /// Makes the disk acknowledge syncs without performing them, then cuts the power and replaces
    /// the disk.
    Disk "ignore-syncs" IgnoreSyncs { member, lasting } [NeverPersists]

    /// Runs a clock at this rate, which affects leases and expiry, but not the ticks.
    Clock "clock-rate" ClockRate { member, permille, lasting }
    /// Moves a clock ahead, as if the machine had been suspended.
    Clock "clock-jump" ClockJump { member, millis as "by" in Millis }

    /// Adds a member, which becomes a voter once it has caught up.
    Operator "add" Add { member }
    /// Adds a learner.
    Operator "add-learner" AddLearner { member }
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
    /// Lets a member's election timer expire now. The member may lose. With check-quorum, the
    /// minimum timeout must have passed since its start and since it heard a leader. After a new
    /// connection, it needs a round trip first.
    Operator "campaign" Campaign { member } [Scripted]
    /// Creates the cluster from a file that is staged on each founder. Its time must be 0. Unless
    /// the mistake is `none`, one founder first has no file or another file.
    Operator "restore" Restore { file: StagedFile, mistake: StagingMistake } [Scripted]
    /// Postpones all later steps, and the ends of the steady faults in progress, until each
    /// member's report, files and traffic have been compared with the truth.
    Operator "freeze" Freeze {} [Scripted, NeverPersists]

    /// Sets a register, using an idempotency key, and returns its previous value.
    Client "put" Put { client, key, value, at }
    /// Sets the register `key` to `value`, without an idempotency key.
    Client "propose" Propose { client, key, value, at } [Scripted]
    /// Makes `count` overlapping plain proposals.
    Client "propose-many" ProposeMany {
        client, timeout: Option<u64> as "timeout" in Millis, count, at
    } [Scripted]
    /// Like `propose-many`, but drops each future after this time.
    Client "propose-and-drop" ProposeAndDrop {
        client, timeout as "after" in Millis, count, at
    } [Scripted]
    /// Makes `count` overlapping proposals in one client session. Some end at the timeout.
    Client "pipeline" Pipeline { client, timeout as "timeout" in Millis, count, at } [Scripted]
    /// Makes `count` overlapping proposals with idempotency keys, whose retries find a full inbox.
    Client "propose-overloaded" ProposeOverloaded { client, count, at } [Scripted]
    /// Proposes `count` commands as a remote client, whose requests and responses are lost, late,
    /// repeated or refused.
    Client "propose-remotely" ProposeRemotely { client, count, at } [Scripted]
    /// Proposes a batch of `count` commands.
    Client "propose-batch" ProposeBatch { client, api: BatchApi, count, at } [Scripted]
    /// Calls `Watch::next` `count` times on one watch, and cancels some of the calls.
    Client "watch" Watch { client, count, at } [Scripted]
    /// Queries a member's settings, metrics, members, placement, epoch and version.
    Client "inspect" Inspect { client, at } [Scripted]
    /// Sends `count` remote procedure calls to the member whose id is `offset` higher.
    Client "call" Rpc { client, offset, count, at } [Scripted]
    /// Adds a cluster secret that is derived from `seed`.
    Client "change-secrets" ChangeSecrets { client, seed, at } [Scripted]
    /// Shuts a member down gracefully. The member then restarts.
    Client "shut-down" ShutDown { client, at } [Scripted]
    /// Issues a ticket, and withdraws it while the member whose id is `offset` higher consumes it.
    Client "withdraw" Withdraw { client, offset, at } [Scripted]
    /// Seals a token, rotates the session keys, reseals the token, and revokes the old key.
    Client "revoke-key" RevokeKey { client, offset, at } [Scripted]

    // In the store's requests, `key` is the number of a key, and `seed` decides all the rest.
    /// Writes a key, in some cases only if it has an expected revision.
    Client "store-put" StorePut { client, key, seed, at } [Scripted]
    /// Deletes a key, in some cases only if it has an expected revision.
    Client "store-delete" StoreDelete { client, key, seed, at } [Scripted]
    /// Adds to a counter.
    Client "store-add" StoreAdd { client, key, seed, at } [Scripted]
    /// Writes a key with a TTL.
    Client "store-put-ttl" StorePutTtl { client, key, seed, at } [Scripted]
    /// Restarts a key's TTL.
    Client "store-renew" StoreRenew { client, key, seed, at } [Scripted]
    /// Applies a transaction with conditions, writes, deletions and kept TTLs.
    Client "store-transact" StoreTransact { client, key, seed, at } [Scripted]
    /// Deletes all keys with a prefix.
    Client "store-delete-prefix" StoreDeletePrefix { client, key, seed, at } [Scripted]
    /// Writes dozens of keys at once.
    Client "store-fill" StoreFill { client, key, seed, at } [Scripted]
    /// Writes under a claim, and again after the claim's release.
    Client "store-fenced" StoreFenced { client, key, seed, at } [Scripted]
    /// Reads the whole store.
    Client "store-read" StoreRead { client, key, seed, at } [Scripted]
    /// Lists keys, with each page from another member.
    Client "store-list" StoreList { client, key, seed, at } [Scripted]
    /// Lists keys, and then follows their changes for a while.
    Client "store-watch" StoreWatch { client, key, seed, at } [Scripted]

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
    Client "monotonic-read" MonotonicRead { client, at }
    /// Issues a one-time ticket that is valid for this much log time.
    Client "issue-ticket" IssueTicket { client, ticket, millis as "ttl" in Millis, at }
    /// Presents a ticket, and presents it again after the response.
    Client "present-ticket" PresentTicket { client, ticket, at }
    /// Claims a key with a TTL, and holds the key for the action's duration.
    Client "claim" Claim { client, key, millis as "ttl" in Millis, at, lasting }
    /// Opens the client's session token, updates it and seals it again; or starts a session if
    /// there is none.
    Client "update-session" UpdateSession { client, at }
    /// Revokes a client's sessions.
    Client "log-out" LogOut { client, at }
    /// Rotates the keys of sealed sessions.
    Client "rotate-keys" RotateKeys { client, at }
    /// Backs up a member, and restores the backup as another cluster.
    Client "back-up" BackUp { client, at }
    /// Proposes a command that needs this version of the state, and its upgrade.
    Client "raise-version" RaiseVersion { client, state_version, at } [Scripted]
    /// Adds `count` events to the outbox, with one command.
    Client "publish" Publish { client, count, at } [Scripted]
    /// Resumes the client's subscription for `count` calls, each of which ends at the timeout.
    Client "subscribe" Subscribe { client, count, timeout as "timeout" in Millis, at } [Scripted]
}

/// The release of Holm that a member declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    Current,
    /// A release before 0.1.5, which the other members refuse.
    TooOld,
}

// In a saved schedule, a numbered release stands for one that its peers admit.
words!(Release {
    "current" => Release::Current,
    "too-old" => Release::TooOld,
    "v0.1.0" => Release::Current,
    "v0.1.1" => Release::Current,
    "v0.1.2" => Release::Current,
    "v0.1.3" => Release::Current,
    "v0.1.4" => Release::Current,
    "v0.1.5" => Release::Current,
});

/// The reason why a machine runs apart from its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SplitCause {
    /// It forms a cluster if its storage is empty, and its topology file lists no other member.
    StaleTopology,
    /// A backup is restored on this machine alone.
    Restore,
}

words!(SplitCause {
    "stale-topology" => SplitCause::StaleTopology,
    "restore" => SplitCause::Restore,
});

/// The kind of file from which a cluster is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StagedFile {
    Backup,
    Import,
}

words!(StagedFile {
    "backup" => StagedFile::Backup,
    "import" => StagedFile::Import,
});

/// What one founder has at first, instead of the right file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StagingMistake {
    None,
    NoFile,
    OtherFile,
}

words!(StagingMistake {
    "none" => StagingMistake::None,
    "no-file" => StagingMistake::NoFile,
    "other-file" => StagingMistake::OtherFile,
});

/// A fault of a member's state machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StateFault {
    HangApplier,
    HangSave,
    FailSave,
    LoseDatabase,
}

impl StateFault {
    pub const ALL: [Self; 4] =
        [Self::HangApplier, Self::HangSave, Self::FailSave, Self::LoseDatabase];

    /// Returns the fault that an action injects into a state machine, and the affected member.
    pub fn of(action: &Action) -> Option<(Self, u64)> {
        let fault = Self::ALL.into_iter().find(|fault| fault.keyword() == action.keyword())?;
        Some((fault, action.field("member")?))
    }

    pub fn action(self, member: u64) -> Action {
        Action::build(self.keyword(), |_| Value::Number(member))
    }

    pub const fn keyword(self) -> &'static str {
        match self {
            Self::HangApplier => "hang-applier",
            Self::HangSave => "hang-save",
            Self::FailSave => "fail-save",
            Self::LoseDatabase => "lose-database",
        }
    }
}

/// The way in which a batch is proposed: through which handle, and whether with an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BatchApi {
    Node,
    NodeIdempotent,
    Session,
    Leadership,
    LeadershipIdempotent,
}

words!(BatchApi {
    "node" => BatchApi::Node,
    "node-idempotent" => BatchApi::NodeIdempotent,
    "session" => BatchApi::Session,
    "leadership" => BatchApi::Leadership,
    "leadership-idempotent" => BatchApi::LeadershipIdempotent,
});
