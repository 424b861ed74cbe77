//! Branches that simulations should cover.

crate::named_enum! {
    /// A branch that is counted during a [`Watch`](crate::Watch).
    Mark {
        /// A write is sent to a fallback replica in place of an unreachable replica.
        FallbackWrites = "fallback-writes",
        /// A read is sent to a fallback replica.
        FallbackReads = "fallback-reads",
        /// A write is refused because too few replicas are reachable.
        TooFewReplicas = "too-few-replicas",
        /// The coordinator reports a write as "in doubt".
        InDoubt = "in-doubt",
        /// A write is sent to a second replica because the first has not applied it in time.
        ApplyRetried = "apply-retried",
        /// Two replicas have applied the same write, each with its own dot.
        WriteHasTwoDots = "write-has-two-dots",
        /// A read is sent to one more replica because one is slow.
        Hedge = "hedge",
        /// A read receives a digest that matches no copy.
        DigestDiffers = "digest-differs",
        /// A replica is repaired after a read.
        ReadRepair = "read-repair",
        /// A monotonic read writes the merged object back before it replies.
        WriteBack = "write-back",
        /// A listing continues with another replica because one failed.
        ListFailover = "list-failover",
        /// A replica has more keys of a partition than one response of a listing.
        ListContinued = "list-continued",
        /// A write is recognized as a retry by its token.
        RetryDeduplicated = "retry-deduplicated",
        /// A write is refused because its key has too many siblings.
        TooManySiblings = "too-many-siblings",
        /// Two copies are merged of which neither covers the other.
        CopiesMerged = "copies-merged",
        /// A node takes a new incarnation.
        NewIncarnation = "new-incarnation",
        /// A data core writes under a new incarnation because it has lost writes.
        IncarnationRenewed = "incarnation-renewed",
        /// A node starts with its stored view of the cluster.
        ViewRestored = "view-restored",
        /// A write waits while its key is read from disk.
        KeyLocked = "key-locked",
        /// A write waits for the ingestion of its key.
        IngestionInterrupted = "ingestion-interrupted",
        /// A fallback replica stores a hint.
        HintStored = "hint-stored",
        /// A node finds hints when it starts.
        HintsFound = "hints-found",
        /// A hint is delivered and deleted.
        HintDelivered = "hint-delivered",
        /// A hint is delivered, but its object has changed since it was sent.
        HintOutdated = "hint-outdated",
        /// Anti-entropy finds leaves that differ in two comparisons.
        LeavesDiffer = "leaves-differ",
        /// Anti-entropy repairs a key.
        AntiEntropyRepair = "anti-entropy-repair",
        /// A replica drops damaged keys, to get them from the others.
        DamageDropped = "damage-dropped",
        /// A partition that had lost data serves reads again.
        PartitionRebuilt = "partition-rebuilt",
        /// A node deletes an object of a partition that it does not serve.
        LeftoverDeleted = "leftover-deleted",
        /// A replica has forgotten a tombstone or retired actors.
        GarbageCollected = "garbage-collected",
        /// The WAL ends with an incomplete batch.
        TornTail = "torn-tail",
        /// The WAL continues in a new segment.
        WalSegment = "wal-segment",
        /// Recovery finds an SSTable of a flush or compaction that a crash interrupted.
        OrphanTable = "orphan-table",
        /// A memtable was flushed to an SSTable.
        Flush = "flush",
        /// Copied objects were written straight to an SSTable.
        TableIngested = "table-ingested",
        /// A compaction has made a step and is not done yet.
        CompactionStep = "compaction-step",
        /// A compaction has finished its last step.
        CompactionDone = "compaction-done",
        /// A compaction drops a tombstone.
        TombstoneDropped = "tombstone-dropped",
        /// A request reaches its quorum on the fast path.
        FastReply = "fast-reply",
        /// A request moves from the fast path to a general coordinator.
        Promoted = "promoted",
        /// A replica finds that its copy is the base of a record.
        BaseMatches = "base-matches",
        /// A summary shows that a copy on disk is the base of a record.
        ColdBaseMatches = "cold-base-matches",
        /// A replica expands the difference in the step of a round.
        StepExpanded = "step-expanded",
        /// A register that had only a difference gets its whole object.
        ShortProposalStoredWhole = "short-proposal-stored-whole",
        /// A promise confirms the proposer's copy by the summary of one on disk.
        ColdPromiseConfirms = "cold-promise-confirms",
        /// A summary shows that a copy on disk equals that of a read's coordinator.
        ColdCopyMatches = "cold-copy-matches",
        /// A write replaces a blob of which it has read only the head.
        HeadReplacesRead = "head-replaces-read",
        /// The WAL refuses a write, because its prepared segments are full.
        WalOutrun = "wal-outrun",
    }
}
