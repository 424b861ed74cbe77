//! The kinds of calls: what a node remembers of a call that it has sent.

use super::Call;
use super::inventory::InventoryRequest;
use super::step::HandoverRequest;
use super::sums::SumsRequest;
use crate::region::message::RelayRequest;

/// A [`Call`] without its content.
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
    ListLeaves { is_transfer: bool },
    ListGarbage,
    ListForgotten,
    TakeOver,
    DropGhosts,
    Import,
    ListJournal,
    ListCandidates,
    Compare,
    Snapshot { is_transfer: bool },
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
    LoadScripts,
    Unknown,
}

impl Call {
    #[inline]
    pub fn kind(&self) -> CallKind {
        match *self {
            Call::Apply { .. } => CallKind::Apply,
            Call::Merge { .. } => CallKind::Merge,
            Call::MergeDelta { .. } => CallKind::MergeDelta,
            Call::HintPartition { .. } => CallKind::HintPartition,
            Call::Read { .. } | Call::ReadPart { .. } => CallKind::Read,
            Call::MonotonicRead { .. } => CallKind::MonotonicRead,
            Call::Fetch => CallKind::Fetch,
            Call::List { .. } => CallKind::List,
            Call::ReadFeed(_) => CallKind::ReadFeed,
            Call::SumLeaves { .. } => CallKind::SumLeaves,
            Call::ListGarbage { .. } => CallKind::ListGarbage,
            Call::ListForgotten { .. } => CallKind::ListForgotten,
            Call::TakeOver { .. } => CallKind::TakeOver,
            Call::DropGhosts { .. } => CallKind::DropGhosts,
            Call::ExchangeCollected(_) => CallKind::ExchangeCollected,
            Call::Forward(_) => CallKind::Forward,
            Call::Decide(_) => CallKind::Decide,
            Call::DescribeKeyspace => CallKind::DescribeKeyspace,
            Call::Compact { .. } => CallKind::Compact,
            Call::Advertise(_) => CallKind::Advertise,
            Call::LoadScripts(_) => CallKind::LoadScripts,
            Call::Unknown => CallKind::Unknown,
            Call::Passing(ref call) => call.kind(),
            Call::ListLeaves { is_transfer, .. } => CallKind::ListLeaves { is_transfer },
            Call::Relay(RelayRequest::Import { .. }) => CallKind::Import,
            Call::Relay(RelayRequest::ListJournal { .. }) => CallKind::ListJournal,
            Call::Relay(RelayRequest::ListCandidates { .. }) => CallKind::ListCandidates,
            Call::Sums(SumsRequest::Compare { .. }) => CallKind::Compare,
            Call::Sums(SumsRequest::Snapshot { is_transfer, .. }) => {
                CallKind::Snapshot { is_transfer }
            }
            Call::Sums(SumsRequest::Residue { .. }) => CallKind::Residue,
            Call::Sums(SumsRequest::ReadLog { .. }) => CallKind::ReadLog,
            Call::Sums(SumsRequest::Align { .. }) => CallKind::Align,
            Call::Handover(HandoverRequest::List(_)) => CallKind::ListRegisters,
            Call::Handover(HandoverRequest::Adopt(_)) => CallKind::AdoptRegisters,
            Call::Inventory(InventoryRequest::Totals(_)) => CallKind::ListTotals,
            Call::Inventory(InventoryRequest::Garbage(_)) => CallKind::ListGarbagePlaces,
            Call::Step(ref step) if step.is_prepare() => CallKind::Prepare,
            Call::Step(_) => CallKind::Store,
        }
    }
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
            CallKind::HintPartition => (Key, "store a hint for the partition"),
            CallKind::Read | CallKind::MonotonicRead => (Key, "read"),
            CallKind::Fetch => (Key, "fetch"),
            CallKind::List => (Partition, "list a partition"),
            CallKind::ReadFeed => (Partition, "read a feed log"),
            CallKind::SumLeaves | CallKind::Compare => (Partition, "compare a partition"),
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
            CallKind::LoadScripts => (Partition, "load the scripts"),
            CallKind::Unknown => (Partition, "execute an unknown call"),
        }
    }
}
