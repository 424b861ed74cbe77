//! Coordinates a page of a listing: the live keys of all partitions, in the order of partitions.
//!
//! Each partition is read in chunks: R replicas return their next keys, with value lengths in place
//! of the values, and the merged objects decide which keys are live. A replica whose chunk was cut
//! at the limit says nothing about keys above its last one, so a chunk ends at the lowest such key.
//!
//! A replica with room in its chunk [looks ahead](super::lookahead). A partition for which R
//! replicas have done so needs no request, so few keys cost one request per data core.
//!
//! A partition that is split needs R replicas of each subpartition. A node sends one chunk for all
//! that it serves, so the order of the keys and the position do not depend on splits.
//!
//! A replica that is slow to send its chunk costs a delay, not an error: after [`CHUNK_TIMEOUT`]
//! all other replicas get the request.
//!
//! Every key that is live during the whole listing is returned once; one that is written or deleted
//! during it may or may not be. The position in the page is the only state of a listing, so any
//! node can continue it and another replica can take over from a failed one.

use coronet_probe::{Bug, Mark, mark, seeded};

use super::Effect;
use super::lookahead::Lookaheads;
use super::outcome::{ListPosition, LiveKey, Page, RequestOutcome};
use crate::Micros;
use crate::causality::hlc::Hlc;
use crate::causality::merge::merge_all;
use crate::causality::object::ObjectRef;
use crate::causality::resolve::{Conflicts, read_summarized_len, select_visible};
use crate::ids::{NodeId, PartitionId};
use crate::leaves::{LEAVES, LeafSet};
use crate::placement::subpartition::Subpartition;
use crate::quorum::{Peer, QuorumSize, ReplicaSet, saturate_to_u8};
use crate::rpc::listing::{Chunk, ChunkLimit, KeySummary, PartitionKeys};
use crate::rpc::{Call, CoordinationError, ReplicaError, Reply};

/// Longest wait for a chunk before failover; a cold disk reads 256 KiB in under 100 ms.
const CHUNK_TIMEOUT: Micros = 500_000;
/// A replica of few leaves still sends up to 16 keys, or the whole page if that is less.
const MIN_CHUNK_KEYS: u64 = 16;
/// A replica ends its chunk once keys and summaries reach 256 KiB.
pub const MAX_CHUNK_BYTES: usize = super::lookahead::MAX_CHUNK_BYTES;

/// The current replicas of every partition.
pub trait ReplicaLookup {
    fn partitions(&self) -> u32;
    /// Each partition has 2^`splits` subpartitions.
    fn splits(&self) -> u8;
    fn replicas(&self, subpartition: Subpartition) -> ReplicaSet;

    /// A page ends when this changes, because its lookaheads come from the earlier replicas.
    fn topology_version(&self) -> u64 {
        0
    }

    /// The number of nodes with partitions. Without it, no replica looks ahead.
    fn count_lookahead_nodes(&self) -> Option<usize> {
        None
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRequest {
    pub prefix: Vec<u8>,
    pub from: ListPosition,
    /// A page has at least this many keys, unless the listing ends, replicas fail or change, or the
    /// deadline passes, and at most R + 1 times as many, where replicas differ.
    pub limit: u32,
    /// Responses required for each partition (R).
    pub quorum: QuorumSize,
    pub conflicts: Conflicts,
    /// Milliseconds since the Unix epoch: keys that have expired by then are not listed.
    pub wall_millis: u64,
    /// At this time the page is returned with the keys found so far.
    pub deadline: Micros,
}

#[derive(Debug)]
pub struct ChunkResponse {
    pub from: NodeId,
    /// Identifies late responses, which concern a partition that the listing has passed.
    pub partition: PartitionId,
    pub body: Reply,
}

#[derive(Debug, Clone)]
enum ReplicaState {
    Unsent,
    Pending,
    Keys(PartitionKeys),
    Failed,
}

impl ReplicaState {
    fn new(peer: Peer) -> Self {
        if peer.alive { ReplicaState::Unsent } else { ReplicaState::Failed }
    }

    fn has_keys(&self) -> bool {
        matches!(self, ReplicaState::Keys(_))
    }

    fn is_usable(&self) -> bool {
        !matches!(self, ReplicaState::Failed)
    }

    fn is_unsent(&self) -> bool {
        matches!(self, ReplicaState::Unsent)
    }

    fn is_requested(&self) -> bool {
        matches!(self, ReplicaState::Pending | ReplicaState::Keys(_))
    }
}

#[derive(Debug, Clone)]
struct ListedReplica {
    peer: Peer,
    /// The node may have leftovers and fallback copies in the other leaves.
    leaves: LeafSet,
    state: ReplicaState,
}

#[derive(Debug, Clone)]
pub struct ListCoordinator {
    request: ListRequest,
    position: ListPosition,
    /// R as a number, for the current partition.
    required: usize,
    /// The replicas of the current partition.
    replicas: Vec<ListedReplica>,
    /// The distinct replica sets of its subpartitions, as positions in `replicas`, best first.
    sets: Vec<Vec<usize>>,
    topology_version: u64,
    lookahead_nodes: Option<usize>,
    lookaheads: Lookaheads,
    /// When all replicas get the request for the current chunk.
    failover_at: Micros,
    /// A replica refused the current chunk because it was busy.
    was_busy: bool,
    keys: Vec<LiveKey>,
    done: bool,
}

impl ListCoordinator {
    pub fn start(
        request: ListRequest,
        placement: &dyn ReplicaLookup,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) -> ListCoordinator {
        let mut list = ListCoordinator {
            position: request.from.clone(),
            required: 0,
            replicas: Vec::new(),
            sets: Vec::new(),
            topology_version: placement.topology_version(),
            lookahead_nodes: placement.count_lookahead_nodes(),
            lookaheads: Lookaheads::default(),
            failover_at: now,
            was_busy: false,
            keys: Vec::new(),
            done: false,
            request,
        };
        list.start_chunk(placement, now, effects);
        list.merge_ready_chunks(placement, now, effects);
        list
    }

    pub fn partition(&self) -> PartitionId {
        PartitionId(self.position.partition as u16) // at most 2^15
    }

    pub fn on_response(
        &mut self,
        response: ChunkResponse,
        now: Micros,
        placement: &dyn ReplicaLookup,
        effects: &mut Vec<Effect>,
    ) {
        let ChunkResponse { from, partition, body } = response;
        if self.done || u32::from(partition.0) != self.position.partition {
            return;
        }
        let Some(at) = self.find_replica(from) else { return };
        if !matches!(self.replicas[at].state, ReplicaState::Pending) {
            return;
        }
        let Chunk { requested, ahead } = match body {
            Reply::Keys(chunk) => chunk,
            Reply::Refused(error) => {
                self.was_busy |= error == ReplicaError::Busy;
                return self.on_failed(from, effects);
            }
            _ => return,
        };
        // A duplicate response to an earlier chunk starts at or before the position.
        let first = requested.entries.first();
        if first.is_some_and(|first| Some(&first.key) <= self.position.after.as_ref()) {
            return;
        }
        self.replicas[at].state = ReplicaState::Keys(requested);
        self.lookaheads.store_sections(from, ahead);
        self.merge_ready_chunks(placement, now, effects);
    }

    /// Advances until the page ends or needs a response.
    fn merge_ready_chunks(
        &mut self,
        placement: &dyn ReplicaLookup,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) {
        while !self.done && self.count_in_worst_set(ReplicaState::has_keys) >= self.required {
            self.merge_chunk();
            let is_full = self.keys.len() as u64 >= u64::from(self.request.limit.max(1));
            let is_outdated = placement.topology_version() != self.topology_version;
            match (is_full || is_outdated) && self.position.partition < placement.partitions() {
                true => self.reply_page(Some(self.position.clone()), effects),
                false => self.start_chunk(placement, now, effects),
            }
        }
    }

    /// Handles a node that became unreachable.
    pub fn on_failed(&mut self, node: NodeId, effects: &mut Vec<Effect>) {
        let Some(at) = self.find_replica(node) else { return };
        let state = &mut self.replicas[at].state;
        if self.done || state.has_keys() {
            return;
        }
        let was_pending = matches!(state, ReplicaState::Pending);
        *state = ReplicaState::Failed;
        if was_pending {
            match self.request_quorums(effects) {
                true => mark(Mark::ListFailover),
                false => self.end_early(effects),
            }
        }
    }

    fn find_replica(&self, node: NodeId) -> Option<usize> {
        self.replicas.iter().position(|replica| replica.peer.node == node)
    }

    /// Fails over or times out; due at [`next_tick`](ListCoordinator::next_tick).
    pub fn tick(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        if self.done {
            return;
        }
        if now < self.request.deadline {
            if now >= self.failover_at {
                self.failover_at = self.request.deadline;
                while let Some(at) = self.replicas.iter().position(|it| it.state.is_unsent()) {
                    self.request_chunk(at, effects);
                    mark(Mark::ListFailover);
                }
            }
            return;
        }
        if self.position > self.request.from {
            return self.reply_page(Some(self.position.clone()), effects);
        }
        let responses = saturate_to_u8(self.count_in_worst_set(ReplicaState::has_keys));
        let required = saturate_to_u8(self.required);
        self.fail_request(CoordinationError::TooFewResponses { responses, required }, effects);
    }

    pub fn next_tick(&self) -> Option<Micros> {
        (!self.done).then_some(self.failover_at.min(self.request.deadline))
    }

    /// Requests the keys after the position from R replicas of its partition, counting those that
    /// have sent them ahead.
    fn start_chunk(
        &mut self,
        placement: &dyn ReplicaLookup,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) {
        self.failover_at = now.saturating_add(CHUNK_TIMEOUT);
        self.was_busy = false;
        if self.position.partition >= placement.partitions() {
            return self.reply_page(None, effects);
        }
        self.look_up_replicas(placement);
        let partition = self.partition();
        for replica in &mut self.replicas {
            if let Some(keys) = self.lookaheads.take_keys(replica.peer.node, partition) {
                replica.state = ReplicaState::Keys(keys);
            }
        }
        let n = self.sets.first().map_or(0, Vec::len);
        let usable = self.count_in_worst_set(ReplicaState::is_usable);
        let Some(required) = self.request.quorum.count_awaited(n, usable) else {
            return self.fail_request(self.request.quorum.to_out_of_range_error(n), effects);
        };
        self.required = required;
        if !self.request_quorums(effects) {
            self.end_early(effects);
        }
    }

    fn look_up_replicas(&mut self, placement: &dyn ReplicaLookup) {
        self.replicas.clear();
        self.sets.clear();
        let splits = if seeded(Bug::ListIgnoresSplit) { 0 } else { placement.splits() };
        for subpartition in Subpartition::whole(self.partition()).split_to(splits) {
            let peers = placement.replicas(subpartition).replicas.into_iter();
            let set = peers.map(|peer| self.add_replica(peer, subpartition.leaves())).collect();
            if !self.sets.contains(&set) {
                self.sets.push(set);
            }
        }
    }

    /// Returns the position of the replica.
    fn add_replica(&mut self, peer: Peer, leaves: LeafSet) -> usize {
        let at = self.find_replica(peer.node).unwrap_or(self.replicas.len());
        match self.replicas.get_mut(at) {
            Some(known) => known.leaves = known.leaves | leaves,
            None => {
                self.replicas.push(ListedReplica { peer, leaves, state: ReplicaState::new(peer) })
            }
        }
        at
    }

    /// Requests the chunk until R replicas of each set have the request; false if one has too few.
    fn request_quorums(&mut self, effects: &mut Vec<Effect>) -> bool {
        for set in 0..self.sets.len() {
            while self.count_in_set(&self.sets[set], ReplicaState::is_requested) < self.required {
                let next = self.sets[set].iter().find(|at| self.replicas[**at].state.is_unsent());
                let Some(&at) = next else { return false };
                self.request_chunk(at, effects);
            }
        }
        true
    }

    fn request_chunk(&mut self, at: usize, effects: &mut Vec<Effect>) {
        let replica = &mut self.replicas[at];
        replica.state = ReplicaState::Pending;
        // Twice the replica's share of a page, because the chunk ends with the shortest response.
        let share =
            u64::from(self.request.limit) * u64::from(replica.leaves.len()) * 2 / LEAVES as u64;
        let keys = share.max(MIN_CHUNK_KEYS).min(self.request.limit.max(1).into());
        let to = replica.peer.node;
        let keys = u16::try_from(keys).unwrap_or(u16::MAX);
        let call = Call::List {
            prefix: self.request.prefix.clone(),
            after: self.position.after.clone(),
            limit: ChunkLimit { keys, lookahead: self.choose_lookahead(to) },
        };
        effects.push(Effect::Send { to, request: call });
    }

    /// The node's share of a page, so that all nodes together read about N pages ahead.
    fn choose_lookahead(&self, node: NodeId) -> u16 {
        let nodes = self.lookahead_nodes.filter(|_| !self.lookaheads.has_sections(node));
        let copies = self.request.limit as usize * self.sets.first().map_or(0, Vec::len);
        nodes.map_or(0, |nodes| u16::try_from(copies.div_ceil(nodes.max(1))).unwrap_or(u16::MAX))
    }

    /// Adds the live keys of a chunk, up to the last key that all R replicas have listed.
    fn merge_chunk(&mut self) {
        let mut copies = Vec::new();
        let mut bound: Option<Vec<u8>> = None;
        for ListedReplica { leaves, state, .. } in self.replicas.drain(..) {
            let ReplicaState::Keys(PartitionKeys { entries, is_complete }) = state else {
                continue;
            };
            if !is_complete
                && let Some(last) = entries.last()
                && bound.as_ref().is_none_or(|bound| *bound > last.key)
            {
                bound = Some(last.key.clone());
            }
            copies.extend(entries.into_iter().filter(|entry| leaves.contains_key(&entry.key)));
        }
        // Merges one sorted run per replica.
        copies.sort_by(|a, b| a.key.cmp(&b.key));
        self.sets.clear();
        let is_same_key = |a: &KeySummary, b: &KeySummary| a.key == b.key;
        if let Some(last) = self.find_size_bound(copies.chunk_by(is_same_key).map(|it| &it[0].key))
        {
            bound = Some(bound.map_or(last.clone(), |bound| bound.min(last.clone())));
        }
        for copies in copies.chunk_by_mut(is_same_key) {
            let (key, skips_last) = (std::mem::take(&mut copies[0].key), seeded(Bug::ListSkipsKey));
            if bound.as_ref().is_some_and(|bound| key > *bound || (skips_last && key == *bound)) {
                break;
            }
            self.keys.extend(self.to_live_key(key, copies));
        }
        self.position = match bound {
            Some(bound) => {
                mark(Mark::ListContinued);
                ListPosition { after: Some(bound), ..self.position }
            }
            None => ListPosition { partition: self.position.partition + 1, after: None },
        };
    }

    /// The last of `keys` that R replicas could have sent, if more follow: a split partition has
    /// more replicas.
    fn find_size_bound<'a>(&self, keys: impl Iterator<Item = &'a Vec<u8>>) -> Option<&'a Vec<u8>> {
        let max_keys = (self.request.limit.max(1) as usize).saturating_mul(self.required);
        let mut bytes = 0;
        let mut keys = keys.enumerate();
        let (_, last) = keys.find(|(at, key)| {
            bytes += key.len();
            at + 1 >= max_keys || bytes >= MAX_CHUNK_BYTES * self.required
        })?;
        keys.next().map(|_| last)
    }

    /// The key, if the merged object has a value. A key whose object is corrupt is listed without
    /// details: showing a dead key is better than hiding a live one.
    fn to_live_key(&self, key: Vec<u8>, copies: &[KeySummary]) -> Option<LiveKey> {
        let (first, merged) = (&copies.first()?.object, &mut None);
        let object = match copies.iter().all(|it| it.object == *first) {
            true => first,
            false => merged.insert(
                merge_all(copies.iter().map(|it| &it.object[..]))
                    .ok()
                    .flatten()
                    .unwrap_or_default(),
            ),
        };
        let mut live = LiveKey { key, siblings: 0, bytes: 0, hlc: Hlc::default() };
        let Ok(object) = ObjectRef::decode(object) else { return Some(live) };
        for sibling in select_visible(&object, self.request.conflicts, self.request.wall_millis) {
            live.siblings = live.siblings.saturating_add(1);
            live.bytes += read_summarized_len(&sibling);
            live.hlc = live.hlc.max(sibling.hlc);
        }
        (live.siblings > 0 || seeded(Bug::ListShowsDeleted)).then_some(live)
    }

    /// Too few replicas are left: returns the keys found so far, or an error if the page has not
    /// advanced.
    fn end_early(&mut self, effects: &mut Vec<Effect>) {
        if self.position > self.request.from {
            return self.reply_page(Some(self.position.clone()), effects);
        }
        if self.was_busy {
            return self.fail_request(CoordinationError::Refused(ReplicaError::Busy), effects);
        }
        let alive = saturate_to_u8(self.count_in_worst_set(ReplicaState::is_usable));
        let required = saturate_to_u8(self.required);
        self.fail_request(CoordinationError::Unavailable { alive, required }, effects);
    }

    fn count_in_set(&self, set: &[usize], is_counted: fn(&ReplicaState) -> bool) -> usize {
        set.iter().filter(|at| is_counted(&self.replicas[**at].state)).count()
    }

    fn count_in_worst_set(&self, is_counted: fn(&ReplicaState) -> bool) -> usize {
        self.sets.iter().map(|set| self.count_in_set(set, is_counted)).min().unwrap_or(0)
    }

    fn reply_page(&mut self, next: Option<ListPosition>, effects: &mut Vec<Effect>) {
        let keys = std::mem::take(&mut self.keys);
        self.send_reply(RequestOutcome::Page(Page { keys, next }), effects);
    }

    fn fail_request(&mut self, error: CoordinationError, effects: &mut Vec<Effect>) {
        self.send_reply(RequestOutcome::Failed(error), effects);
    }

    fn send_reply(&mut self, outcome: RequestOutcome, effects: &mut Vec<Effect>) {
        self.done = true;
        effects.push(Effect::Reply(outcome));
        effects.push(Effect::Done);
    }
}
