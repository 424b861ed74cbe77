//! The kinds of calls: what a node knows of a call that it only passes on, or has sent.

/// A [`Call`](super::Call) without its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    Apply,
    Merge,
    MergeDelta,
    HintPartition,
    Read,
    MonotonicRead,
    Fetch,
    List,
    ReadFeed,
    SumLeaves,
    RecountLeaves,
    ListLeaves {
        is_transfer: bool,
    },
    ListGarbage,
    ListForgotten,
    TakeOver,
    DropGhosts,
    Import,
    ListJournal,
    ListCandidates,
    Compare,
    Snapshot {
        is_transfer: bool,
    },
    Residue,
    ReadLog,
    Align,
    ListRegisters,
    AdoptRegisters,
    ExchangeCollected,
    ListTotals,
    ListGarbagePlaces,
    Prepare,
    Store,
    Forward,
    Decide,
    DescribeKeyspace,
    Compact,
    Advertise,
    Delegate,
    /// In an [`Envelope`](super::Envelope) with a number that this release does not know.
    Unknown,
}

/// What a call is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subject {
    Key,
    Partition,
    /// The sender copies the partition, and will not notice later writes by itself.
    Transfer,
}

impl CallKind {
    /// Whether the call concerns one key, not the whole partition.
    #[inline]
    pub fn has_key(self) -> bool {
        self.describe().0 == Subject::Key
    }

    /// Whether the sender copies the keys of the partition.
    #[inline]
    pub fn is_transfer_listing(self) -> bool {
        self.describe().0 == Subject::Transfer
    }

    /// What the replica is asked to do, for explanations and timelines.
    pub fn action(self) -> &'static str {
        self.describe().1
    }

    #[inline]
    fn describe(self) -> (Subject, &'static str) {
        use Subject::{Key, Partition, Transfer};
        match self {
            CallKind::Apply => (Key, "apply the write"),
            CallKind::Merge => (Key, "merge the object"),
            CallKind::MergeDelta => (Key, "merge the delta"),
            // It has no key, so no other node can send it.
            CallKind::HintPartition => (Key, "store a hint for the partition"),
            CallKind::Read | CallKind::MonotonicRead => (Key, "read"),
            CallKind::Fetch => (Key, "fetch"),
            CallKind::List => (Partition, "list a partition"),
            CallKind::ReadFeed => (Partition, "read a feed log"),
            CallKind::SumLeaves | CallKind::Compare => (Partition, "compare a partition"),
            CallKind::RecountLeaves => (Partition, "correct the sums"),
            CallKind::ListLeaves { is_transfer: false } => (Partition, "list differing leaves"),
            CallKind::ListLeaves { is_transfer: true } => (Transfer, "list leaves for a copy"),
            CallKind::ListGarbage => (Partition, "list the garbage"),
            CallKind::ListForgotten => (Partition, "list the forgotten dots"),
            CallKind::TakeOver => (Key, "take over"),
            CallKind::DropGhosts => (Key, "drop the ghosts"),
            CallKind::Import => (Key, "import the object"),
            CallKind::ListJournal => (Partition, "list the journal"),
            CallKind::ListCandidates => (Partition, "list the candidates"),
            CallKind::Snapshot { is_transfer: false } => (Partition, "return the sums"),
            CallKind::Snapshot { is_transfer: true } => (Transfer, "return the sums for a copy"),
            CallKind::Residue => (Partition, "return the residue"),
            CallKind::ReadLog => (Partition, "read the repair log"),
            CallKind::Align => (Partition, "align the sums"),
            CallKind::ListRegisters => (Partition, "list the registers"),
            CallKind::AdoptRegisters => (Partition, "adopt the registers"),
            CallKind::ExchangeCollected => (Partition, "exchange the collected dots"),
            CallKind::ListTotals => (Partition, "list the totals"),
            CallKind::ListGarbagePlaces => (Partition, "list the places of garbage"),
            CallKind::Prepare => (Key, "prepare"),
            CallKind::Store => (Key, "accept or commit"),
            CallKind::Forward => (Key, "run the rounds as the leader"),
            CallKind::Decide => (Key, "decide the write as the only replica"),
            CallKind::DescribeKeyspace => (Partition, "describe the keyspace"),
            CallKind::Compact => (Partition, "compact the keyspace"),
            CallKind::Advertise => (Partition, "note the address for Redis clients"),
            CallKind::Delegate => (Key, "coordinate the mutation"),
            CallKind::Unknown => (Partition, "execute an unknown call"),
        }
    }
}
