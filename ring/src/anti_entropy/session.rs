//! One comparison of a partition with another replica, and the repair that follows from it.

use coronet_probe::{Mark, mark};

use super::alignment::Evidence;
use super::ghosts::GhostFilter;
pub use super::repair::Pull;
use super::repair::Repair;
use super::rewind::Rewind;
use super::throttle::Throttle;
pub use super::witnesses::Witnesses;
use crate::Micros;
use crate::causality::hlc::Hlc;
use crate::consensus::Handover;
use crate::ids::NodeId;
use crate::leaves::{LEAVES, LeafSet, LeafSums, subtract_sums, sum_leaves};
use crate::rpc::listing::KeyObject;
use crate::rpc::sums::SumsRequest;
use crate::rpc::{Call, ReplicaError, Reply};

/// Pause before leaves that differ are compared again: writes in flight arrive meanwhile.
const CONFIRMATION_DELAY: Micros = 2_000_000;

/// What the caller of a session must do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionEffect {
    /// Send a request about the partition, or about a key of it, to a node, possibly this one; pass
    /// the response back in.
    Send {
        to: NodeId,
        /// Empty if the request concerns the partition.
        key: Vec<u8>,
        request: Call,
    },
    /// Store objects that the repaired replica probably lacks; they ascend by key. Pass those that
    /// need a merge instead to [`Session::on_ingested`].
    Ingest {
        objects: Vec<KeyObject>,
        /// No more follow: respond once the objects of all pages are durable.
        is_last: bool,
    },
    /// The last effect of a session; occurs exactly once.
    Done(SessionReport),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SessionReport {
    /// Leaves whose keys were listed.
    pub leaves: u32,
    pub keys_repaired: u64,
    /// Keys that still differ because a replica refused a request or did not respond.
    pub keys_failed: u64,
    /// Bytes charged to the throttle for listings and copies.
    pub bytes: u64,
    /// A replica did not respond, or refused the session.
    pub is_aborted: bool,
    /// The sums of some leaves changed between two comparisons and their keys were not listed, so
    /// the replicas may still differ.
    pub is_undecided: bool,
}

impl SessionReport {
    /// Whether the replicas held the same values at some time during the session, except for writes
    /// in flight.
    pub fn is_equal(&self) -> bool {
        self.keys_failed == 0 && !self.is_aborted && !self.is_undecided
    }
}

/// What a rebuild or a return takes from a source that is incomplete, and so may have ghosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceTrust {
    /// Nothing: the session aborts, because another source may be complete.
    None,
    /// The values that cannot have been collected at this stable point: a complete source has
    /// supplied the others.
    After(Hlc),
    /// Everything that no [witness](Witnesses) contradicts: no source is complete.
    Full,
}

enum Phase {
    /// Waits for the sums of the source, which an incomplete one refuses.
    Probe(Box<Repair>),
    /// Waits for the local sums, then for the peer's.
    Compare {
        own: Option<Box<LeafSums>>,
        /// The differences of the first comparison, if this is the second.
        before: Option<Box<LeafSums>>,
    },
    /// Waits 2 s for writes in flight before the second comparison.
    Pause {
        until: Micros,
        /// Differences found by the first comparison.
        differences: Box<LeafSums>,
    },
    Repair(Box<Repair>),
    Done,
}

/// A replica's response to a [`SessionEffect::Send`].
#[derive(Debug)]
pub struct SessionResponse<'a> {
    pub from: NodeId,
    /// Empty if the request concerned the whole partition.
    pub key: &'a [u8],
    pub body: Reply,
}

/// Two replicas, and the leaves of a partition that the session compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionScope {
    /// The replica that a pull repairs.
    pub me: NodeId,
    pub peer: NodeId,
    /// Fewer than all only if the partition is split.
    pub leaves: LeafSet,
}

pub struct Session {
    scope: SessionScope,
    phase: Phase,
    lists_written_leaves: bool,
    has_incomplete_source: bool,
}

impl Session {
    fn new(scope: SessionScope, phase: Phase, lists_written_leaves: bool) -> Self {
        Session { scope, phase, lists_written_leaves, has_incomplete_source: false }
    }

    /// Compares the sums of `me` and `peer` and repairs the leaves that differ.
    ///
    /// A missed write leaves a constant difference in its leaf; writes in flight make it vary.
    /// `lists_written_leaves`: also lists leaves whose difference varies. That is costly, but
    /// otherwise a missed write in a continuously written leaf would never be found.
    pub fn start(
        scope: SessionScope,
        lists_written_leaves: bool,
        effects: &mut Vec<SessionEffect>,
    ) -> Self {
        let phase = Phase::Compare { own: None, before: None };
        let session = Session::new(scope, phase, lists_written_leaves);
        session.request_sums(scope.me, None, effects);
        session
    }

    /// Repairs all leaves of the scope, whatever their sums. The first requests follow with the next tick.
    pub fn start_full(scope: SessionScope) -> Self {
        let repair = Box::new(Repair::new(scope));
        let phase = Phase::Repair(repair);
        Session::new(scope, phase, true)
    }

    /// Like [`start_full`](Self::start_full), but repairs only this replica.
    pub fn start_pull(scope: SessionScope, pull: Pull) -> Self {
        Session::start_pull_with(scope, pull, SourceTrust::Full, &mut Vec::new())
    }

    /// Like [`start_pull`](Self::start_pull), with limited trust in an incomplete source.
    pub fn start_pull_with(
        scope: SessionScope,
        pull: Pull,
        trust: SourceTrust,
        effects: &mut Vec<SessionEffect>,
    ) -> Self {
        let mut repair = Box::new(Repair::new(scope));
        repair.pull = Some(pull);
        repair.trust = trust;
        repair.is_fallback = matches!(pull, Pull::Return { is_replica: false, .. });
        let phase = match trust {
            SourceTrust::None => Phase::Probe(repair),
            SourceTrust::After(_) | SourceTrust::Full => Phase::Repair(repair),
        };
        if trust == SourceTrust::None {
            let request = Call::SumLeaves { known_total: Some(0) };
            effects.push(SessionEffect::Send { to: scope.peer, key: Vec::new(), request });
        }
        Session::new(scope, phase, true)
    }

    /// Lets a pull or a full session end by aligning the sums. Call last before the first tick.
    pub fn plan_alignment(&mut self) {
        if let Phase::Probe(repair) | Phase::Repair(repair) = &mut self.phase
            && !repair.is_fallback
            && !matches!(repair.pull, Some(Pull::Garbage(_)))
            && repair.rewind.is_none()
        {
            repair.alignment.push(Evidence::Listing(self.scope.leaves));
        }
    }

    /// Lets a pull that probably lacks little begin with a rewind.
    /// Has no effect on a pull that looks for ghosts. Call before the first tick.
    pub fn skip_equal_leaves(&mut self) {
        if let Phase::Repair(repair) = &mut self.phase
            && matches!(repair.pull, Some(Pull::Transfer | Pull::Rebuild))
        {
            repair.rewind = Some(Rewind::new(self.scope.leaves, true));
        }
    }

    /// Lets a rebuild from a complete source begin with a rewind. That
    /// finds the ghosts of an old copy, too: their deletion has changed the source's sums. Has no
    /// effect on other pulls. Call before the first tick.
    pub fn rewind_old_copy(&mut self) {
        if let Phase::Probe(repair) = &mut self.phase
            && repair.pull == Some(Pull::TakeOver)
        {
            repair.rewind = Some(Rewind::for_first_source(self.scope.leaves));
        }
    }

    /// Call before the first tick of a rebuild. Has no effect if a source may be complete.
    pub fn set_witnesses(&mut self, witnesses: Witnesses) {
        if let Phase::Repair(repair) = &mut self.phase
            && repair.trust == SourceTrust::Full
        {
            repair.witnesses = witnesses;
        }
    }

    /// Begins a pull by fetching the bounds of collected dots. Call
    /// before the first tick, and after [`set_witnesses`](Self::set_witnesses).
    pub fn fetch_collected_dots(&mut self) {
        if let Phase::Probe(repair) | Phase::Repair(repair) = &mut self.phase {
            let others = repair.witnesses.all_nodes().into_iter().chain([self.scope.peer]);
            repair.filter = GhostFilter::by_dots(self.scope.me, others);
        }
    }

    /// Begins a pull by taking over the registers of conditional operations. Call before the first tick.
    pub fn fetch_registers(&mut self) {
        if let Phase::Probe(repair) | Phase::Repair(repair) = &mut self.phase {
            let SessionScope { me, peer, leaves } = self.scope;
            repair.handover = Some(Handover::new(me, peer, leaves));
        }
    }

    /// Limits a pull to the keys that this node has. With this node as the peer, it ends
    /// undecided if there are any. Call before the first tick.
    pub fn limit_to_fallback_copies(&mut self) {
        if let Phase::Probe(repair) | Phase::Repair(repair) = &mut self.phase {
            repair.limit_to_fallback_copies();
        }
    }

    pub fn has_witness(&self, node: NodeId) -> bool {
        matches!(&self.phase, Phase::Repair(repair) if repair.witnesses.contains(node))
    }

    /// Whether the peer has refused a request because it is incomplete.
    pub fn has_incomplete_source(&self) -> bool {
        self.has_incomplete_source
    }

    pub fn peer(&self) -> NodeId {
        self.scope.peer
    }

    /// When a pause ends. Until then the session needs no resources.
    pub fn paused_until(&self) -> Option<Micros> {
        match self.phase {
            Phase::Pause { until, .. } => Some(until),
            _ => None,
        }
    }

    fn request_sums(&self, to: NodeId, known_total: Option<u64>, effects: &mut Vec<SessionEffect>) {
        let call = Call::Sums(SumsRequest::Compare { known_total });
        effects.push(SessionEffect::Send { to, key: Vec::new(), request: call });
    }

    pub fn on_response(
        &mut self,
        response: SessionResponse<'_>,
        now: Micros,
        throttle: &mut Throttle,
        effects: &mut Vec<SessionEffect>,
    ) {
        self.has_incomplete_source |= response.from == self.scope.peer
            && response.body == Reply::Refused(ReplicaError::Incomplete);
        match &mut self.phase {
            Phase::Probe(_) if matches!(response.body, Reply::LeafSums(_)) => {
                if let Phase::Probe(repair) = std::mem::replace(&mut self.phase, Phase::Done) {
                    self.phase = Phase::Repair(repair);
                }
            }
            Phase::Compare { own, .. } => {
                let Reply::LeafSums(sums) = response.body else {
                    return self.abort(effects);
                };
                match (own.take(), sums) {
                    (None, Some(sums)) if response.from == self.scope.me => {
                        let known_total = sum_leaves(&sums);
                        *own = Some(sums);
                        self.request_sums(self.scope.peer, Some(known_total), effects);
                    }
                    (Some(own), theirs) if response.from == self.scope.peer => {
                        let theirs = theirs.as_ref().unwrap_or(&own);
                        self.on_compared(subtract_sums(&own, theirs), now, effects);
                    }
                    _ => return self.abort(effects),
                }
            }
            Phase::Repair(repair) => {
                if !repair.on_response(response, now, throttle, effects) {
                    return self.abort(effects);
                }
            }
            Phase::Done => return,
            Phase::Probe(_) | Phase::Pause { .. } => return self.abort(effects),
        }
        self.tick(now, throttle, effects);
    }

    fn on_compared(
        &mut self,
        mut differences: Box<LeafSums>,
        now: Micros,
        effects: &mut Vec<SessionEffect>,
    ) {
        let phase = std::mem::replace(&mut self.phase, Phase::Done);
        let Phase::Compare { before, .. } = phase else { return };
        self.scope.leaves.retain(&mut differences);
        let differing =
            LeafSet::find_differing_twice(before.as_ref().unwrap_or(&differences), &differences);
        match before {
            _ if differing.is_empty() => self.finish_session(SessionReport::default(), effects),
            None => {
                let until = now.saturating_add(CONFIRMATION_DELAY);
                self.phase = Phase::Pause { until, differences };
            }
            Some(_) if self.lists_written_leaves => self.start_rewind(differing, differing),
            Some(before) => {
                self.start_rewind(differing, LeafSet::find_unchanged(&before, &differences))
            }
        }
    }

    fn start_rewind(&mut self, leaves: LeafSet, listable: LeafSet) {
        mark(Mark::LeavesDiffer);
        let mut repair = Box::new(Repair::new(SessionScope { leaves, ..self.scope }));
        repair.rewind = Some(Rewind::new(leaves, false));
        repair.unlisted = leaves.without(listable);
        self.phase = Phase::Repair(repair);
    }

    fn finish_session(&mut self, report: SessionReport, effects: &mut Vec<SessionEffect>) {
        self.phase = Phase::Done;
        effects.push(SessionEffect::Done(report));
    }

    /// A node will not respond to the request with this key.
    pub fn on_no_response(
        &mut self,
        key: &[u8],
        now: Micros,
        throttle: &mut Throttle,
        effects: &mut Vec<SessionEffect>,
    ) {
        match &mut self.phase {
            Phase::Repair(repair) if !key.is_empty() => repair.fail_key(key),
            _ => return self.abort(effects),
        }
        self.tick(now, throttle, effects);
    }

    /// The replica has taken the objects of a [`SessionEffect::Ingest`], except for `rest`. If it
    /// has failed, [abort](Self::abort) the session.
    pub fn on_ingested(
        &mut self,
        rest: Vec<KeyObject>,
        now: Micros,
        throttle: &mut Throttle,
        effects: &mut Vec<SessionEffect>,
    ) {
        if let Phase::Repair(repair) = &mut self.phase {
            repair.on_ingested(rest, effects);
        }
        self.tick(now, throttle, effects);
    }

    /// Does nothing if the session has already ended.
    pub fn abort(&mut self, effects: &mut Vec<SessionEffect>) {
        let report = match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Done => return,
            Phase::Repair(mut repair) => {
                repair.ingest_objects(Vec::new(), true, effects);
                repair.report
            }
            Phase::Probe(_) | Phase::Compare { .. } | Phase::Pause { .. } => {
                SessionReport::default()
            }
        };
        effects.push(SessionEffect::Done(SessionReport { is_aborted: true, ..report }));
    }

    /// Continues after a pause, or when the throttle is open again. Call this every 50 ms.
    pub fn tick(&mut self, now: Micros, throttle: &mut Throttle, effects: &mut Vec<SessionEffect>) {
        let before = match &mut self.phase {
            Phase::Pause { until, differences } if now >= *until => {
                std::mem::replace(differences, Box::new([0; LEAVES]))
            }
            Phase::Repair(repair) => {
                if repair.advance_repair(now, throttle, effects) {
                    let report = repair.report;
                    self.finish_session(report, effects);
                }
                return;
            }
            _ => return,
        };
        self.phase = Phase::Compare { own: None, before: Some(before) };
        self.request_sums(self.scope.me, None, effects);
    }
}
