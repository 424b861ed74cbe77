//! The rules of the design. Each comment states a rule, and its variant breaks that rule.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    // The decider of a direct round.
    /// It promises its ballot before it reads its copy.
    DeciderPromisesNothing,
    /// Its register is committed.
    OpenRegisterDecides,
    /// Its register and copy are durable.
    UnsyncedRegisterDecides,
    /// It is one of at most three replicas.
    DirectAmongFive,
    /// It knows of no move.
    DirectDuringMove,

    // The holder.
    /// Its register is committed, with the ballot of the decider's.
    RegisterNotCompared,
    /// Its copy equals the decider's.
    CopyNotCompared,
    /// Its clock agrees with the decider's on the expiry.
    ClockNotCompared,
    /// The ballot exceeds its promise.
    EqualBallotHeld,
    /// It promises the ballot that it holds.
    HolderPromisesNothing,
    /// It leaves its copy as it is.
    HolderMergesAtOnce,

    // The choice and the release.
    /// The decider chooses only after another replica holds the record.
    ChoiceWithoutHold,
    /// It refuses the choice after a higher promise.
    ChoiceIgnoresPromise,
    /// It refuses the choice once a rebuild has listed its registers.
    ChoiceOutlastsListing,
    /// Plain writes of the key wait for the sync of the choice.
    ChoiceLocksNothing,
    /// Reads and repair see a write only after its sync.
    UnsyncedCopyShown,
    /// Without the choice, the reply takes two holders.
    OneHoldChooses,
    /// A vote counts only after its sync.
    VoteNotSynced,
    /// A release leaves a newer register as it is.
    ReleaseOverwritesNewer,

    // Doubts and reads.
    /// A copy with a doubt answers no request.
    ReadPassesDoubt,
    /// An ordered read needs equal copies.
    UnequalCopiesAnswer,
    /// A doubt begins with the comparison, ahead of the sync.
    DoubtBeginsAtSync,
    /// A held record that another step overwrites leaves a note.
    OverwriteEndsDoubt,
    /// Only a release of at least its ballot ends a doubt.
    OlderReleaseEndsDoubt,
    /// Only a release of its key ends a doubt.
    OtherKeyEndsDoubt,
    /// A doubt outlasts a restart.
    RestartEndsDoubt,

    // Proposers.
    /// A held record counts as a proposal.
    HeldRecordIgnored,
    /// The register passes to another key only once a majority has committed it.
    KeyChangedEarly,
    /// The reply waits until a majority has merged the object.
    ReplyBeforeMerge,
    /// A round that changes nothing stores its ballot, unless all replicas have promised.
    ReadBuriesNothing,
    /// Such a round sends its release only after a majority has stored the ballot.
    ReleaseBeforeCommit,
    /// That release has the current object.
    ReleaseWithoutObject,
    /// A promise waits for the sync of register and copy.
    PromiseShowsUnsynced,
    /// A promise outlasts a restart.
    RestartEndsPromise,

    // Expiry.
    /// The decider stores a note before it proposes an extension.
    DirectExtensionNotNoted,
    /// It syncs that note first.
    NoteNotSynced,
    /// A proposer has a majority store notes before it proposes an extension.
    ExtensionNotNoted,
    /// The clocks of that majority all call the value alive.
    NotedAfterExpiry,
    /// A round calls a value expired only if the clocks of all its promises do.
    OneClockSaysAbsent,
    /// An expired copy stays until all clocks have passed its expiry, and the reads that began before
    /// have ended. Otherwise it equals the copy of a replica that has never had the value.
    ExpiredCopyDroppedAtOnce,

    // Rebuilds and moves.
    /// A replica that has lost its disk takes no part until it is rebuilt.
    EmptyReplicaVotes,
    /// Its earlier votes no longer count.
    LostVoteCounted,
    /// A source that it has listed refuses the proposals that it sent before the loss.
    ProposalOutlastsRebuild,
    /// The new replica adopts the promises of its sources.
    PromisesNotAdopted,
    /// It adopts their registers.
    RegistersNotAdopted,
    /// It adopts their notes.
    NotesNotAdopted,
    /// It stores a note for a held record that is older than its own register.
    OlderRecordNotNoted,
    /// A round during a move needs a majority of both replica sets.
    MoveCountsOldSetOnly,
    /// A source that was listed refuses the steps of the topology before the move.
    OldTopologyVotes,
}
