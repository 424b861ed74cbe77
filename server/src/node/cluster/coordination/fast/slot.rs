//! One request on the fast path: whom it has asked, and who has agreed.

use std::rc::Rc;

use coronet_lsm::env::Nanos;
use coronet_peer::record::{Answer, Record, RecordAction};
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::LATE_RESPONSE_TIMEOUT;
use coronet_ring::coordinate::budget::Budget;
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::quorum::{AckSummary, Peer, ReplicaSet};
use coronet_ring::rpc::{AppliedWrite, PutOptions, Reply};
use coronet_ring::{Micros, NodeId, Replication};

use super::report::HeldReport;
use crate::node::cluster::peers::{LaneId, Lanes, compute_timeout_micros};
use crate::node::message::ReplyDetail;
use crate::node::message::{FastOperation, Ticket};
use crate::node::replica_sets::ReplicaSets;
use crate::node::{ClientReply, CoordinatedRequest, Operation, to_micros, to_nanos};

/// Bit 0 of a mask: this node is the first replica of its set.
const OWN: u16 = 1;

pub struct Slot {
    ticket: Ticket,
    replicas: Rc<ReplicaSet>,
    /// The version of the topology by which the replicas were chosen.
    topology: u64,
    sent_at: Nanos,
    /// When the general coordinator would act without an input.
    due: Micros,
    /// Masks of positions in the set.
    asked: u16,
    agreed: u16,
    /// Answers until the quorum; 0 once the client has its reply.
    missing: u8,
    /// A response waits for the promotion, and later ones must not overtake it.
    is_leaving: bool,
    is_hedged: bool,
    /// Until the reply. Its replica does not count toward `missing`.
    report: Option<Box<HeldReport>>,
}

impl Slot {
    #[inline]
    pub(super) fn new(ticket: Ticket, sets: &ReplicaSets, now: Nanos) -> Self {
        let request = ticket.request();
        let (due, agreed) = match &request.operation {
            FastOperation::Get(get) => (get.request.deadline.min(get.request.hedge_at), OWN),
            FastOperation::Put(put) => (put.options.deadline, 0),
        };
        Slot {
            replicas: sets.get(request.leaf, Replication::new(request.keyspace, request.n)),
            topology: sets.version(),
            sent_at: now,
            due,
            asked: OWN,
            agreed,
            missing: u8::MAX,
            is_leaving: false,
            is_hedged: false,
            report: None,
            ticket,
        }
    }

    /// Sends what the general coordinator would. False if that must do some or all of it.
    #[inline]
    pub(super) fn send_records(&mut self, sets: &ReplicaSets, lanes: &mut Lanes) -> bool {
        let ReplicaSet { replicas, moving, .. } = &*self.replicas;
        let is_healthy =
            replicas.first().is_some_and(|first| first.node == sets.me() && first.alive)
                && (moving.is_empty() || seeded(Bug::FastWriteIgnoresMove));
        let operation = &self.ticket.request().operation;
        let (n, alive) = (replicas.len(), self.count_alive());
        let counts = match operation {
            // Any other read would also ask the fallbacks of the unreachable replicas.
            FastOperation::Get(get) if alive < n && get.tested_at.is_none() => None,
            FastOperation::Get(get) => get.request.quorum.count_awaited(n, n).map(|r| (r, r - 1)),
            FastOperation::Put(put) => put.options.quorum.count_awaited(n, n).map(|w| (n, w)),
        };
        let counts = counts.filter(|(asked, _)| is_healthy && *asked <= alive);
        let Some((asked, missing @ 1..)) = counts else { return false };
        self.missing = missing as u8; // at most 16
        let last = asked - 1 + choose_equal(&replicas[asked - 1..alive], sets, lanes);
        let positions = (1..asked).map(|at| if at + 1 == asked { last } else { at });
        self.ask_replicas(positions, lanes, self.sent_at)
    }

    /// False if a link has refused its record.
    #[inline(always)]
    fn ask_replicas(
        &mut self,
        positions: impl Iterator<Item = usize>,
        lanes: &mut Lanes,
        now: Nanos,
    ) -> bool {
        let operation = &self.ticket.request().operation;
        let deadline = to_nanos(operation.deadline());
        let mut record =
            build_record(&self.ticket, self.topology, compute_timeout_micros(deadline, now));
        let own_id = record.rpc_id;
        record.sum = match operation {
            FastOperation::Put(put) => put.base_sum,
            FastOperation::Get(get) => get.tested_at.filter(|_| get.copy.is_none()),
        };
        for position in positions {
            let peer = &self.replicas.replicas[position];
            record.rpc_id = own_id + position as u64;
            let lane = lanes.choose_lane(peer.node, record.partition);
            let links = lanes[lane].links_mut();
            let write = |into: &mut Vec<u8>| record.write(into);
            if links.send_request(peer.node, write, Some(deadline)).is_err() {
                return false;
            }
            self.asked |= 1 << position;
        }
        true
    }

    /// The unreachable replicas are the last ones.
    #[inline]
    fn count_alive(&self) -> usize {
        self.replicas.replicas.iter().rposition(|peer| peer.alive).map_or(0, |last| last + 1)
    }

    /// Counts a response that agrees with the own copy. False for any other, which the caller
    /// passes to the general path.
    #[inline]
    pub(super) fn record_answer(
        &mut self,
        position: usize,
        from: NodeId,
        answer: Option<Answer<'_>>,
    ) -> bool {
        let agrees = match (&self.ticket.request().operation, answer) {
            (FastOperation::Put(_), Some(Answer::Stored)) => true,
            (FastOperation::Get(get), Some(Answer::Digest(digest))) => digest == get.head,
            // Only a replica that has the same topology responds with the head. Beside a move that
            // this node does not know, a value on two old replicas may be on no new one.
            (FastOperation::Get(get), Some(Answer::Copy(_))) if get.tested_at.is_some() => false,
            (FastOperation::Get(_), Some(Answer::Copy(copy))) => copy == self.ticket.find_copy(),
            _ => false,
        };
        let is_behind_other = self.is_leaving && !seeded(Bug::AnswerOvertakesReport);
        self.is_leaving = is_behind_other || !agrees || !self.is_awaiting(position, from);
        self.agreed |= u16::from(!self.is_leaving) << position;
        debug_assert_eq!(self.agreed & !self.asked, 0, "a replica counts that was not asked");
        !self.is_leaving
    }

    #[inline]
    fn is_awaiting(&self, position: usize, node: NodeId) -> bool {
        (self.asked & !self.agreed) >> position & 1 == 1
            && self.replicas.replicas[position].node == node
    }

    /// Takes the [report](super::report) of a replica that the write can do without. False for any
    /// other message.
    pub(super) fn take_report(&mut self, position: usize, from: NodeId, message: &[u8]) -> bool {
        let FastOperation::Put(put) = &self.ticket.request().operation else { return false };
        if self.is_leaving || self.report.is_some() || !self.is_awaiting(position, from) {
            return false;
        }
        let n = self.replicas.replicas.len();
        let has_spare =
            (n / 2 + 1..n).contains(&put.options.quorum.count_awaited(n, n).unwrap_or(n));
        let decode =
            || HeldReport::decode(position, message, self.ticket.bytes(put.object), put.hlc);
        let Some(report) = has_spare.then(decode).flatten() else { return false };
        self.report = (!self.has_replied()).then(|| Box::new(report));
        true
    }

    /// Call after each recorded answer. Returns the reply if that one has completed the quorum.
    #[inline]
    pub(super) fn take_reply(
        &mut self,
        position: usize,
        now: Nanos,
    ) -> Option<(Ticket, AckSummary)> {
        if let Some(report) = &mut self.report {
            let is_counted = position != report.position || seeded(Bug::ReporterCounts);
            if self.agreed >> report.position & 1 == 1 && self.missing - u8::from(is_counted) == 1 {
                // A second step could start now, and would take about as long as the first.
                report.due = to_micros(now.after(now.since(self.sent_at)));
            }
            if !is_counted {
                return None;
            }
        }
        self.missing = self.missing.checked_sub(1)?;
        if self.missing > 0 {
            return None;
        }
        self.report = None;
        self.due = self.due.min(to_micros(now).saturating_add(LATE_RESPONSE_TIMEOUT));
        let mut acks = AckSummary { hedged: self.is_hedged, ..AckSummary::default() };
        for (position, peer) in self.select(self.agreed) {
            let mut earlier = self.select(self.agreed & ((1 << position) - 1));
            acks.acknowledgments += 1;
            acks.racks += u8::from(earlier.all(|(_, other)| other.rack != peer.rack));
        }
        Some((self.ticket.clone(), acks))
    }

    #[inline]
    pub(super) fn is_done(&self) -> bool {
        self.asked == self.agreed || (self.has_replied() && seeded(Bug::RecordEndsWithReply))
    }

    /// Lets a read that is due wait for longer. False if the request must be promoted.
    ///
    /// The coordinator of a plain read sends its hedge. An ordered read would start again as a round,
    /// which may wait for the same slow node, so it asks the other replicas from its slot.
    pub(super) fn prolong_read(
        &mut self,
        now: Nanos,
        hedges: &mut Budget,
        lanes: &mut Lanes,
    ) -> bool {
        let FastOperation::Get(get) = &self.ticket.request().operation else { return false };
        let GetRequest { deadline, failover_at, .. } = get.request;
        let (is_ordered, micros) = (get.tested_at.is_some(), to_micros(now));
        let (alive, asked) = (self.count_alive(), self.asked);
        let has_unasked = (asked.count_ones() as usize) < alive;
        self.due = failover_at.min(deadline);
        if !is_ordered {
            // On a copy: the promoted read takes the token itself.
            return micros < self.due && !(has_unasked && { *hedges }.try_withdraw(micros));
        }
        let can_hedge = has_unasked && !self.has_replied() && micros < deadline;
        if !(can_hedge && (micros >= failover_at || hedges.try_withdraw(micros))) {
            return micros < self.due;
        }
        // The others get as long as the first ones have had.
        self.due = to_micros(now.after(now.since(self.sent_at))).max(failover_at).min(deadline);
        self.is_hedged = true;
        self.ask_replicas((1..alive).filter(|at| asked >> at & 1 == 0), lanes, now)
    }

    pub fn list_pending(&self) -> impl Iterator<Item = NodeId> {
        self.select(self.asked & !self.agreed).map(|(_, peer)| peer.node)
    }

    #[inline]
    fn select(&self, mut mask: u16) -> impl Iterator<Item = (usize, &Peer)> {
        std::iter::from_fn(move || {
            let position = mask.trailing_zeros() as usize;
            mask &= mask.checked_sub(1)?;
            Some((position, self.replicas.replicas.get(position)?))
        })
    }

    pub(super) fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    #[inline]
    pub(super) fn due(&self) -> Micros {
        self.report.as_ref().map_or(self.due, |report| report.due.min(self.due))
    }

    pub fn sent_at(&self) -> Nanos {
        self.sent_at
    }

    pub fn has_replied(&self) -> bool {
        self.missing == 0
    }

    /// The replicas, the asked ones first, and the version of the topology that has chosen them.
    pub fn placement(&self) -> (Rc<ReplicaSet>, u64) {
        let mut set = Rc::clone(&self.replicas);
        if self.asked.trailing_ones() < self.asked.count_ones() {
            let peers = self.select(self.asked).chain(self.select(!self.asked));
            Rc::make_mut(&mut set).replicas = peers.map(|(_, peer)| *peer).collect();
        }
        (set, self.topology)
    }

    /// The id of the request that another node has got already.
    pub fn find_rpc_id(&self, node: NodeId) -> Option<u64> {
        let (position, _) = self.select(self.asked & !OWN).find(|(_, peer)| peer.node == node)?;
        Some(self.ticket.request().rpc_id + position as u64)
    }

    /// Set if the slot has only an excerpt. A coordinator would merge that and send it to replicas,
    /// so it reads the own copy again.
    fn find_selection(&self) -> Option<&[u8]> {
        let FastOperation::Get(get) = &self.ticket.request().operation else { return None };
        Some(self.ticket.bytes(get.selection.filter(|_| !seeded(Bug::ExcerptRepairsReplica))?))
    }

    /// With its sender. It precedes all of [`Self::list_responses`].
    pub fn remove_report(&mut self) -> Option<(NodeId, Reply)> {
        self.report.take().map(|it| (self.replicas.replicas[it.position].node, it.response))
    }

    /// The last responses so far, each with its sender and RPC id.
    pub fn list_responses(&self) -> impl Iterator<Item = (NodeId, u64, Reply)> {
        let request = self.ticket.request();
        let (mask, answer) = match &request.operation {
            FastOperation::Put(_) => (self.agreed, Answer::Stored),
            FastOperation::Get(get) if self.find_selection().is_some() => {
                (self.agreed & !OWN, Answer::Digest(get.head))
            }
            FastOperation::Get(_) => (self.agreed & !OWN, Answer::Copy(self.ticket.find_copy())),
        };
        self.select(mask)
            .map(move |(at, peer)| (peer.node, request.rpc_id + at as u64, answer.to_reply()))
    }

    /// The request as its data core would have sent it on the general path.
    pub fn to_general_request(&self) -> CoordinatedRequest {
        let request = self.ticket.request();
        let selection = self.find_selection();
        let operation = match &request.operation {
            FastOperation::Get(get) => Operation::Get {
                request: get.request.clone(),
                own_copy: selection.is_none().then(|| self.ticket.find_copy().map(<[u8]>::to_vec)),
            },
            FastOperation::Put(put) => Operation::PutApplied {
                options: PutOptions { deadline: self.due, ..put.options },
                applied: AppliedWrite::new(
                    self.ticket.bytes(put.object).to_vec(),
                    None,
                    self.ticket.bytes(put.context),
                    put.hlc,
                    put.siblings,
                ),
                rpc_id: request.rpc_id,
            },
        };
        let client = ClientReply {
            reply: request.reply.clone(),
            hash: request.hash,
            conflicts: request.conflicts,
            detail: ReplyDetail::of_selection(selection.unwrap_or_default()),
        };
        CoordinatedRequest {
            reply_to: client.into(),
            keyspace: request.keyspace,
            n: request.n,
            leaf: request.leaf,
            key: self.ticket.bytes(request.key).to_vec(),
            operation,
            cycle: request.cycle,
        }
    }
}

/// Of the candidates that are as fast as the first, prefers one whose link has output, which saves
/// a segment each way.
#[inline]
fn choose_equal(candidates: &[Peer], sets: &ReplicaSets, lanes: &Lanes) -> usize {
    let [first, _, ..] = candidates else { return 0 };
    let Some(busy) = lanes[LaneId::FIRST].links().find_dirty_node() else { return 0 };
    let at = candidates.iter().position(|peer| peer.node == busy).unwrap_or(0);
    if at > 0 && sets.latency_class(busy) == sets.latency_class(first.node) { at } else { 0 }
}

#[inline]
fn build_record(ticket: &Ticket, topology: u64, timeout_us: u32) -> Record<'_> {
    let request = ticket.request();
    let (action, head) = match &request.operation {
        FastOperation::Get(get) => {
            (RecordAction::Read { max_inline_bytes: u32::MAX }, Some(get.head))
        }
        FastOperation::Put(put) => {
            let object = ticket.bytes(put.object);
            (RecordAction::Merge { object, durability: put.options.durability }, put.base)
        }
    };
    Record {
        rpc_id: request.rpc_id,
        topology,
        timeout_us,
        cycle: request.cycle,
        keyspace: request.keyspace,
        partition: request.leaf.partition,
        key: ticket.bytes(request.key),
        action,
        head,
        sum: None,
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use coronet_probe::Watch;
    use coronet_ring::quorum::{QuorumMode, QuorumSize};
    use coronet_ring::rpc::Durability;
    use coronet_ring::{Conflicts, Cycle, Epoch, Hlc, KeyspaceId, Subpartition};

    use super::*;
    use crate::node::RequestTag;
    use crate::node::message::{DataBatch, FastPut, FastRequest, ReplyAddress};
    use crate::node::{ConnId, CoreId, PendingReply};

    /// A write that nodes 0 to 2 have got.
    fn start_write() -> Slot {
        let mut batch = DataBatch::default();
        let (empty, core, tag) = (batch.arena.push(&[]), CoreId(0), RequestTag::default());
        let to = ReplyAddress {
            core,
            conn: ConnId(0),
            request_id: 0,
            op: 0,
            arrived: Nanos(0),
            cost: 0,
            waiter: Default::default(),
            route: Default::default(),
            tag,
        };
        let options = PutOptions {
            quorum: QuorumSize::All,
            min_racks: 0,
            mode: QuorumMode::Strict,
            durability: Durability::Durable,
            deadline: 9,
            apply_timeout: 9,
        };
        let put = FastPut {
            options,
            object: empty,
            base: None,
            base_sum: None,
            context: empty,
            hlc: Hlc(0),
            siblings: 1,
        };
        batch.requests.push(FastRequest {
            rpc_id: 0,
            reply: PendingReply::new(to, 0, core, Epoch(1)),
            hash: 0,
            conflicts: Conflicts::default(),
            keyspace: KeyspaceId::DEFAULT,
            n: 3,
            leaf: Subpartition::default(),
            cycle: Cycle(0),
            key: empty,
            operation: FastOperation::Put(put),
        });
        let replicas = [0, 1, 2].map(|id| Peer { node: NodeId(id), rack: 0, alive: true }).into();
        let ticket = Ticket { batch: batch.into(), index: 0 };
        Slot {
            replicas: Rc::new(ReplicaSet { replicas, ..ReplicaSet::default() }),
            asked: 0b111,
            ..Slot::new(ticket, &ReplicaSets::new(NodeId(0)), Nanos(0))
        }
    }

    #[test]
    fn acknowledgment_counts_once_and_only_from_its_replica() {
        let mut slot = start_write();
        assert!(slot.record_answer(1, NodeId(1), Some(Answer::Stored)));
        assert!(!slot.record_answer(1, NodeId(1), Some(Answer::Stored)));
        assert!(!start_write().record_answer(1, NodeId(2), Some(Answer::Stored)));
        assert!(!start_write().record_answer(15, NodeId(2), Some(Answer::Stored)));
    }

    #[test]
    fn acknowledgment_follows_its_report_to_the_general_path() {
        for bug in [None, Some(Bug::AnswerOvertakesReport)] {
            let _watch = Watch::start(bug);
            let mut slot = start_write();
            assert!(!slot.record_answer(1, NodeId(1), None));
            assert_eq!(slot.record_answer(1, NodeId(1), Some(Answer::Stored)), bug.is_some());
        }
    }
}
