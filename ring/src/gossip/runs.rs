//! Tells a data directory that has missed a run of its node (decision 0073).
//!
//! A *run* is the time from a start to the next stop. A node stores the number of its run before
//! it publishes it, so a peer knows a higher number than the directory only if that is an old copy.

use super::member::MemberVersion;
use super::snapshot::Snapshot;
use crate::ids::NodeId;

/// A revision has the number of the run above this many bits.
const CHANGE_BITS: u32 = 32;

/// What a process tells in its handshakes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Runs {
    /// The last run that the directory had at the start; 0 if that is unknown or no longer matters.
    pub previous: u32,
    pub current: u32,
}

impl Runs {
    /// The start time makes the runs of two copies differ.
    pub fn new(start: MemberVersion) -> Self {
        let previous = start.run();
        let start_time = start.generation as u32; // cuts off the replacements
        Runs { previous, current: start_time.max(previous.saturating_add(1)) }
    }

    pub fn has_missed(self, known: u32) -> bool {
        self.previous != 0 && known > self.previous && known != self.current
    }
}

impl MemberVersion {
    /// The last run that the node has stored; 0 for release 4d45d51d.
    pub fn run(self) -> u32 {
        (self.revision >> CHANGE_BITS) as u32
    }

    #[must_use]
    pub fn with_run(self, run: u32) -> Self {
        let changes = self.revision % (1 << CHANGE_BITS);
        MemberVersion { revision: u64::from(run) << CHANGE_BITS | changes, ..self }
    }
}

impl Snapshot {
    /// 0 for the view of another node.
    pub fn find_run(&self, me: NodeId) -> u32 {
        let own = self.delta.members.iter().find(|member| member.id == me && self.from == me);
        own.map_or(0, |member| member.version.run())
    }

    pub fn record_run(&mut self, run: u32) {
        if let Some(own) = self.delta.members.iter_mut().find(|member| member.id == self.from) {
            own.version = own.version.with_run(run);
        }
    }
}
