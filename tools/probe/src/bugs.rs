//! Seeded bugs: the simulator's checkers must find each of them within a bounded number of seeds.

crate::named_enum! {
    /// A bug that a simulated run can inject; `coronet sim --all-bugs` shows how fast each is
    /// found.
    Bug {
        /// The coordinator acknowledges a write after W - 1 replicas have stored it.
        AckOneShort = "ack-one-short",
        /// The issuing replica counts toward the quorum before its write is durable.
        IssuerCountsEarly = "issuer-counts-early",
        /// Fallback replicas count toward a strict quorum.
        StrictCountsFallbacks = "strict-counts-fallbacks",
        /// The reply to a write that may have been applied says "not applied".
        DoubtIsRefusal = "doubt-is-refusal",
        /// A write of a partition that moves does not wait for the new replicas.
        NewReplicasNotAwaited = "new-replicas-not-awaited",
        /// The leader chooses the voters without regard to their racks.
        VotersIgnoreRacks = "voters-ignore-racks",
        /// A node proposes a change without a majority of the voters, and then refuses it.
        RefusedChangeProposed = "refused-change-proposed",
        /// A read returns the first copy instead of merging all copies.
        ReadsFirstCopy = "reads-first-copy",
        /// A read treats a different digest as equal to its copy.
        DigestAlwaysMatches = "digest-always-matches",
        /// A read waits for a stuck replica until its deadline, although others are healthy.
        StuckReplicaAwaited = "stuck-replica-awaited",
        /// A read reports "no value" although only fallback replicas said so.
        FallbackDeniesValue = "fallback-denies-value",
        /// A write at the level `available` waits for one node, although more are reachable.
        AvailableAwaitsOne = "available-awaits-one",
        /// A write at the level `available` is refused without a majority.
        AvailableNeedsMajority = "available-needs-majority",
        /// A node that is cut off makes its clients forget the other nodes.
        SuspectsHidden = "suspects-hidden",
        /// A raise of the cluster version ignores the releases and pledges of the other nodes.
        PledgesNotAwaited = "pledges-not-awaited",
        /// A read does not repair stale replicas.
        RepairSkipped = "repair-skipped",
        /// A monotonic read does not write the merged object back.
        WriteBackSkipped = "write-back-skipped",
        /// A listing skips the last key of an incomplete response.
        ListSkipsKey = "list-skips-key",
        /// A listing reads a split partition from the replicas of its first subpartition.
        ListIgnoresSplit = "list-ignores-split",
        /// A listing takes a partition that a lookahead has left out for an empty one.
        LookaheadGapIsEmpty = "lookahead-gap-is-empty",
        /// A lookahead includes partitions for which the replica would refuse a request.
        LookaheadNotAdmitted = "lookahead-not-admitted",
        /// A listing skips partitions whose keys are in SSTables that its last scan did not open.
        LaterTablesIgnored = "later-tables-ignored",
        /// A node that gives up a subpartition deletes the whole partition.
        CleanupIgnoresSplit = "cleanup-ignores-split",
        /// A write does not wait for the ingestion of its key.
        IngestedKeysNotLocked = "ingested-keys-not-locked",
        /// The manifest lacks the sums of an ingested SSTable.
        IngestionLosesSums = "ingestion-loses-sums",
        /// A listing includes deleted keys.
        ListShowsDeleted = "list-shows-deleted",
        /// Merging two copies drops a sibling.
        MergeDropsSibling = "merge-drops-sibling",
        /// Merging two copies retains a sibling that the other copy has replaced.
        MergeKeepsReplaced = "merge-keeps-replaced",
        /// A write removes an entry of the key's version vector.
        VectorPruned = "vector-pruned",
        /// A write does not add its causal context to the key's version vector.
        ContextDropped = "context-dropped",
        /// A read that finds no value returns no causal context.
        AbsentWithoutContext = "absent-without-context",
        /// A blind write retains the siblings that it should replace.
        BlindWriteKeepsSiblings = "blind-write-keeps-siblings",
        /// A read with last write wins returns a value although a deletion is newer.
        LastWriteIgnoresDelete = "last-write-ignores-delete",
        /// The causal context of one key is accepted for another.
        ContextOfAnyKey = "context-of-any-key",
        /// A deletion removes siblings that its causal context does not cover.
        DeleteIgnoresContext = "delete-ignores-context",
        /// A write retried through another coordinator leaves two siblings.
        RetryShownTwice = "retry-shown-twice",
        /// A late retry of a blind write undoes what others have written since.
        RetryUndoesLaterWrite = "retry-undoes-later-write",
        /// A blind write supersedes only what its issuing replica has.
        SecondStepSkipped = "second-step-skipped",
        /// A change of expiry writes the value again.
        ExpiryRewritesValue = "expiry-rewrites-value",
        /// The token of a repeated write is forgotten after four later writes.
        PinnedTokenForgotten = "pinned-token-forgotten",
        /// A failover looks for its token only in the object.
        FailoverAppliedTwice = "failover-applied-twice",
        /// The clock by which values expire follows a brief jump of the wall clock.
        ClockSpikeTrusted = "clock-spike-trusted",
        /// A node uses its own clock, although the majority disagrees.
        OwnClockTrusted = "own-clock-trusted",
        /// The status of a node omits that its disk is full.
        FullDiskUnreported = "full-disk-unreported",
        /// A node whose WAL has failed, or whose disk hangs, still counts as a member that serves.
        BrokenNodeCounts = "broken-node-counts",
        /// A key refuses writes once it has 256 actors.
        KeyWearsOut = "key-wears-out",
        /// Values do not expire.
        ExpirySkipped = "expiry-skipped",
        /// A node issues dots a second time after values have expired.
        DotsReissuedAfterExpiry = "dots-reissued-after-expiry",
        /// A node mistakes values that FIFO compaction dropped for lost ones and renews its
        /// incarnation.
        DropTakenForLoss = "drop-taken-for-loss",
        /// A node retains its incarnation after a crash and issues dots a second time.
        OldIncarnation = "old-incarnation",
        /// A replica overwrites its copy instead of merging.
        MergeOverwrites = "merge-overwrites",
        /// A replica refuses a merge whose result is longer than a client may write.
        LargeMergeRefused = "large-merge-refused",
        /// A fallback replica stores a write without a hint.
        HintNotStored = "hint-not-stored",
        /// A hint is deleted when it is sent, not when it is delivered.
        HintDeletedWhenSent = "hint-deleted-when-sent",
        /// A node loses its hints at a restart.
        HintsLostAtStart = "hints-lost-at-start",
        /// A data core delivers 128 hints per second, however fast their target stores them.
        HintsTrickle = "hints-trickle",
        /// A replica whose link has no credit left counts as unreachable.
        FullWindowIsFailure = "full-window-is-failure",
        /// A node drops its responses while 4 MiB are on their way to the coordinator.
        ResponsesDropped = "responses-dropped",
        /// A link counts as stalled while a large message arrives slowly.
        SlowMessageIsStall = "slow-message-is-stall",
        /// A merge does not update the sums that anti-entropy compares.
        SumsIgnoreMerges = "sums-ignore-merges",
        /// Anti-entropy compares only every second leaf.
        LeafNotCompared = "leaf-not-compared",
        /// Anti-entropy repairs the other replica, but not the one that compares.
        RepairOneWay = "repair-one-way",
        /// The full sums leave out expiring values and tombstones.
        SumsIgnoreExpiring = "sums-ignore-expiring",
        /// A rewind ignores the keys in the log of the other replica.
        RewindOneWay = "rewind-one-way",
        /// Replicas whose sums differ by an expired write stay that way.
        ResidueNotAligned = "residue-not-aligned",
        /// A listing counts the writes beside it as residue.
        TallyIgnoresWrites = "tally-ignores-writes",
        /// The sums of a partition that has lost keys still pass for equal.
        SumsNotScrambled = "sums-not-scrambled",
        /// A replica on a replaced disk serves reads before it is rebuilt.
        EmptyReplicaAnswers = "empty-replica-answers",
        /// A partition counts as rebuilt without a copy from the other replicas.
        RebuildCopiesNothing = "rebuild-copies-nothing",
        /// A node that joins serves its partitions without a copy from the old replicas.
        TransferCopiesNothing = "transfer-copies-nothing",
        /// N shrinks although the remaining replicas have not copied the others.
        RemainingReplicasCopyNothing = "remaining-replicas-copy-nothing",
        /// A node does not delete the partitions that it gave up.
        LeftoversKept = "leftovers-kept",
        /// Tombstones are collected although a node is away.
        AbsentNodeIgnored = "absent-node-ignored",
        /// Tombstones are collected before all replicas have them.
        GarbageNotFetched = "garbage-not-fetched",
        /// A cycle ends before the other replicas have said where their garbage is.
        InventoryNotAwaited = "inventory-not-awaited",
        /// An inventory repeats the total of a keyspace that has changed.
        OldTotalsReported = "old-totals-reported",
        /// A replica that has sent no inventory counts as equal.
        MissingTotalsCountAsEqual = "missing-totals-count-as-equal",
        /// A keyspace that once had no fallback copies is not searched again.
        ChangedKeyspaceNotSearched = "changed-keyspace-not-searched",
        /// Tombstones are collected while fallback replicas still have copies.
        FallbackCopiesKept = "fallback-copies-kept",
        /// Tombstones are never collected.
        GarbageKept = "garbage-kept",
        /// A key is collected although it was written again.
        RewrittenKeyCollected = "rewritten-key-collected",
        /// A node on a restored disk retains values whose tombstones were collected.
        GhostsKept = "ghosts-kept",
        /// Replicas do not record the highest dots that they collect.
        CollectedDotsNotRecorded = "collected-dots-not-recorded",
        /// Replicas do not record what they collect while a node is stale.
        ForgottenDotsNotRecorded = "forgotten-dots-not-recorded",
        /// A stale node drops every value that the other replicas lack.
        StaleWritesDropped = "stale-writes-dropped",
        /// Hints for a stale node wait for it, and so does garbage collection.
        StaleHintsKept = "stale-hints-kept",
        /// A consumer of the change feed starts at the head of a log that is new to it.
        FeedSkipsNewLogs = "feed-skips-new-logs",
        /// Only the issuing replica adds a write to the change feed.
        FeedOmitsMerges = "feed-omits-merges",
        /// An increment that two replicas have applied counts twice.
        IncrementCountedTwice = "increment-counted-twice",
        /// Concurrent states of a typed value merge to the union of their entries.
        RemovedMemberReturns = "removed-member-returns",
        /// A typed value combines the entries of its actors without waiting for the other copies.
        ActorsCombinedEarly = "actors-combined-early",
        /// A backup command ends at the first temporary error of its repository.
        OutageEndsBackup = "outage-ends-backup",
        /// A restore takes the copy of one node instead of merging all.
        RestoreReadsOneCopy = "restore-reads-one-copy",
        /// A restore leaves out a deleted key until its tombstone is collected.
        RestoreSkipsDeletedKey = "restore-skips-deleted-key",
        /// A restore writes dots that the cluster has already superseded.
        RestoreKeepsDots = "restore-keeps-dots",
        /// A region collects tombstones without waiting for the other regions.
        PartnersNotAwaited = "partners-not-awaited",
        /// A relay does not compare the partitions whose journal has a gap.
        JournalGapIgnored = "journal-gap-ignored",
        /// A member that starts without the settings of its cluster becomes standalone.
        MembershipFollowsSettings = "membership-follows-settings",
        /// A new cluster serves although older members of its name dial it.
        OlderMembersIgnored = "older-members-ignored",
        /// A replaced node on its old disk is accepted while its replacement is down.
        ReplacementsNotCounted = "replacements-not-counted",
        /// A node creates a keyspace without the voters.
        CreationNotAgreed = "creation-not-agreed",
        /// A counter that was a string never renews the keyspace's time to live.
        DefaultExpiryFrozen = "default-expiry-frozen",
        /// A string hides the later increments that have missed it.
        LaterIncrementsHidden = "later-increments-hidden",
        /// The first INCR of a string undoes a change of expiry that it has missed.
        ConversionDropsTouch = "conversion-drops-touch",
        /// The first INCR of a string undoes a deletion that it has missed.
        ConversionRetainsDeleted = "conversion-retains-deleted",
        /// A replica extends a value before the others know how long to retain its replacement.
        ExtensionNotReserved = "extension-not-reserved",
        /// One replica applies a mutation that its application can repeat on the others.
        GivenTokenNotAgreed = "given-token-not-agreed",
        /// A data directory that has missed a run of its node counts as complete.
        MissedRunIgnored = "missed-run-ignored",
        /// A durable write is acknowledged before the WAL is synced.
        AckBeforeSync = "ack-before-sync",
        /// WAL replay does not verify checksums.
        WalChecksumIgnored = "wal-checksum-ignored",
        /// The WAL is truncated when a flush starts, not when its SSTable is in the manifest.
        WalTruncatedEarly = "wal-truncated-early",
        /// An SSTable is added to the manifest before it is synced.
        TableNotSynced = "table-not-synced",
        /// The allocated end of an SSTable is cut off only after its sync.
        TableCutAfterSync = "table-cut-after-sync",
        /// An SSTable that fits on the disk fails, because the space ahead of it does not.
        AllocationFailsTable = "allocation-fails-table",
        /// A blob file is not synced before the manifest refers to it.
        BlobNotSynced = "blob-not-synced",
        /// A version edit is written as two records: removed SSTables, then added ones.
        ManifestInParts = "manifest-in-parts",
        /// The version edit of a flush lacks what the memtable adds to the sums.
        FlushLosesSums = "flush-loses-sums",
        /// A read searches a typed value with the index of its predecessor.
        EntryIndexOutdated = "entry-index-outdated",
        /// A read that leaves the fast path takes its excerpt for the whole copy.
        ExcerptRepairsReplica = "excerpt-repairs-replica",
        /// The excerpt of one replica answers a read, although another replica has a different copy.
        ExcerptIgnoresHead = "excerpt-ignores-head",
        /// A replay starts a memtable between a patch and its base.
        ReplaySeparatesPatch = "replay-separates-patch",
        /// A memtable frees a revision that a scan has yet to read.
        PinnedRevisionFreed = "pinned-revision-freed",
        /// A blob file is deleted although a patch in the WAL needs it.
        AnchorNotPinned = "anchor-not-pinned",
        /// A replay skips the patches whose blob is damaged, without a quarantine.
        LostAnchorIgnored = "lost-anchor-ignored",
        /// A flush writes the oldest version of a key instead of the newest.
        FlushKeepsOldest = "flush-keeps-oldest",
        /// Reads search the sorted runs of a level from oldest to newest.
        OldestTableFirst = "oldest-table-first",
        /// A filter excludes keys that are in its SSTable.
        FilterDenies = "filter-denies",
        /// A filter excludes key prefixes that are in its SSTable.
        FilterDeniesPrefix = "filter-denies-prefix",
        /// A compaction retains the older of two versions.
        CompactionKeepsOlder = "compaction-keeps-older",
        /// A backlog in level 0 waits for the end of a deeper compaction.
        Level0AwaitsLongJob = "level0-awaits-long-job",
        /// A backlog in level 0 is merged with level 1 instead of becoming a run of its own.
        BacklogRewritesLevel1 = "backlog-rewrites-level1",
        /// A replica stores a record unchanged, although its copy is not the record's base.
        BaseNotCompared = "base-not-compared",
        /// A replica acknowledges a record before its commit.
        RecordAnsweredEarly = "record-answered-early",
        /// A replica stores a record while its key is locked.
        RecordIgnoresKeyLock = "record-ignores-key-lock",
        /// The engine confirms a value that a newer SSTable has replaced.
        SummaryOfOlderTable = "summary-of-older-table",
        /// The engine loads a file of summaries that was written for another SSTable.
        SummariesOfOtherTable = "summaries-of-other-table",
        /// A write uses the head of an object although its value stays as a sibling.
        HeadOutlastsWrite = "head-outlasts-write",
        /// A replica takes the record of a coordinator whose topology is outdated.
        RecordPassesFence = "record-passes-fence",
        /// A write leaves the fast path with its reply, so a silent replica gets no hint.
        RecordEndsWithReply = "record-ends-with-reply",
        /// The answer to a request that has left the fast path counts for another one.
        LateAnswerCountsForNext = "late-answer-counts-for-next",
        /// The fast path counts an acknowledgment before the report that precedes it.
        AnswerOvertakesReport = "answer-overtakes-report",
        /// A message of a data core overtakes its open batch.
        MessageOvertakesBatch = "message-overtakes-batch",
        /// The fast path leaves out the new replicas of a partition that moves.
        FastWriteIgnoresMove = "fast-write-ignores-move",
        /// A replica confirms any head.
        HeadAlwaysMatches = "head-always-matches",
        /// A replica that has lost data answers the reads of the fast path.
        IncompleteReplicaCompares = "incomplete-replica-compares",
        /// A linearizable read or a failed condition leaves a proposal that it has not seen.
        ReadIgnoresProposal = "read-ignores-proposal",
        /// A replica forgets a promise once it has accepted the proposal.
        PromisePruned = "promise-pruned",
        /// Transfers and rebuilds leave promises and proposals behind.
        RegistersNotMoved = "registers-not-moved",
        /// A conditional write replaces only values with an older timestamp.
        ClockOrdersConditions = "clock-orders-conditions",
        /// A key that was deleted and collected counts as unchanged.
        CollectedKeyUnchanged = "collected-key-unchanged",
        /// A proposal is completed although its value may have been deleted and collected.
        OldProposalCompleted = "old-proposal-completed",
        /// A condition is only checked before an ordinary write.
        ConditionCheckedBeforeWrite = "condition-checked-before-write",
        /// A conditional write meets its own first attempt, and reports that the condition failed.
        RetryFailsOwnCondition = "retry-fails-own-condition",
        /// The first attempt of a conditional write is applied after its retry has failed.
        RefusalForgotten = "refusal-forgotten",
        /// A lifetime in a conditional write counts from the arrival of the request.
        LifetimeRunsWhileWaiting = "lifetime-runs-while-waiting",
        /// Redis commands are plain requests although nobody has asked for that.
        RedisIsPlain = "redis-is-plain",
        /// A core that has stood still executes the HTTP and Redis requests that have waited.
        StalledCoreReadsOn = "stalled-core-reads-on",
        /// A read without a round reports an expired key as absent while its extension is under way.
        ReadEndsValue = "read-ends-value",
        /// The empty initial nodes beside a formerly standalone one count toward quorums.
        EmptyFounderCounts = "empty-founder-counts",
        /// A node confirms a definition that it has not stored.
        SwitchNotStored = "switch-not-stored",
        /// A proposal that full disks refuse blocks the later rounds of its leaf.
        FullDiskBlocksLeaf = "full-disk-blocks-leaf",
        /// A round ends in doubt before the last full disk has refused it.
        LastRefusalNotAwaited = "last-refusal-not-awaited",
        /// A deletion fails with its round.
        DeletionNeedsMajority = "deletion-needs-majority",
        /// A read of a linearizable keyspace takes the path of a plain one.
        OrderedReadIsPlain = "ordered-read-is-plain",
        /// A write to a linearizable keyspace takes the path of a plain one.
        OrderedWriteIsPlain = "ordered-write-is-plain",
        /// A keyspace counts as linearizable before the other nodes know that.
        SwitchNotAwaited = "switch-not-awaited",
        /// Deletions and changes of expiry through RESP are plain writes.
        DeletionPassesConditions = "deletion-passes-conditions",
        /// The only replica takes plain writes between the steps of a round.
        LoneRoundHasSteps = "lone-round-has-steps",
        /// A transaction adds its increments to the number that it has set.
        AmountFoldedIntoStart = "amount-folded-into-start",
        /// A number that becomes a counter gets the time of that conversion.
        ConversionDatesNumber = "conversion-dates-number",
        /// A replica that lags refuses a mutation for the type of its own copy.
        StaleCopyDecidesType = "stale-copy-decides-type",
        /// A context with writes that the key has lost counts as unchanged.
        LostHistoryUnchanged = "lost-history-unchanged",
        /// A token that the application has chosen names any write of its key.
        TokenNotBound = "token-not-bound",
        /// A repetition misses an attempt whose token an earlier release has stored unbound.
        OtherFormIgnored = "other-form-ignored",
        /// A replica promises a ballot before the earlier writes of the key are synced.
        PromiseAwaitsNoSync = "promise-awaits-no-sync",
        /// A late attempt is applied once the register has forgotten the failure of its retry.
        EvictedRefusalIgnored = "evicted-refusal-ignored",
        /// The operations of a round are all decided on the object that it has read.
        RiderSeesOldObject = "rider-sees-old-object",
        /// An operation of a round finds the object without the value of the overwrite before it.
        RiderSeesHollowObject = "rider-sees-hollow-object",
        /// An operation joins a round whose replicas have read their copies already.
        RiderJoinsLate = "rider-joins-late",
        /// A round does not recognize an earlier proposal that has several dots.
        SharedProposalMissed = "shared-proposal-missed",
        /// A write counts as not applied although the round of another operation has proposed it.
        RiderNotInDoubt = "rider-not-in-doubt",
        /// Writes to a keyspace with a change feed are stored together.
        FeedOmitsCombinedWrites = "feed-omits-combined-writes",
        /// A blind write that was never stored gets the context of its successor.
        AbsorbedWriteSeesSuccessor = "absorbed-write-sees-successor",
        /// Mutations that are stored together use up one sequence number for all their dots.
        GroupDotsReissued = "group-dots-reissued",
        /// A request shares a read of the replicas that has started before its arrival.
        ReaderJoinsLate = "reader-joins-late",
        /// A script that is refused retains the writes before its end.
        StoppedScriptWrites = "stopped-script-writes",
        /// A second leader runs a script that the first one has applied.
        ScriptRunsTwice = "script-runs-twice",
        /// A round uses the head of an object although its value stays as a sibling.
        HeadOutlastsRound = "head-outlasts-round",
        /// A promise confirms the proposer's copy without comparing it with its own.
        PromiseConfirmsAnyCopy = "promise-confirms-any-copy",
        /// A proposer takes the response to an earlier step for that to its current one.
        StepAnswerCountsForNext = "step-answer-counts-for-next",
        /// A write to all replicas holds up the other rounds of its leaf while one replica is slow.
        WideWriteHoldsTurn = "wide-write-holds-turn",
        /// A new value takes the memory of one whose successor is not committed yet.
        VisibleValueReused = "visible-value-reused",
        /// The fast path counts a replica toward W although it ignores its report.
        ReporterCounts = "reporter-counts",
        /// A replica holds the proposal of a direct round although its copy differs.
        ProposalPassesCopy = "proposal-passes-copy",
        /// A replica holds the proposal of a direct round although its register differs.
        ProposalPassesRegister = "proposal-passes-register",
        /// The copy of a replica that holds a record counts toward the quorum of a request.
        RequestPassesDoubt = "request-passes-doubt",
        /// The copy of a replica that holds a record answers an ordered read in a round.
        LookPassesDoubt = "look-passes-doubt",
        /// A replica forgets at a restart which records it holds.
        RestartEndsDoubt = "restart-ends-doubt",
        /// A request that reaches no majority waits for a held record.
        MinorityAwaitsRelease = "minority-awaits-release",
        /// A direct round replies once one replica holds its proposal.
        OneHoldChooses = "one-hold-chooses",
        /// A direct round whose proposal may be held starts again as a first attempt.
        DirectAttemptForgotten = "direct-attempt-forgotten",
        /// A copy changes while a register has only the difference from it.
        ShortProposalLosesBase = "short-proposal-loses-base",
        /// A restart does not find the expired value from which a register has only the difference.
        ExpiredBaseLost = "expired-base-lost",
    }
}
