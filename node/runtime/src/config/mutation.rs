//! Known bugs of nodes. The simulator must find each of them (`cargo sim-mutants`).

holm_raft_core::mutations! {
    /// "message sent before its write is durable"
    SentBeforeDurable,
    /// "driver that applies out of order": of the entries at hand, the second before the first.
    AppliedOutOfOrder,
    /// "retry without its idempotency key"
    RetryWithoutItsKey,
    /// "sync error swallowed"
    SyncErrorSwallowed,
    /// "follower serves a read at its own commit index"
    ReadAtTheOwnCommit,
    /// "snapshot installed without its retry table"
    SnapshotWithoutRetries,
    /// The same without its sessions.
    SnapshotWithoutSessions,
    /// A session's replies are not remembered, so that a retry counts again.
    SessionWithoutReplies,
    /// A member in memory comes back under its old incarnation.
    MemoryComesBackAsBefore,
    /// A member in memory that has restarted is never admitted again.
    MemoryLeftOutside,
    /// A member treats any configuration without it as its removal, even one from before it joined.
    OlderRosterBelieved,
    /// A member with an old log admits no member by its endorsements.
    EndorsementsIgnored,
    /// A member passes on only its own endorsement, without the chain that leads to itself.
    EndorsementsNotChained,
    /// Endorsements are lost at a restart.
    EndorsementsNotSaved,
    /// A member with an old log admits no member by an updated topology file.
    TopologyFileIgnored,
    /// A join ticket can be reused.
    TicketAdmitsTwice,
    /// "ticket consumed twice"
    TicketForEverybody,
    /// A ticket can be consumed after its time.
    TicketWithoutEnd,
    /// A member that consumed a ticket is refused when it retries.
    TicketRetryRefused,
    /// A snapshot is installed without the system state.
    SnapshotWithoutOwn,
    /// "claim never ends": nobody else ever gets the key.
    ClaimNeverEnds,
    /// A claim's holder never looks at its clock.
    ClaimHeldForEver,
    /// A claim's time counts from its answer instead of from before its request.
    ClaimCountedFromItsAnswer,
    /// `Claim::keep` waits for a renewal in flight after the claim has expired.
    KeepWaitsForRenewal,
    /// An idle leader records log time only once a minute, so each new leader restarts a TTL.
    MarkOnlyOnceAMinute,
    /// A fence that lets everything through.
    FenceLetsAll,
    /// "key seals before its entry is committed": the leader uses it once it is proposed.
    KeySealsBeforeItIsCommitted,
    /// "unknown key refused without catching up"
    UnknownKeyRefused,
    /// "revocation epoch goes back": it is not in snapshots.
    SnapshotWithoutRevocations,
    /// A backup names another index than that of its state.
    BackupOfAnotherIndex,
    /// A backup has no retry table.
    BackupWithoutRetries,
    /// After a restore, the log continues right after the backup's index.
    NoIndexJump,
    /// Two restores of one backup continue at the same index.
    IndexJumpIgnoresClock,
    /// After a restore, the state machine's revisions continue from the backup's.
    RevisionsNotRaised,
    /// "removal forgotten": a table does not report removed keys.
    RemovalForgotten,
    /// "wake-up lost": watchers are not notified of a change.
    WakeUpLost,
    /// "index not rebuilt": a table from a snapshot does not know its latest changes.
    IndexNotRebuilt,
    /// "no confirmation": a reader treats its member's silence as "nothing has changed".
    NoConfirmation,
    /// Couriers, rule 1: they are not part of the cluster's snapshots.
    CourierNotInSnapshots,
    /// Rule 2: changes outside `gives` are packed.
    CourierGivesEverything,
    /// Rule 2: keys that expire are packed.
    CourierGivesExpiring,
    /// Rule 3: a bundle builds on one that was only packed.
    CourierAssumesArrival,
    /// Rule 3: a bundle with nothing new but answers counts as old.
    CourierSkipsAnswers,
    /// Rule 4: a bundle is taken although changes before it are missing.
    CourierIgnoresGap,
    /// Rule 4: readers see the keys of each piece at once.
    CourierSwitchesEarly,
    /// Rule 5: a request that comes again is served again.
    CourierServesTwice,
    /// Rule 5: the same, but only after a reset or a removal.
    CourierForgetsServed,
    /// Rule 5: requests outside `accepts` take effect.
    CourierAcceptsEverything,
    /// Rule 5: the retry of a request after a restore counts as another request.
    CourierFingerprintsEpoch,
    /// Rule 6: a request takes effect whatever revision it expects.
    CourierIgnoresExpect,
    /// Rule 7: an old bundle replaces newer keys.
    CourierGoesBack,
    /// Rule 8: a recovered cluster keeps its origin.
    CourierIgnoresEpoch,
    /// Rule 8: a new origin is accepted without a reset.
    CourierResetsUnasked,
    /// Rule 9: a one-way courier accepts requests.
    CourierQueuesOneWay,
    /// Rule 10: a bundle sealed with any key is accepted.
    CourierTrustsStrangers,
    /// Rule 10: pieces are proposed before all seals are checked.
    CourierTakesUnchecked,
    /// Rule 11: missing parts are not named.
    CourierOverlooksMissingParts,
    /// Rule 12: a bundle from after a rollback is taken as a continuation.
    CourierIgnoresFork,
    /// Rule 12: answers to requests that a rollback has lost are accepted.
    CourierTrustsReceipts,
    /// Rule 12: a new request with a reused number is never served.
    CourierIgnoresRequestIds,
    /// Rule 13: a request's `expect` matches a revision of another history.
    CourierExpectsAcrossHistories,
    /// Rule 14: a reset replaces the held history by an older one.
    CourierResetsToOlder,
}
