//! Decides when the data cores delete their leftovers (`docs/internals/REPAIR.md`).
//!
//! | stage of the topology | the cleanup | what waits for it |
//! |---|---|---|
//! | filling | deletes at once | this node's transfers |
//! | settling | waits until the stage is stored | the end of the change, for an old replica |
//! | settling | of a leaving node waits until its hints are delivered | the end of the change |
//! | settling, N changes | of a node that stays waits until it is rebuilt | the end of the change |
//! | no change | deletes after 10 s | nothing |
//!
//! The last completed stage is part of this node's member entry, and so is stored in one file with
//! the topology. A restart repeats an unfinished cleanup, but never one that a transfer has
//! followed.

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::gossip::state::Gossip;
use coronet_ring::{CoreId, NodeId, Topology};

use crate::node::cluster::membership::Membership;
use crate::node::{CoreMessage, NodeEnv};

/// Grace period for requests that chose their replicas before the change finished.
const DELETION_DELAY: Duration = Duration::from_secs(10);
/// Pause before the control core repeats a request to the data cores, or a save.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

enum Phase {
    /// The save with this number will record that the change is settling.
    StoringStage(u64),
    /// Holds the data cores that have not finished.
    Running(BTreeSet<CoreId>),
    /// The save with this number will record the end.
    Saving(u64),
    Done,
}

pub(super) struct Cleanup {
    me: NodeId,
    cores: u16,
    /// The version of the topology that began the stage.
    stage: u64,
    phase: Phase,
    next_attempt: Nanos,
}

impl Cleanup {
    pub(super) fn new(me: NodeId, cores: u16, gossip: &Gossip) -> Self {
        let stage = gossip.member(me).map_or(0, |member| member.cleaned);
        Cleanup { me, cores, stage, phase: Phase::Done, next_attempt: Nanos(0) }
    }

    /// Whether the cleanup of the current stage has ended, and no restart would repeat it.
    pub(super) fn is_done(&self, topology: &Topology) -> bool {
        self.stage >= topology.placed_since() && matches!(self.phase, Phase::Done)
    }

    pub(super) fn on_core_done(&mut self, core: CoreId, stage: u64) {
        if let Phase::Running(cores) = &mut self.phase
            && stage == self.stage
        {
            cores.remove(&core);
        }
    }

    /// Called about every 50 ms.
    pub(super) fn tick<E: NodeEnv>(&mut self, env: &E, membership: &mut Membership<E>) {
        let now = env.now();
        let Some(topology) = membership.members().topology() else { return };
        if topology.placed_since() > self.stage {
            self.begin_stage(topology, now);
            if topology.is_settling() {
                self.phase = Phase::StoringStage(membership.request_save());
            }
        } else if let Phase::StoringStage(save) = self.phase
            && membership.saves().last_durable() >= save
        {
            let cores = if topology.is_cleanup_required(self.me) { self.cores } else { 0 };
            self.phase = Phase::Running((0..cores).map(CoreId).collect());
        }
        let stage = self.stage;
        match &self.phase {
            Phase::Running(cores) if cores.is_empty() => {
                membership.record_cleanup(stage);
                self.phase = Phase::Saving(membership.request_save());
            }
            Phase::Running(cores) if now >= self.next_attempt => {
                cores.iter().for_each(|core| env.send(*core, CoreMessage::CleanUp { stage }));
            }
            Phase::Saving(save) if membership.saves().last_durable() >= *save => {
                self.phase = Phase::Done
            }
            Phase::StoringStage(_) | Phase::Saving(_) if now >= self.next_attempt => {
                membership.request_save();
            }
            Phase::StoringStage(_) | Phase::Running(_) | Phase::Saving(_) | Phase::Done => return,
        }
        self.next_attempt = now.after(RETRY_INTERVAL);
    }

    fn begin_stage(&mut self, topology: &Topology, now: Nanos) {
        self.stage = topology.placed_since();
        self.phase = match topology.is_cleanup_required(self.me) {
            true => Phase::Running((0..self.cores).map(CoreId).collect()),
            false => Phase::Done,
        };
        self.next_attempt = match topology.change() {
            None => now.after(DELETION_DELAY),
            // Writes that are on their way may still leave hints.
            Some(_) if topology.is_settling() => now.after(RETRY_INTERVAL),
            Some(_) => now,
        };
    }
}
