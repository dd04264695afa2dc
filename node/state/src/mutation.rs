//! The mutations (injected bugs) of the state, the store and the runtime. The simulator must detect
//! each of them (`cargo sim-mutants`).

holm_raft_core::mutations! {
    /// A message is sent before the write that it depends on is durable.
    SentBeforeDurable,
    /// The applier swaps the first two commands of a batch.
    AppliedOutOfOrder,
    /// The last byte of a transaction is lost on its way to the log.
    StoreCommandTruncated,
    /// A retry omits its idempotency key.
    RetryWithoutItsKey,
    /// A command with a new idempotency key gets the cached reply of another key.
    NewKeyGetsOtherReply,
    /// A batch is proposed without its idempotency key.
    BatchOmitsItsKey,
    /// A proposal without an idempotency key is retried after an unknown outcome.
    PlainProposalRetried,
    /// A forwarded proposal counts as refused when its leader is lost, and is sent again.
    ForwardedProposalRefused,
    /// A batch of forwarded proposals counts as refused although it was sent.
    SentProposalsRefused,
    /// A forwarded proposal that is lost without a disconnection is never retried.
    LostProposalNotRetried,
    /// One proposal in 50 never reaches the core.
    ProposalSometimesLost,
    /// One request in 200 fails with `Busy`, although the inbox has space.
    BusyWithoutCause,
    /// One request in 200 fails with `Stopped`, although the member keeps running.
    StoppedWithoutCause,
    /// One read in 50 never reaches the core, and succeeds only when it is retried.
    ReadSometimesLost,
    /// A follower refuses linearizable reads instead of asking its leader.
    FollowerRefusesReads,
    /// A leader serves linearizable reads only for its followers.
    LeaderRefusesReads,
    /// A promotion makes a learner a joining member, even if its disk has failed.
    PromotionNotChecked,
    /// A member with an outdated build is refused, but not reported.
    OutdatedMemberUnreported,
    /// A changed overview waits as long as an unchanged one.
    ChangedOverviewDelayed,
    /// An unchanged announcement is repeated on every tick.
    AnnouncedOnEveryTick,
    /// Only the leader announces its timeouts and the state of its disk.
    FollowersAnnounceNothing,
    /// An idle leader appends an entry every ten ticks.
    ClockEntriesTooFrequent,
    /// A snapshot is taken after every two entries.
    SnapshotsTooFrequent,
    /// A missing peer or leader causes a warning without a grace period.
    OutageWarnsAtOnce,
    /// A lost peer or leader gets the grace period of a startup.
    OutageWarnsLate,
    /// A proposal that times out is reported as having had no effect.
    TimeoutMeansNoEffect,
    /// A retry that finds a full queue is reported as `Busy`, despite an earlier unknown outcome.
    BusyAfterUnknownOutcome,
    /// After a lost attempt, a session that hits a limit is reported as `Unavailable`.
    SessionLimitReportedAsTimeout,
    /// A remote client reports a refusal while another attempt of the command is in flight.
    AbandonedAttemptIgnored,
    /// A remote client acts on a refusal, although an earlier attempt had an unknown outcome.
    RemoteTrustsLastRefusal,
    /// A remote client keeps preferring an endpoint at which its attempts are cancelled.
    CancelledAttemptIgnored,
    /// Only the first command of a batch is applied.
    BatchAppliedInPart,
    /// A shared entry includes the commands of callers that have stopped waiting.
    CancelledCommandShared,
    /// The callers of a shared entry get its replies in reverse order.
    SharedRepliesReversed,
    /// The driver does not send the core's reports.
    ReportsNotExchanged,
    /// A restarted member knows no earlier leadership.
    HistoryForgottenOnRestart,
    /// A member does not start unless it has space to rewrite the end of its log.
    FullDiskPreventsStart,
    /// A recovery refuses a log whose corruption may hide a vote.
    RecoveryRefusesHiddenVote,
    /// Match indexes are attributed to the incarnations in the follower's own configuration.
    OverviewIgnoresIncarnations,
    /// A restart ends the alarm of a rollback or a divergence.
    AlarmForgottenOnRestart,
    /// An fsync error is ignored.
    SyncErrorSwallowed,
    /// The last byte of a courier's step is lost on its way to the log.
    CourierStepTruncated,
    /// The driver creates a missing segment file on its own thread.
    SegmentCreatedByDriver,
    /// A follower serves a linearizable read at its own commit index, without ReadIndex.
    ReadAtTheOwnCommit,
    /// A remote client's query is served from the local state, without ReadIndex.
    RemoteQueryServedLocally,
    /// A read joins a group whose read index was already requested.
    ReadJoinsRequestedGroup,
    /// A snapshot is installed without its table of idempotency keys.
    SnapshotWithoutRetries,
    /// A snapshot is installed without its client sessions.
    SnapshotWithoutSessions,
    /// A session's replies are not stored, so a retry is applied again.
    SessionWithoutReplies,
    /// An in-memory member restarts under its old incarnation.
    MemoryComesBackAsBefore,
    /// An in-memory member that has restarted is never readmitted.
    MemoryLeftOutside,
    /// A member treats any configuration that lacks it as its removal, even one from before it
    /// joined.
    OlderRosterBelieved,
    /// A member stops when a separate cluster describes itself.
    OtherClusterStopsMember,
    /// A member with a stale log ignores endorsements.
    EndorsementsIgnored,
    /// Members send no introductions through the witness.
    WitnessForwardsNoIntroductions,
    /// A member sends only its own endorsement, without the chain that leads to it.
    EndorsementsNotChained,
    /// Endorsements are lost on restart.
    EndorsementsNotSaved,
    /// A member with a stale log ignores an updated topology file.
    TopologyFileIgnored,
    /// A member that may have lost its disk forms a cluster at once.
    FormsWithoutListening,
    /// A member that has lost its disk forms a cluster without the mark of a new one.
    FormsWithoutMark,
    /// A member overlooks the mark of a new cluster.
    MarkOverlooked,
    /// A member forms a cluster although an unlisted member of an existing one has dialled it.
    FormationIgnoresStrangers,
    /// A member looks for other clusters only at the addresses of its own members.
    SplitSearchSkipsFile,
    /// A member ignores the description in another cluster's query.
    OnlyCallerLearnsOfSplit,
    /// A member keeps reporting another cluster that has stopped.
    SplitAlarmNeverEnds,
    /// The last temporary file of a database's export is not removed.
    LastSpoolFileKept,
    /// A watch that has ended still counts against the limit on watches.
    WatchSlotLeaks,
    /// A running member does not compact its log behind a snapshot.
    LogNeverCompacted,
    /// The members of one cluster describe it with different ids.
    ClusterIdDiffersByMember,
    /// The witness offers its entries for the repair of a log, and the offer is accepted.
    WitnessOffersRepairs,
    /// The leader sends the witness whole commands.
    WitnessReceivesCommands,
    /// A join ticket can be reused.
    TicketAdmitsTwice,
    /// A single-use ticket can be consumed twice.
    TicketForEverybody,
    /// A ticket can be consumed after it has expired.
    TicketWithoutEnd,
    /// A used or expired ticket fails with the error for an invalid TTL.
    RefusedTicketBlamesTtl,
    /// A ticket's shortest TTL is counted in minutes instead of seconds.
    TicketMinimumInWrongUnit,
    /// A withdrawal succeeds, but leaves its ticket valid.
    WithdrawnTicketStaysValid,
    /// A ticket's overhead is counted in MiB instead of bytes, so no ticket fits.
    TicketSizeInWrongUnit,
    /// A member that consumed a ticket is refused when it retries.
    TicketRetryRefused,
    /// A snapshot is installed without the system state.
    SnapshotWithoutOwn,
    /// A claim never expires, so no other client can ever claim the key.
    ClaimNeverEnds,
    /// `Node::holder` returns the holder's id as that of its member.
    HolderIdTakenForMember,
    /// A request for a key that another holder has fails with `Lost` instead of `Taken`.
    TakenKeyReportedAsLost,
    /// A renewal with a stale token extends the claim of the key's current holder.
    StaleTokenRenews,
    /// A release with a stale token ends the claim of the key's current holder.
    StaleTokenReleases,
    /// A release succeeds, but leaves its claim valid.
    ReleaseKeepsClaim,
    /// A claim's holder never checks its clock for expiry.
    ClaimHeldForEver,
    /// A claim's lifetime is counted from the response instead of from before the request.
    ClaimCountedFromItsAnswer,
    /// `Claim::keep_alive` waits for a renewal in flight after the claim has expired.
    KeepWaitsForRenewal,
    /// `Claim::keep_alive` renews a claim after half of its duration instead of a third.
    KeepRenewsLate,
    /// A proposal through a `Leadership` that has ended is forwarded to the new leader.
    DeposedLeaderForwards,
    /// `Node::lead` returns before the entries of earlier terms are applied.
    LeadsBeforeCatchingUp,
    /// `Leadership::ended` returns only when the member stops.
    LeadershipOutlivesItsTerm,
    /// A subscription returns only the first of the events that are waiting.
    SubscriptionSkipsBacklog,
    /// A subscription returns an event only once a later one exists.
    SubscriptionWithholdsNewest,
    /// A subscription reports a gap if its member has not reached its position yet.
    SubscriptionMistakesLagForGap,
    /// Acknowledged events are no longer available to subscribers.
    OutboxDropsAcknowledged,
    /// A consumer is not told that the outbox has dropped its next events.
    OutboxHidesOverflow,
    /// A subscriber is not told that a restore has undone events that it has seen.
    OutboxHidesNewEpoch,
    /// An outbox continues its positions without a jump after a restore.
    OutboxReusesPositions,
    /// An outbox that is delivered drops unacknowledged events.
    OutboxDropsPending,
    /// A delivery does not make its outbox keep events before the first batch is acknowledged.
    RetentionNotRequested,
    /// A subscriber is not told that its member is cut off.
    SubscriptionHidesOutage,
    /// A subscriber is told of an outage as soon as its member has no leader.
    SubscriptionReportsEachElection,
    /// A consumer can repeat its call for the ticket's whole lifetime.
    TicketRetryUnlimited,
    /// An outbox counts as full only beyond its capacity.
    OutboxFullTooLate,
    /// A failed batch of events is not followed by a smaller one.
    DeliveryRepeatsWholeBatch,
    /// Events are acknowledged before the handler has received them.
    DeliveryAcknowledgesFirst,
    /// A batch of events is not repeated after its handler has failed.
    DeliverySkipsFailedBatch,
    /// A member that leads for the second time delivers no events.
    DeliveryEndsWithFirstTerm,
    /// An idle leader records log time only once a minute, so each new leader restarts a TTL.
    MarkOnlyOnceAMinute,
    /// A fence accepts every command.
    FenceLetsAll,
    /// A fenced write to the store is proposed without its fencing token.
    StoreOmitsFence,
    /// The leader encrypts with a session key as soon as the key is proposed, before it is
    /// committed.
    KeySealsBeforeItIsCommitted,
    /// A member rejects a token with an unknown key without catching up first.
    UnknownKeyRefused,
    /// A subject's token holds the subject's epoch in place of the session's state.
    SealedEpochInsteadOfState,
    /// Setting up sessions fails on a member without a leader.
    SessionSetupNeedsLeader,
    /// Each session key is decrypted under the number of the first one.
    KeyUnwrappedAsFirst,
    /// A token whose key was replaced is not marked for resealing.
    RetiringKeyNeedsNoReseal,
    /// A session key that was replaced still seals new tokens.
    RetiringKeyStillSeals,
    /// Snapshots omit revocations, so a revocation epoch can decrease.
    SnapshotWithoutRevocations,
    /// A subject without a revocation gets the epoch of another subject.
    RevocationHitsOtherSubjects,
    /// No access token counts as revoked.
    RevokedTokenAccepted,
    /// A command takes effect although its proposer had missed the revocation of an access token.
    MissedRevocationIgnored,
    /// A session key that was replaced counts as unknown when it is revoked.
    RetiringKeyNotRevocable,
    /// The revocation of a session key revokes its successor instead.
    KeyRevocationOffByOne,
    /// A backup's header names a different index than its state has.
    BackupOfAnotherIndex,
    /// A rewind starts from the newest snapshot, even if that is later than the requested index.
    RewindFromLaterSnapshot,
    /// A rewind takes every entry of the log for committed.
    RewindToUncommitted,
    /// `Node::backup_to` returns the index after that of its file.
    BackupReportsNextIndex,
    /// A backup omits the table of idempotency keys.
    BackupWithoutRetries,
    /// A rotation of backups overlooks the application's commands.
    RotationOverlooksWrites,
    /// A rotation returns before it has synced the directory, and removed old backups.
    RotatedBackupNotSynced,
    /// The note of an entry names the leader instead of the member that accepted the request.
    NoteNamesLeader,
    /// A member reports that an undo reaches back to the first entry.
    HistoryIgnoresCompaction,
    /// After a restore, the log continues right after the backup's index.
    NoIndexJump,
    /// After a restore, the terms continue from the backup's.
    NoTermJump,
    /// Two restores of one backup continue at the same index.
    IndexJumpIgnoresClock,
    /// After a restore, the state machine's revisions continue from the backup's.
    RevisionsNotRaised,
    /// The log is compacted behind a database that was not synced.
    CheckpointWithoutSync,
    /// After a restart, commands that the database contains are applied again.
    CommandsAppliedAgain,
    /// A database's receipts omit the cached replies.
    ReceiptsWithoutReplies,
    /// Receipts are replaced although a restart may still need them.
    ReceiptsReleasedEarly,
    /// A database is trusted although a crash has interrupted the loading of a snapshot.
    InterruptedLoadIgnored,
    /// A load counts as complete before the database is synced.
    LoadNotSynced,
    /// A batch without commands is committed although no transaction is open.
    CommitWithoutBegin,
    /// Snapshots omit the version of the state, so an upgrade can run twice.
    SnapshotWithoutVersion,
    /// A command is proposed although the cluster's version is too low for it.
    VersionNotRequired,
    /// The leader does not raise the version once all members support it.
    AutomaticUpgradeSkipped,
    /// `Node::raise_version` requires that all members support a later version too.
    RaiseNeedsNextVersion,
    /// `Node::raise_version` stops one version short.
    VersionRaisedOneShort,
    /// A member knows only the capabilities of its connected peers.
    CapabilitiesForgotten,
    /// An absent member is assumed to support whatever is needed.
    AbsentVoterAlwaysTrusted,
    /// A connected member is assumed to support whatever is needed.
    PresentMemberAlwaysTrusted,
    /// A member remembers a peer's first build instead of its latest one.
    FirstConfirmationKept,
    /// A peer gets entries and snapshots before it has confirmed its capabilities.
    UnconfirmedPeerGetsData,
    /// A peer is admitted however old its release is.
    PeersAssumedCurrent,
    /// A table does not report removed keys.
    RemovalForgotten,
    /// Watchers are not notified of a change.
    WakeUpLost,
    /// `Watch::next` discards the result for which a cancelled call was waiting.
    CancelledWatchLosesResult,
    /// A table that is restored from a snapshot does not rebuild its index of recent changes.
    IndexNotRebuilt,
    /// A table offers only the changes of its latest revision.
    TableOffersOnlyLatestChanges,
    /// A watcher treats silence from its member as proof that nothing has changed.
    NoConfirmation,
    /// A prefix deletion leaves no tombstones.
    StoreHidesPrefixDeletion,
    /// A prefix deletion that exceeds both a batch and the tombstones resets no reader.
    StoreHidesLargeDeletion,
    /// A renewal writes the key under a new revision.
    StoreRenewalRewritesKey,
    /// A write with `keep_ttl` makes the key permanent.
    StoreIgnoresKeepTtl,
    /// A key outlives its expiry time by a millisecond.
    StoreExpiresLate,
    /// A table stores an expiry time in seconds, and reads it as milliseconds.
    TableExpiryInWrongUnit,
    /// The remaining TTL of a key is its expiry time.
    RemainingTtlIgnoresLogTime,
    /// The store does not tell the leader when its next key expires.
    StoreNeverDue,
    /// A transaction deletes its prefixes despite a conflict.
    StoreDeletesDespiteConflict,
    /// A listing skips the empty key.
    StoreSkipsLowestKey,
    /// A listing omits the changes that were made while it was in progress.
    StoreListingMissesChanges,
    /// A page that ends within a revision is continued at the next revision.
    StoreCursorSkipsRevision,
    /// A watcher misses the first revision after its cursor.
    StoreWatcherMissesChange,
    /// A forwarded proposal gets the log time of the leader's last tick.
    ForwardedProposalBackdated,
    /// An idle leader waits twice as long between clock entries.
    ClockEntriesTooRare,
    /// The cluster ends a claim a millisecond early.
    ClaimExpiresEarly,
    /// A fence accepts an expired claim until a later entry removes the claim.
    FenceIgnoresExpiry,
    /// Claims keep their tokens in a new epoch.
    RestoreKeepsFencingTokens,
    /// A holder allows only for its own clock's drift.
    ClaimMarginTooSmall,
    /// A holder adds the margin for clock drift to its claim instead of deducting it.
    ClaimMarginAdded,
    /// A consumed ticket is dropped at the end of its TTL.
    TicketRetryForgotten,
    /// A revocation is dropped before the revoked sessions have expired.
    RevocationExpiresEarly,
    /// Resealing restarts a session's lifetime.
    ResealExtendsSession,
    /// Another command under the same idempotency key counts as a retry.
    ReusedKeyAccepted,
    /// A retry counts as another command under the same idempotency key.
    RetryTakenForOtherCommand,
    /// A second write to a record returns its own value instead of the first.
    ExistingRecordIgnored,
    /// All records are encrypted with the same key.
    RecordKeyIgnoresName,
    /// A retry fails if its first attempt used another kind of fingerprint.
    EarlierFingerprintRejected,
    /// A recovery omits the last entry of the survivor's log from the state.
    RecoveryDropsLastEntry,
    /// After a recovery, the other members keep their incarnations.
    RecoveryKeepsIncarnations,
    /// A restored cluster starts at log time 0.
    RestoreResetsLogTime,
    /// Tickets stay valid in a new epoch.
    RestoreKeepsTickets,
    /// The cluster's id, to which sessions are bound, is the same in each epoch.
    RestoreKeepsSessions,
    /// Two restores of one backup get the same epoch.
    EpochDerivedFromBackup,
    /// Members form a cluster from different staged backups.
    BackupsNotCompared,
    /// A founder without the backup forms an empty cluster with members that have staged it.
    EmptyFounderIgnoresBackups,
    /// Staging returns before the backup is durable.
    StagedBackupNotSynced,
    /// A member starts as if it were empty after its staging was interrupted.
    InterruptedStagingIgnored,
    /// After a restart, a member can't tell the other founders how the restored cluster begins.
    OriginNotSaved,
    /// A restored member refuses a repetition of the staging.
    RestoreNotRemembered,
    /// A restore takes the cluster's own backup for that of another cluster.
    RestoreRefusesOwnCluster,
    /// A linearizable backup copies the local state at once.
    BackupSkipsReadIndex,
    /// A backup waits for an entry after its read index, which an idle cluster never appends.
    BackupWaitsForNextEntry,
    /// `read_from` does not wait for its index.
    ReadIgnoresIndex,
    /// A bounded read counts from the arrival of the last read index, and not from its request.
    StalenessCountedFromResponse,
    /// A bounded read is local for twice its bound.
    StalenessBoundDoubled,
    /// A deduplicated proposal that is lost in transit waits for its timeout.
    KeyedProposalNotRetried,
    /// The pause before a retry ignores the caller's timeout.
    RetryPauseOverruns,
    /// A proposal that fails or is cancelled counts as pending forever.
    FailedProposalStaysPending,
    /// The witness refuses requests with the wrong error.
    WitnessBlamesItsDisk,
    /// The fault tolerance assumes that a lost member still relays.
    LostWitnessStillRelays,
    /// The fault tolerance assumes that no follower can be elected.
    FaultToleranceWithoutLeader,
    /// The fault tolerance assumes that every connected voter has every write.
    LaggingVoterCountsAsCopy,
    /// A witness with a stalled or full disk counts towards a quorum.
    StalledWitnessCounts,
    /// The cluster is reported as redundant, although the witness can't store entries.
    RedundantWithFailedWitness,
    /// A membership change counts every connected voter, whatever the state of its disk.
    ChangeCountsFailedDisk,
    /// The promotion of a learner is refused as if the learner had not caught up.
    LearnerAlwaysBehind,
    /// A voter does not tell the learners that its disk has failed.
    LearnerMissesFailedDisk,
    /// The status never shows a stalled disk.
    DiskStallUnreported,
    /// The status never shows a slow disk.
    SlowDiskUnreported,
    /// A steadily slow disk is reported as stalled during each sync.
    SlowDiskCountsAsStalled,
    /// A leader that commits nothing does not report it.
    CommitStallUnreported,
    /// A commit that waits for slow disks or links is reported as stalled.
    SlowCommitCountsAsStalled,
    /// A membership change is reported as committed without being made.
    ChangeReturnsEarly,
    /// A membership change ignores the expected configuration.
    StaleChangeAccepted,
    /// Writes are admitted beyond the store's size limit.
    StoreLimitIgnored,
    /// A courier's size still includes the requests and responses that it has dropped.
    CourierSizeKeepsDropped,
    /// The store's reported number of keys never falls.
    StoreUsageKeepsRemovedKeys,
    /// Writes are refused at half of the store's size limit.
    StoreLimitHalved,
    /// Tickets are issued beyond their limit.
    TicketLimitIgnored,
    /// `Node::snapshot` reports a complete compaction without a quorum.
    SnapshotRequestSkipsCatchUp,
    /// A requested snapshot waits until one is due anyway.
    RequestedSnapshotNotStarted,
    /// A call is reported as refused although it was sent.
    SentCallRefused,
    /// A request for another member's report returns the caller's own.
    PeerReportIsOwn,
    /// A response is not sent while the member is serving another call.
    OverlappingResponseDropped,
    /// A response is passed to the caller's newest call, whatever its number.
    ResponseGoesToNewestCall,
    /// A member that is down counts as diverged.
    VerifyRaisesFalseAlarm,
    /// A learner's ticket admits a voter.
    LearnerTicketGrantsVote,
    /// `Node::epoch` returns 0 after a restore.
    EpochNotReported,
    /// A key's owner is reported as a position among the members instead of an id.
    OwnerIsPosition,
    /// A member measures the space on its disk only at its start.
    SpaceMeasuredOnce,
    /// The status has the index of the next entry as that of the last one.
    LastIndexReportedAsNext,
    /// `Node::members` returns the local configuration at once.
    MembersSkipReadIndex,
    /// The effective election timeout is reported in ticks instead of milliseconds.
    TimeoutReportedInTicks,
    /// `Node::random` is derived from the clock, so it repeats within a millisecond.
    RandomTakenFromClock,
    /// `Node::shutdown` returns before the member has stopped.
    ShutdownReturnsEarly,
    /// A request to a stopped member fails as if it had timed out.
    StopReportedAsTimeout,
    /// `Node::stopped` reports a shutdown as a fault.
    ShutdownReportedAsFault,
    /// Courier rule 1: snapshots omit the couriers' state.
    CourierNotInSnapshots,
    /// Courier rule 2: changes outside the exported prefixes are exported.
    CourierGivesEverything,
    /// Courier rule 2: expiring keys are exported.
    CourierGivesExpiring,
    /// Courier rule 3: a bundle builds on an earlier one whose arrival is unconfirmed.
    CourierAssumesArrival,
    /// Courier rule 3: a bundle whose only new content is responses is treated as stale.
    CourierSkipsAnswers,
    /// Courier rule 3: the last response of each chunk is not imported.
    CourierSkipsLastResponse,
    /// A checkpoint is refused as if a member were too old for it.
    CourierCheckpointsRefused,
    /// Courier rule 3: a chunk that is proposed twice aborts its import.
    CourierRefusesRepeatedChunk,
    /// Courier rule 4: a bundle is imported although earlier changes are missing.
    CourierIgnoresGap,
    /// Courier rule 4: readers see the keys of each chunk before the whole bundle is imported.
    CourierSwitchesEarly,
    /// Courier rule 5: a repeated request is applied again.
    CourierServesTwice,
    /// Courier rule 5: an answered request is no longer listed.
    CourierForgetsAnswered,
    /// Courier rule 5: every response counts as too large, and is dropped.
    CourierDropsResponses,
    /// Courier rule 5: a repeated request is applied again after a reset or a removal.
    CourierForgetsServed,
    /// Courier rule 5: requests outside the accepted prefixes take effect.
    CourierAcceptsEverything,
    /// Courier rule 5: a request that is retried after a restore counts as a new request.
    CourierFingerprintsEpoch,
    /// Courier rule 6: a request takes effect regardless of its expected revision.
    CourierIgnoresExpect,
    /// Courier rule 7: an old bundle overwrites newer keys.
    CourierGoesBack,
    /// Courier rule 7: a repeated bundle is refused as one of an old origin.
    CourierRefusesRepetition,
    /// Courier rule 8: a recovered cluster keeps its origin.
    CourierIgnoresEpoch,
    /// Courier rule 8: a new origin is accepted without a reset.
    CourierResetsUnasked,
    /// Courier rule 8: a new origin is refused despite a reset.
    CourierRefusesReset,
    /// Courier rule 8: a reset succeeds, but keeps the keys of the previous origin.
    CourierResetKeepsKeys,
    /// Courier rule 9: a one-way courier accepts requests.
    CourierQueuesOneWay,
    /// Courier rule 9: a one-way bundle does not build on the last full one.
    CourierForgetsFullExport,
    /// Courier rule 10: a bundle from any sender key is accepted.
    CourierTrustsStrangers,
    /// Courier rule 10: chunks are proposed before all of them are authenticated.
    CourierTakesUnchecked,
    /// Courier rule 11: missing parts of a bundle are not reported.
    CourierOverlooksMissingParts,
    /// Courier rule 12: a bundle from after a rollback is imported as a continuation.
    CourierIgnoresFork,
    /// Courier rule 12: responses to requests that a rollback has lost are accepted.
    CourierTrustsReceipts,
    /// Courier rule 12: a new request with a reused number is never applied.
    CourierIgnoresRequestIds,
    /// Courier rule 13: a request's expected revision matches a revision of another history.
    CourierExpectsAcrossHistories,
    /// Courier rule 14: a reset replaces the imported history with an older one.
    CourierResetsToOlder,
    /// Courier rule 14: a bundle that may be older is refused despite `--force`.
    CourierIgnoresForce,
    /// Courier rule 15: a replaced key counts as unknown.
    CourierForgetsReplacedKey,
    /// Courier rule 15: a new key discards the imported keys.
    CourierNewKeyDropsReplica,
    /// Courier rule 16: the import time is taken from the sender's clock.
    CourierTrustsExportTime,
    /// Courier rule 16: a repeated bundle renews the import time.
    CourierRepetitionRenewsAge,
    /// A database that ends before its checkpoint is used as it is.
    LostDatabaseAccepted,
    /// A member without its database waits for the leader to send a snapshot.
    LostDatabaseNotFetched,
    /// A leader whose applier hangs keeps leading.
    HungApplierIgnored,
    /// A leader whose `save` fails keeps leading.
    FailedSaveIgnored,
    /// A leader whose `save` hangs keeps leading.
    HungSaveIgnored,
    /// A call on the whole state keeps waiting for a stalled state machine.
    MaintenanceIgnoresStall,
    /// The timeouts of requests and of a shutdown allow no time for syncs.
    RequestsIgnoreDisks,
    /// A caller gives up on a leadership transfer that still waits for its target's disk.
    TransferWaitIgnoresDisks,
    /// A leader sends each append twice, which wastes half of a link's bandwidth.
    AppendsSentTwice,
    /// An idle applier counts as stalled.
    IdleApplierStalls,
    /// Members do not compare their state machines.
    OtherProgramAccepted,
    /// Members do not compare the types of their state machines.
    EditedTypesAccepted,
    /// A member takes its own storage for that of another program.
    OwnStorageRefused,
    /// A replay is not compared with the stamp of the previous run.
    ReplayNotCompared,
    /// A replay counts as different although it matches the stamp of the previous run.
    EqualReplayRefused,
    /// A member that refuses a build after its replay reports an internal fault.
    RefusedReplayReportedAsFault,
    /// The last entry before a pause gets no stamp.
    PauseNotStamped,
    /// A member does not compare the stamps of its peers with its own.
    PeerStampsIgnored,
    /// A member refuses requests as soon as one voter has another state.
    OneVoterOutvotes,
    /// A member serves requests although a majority has another state.
    OutvotedMemberServes,
    /// The log is applied to a new database that already has data.
    ExistingDataAccepted,
    /// A restart applies the log to the initial state of the new build.
    EditedInitialStateUsed,
    /// A new member applies the log to its own initial state in memory.
    InitialStateNotCompared,
    /// A new database that can't be compared is replaced without a copy.
    ExistingDataNotCopied,
    /// An import omits the version of its data.
    ImportWithoutVersion,
    /// An import omits the data, so the cluster begins with the initial state.
    ImportWithoutData,
    /// A new cluster serves requests before it has its founders' state version.
    InitialVersionNotAwaited,
    /// A full retry cache keeps its large replies.
    LargeRepliesKept,
    /// A database is not told the version of the image that it loads.
    ImageVersionNotAnnounced,
    /// The driver sleeps through the deadlines of its components.
    HousekeepingDeadlineMissed,
    /// An idle driver sleeps through the core's deadlines, such as that of a heartbeat.
    DriverIgnoresCoreDeadline,
    /// The commit hint is synced only at a shutdown.
    CommitHintNotSynced,
    /// A restarted member ignores the revocations beyond its commit hint.
    UnconfirmedRevocationIgnored,
    /// A member without contact opens all sessions until they expire.
    CutOffMemberOpensAllSessions,
    /// A member without contact also refuses the sessions that it has issued since.
    CutOffMemberRefusesLogins,
    /// A member confirms its state only once, and so counts as cut off although it has contact.
    ContactConfirmedOnlyOnce,
    /// A member that restarts without contact opens all sessions.
    RestartEndsIsolation,
    /// A session that a member refreshes early in an isolation counts as a login there.
    RefreshedSessionOutlastsIsolation,
    /// A member whose wall clock is evidently wrong assumes that it was off for no time.
    WrongClockTrusted,
    /// A member does not count the time for which it was switched off.
    TimeWithoutPowerIgnored,
    /// A ticket does not age during an outage.
    TicketOutlastsOutage,
    /// A ticket that has seen no outage counts as expired by one.
    TicketExpiresWithoutOutage,
    /// The diagnosis advises to replace a member that is admitted, and is still catching up.
    AdmittedMemberCalledLost,
    /// The diagnosis advises to wait for a member that has lost its disk.
    LostMemberCalledAdmitted,
    /// The diagnosis names the leader instead of the member whose disk has failed.
    DiskProblemBlamedOnLeader,
    /// The core is not told the member's priority.
    PriorityNotApplied,
    /// A leadership transfer returns the current leader as soon as it has begun.
    TransferReturnsEarly,
    /// A witness on standby is reported as active.
    WitnessAlwaysReportedActive,
    /// A cluster with a witness is never reported as redundant.
    WitnessRedundancyDenied,
}
