//! Lists the keys of some leaves on two replicas and repairs those that differ.
//!
//! A pull that may have to copy everything tells its source which keys it has. The source sends the
//! other objects with its pages, which saves two reads per key, and the replica ingests them
//! (`docs/internals/REPAIR.md`).

use std::cmp::Ordering;
use std::collections::BTreeMap;

use coronet_probe::{Bug, Mark, mark, seeded};

use super::forgotten::ForgottenListing;
use super::ghosts::GhostFilter;
use super::leaves::LeafSet;
use super::listing::Listing;
use super::session::{SessionEffect, SessionReport, SessionResponse, SessionScope, SourceTrust};
use super::throttle::Throttle;
use super::witnesses::Witnesses;
use crate::causality::merge::merge_all;
use crate::consensus::Handover;
use crate::coordinate::Micros;
use crate::coordinate::message::{
    Durability, KeyObject, KnownKeys, ReplicaError, ReplicaRequest, ReplicaResponse,
};
use crate::{Cycle, NodeId};

/// Most bytes charged for one page or key, so that a wrong size from the peer cannot close the
/// throttle forever. Objects are smaller, and a page ends once it exceeds 1 MiB.
const MAX_COUNTED_BYTES: u64 = 64 << 20;
/// With 32 keys in repair, a session requests no further copy or page of objects.
const MAX_KEYS_IN_REPAIR: usize = 32;
/// A page with more objects ends the session. The 64 KiB of keys in a page allow for 1,600.
const MAX_PAGE_OBJECTS: usize = 2048;
const READ: ReplicaRequest = ReplicaRequest::Read { max_inline_bytes: u32::MAX };

/// A key whose copies differ. The local copy comes first.
#[derive(Default)]
struct KeyRepair {
    /// `None` until the replica has responded.
    copies: [Option<Option<Vec<u8>>>; 2],
    /// The replica has refused to read the key, so its copy may lack values or have ghosts.
    is_lost: [bool; 2],
    asked_witnesses: usize,
    pending_merges: u8,
}

/// Why a session repairs only the local replica. The other one may have a full disk, or have
/// dropped old keys on purpose (FIFO compaction).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pull {
    /// This node gains the partition.
    Transfer,
    /// This replica is incomplete, and the other one may be as well.
    Rebuild,
    /// A rebuild that also drops ghosts, of the keys that the other replica has not lost.
    TakeOver,
    /// Fetches only the garbage of a cycle.
    Garbage(Cycle),
    /// This node is stale: it drops its ghosts and fetches what it has missed.
    Return {
        /// The cycle of the other replica.
        cycle: Cycle,
        /// If false, only the keys of this node's fallback copies are compared.
        is_replica: bool,
    },
}

impl Pull {
    /// Whether the replica may lack all keys, so that the source sends objects with its pages.
    pub fn is_bulk(self) -> bool {
        matches!(self, Pull::Transfer | Pull::Rebuild | Pull::TakeOver)
    }
}

pub(super) struct Repair {
    leaves: LeafSet,
    /// The local listing comes first.
    listings: [Listing; 2],
    keys: BTreeMap<Vec<u8>, KeyRepair>,
    /// Number of objects in the page that the local replica is ingesting.
    ingesting: Option<usize>,
    /// The local replica has been sent pages, but not the last one.
    has_open_ingestion: bool,
    /// `None` repairs both replicas.
    pub(super) pull: Option<Pull>,
    pub(super) trust: SourceTrust,
    pub(super) witnesses: Witnesses,
    pub(super) filter: GhostFilter,
    pub(super) handover: Option<Handover>,
    /// This node is no replica, so only the keys of its fallback copies are compared.
    pub(super) is_fallback: bool,
    /// Used only by [`Pull::Return`].
    forgotten: ForgottenListing,
    pub(super) report: SessionReport,
}

fn build_merge(object: Vec<u8>) -> ReplicaRequest {
    ReplicaRequest::Merge { object, durability: Durability::Durable, hint_for: None }
}

impl Repair {
    pub(super) fn new(scope: SessionScope) -> Self {
        let SessionScope { me, peer, leaves } = scope;
        let report = SessionReport { leaves: leaves.len(), ..SessionReport::default() };
        let listings = [me, peer].map(Listing::new);
        Repair {
            leaves,
            listings,
            keys: BTreeMap::new(),
            ingesting: None,
            has_open_ingestion: false,
            pull: None,
            trust: SourceTrust::Full,
            witnesses: Witnesses::default(),
            filter: GhostFilter::by_timestamps(),
            handover: None,
            is_fallback: false,
            forgotten: ForgottenListing::new(),
            report,
        }
    }

    /// The requests for the local and the remote copy of a key. A replica refuses the read of a
    /// key that it may have lost; a rebuild or return then fetches the copy.
    fn build_copy_requests(&self) -> [ReplicaRequest; 2] {
        match self.pull {
            // Without a complete source, it matters which keys each replica has lost.
            Some(Pull::Rebuild | Pull::TakeOver) if self.trust == SourceTrust::Full => [READ, READ],
            Some(_) => [ReplicaRequest::Fetch, READ],
            None => [READ, READ],
        }
    }

    /// Reads these few keys singly, instead of listing the source.
    pub(super) fn limit_to_fallback_copies(&mut self) {
        self.is_fallback = true;
        self.listings[1].is_complete = true;
    }

    fn me(&self) -> NodeId {
        self.listings[0].node
    }

    fn is_return(&self) -> bool {
        matches!(self.pull, Some(Pull::Return { .. }))
    }

    fn is_fetching_forgotten(&self) -> bool {
        self.is_return() && !self.forgotten.is_complete()
    }

    fn has_compared_fallback_copies(&self) -> bool {
        self.is_fallback && self.listings[0].is_exhausted()
    }

    /// Starts what the throttle allows. Returns whether everything is done.
    pub(super) fn advance_repair(
        &mut self,
        now: Micros,
        throttle: &mut Throttle,
        effects: &mut Vec<SessionEffect>,
    ) -> bool {
        if let Some(handover) = self.handover.as_mut().filter(|it| !it.is_done()) {
            let to_effect = |(to, request)| SessionEffect::Send { to, key: Vec::new(), request };
            effects.extend(handover.next_request().map(to_effect));
            return false;
        }
        if !self.filter.is_ready() {
            effects.extend(self.filter.request_bound());
            return false;
        }
        if self.is_fetching_forgotten() {
            if let Some(request) = self.forgotten.request_page() {
                let to = self.listings[1].node;
                effects.push(SessionEffect::Send { to, key: Vec::new(), request });
            }
            return false;
        }
        while self.keys.len() < MAX_KEYS_IN_REPAIR && throttle.is_open(now) {
            let Some((key, bytes)) = self.pop_difference() else { break };
            throttle.spend(bytes, now);
            self.report.bytes += bytes;
            for (listing, request) in self.listings.iter().zip(self.build_copy_requests()) {
                effects.push(SessionEffect::Send { to: listing.node, key: key.clone(), request });
            }
            self.keys.insert(key, KeyRepair::default());
        }
        if self.has_compared_fallback_copies() {
            return self.keys.is_empty();
        }
        if throttle.is_open(now) {
            self.request_pages(effects);
        }
        self.keys.is_empty()
            && self.ingesting.is_none()
            && self.listings.iter().all(Listing::is_exhausted)
    }

    fn request_pages(&mut self, effects: &mut Vec<SessionEffect>) {
        let [ours, theirs] = &self.listings;
        let is_bulk = self.pull.is_some_and(Pull::is_bulk);
        let is_source_due = theirs.needs_page()
            && match is_bulk {
                true => {
                    ours.is_ahead_of(theirs)
                        && self.ingesting.is_none()
                        && self.keys.len() < MAX_KEYS_IN_REPAIR
                }
                false => !self.is_fallback || !ours.entries.is_empty(),
            };
        let known = (is_source_due && is_bulk).then(|| Box::new(ours.to_known_keys()));
        if ours.needs_page() {
            effects.push(self.request_page(0, None));
        }
        if is_source_due {
            effects.push(self.request_page(1, known));
        }
    }

    fn request_page(&mut self, at: usize, known: Option<Box<KnownKeys>>) -> SessionEffect {
        let listing = &mut self.listings[at];
        listing.is_pending = true;
        let after = listing.position.clone();
        let request = match self.pull {
            Some(Pull::Garbage(cycle)) => ReplicaRequest::ListGarbage { cycle, after },
            pull => ReplicaRequest::ListLeaves {
                leaves: self.leaves,
                after,
                is_transfer: pull.is_some(),
                known,
            },
        };
        SessionEffect::Send { to: listing.node, key: Vec::new(), request }
    }

    fn can_ingest(&self, from: NodeId, objects: &[KeyObject]) -> bool {
        let is_expected = from != self.me() && self.pull.is_some_and(Pull::is_bulk);
        let max = if is_expected { MAX_PAGE_OBJECTS } else { 0 };
        let is_valid =
            |sent: &KeyObject| !sent.key.is_empty() && self.leaves.contains_key(&sent.key);
        objects.len() <= max && objects.iter().all(is_valid)
    }

    /// Does not wait for the throttle: objects are as old as their session's latest response.
    pub(super) fn ingest_objects(
        &mut self,
        objects: Vec<KeyObject>,
        is_last: bool,
        effects: &mut Vec<SessionEffect>,
    ) {
        if !objects.is_empty() || (is_last && self.has_open_ingestion) {
            self.ingesting = Some(objects.len());
            self.has_open_ingestion = !is_last;
            effects.push(SessionEffect::Ingest { objects, is_last });
        }
    }

    /// Merges the objects that the replica has not taken, one by one.
    pub(super) fn on_ingested(&mut self, rest: Vec<KeyObject>, effects: &mut Vec<SessionEffect>) {
        let sent = self.ingesting.take().unwrap_or_default();
        self.report.keys_repaired += sent.saturating_sub(rest.len()) as u64;
        for KeyObject { key, object } in rest {
            self.keys.insert(key.clone(), KeyRepair { pending_merges: 1, ..KeyRepair::default() });
            effects.push(SessionEffect::Send { to: self.me(), key, request: build_merge(object) });
        }
    }

    /// The next key whose digests differ, and the size of its copies. `None` until further pages
    /// arrive.
    fn pop_difference(&mut self) -> Option<(Vec<u8>, u64)> {
        // Equal copies may be the same ghost.
        let checks_equal_keys = self.pull == Some(Pull::TakeOver) && !self.witnesses.is_empty();
        let [ours, theirs] = &mut self.listings;
        loop {
            let order = match (ours.entries.front(), theirs.entries.front()) {
                (Some(our), Some(their)) => our.key.cmp(&their.key),
                (Some(our), None) if theirs.has_covered(&our.key) => Ordering::Less,
                (None, Some(their)) if ours.has_covered(&their.key) => Ordering::Greater,
                _ => return None,
            };
            let our = if order.is_le() { ours.entries.pop_front() } else { None };
            let their = if order.is_ge() { theirs.entries.pop_front() } else { None };
            let is_equal = matches!((&our, &their), (Some(a), Some(b)) if a.digest == b.digest);
            let is_relevant = match self.pull {
                _ if self.is_fallback => our.is_some(),
                None | Some(Pull::TakeOver | Pull::Return { .. }) => true,
                Some(Pull::Transfer | Pull::Rebuild | Pull::Garbage(_)) => their.is_some(),
            };
            if is_relevant && (!is_equal || checks_equal_keys) {
                let bytes: u64 = our.iter().chain(&their).map(|entry| u64::from(entry.bytes)).sum();
                return our.or(their).map(|entry| (entry.key, bytes.min(MAX_COUNTED_BYTES)));
            }
        }
    }

    /// Returns whether the session can continue.
    pub(super) fn on_response(
        &mut self,
        response: SessionResponse<'_>,
        now: Micros,
        throttle: &mut Throttle,
        effects: &mut Vec<SessionEffect>,
    ) -> bool {
        let SessionResponse { from, key, body } = response;
        if let Some(handover) = self.handover.as_mut().filter(|it| !it.is_done()) {
            return handover.on_response(&body).is_some();
        }
        let at = usize::from(from != self.me());
        match body {
            body if !self.filter.is_ready() => return self.filter.on_response(&body),
            body if self.witnesses.contains(from) => self.on_witness_response(key, body, effects),
            ReplicaResponse::Refused(ReplicaError::Incomplete)
                if self.trust == SourceTrust::None =>
            {
                return false;
            }
            ReplicaResponse::LeafKeys(page) if self.is_fetching_forgotten() => {
                self.forgotten.on_page(page);
            }
            ReplicaResponse::LeafKeys(page) if !self.can_ingest(from, &page.objects) => {
                return false;
            }
            ReplicaResponse::LeafKeys(page)
                if self.is_fallback
                    && self.listings[1].node == self.me()
                    && !page.entries.is_empty() =>
            {
                self.report.is_undecided = true;
                self.listings[0].is_complete = true;
            }
            ReplicaResponse::LeafKeys(page) => {
                let bytes = page.read_bytes.min(MAX_COUNTED_BYTES) + page.bytes() as u64;
                throttle.spend(bytes, now);
                self.report.bytes += bytes;
                let listing = &mut self.listings[at];
                listing.is_pending = false;
                listing.is_complete = page.next.is_none();
                listing.position = page.next;
                // A listing of garbage covers the whole partition.
                let entries = page.entries.into_iter();
                listing
                    .entries
                    .extend(entries.filter(|entry| self.leaves.contains_key(&entry.key)));
                if from != self.me() {
                    self.ingest_objects(page.objects, self.listings[at].is_complete, effects);
                }
            }
            ReplicaResponse::Copy(copy) => self.on_copy(at, key, copy, effects),
            ReplicaResponse::Stored => self.on_merged(key),
            ReplicaResponse::Refused(ReplicaError::Incomplete)
                if matches!(self.pull, Some(Pull::TakeOver | Pull::Rebuild)) =>
            {
                self.fetch_lost_key(at, key, effects);
            }
            // The rebuild of the other replica waits for this node and will trust its copies.
            ReplicaResponse::Refused(ReplicaError::Incomplete)
                if self.is_return() && !key.is_empty() =>
            {
                self.forgotten.on_incomplete_source();
                self.fetch_lost_key(at, key, effects);
            }
            // A listing request failed, so the remaining keys cannot be compared.
            _ if key.is_empty() => return false,
            // Another rebuild follows when the quarantine of this fallback copy is lifted.
            ReplicaResponse::Refused(ReplicaError::Corrupt)
                if self.is_fallback && at == 0 && !self.is_return() =>
            {
                self.keys.remove(key);
            }
            _ => self.fail_key(key),
        }
        true
    }

    fn fetch_lost_key(&mut self, at: usize, key: &[u8], effects: &mut Vec<SessionEffect>) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        repair.is_lost[at] = true;
        let to = self.listings[at].node;
        effects.push(SessionEffect::Send { to, key: key.to_vec(), request: ReplicaRequest::Fetch });
    }

    fn on_copy(
        &mut self,
        at: usize,
        key: &[u8],
        copy: Option<Vec<u8>>,
        effects: &mut Vec<SessionEffect>,
    ) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        repair.copies[at] = Some(copy);
        self.repair_key(key, effects);
    }

    fn on_witness_response(
        &mut self,
        key: &[u8],
        body: ReplicaResponse,
        effects: &mut Vec<SessionEffect>,
    ) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        match (body, &mut repair.copies[1]) {
            (ReplicaResponse::Copy(copy), Some(theirs)) => {
                let Ok(merged) =
                    self.witnesses.merge_copies(&self.filter, copy.as_deref(), theirs.as_deref())
                else {
                    return self.fail_key(key);
                };
                *theirs = merged;
                repair.is_lost[1] = false;
            }
            (ReplicaResponse::Refused(ReplicaError::Incomplete), _) => {}
            _ => return self.fail_key(key),
        }
        self.repair_key(key, effects);
    }

    /// Does nothing until both copies have arrived.
    fn repair_key(&mut self, key: &[u8], effects: &mut Vec<SessionEffect>) {
        let is_return = self.is_return();
        let me = self.me();
        let Some(repair) = self.keys.get_mut(key) else { return };
        let [Some(ours), Some(theirs)] = &repair.copies else { return };
        let [is_ours_lost, is_theirs_lost] = repair.is_lost;
        if is_ours_lost
            && is_theirs_lost
            && let Some(to) = self.witnesses.list_nodes(key).nth(repair.asked_witnesses)
        {
            repair.asked_witnesses += 1;
            return effects.push(SessionEffect::Send { to, key: key.to_vec(), request: READ });
        }
        // This replica has all that it has acknowledged of the key, and could gain only ghosts.
        if !is_return && self.trust == SourceTrust::Full && is_theirs_lost && !is_ours_lost {
            self.keys.remove(key);
            return;
        }
        if self.pull == Some(Pull::TakeOver) && !is_theirs_lost && ours != theirs {
            repair.pending_merges = 1;
            let request = ReplicaRequest::TakeOver { copy: theirs.clone() };
            return effects.push(SessionEffect::Send { to: me, key: key.to_vec(), request });
        }
        let trusted = match self.trust {
            SourceTrust::After(stable_point) if is_theirs_lost => {
                self.filter.omit_possible_ghosts(theirs.as_deref(), ours.as_deref(), stable_point)
            }
            _ => None,
        };
        let trusted = trusted.as_ref().unwrap_or(theirs);
        let Ok(merged) = merge_all([ours, trusted].into_iter().flatten().map(Vec::as_slice)) else {
            return self.fail_key(key);
        };
        if is_return
            && let dots = self.forgotten.find_ghosts(key, ours.as_deref(), theirs.as_deref())
            && !dots.is_empty()
        {
            repair.pending_merges += 1;
            let request = ReplicaRequest::DropGhosts { dots };
            effects.push(SessionEffect::Send { to: me, key: key.to_vec(), request });
        }
        for (listing, copy) in self.listings.iter().zip([ours, theirs]) {
            let is_own = listing.node == me;
            let is_skipped = if is_own { seeded(Bug::RepairOneWay) } else { self.pull.is_some() };
            // The local copy of a pull may hold a ghost that a rebuild drops meanwhile.
            let sent = if self.pull.is_some() { trusted } else { &merged };
            if let Some(object) = sent.as_ref().filter(|_| *copy != merged && !is_skipped) {
                repair.pending_merges += 1;
                let request = build_merge(object.clone());
                let key = key.to_vec();
                effects.push(SessionEffect::Send { to: listing.node, key, request });
            }
        }
        if repair.pending_merges == 0 {
            // A write was in flight when the keys were listed.
            self.keys.remove(key);
        }
    }

    fn on_merged(&mut self, key: &[u8]) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        repair.pending_merges = repair.pending_merges.saturating_sub(1);
        if repair.pending_merges == 0 {
            mark(Mark::AntiEntropyRepair);
            self.keys.remove(key);
            self.report.keys_repaired += 1;
        }
    }

    /// A replica has refused the request for a key, or will not respond.
    pub(super) fn fail_key(&mut self, key: &[u8]) {
        self.report.keys_failed += u64::from(self.keys.remove(key).is_some());
    }
}
