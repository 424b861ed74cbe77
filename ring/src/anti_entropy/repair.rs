//! Finds the keys of some leaves in which two replicas differ, by rewind or listing, and repairs them.
//!
//! A pull that may have to copy everything tells its source which keys it has. The source sends the
//! other objects with its pages, which saves two reads per key, and the replica ingests them
//! (`docs/internals/REPAIR.md`).

mod key;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::alignment::{Alignment, Evidence};
use super::forgotten::ForgottenListing;
use super::ghosts::GhostFilter;
use super::listing::Listing;
use super::rewind::Rewind;
use super::session::{SessionEffect, SessionReport, SessionResponse, SessionScope, SourceTrust};
use super::throttle::Throttle;
use super::witnesses::Witnesses;
use crate::Hlc;
use crate::consensus::Handover;
use crate::leaves::LeafSet;
use crate::rpc::listing::{KeyObject, KnownKeys, LeafKeysPage};
use crate::rpc::{Call, Durability, Reply};
use crate::{Cycle, Micros, NodeId};

/// Most bytes charged for one page or key, so that a wrong size from the peer cannot close the
/// throttle forever. Objects are smaller, and a page ends once it exceeds 1 MiB.
const MAX_COUNTED_BYTES: u64 = 64 << 20;
/// With 32 keys in repair, a session requests no further copy or page of objects.
const MAX_KEYS_IN_REPAIR: usize = 32;
/// A page with more objects ends the session. The 64 KiB of keys in a page allow for 1,600.
const MAX_PAGE_OBJECTS: usize = 2048;
const READ: Call = Call::Read { max_inline_bytes: u32::MAX };

/// A key whose copies differ. The local copy comes first.
#[derive(Default)]
struct KeyRepair {
    /// `None` until the replica has responded.
    copies: [Option<Option<Vec<u8>>>; 2],
    /// The replica has refused to read the key, so its copy may lack values or have ghosts.
    is_lost: [bool; 2],
    asked_witnesses: usize,
    pending_merges: u8,
    /// No listing has told the size of the copies.
    is_uncharged: bool,
}

/// Why a session repairs only the local replica. The other one may have a full disk, or have
/// dropped old keys on purpose (the size limit of FIFO).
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
        /// The last one that this node has reached.
        stable_point: Hlc,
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

/// The parts of a repair that make calls about the partition. They run one after the other.
#[derive(Clone, Copy)]
enum Caller {
    Handover,
    Filter,
    Forgotten,
    Rewind,
    Listing,
    Alignment,
}

pub(super) struct Repair {
    /// The latest call about the partition. Only the two listings are pending together.
    asked: Option<Caller>,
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
    /// Precedes the listings, and limits them to the leaves that it does not explain.
    pub(super) rewind: Option<Rewind>,
    /// These leaves are not listed even then.
    pub(super) unlisted: LeafSet,
    pub(super) alignment: Alignment,
    pub(super) report: SessionReport,
}

fn build_merge(object: Vec<u8>) -> Call {
    Call::Merge { object, durability: Durability::Durable, hint_for: None }
}

impl Repair {
    pub(super) fn new(scope: SessionScope) -> Self {
        let SessionScope { me, peer, leaves } = scope;
        let report = SessionReport { leaves: leaves.len(), ..SessionReport::default() };
        let listings = [me, peer].map(Listing::new);
        Repair {
            asked: None,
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
            rewind: None,
            unlisted: LeafSet::default(),
            alignment: Alignment::default(),
            report,
        }
    }

    /// The requests for the local and the remote copy of a key. A replica refuses the read of a
    /// key that it may have lost; a rebuild or return then fetches the copy.
    fn build_copy_requests(&self) -> [Call; 2] {
        match self.pull {
            // Without a complete source, it matters which keys each replica has lost.
            Some(Pull::Rebuild | Pull::TakeOver) if self.trust == SourceTrust::Full => [READ, READ],
            Some(_) => [Call::Fetch, READ],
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
            let call = handover.next_call();
            effects.extend(call.map(|(to, call)| self.ask(Caller::Handover, to, call)));
            return false;
        }
        if !self.filter.is_ready() {
            let call = self.filter.request_bound();
            effects.extend(call.map(|(to, call)| self.ask(Caller::Filter, to, call)));
            return false;
        }
        if self.is_fetching_forgotten() {
            if let Some(call) = self.forgotten.request_page() {
                effects.push(self.ask(Caller::Forgotten, self.listings[1].node, call));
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
            let is_uncharged = self.rewind.is_some();
            self.keys.insert(key, KeyRepair { is_uncharged, ..KeyRepair::default() });
        }
        if let Some(rewind) = self.rewind.take_if(|it| it.is_done()) {
            self.finish_rewind(&rewind);
        }
        if let Some(rewind) = &mut self.rewind {
            if let Some((at, request)) =
                throttle.is_open(now).then(|| rewind.next_request()).flatten()
            {
                effects.push(self.ask(Caller::Rewind, self.listings[at].node, Call::Sums(request)));
            }
            return false;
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
            && self.align_sums(effects)
    }

    fn ask(&mut self, caller: Caller, to: NodeId, call: Call) -> SessionEffect {
        self.asked = Some(caller);
        SessionEffect::Send { to, key: Vec::new(), request: call }
    }

    fn finish_rewind(&mut self, rewind: &Rewind) {
        self.leaves = rewind.unexplained().without(self.unlisted);
        self.report.leaves = self.leaves.len();
        self.report.is_undecided = self.leaves != rewind.unexplained();
        self.listings.iter_mut().for_each(|listing| listing.is_complete = self.leaves.is_empty());
        self.alignment.push(Evidence::Listing(self.leaves));
        // After a pull the source may still lack writes.
        if self.pull.is_none() {
            self.alignment.push(Evidence::EqualKeys(rewind.explained_differences()));
        }
    }

    /// Returns whether that is done. In a round the peer follows, which has the higher node id, so
    /// all replicas end with the same residue.
    fn align_sums(&mut self, effects: &mut Vec<SessionEffect>) -> bool {
        if self.report.keys_failed > 0 {
            self.alignment.distrust_keys();
        }
        if let Some((at, request)) = self.alignment.next_request(self.pull.is_none().into()) {
            effects.push(self.ask(Caller::Alignment, self.listings[at].node, Call::Sums(request)));
        }
        self.alignment.is_done()
    }

    /// Bytes that are read and then sent count once, so that data arrives at the throttle's rate.
    fn count_bytes(&self, key: &[u8], reply: &Reply) -> u64 {
        let is_uncharged = || self.keys.get(key).is_some_and(|it| it.is_uncharged);
        match reply {
            Reply::Page(page) if !self.is_fetching_forgotten() => {
                page.read_bytes.min(MAX_COUNTED_BYTES).max(page.bytes() as u64)
            }
            Reply::LogPage(page) => page.read_bytes.min(MAX_COUNTED_BYTES),
            Reply::Copy(Some(copy)) if is_uncharged() => copy.len() as u64,
            _ => 0,
        }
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
        let call = match self.pull {
            Some(Pull::Garbage(cycle)) => Call::ListGarbage { cycle, after },
            pull => {
                Call::ListLeaves { leaves: self.leaves, after, is_transfer: pull.is_some(), known }
            }
        };
        self.ask(Caller::Listing, self.listings[at].node, call)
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
        if let Some(rewind) = &mut self.rewind {
            return rewind.pop_key().map(|key| (key, 0));
        }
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
        let SessionResponse { from, key, body: reply } = response;
        let asked = self.asked.filter(|_| key.is_empty());
        let bytes = self.count_bytes(key, &reply);
        throttle.spend(bytes, now);
        self.report.bytes += bytes;
        match (asked, reply) {
            (None, reply) => return self.on_key_reply(from, key, reply, effects),
            (Some(Caller::Handover), reply) => {
                return self.handover.as_mut().is_some_and(|handover| handover.on_reply(reply));
            }
            (Some(Caller::Filter), reply) => return self.filter.on_reply(reply),
            (Some(Caller::Forgotten), Reply::Page(page)) => self.forgotten.on_page(page),
            (Some(Caller::Rewind), reply) => {
                if let Some(rewind) = &mut self.rewind {
                    rewind.on_reply(reply);
                }
            }
            (Some(Caller::Listing), Reply::Page(page)) if self.can_ingest(from, &page.objects) => {
                self.on_page(from, page, effects);
            }
            (Some(Caller::Alignment), reply) => self.alignment.on_reply(reply),
            // Without its listings, the remaining keys cannot be compared.
            (Some(Caller::Forgotten | Caller::Listing), _) => return false,
        }
        true
    }

    fn on_page(&mut self, from: NodeId, page: LeafKeysPage, effects: &mut Vec<SessionEffect>) {
        if self.is_fallback && self.listings[1].node == self.me() && !page.entries.is_empty() {
            self.report.is_undecided = true;
            self.listings[0].is_complete = true;
            return;
        }
        let is_source = from != self.me();
        let is_last = page.next.is_none();
        let listing = &mut self.listings[usize::from(is_source)];
        listing.is_pending = false;
        listing.is_complete = is_last;
        listing.position = page.next;
        // A listing of garbage covers the whole partition.
        let entries = page.entries.into_iter();
        listing.entries.extend(entries.filter(|entry| self.leaves.contains_key(&entry.key)));
        if is_source {
            self.ingest_objects(page.objects, is_last, effects);
        }
    }
}
