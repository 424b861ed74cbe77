//! The size of a search, and the flaws that can be seeded in it.

use super::state::Kind;

/// Each breaks one rule of decision 0095.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    TermNotCompared,
    CopyNotCompared,
    FollowerAppliesAtOnce,
    DeposedLeaderWrites,
    LeaderForgetsItsRecord,
    RecordNotProposedAgain,
    SettledIgnored,
    SettledBeforeApplied,

    PromiseNotSynced,
    HoldNotSynced,
    ReplyBeforeSync,
    UnsyncedRecordShown,
    PromiseOvertakesRecord,
    SettledBeforeSync,

    ReadPassesHeldRecord,
    UnequalCopiesAnswer,
    SettledDropsHeldRecord,
    ReleaseOverwritesCopy,
    PassingWriteNotSloppy,

    UnwitnessedRecordProposed,
    UndecidedRecordDropped,
    SenderIsNoWitness,
    PromiseWitnessesLaterRecord,
    RefutationIgnored,
    PlainWriteRefutes,
    NewerRecordReplacesOlder,

    ExpiredValueExtended,
    LeaderAloneEndsValue,
    OneClockSaysAlive,
    OneClockSaysAbsent,
    ClockGoesBack,
    LeaderConfirmsAbsence,
    ExtensionWitnessedLate,
    ClocksNotHandedOver,

    EmptyReplicaVotes,
    RebuildInOldTerm,
    MoveCountsOldSetOnly,
    MoveCountsNewSetOnly,
    MoveEndsInOldTerm,
    RecordJudgedByLaterSets,

    RegistersDropped,
    RegisterOfOtherKeyIgnored,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Fault {
    /// Only with this fault is a sync a step of its own.
    Restart,
    LostDisk,
    ClockStepsBack,
}

#[derive(Debug, Clone, Copy)]
pub struct Config {
    pub replicas: usize,
    /// Each entry lists the leaders of terms 1, 2, … of one initial state.
    pub leaders: &'static [&'static [u8]],
    pub kinds: &'static [Kind],
    pub max_requests: u8,
    pub max_reads: u8,
    pub faults: &'static [Fault],
    pub max_faults: u8,
    pub has_plain_write: bool,
    /// Without repair, only a leader merges the copies of others.
    pub has_repair: bool,
    pub has_move: bool,
    pub has_migration: bool,
    pub flaw: Option<Flaw>,
}

impl Config {
    pub fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    pub fn has_expiry(&self) -> bool {
        self.kinds.contains(&Kind::Extend)
    }

    pub fn count_nodes(&self) -> usize {
        self.replicas + usize::from(self.has_move)
    }
}
