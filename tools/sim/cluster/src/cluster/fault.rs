//! Kinds of faults, and the choice of kinds for a seed.

use coronet_sim::Rng;

use super::Options;
use super::availability::FaultScope;

/// A kind of fault. Strength, place and duration of each fault are random. The comments on the
/// variants are help text of `coronet sim`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Fault {
    /// Some hosts are cut off from the others, in one or both directions.
    Partition,
    /// Two halves of the cluster can communicate only through one host.
    Bridge,
    /// One direction between two hosts has 5 to 400 times the latency.
    Slow,
    /// One direction between two hosts stalls briefly, then delivers everything at once.
    Clog,
    /// Connections between two hosts are reset.
    Reset,
    /// The network loses packets: data arrives late after retransmission, or the connection breaks.
    Loss,
    /// The network corrupts bytes, which checksums must detect.
    Corrupt,
    /// A process is killed and restarted later.
    Kill,
    /// A host loses power, and with it all data that was not synced.
    Power,
    /// A process stops and continues later, as with SIGSTOP.
    Pause,
    /// One data core of a process makes no progress; the others respond.
    StuckCore,
    /// A process is killed and restarted with another number of data cores.
    Cores,
    /// A wall clock jumps to an offset of up to 10 minutes; with applications also by hours and
    /// back.
    Skew,
    /// A wall clock runs up to 5 % fast or slow.
    Drift,
    /// Syncs of a disk take 50 to 2000 times as long.
    SlowDisk,
    /// All operations of a disk hang until the fault ends, then complete.
    HungDisk,
    /// Up to 0.2 % of the reads, writes and syncs of a disk fail.
    DiskErrors,
    /// A disk has less than 64 KiB left.
    FullDisk,
    /// A disk is replaced by an empty one; the node retains its id.
    EmptyDisk,
    /// A disk silently corrupts or misplaces blocks of SSTables on write or read. It is replaced
    /// in the end.
    Rot,
    /// An operator gives the nodes other weights, so that partitions move between them, and may
    /// split the partitions.
    Rebalance,
    /// A new node joins.
    Join,
    /// A node hands over its data and is shut down for good.
    Leave,
    /// A node is declared lost and is shut down for good at once.
    Remove,
    /// An operator changes the N of all keyspaces; no disk is lost then. Only on request.
    Replicas,
    /// A wall clock is an hour ahead for up to a second. No check excuses that. Only on request.
    ClockSpike,
    /// The next write to a WAL fails; the node is restarted when the fault ends. Only on request.
    FailedWal,
}

/// The faults that change the set of nodes.
pub const MEMBERSHIP: [Fault; 3] = [Fault::Join, Fault::Leave, Fault::Remove];

/// The faults that destroy the data of a node.
pub const DISK_LOSSES: [Fault; 3] = [Fault::EmptyDisk, Fault::Rot, Fault::Remove];

/// The faults from which a seed draws its own.
pub const ALL: [Fault; 21] = [
    Fault::Partition,
    Fault::Bridge,
    Fault::Slow,
    Fault::Clog,
    Fault::Reset,
    Fault::Loss,
    Fault::Corrupt,
    Fault::Kill,
    Fault::Power,
    Fault::Pause,
    Fault::StuckCore,
    Fault::Cores,
    Fault::Skew,
    Fault::Drift,
    Fault::SlowDisk,
    Fault::HungDisk,
    Fault::DiskErrors,
    Fault::FullDisk,
    Fault::EmptyDisk,
    Fault::Rot,
    Fault::Rebalance,
];

impl Fault {
    /// Whether a cluster of this size still guarantees anything under the fault.
    pub(super) fn is_possible(self, nodes: usize) -> bool {
        match self {
            Fault::Partition
            | Fault::Slow
            | Fault::Clog
            | Fault::Reset
            | Fault::Loss
            | Fault::Corrupt
            | Fault::Rebalance => nodes > 1,
            Fault::Bridge | Fault::EmptyDisk | Fault::Rot | Fault::Remove => nodes > 2,
            _ => true,
        }
    }

    /// What a fault may disturb until its end. Stopped processes are recorded where they stop, and
    /// clocks disturb no request.
    pub(super) fn to_scope(self, host: usize) -> Option<FaultScope> {
        match self {
            Fault::Partition
            | Fault::Bridge
            | Fault::Slow
            | Fault::Clog
            | Fault::Reset
            | Fault::Loss
            | Fault::Corrupt => Some(FaultScope::Network),
            Fault::Pause
            | Fault::StuckCore
            | Fault::SlowDisk
            | Fault::HungDisk
            | Fault::DiskErrors
            | Fault::FailedWal
            | Fault::FullDisk
            | Fault::Rot => Some(FaultScope::Host(host)),
            Fault::Kill
            | Fault::Power
            | Fault::Cores
            | Fault::EmptyDisk
            | Fault::Skew
            | Fault::Drift
            | Fault::ClockSpike
            | Fault::Rebalance
            | Fault::Join
            | Fault::Leave
            | Fault::Replicas
            | Fault::Remove => None,
        }
    }

    /// Upper bound of injections per seed: each replaced disk loses one copy of all data.
    pub(super) fn max_per_seed(self) -> usize {
        match self {
            Fault::EmptyDisk => 2,
            Fault::Rot | Fault::Remove => 1,
            _ => usize::MAX,
        }
    }
}

/// Whether a seed adds [`MEMBERSHIP`] to the faults that it draws: 1 of 23 seeds, or 5 of 11 in
/// soak runs, unless the options fix faults or nodes. Takes no draw, so the other seeds do not
/// depend on it.
pub fn has_membership_faults(seed: u64, options: &Options) -> bool {
    let is_chosen = if options.is_soak { seed % 11 < 5 } else { seed % 23 == 22 };
    is_chosen && options.faults.is_none() && options.nodes.is_none() && !options.is_queue
}

/// Whether a seed drops [`DISK_LOSSES`] from the faults that it draws: 8 of 17 soak runs, because
/// lost disks weaken the checks of data types, the feed and restores.
pub fn is_disk_loss_excluded(seed: u64, options: &Options) -> bool {
    options.is_soak && options.faults.is_none() && seed % 17 < 8
}

/// Draws the kinds of faults of a seed, unless `requested` names them. A random subset per seed
/// ("swarm testing") finds bugs that a mix of all faults hides.
pub fn draw_swarm(rng: &mut Rng, nodes: usize, requested: Option<&[Fault]>) -> Vec<Fault> {
    let share = [2, 3, 4][rng.index(3)];
    let is_fault_free = rng.below(12) == 0;
    let drawn: Vec<Fault> =
        ALL.into_iter().filter(|_| rng.below(share) == 0 && !is_fault_free).collect();
    let mut faults = requested.map_or(drawn, <[Fault]>::to_vec);
    faults.retain(|fault| fault.is_possible(nodes));
    if faults.contains(&Fault::Replicas) {
        // N may become 1.
        faults.retain(|fault| !DISK_LOSSES.contains(fault));
    }
    faults
}
