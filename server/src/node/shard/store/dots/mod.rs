//! Gives every write of this core its dot and its timestamp.
//!
//! [`Dots`] owns the `actors` and the hybrid `clock`. A [`KeyIssuer`] applies a write with them,
//! whether a client of this core or the coordinator of another node has sent it. The caller stores
//! the object.
//!
//! Invariant: a dot is never issued twice, even after this node has lost writes (`incarnation`).

mod actors;
mod clock;
mod incarnation;
mod issuer;
mod recent_writes;
mod wear;

pub(super) use actors::Actors;
pub(super) use clock::CONFIRMATION_TIMEOUT;
pub(in crate::node::shard) use issuer::{KeyIssuer, NotApplied, build_delta};
pub(in crate::node::shard) use wear::{WornKey, is_worn};

use std::cell::RefCell;
use std::rc::Rc;

use coronet_lsm::Engine;
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::apply::{Author, WriteClass};
use coronet_ring::causality::token_clock::TokenClock;
use coronet_ring::causality::update::{AppliedChange, Attempt, Change, ChangeError};
use coronet_ring::data_types::{self, AppliedGroup, Issuer, Surroundings};
use coronet_ring::{Dot, Hlc, KeyspaceId, ObjectRef, PartitionId};

use super::expiring::ExpiringKeyspaces;
use super::garbage::GarbageIndex;
use super::keyspaces::OpenKeyspace;
use crate::node::NodeEnv;
use crate::node::message::ClusterTime;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::{StoredEntry, to_partition};
use clock::ShardClock;
use recent_writes::RecentWrites;

pub(in crate::node::shard) struct Dots<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: Engine<E>,
    garbage: Rc<GarbageIndex<E>>,
    expiring: Rc<ExpiringKeyspaces>,
    actors: Actors<E>,
    clock: RefCell<ShardClock>,
    recent_writes: RecentWrites,
}

impl<E: NodeEnv> Dots<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        engine: &Engine<E>,
        garbage: &Rc<GarbageIndex<E>>,
        expiring: &Rc<ExpiringKeyspaces>,
        actors: Actors<E>,
    ) -> Self {
        let clock = ShardClock::new(engine.wall_micros(), context.env().now(), actors.first());
        Dots {
            context: Rc::clone(context),
            engine: engine.clone(),
            garbage: Rc::clone(garbage),
            expiring: Rc::clone(expiring),
            clock: RefCell::new(clock),
            actors,
            recent_writes: RecentWrites::default(),
        }
    }

    pub(super) fn actors(&self) -> &Actors<E> {
        &self.actors
    }

    /// Call once the object is stored. Only a node with peers gets failovers.
    #[inline(always)]
    pub(super) fn record_object(&self, key_hash: u64, object: &ObjectRef<'_>) {
        if self.context.has_peers() {
            self.recent_writes.record_object(key_hash, object);
        }
    }

    /// Issues all further dots under actors that no object has yet.
    pub fn retire_actors(&self) {
        self.actors.retire_all();
    }

    /// Advances the clock to the timestamp of another replica's write.
    #[inline]
    pub fn observe_timestamp(&self, stamp: Hlc) {
        self.clock.borrow_mut().observe(self.context.env(), stamp, || self.engine.wall_micros());
    }

    pub(super) fn adopt_time(&self, time: ClusterTime) {
        self.clock.borrow_mut().adopt_time(&self.engine, time, self.context.env().now());
    }

    pub fn read_token_clock(&self) -> TokenClock {
        self.clock.borrow_mut().read(self.engine.wall_micros(), self.context.env().now())
    }

    /// The actor of the partition and the engine's last sequence number, which is at least as high
    /// as the counter of any dot issued so far: each dot uses up a sequence number, and the engine
    /// never reuses one. So a new dot is new even if the object of an earlier one has expired.
    fn last_dot(&self, partition: PartitionId) -> Dot {
        let is_reissued = seeded(Bug::OldIncarnation) || seeded(Bug::DotsReissuedAfterExpiry);
        let counter = if is_reissued { 0 } else { self.engine.last_seq().0 };
        Dot { actor: self.actors.get(partition), counter }
    }

    /// The age of a write, if its client has sent the time of its first attempt.
    pub fn build_attempt(&self, first: Option<u64>) -> Option<Attempt> {
        let stable_point = self.garbage.stable_point().micros();
        first.map(|first| Attempt { first, now: self.engine.wall_micros(), stable_point })
    }

    #[inline]
    fn take_timestamp(&self, wall_micros: u64) -> Hlc {
        let now = self.clock.borrow_mut().tick(wall_micros);
        // Under a slow clock, a rebuild would otherwise mistake the write for a ghost.
        now.max(Hlc(self.garbage.stable_point().0.saturating_add(1)))
    }

    /// See [`data_types::apply_together`]. The caller [reserves](super::Store::reserve_dots) the
    /// dots, and stores the object.
    pub fn apply_together(
        &self,
        keyspace: &OpenKeyspace<E>,
        entry: StoredEntry<'_>,
        changes: &[Change<'_>],
        into: &mut Vec<u8>,
    ) -> Option<AppliedGroup> {
        let StoredEntry { key, stored } = entry;
        let worn_key = WornKey { dots: self, keyspace: keyspace.id, key };
        let needs_own_step = |change: &Change<'_>| {
            change.context.is_some_and(|seen| {
                self.detect_lost_writes(keyspace, entry, seen, None);
                worn_key.trim_context(stored, seen).is_some()
            })
        };
        let changes = changes.split(needs_own_step).next()?;
        let issuer = self.describe_issuer(keyspace.id, self.take_author(key));
        let mut group = data_types::apply_together(stored?, changes, issuer, into)?;
        if is_worn(into) {
            worn_key.trim_write(into, &mut group.last).ok()?;
        }
        Some(group)
    }

    /// Applies a client write to this node's copy, which gives it its dot. Appends the new object
    /// to `into`; the caller stores it.
    fn apply_change(
        &self,
        keyspace: &OpenKeyspace<E>,
        entry: StoredEntry<'_>,
        change: &Change<'_>,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let StoredEntry { key, stored } = entry;
        if let Some(context) = change.context {
            self.detect_lost_writes(keyspace, entry, context, None);
        }
        let worn_key = || WornKey { dots: self, keyspace: keyspace.id, key };
        let class = WriteClass::of(stored, change);
        let (trimmed, adapted);
        let change = match class {
            WriteClass::Plain | WriteClass::Restore => change,
            // A single copy needs no reservation.
            WriteClass::Touch => {
                adapted =
                    change.with_if_unchanged(change.rules.if_unchanged && self.context.has_peers());
                &adapted
            }
            WriteClass::Typed => {
                trimmed = change.context.and_then(|seen| worn_key().trim_context(stored, seen));
                adapted = Change { context: trimmed.as_ref().or(change.context), ..*change };
                &adapted
            }
        };
        let author = self.take_author(key);
        let describe = || self.describe_issuer(keyspace.id, author);
        let mut applied = class.apply((stored, change), author, describe, into)?;
        if class == WriteClass::Restore {
            worn_key().trim_object(into)?;
            return Ok(applied);
        }
        if is_worn(into) {
            worn_key().trim_write(into, &mut applied)?;
        }
        applied.check_size(change, into.len(), self.context.limits().max_value_bytes)?;
        self.context.counters().count_applied_write(applied.is_retry, applied.siblings > 1);
        Ok(applied)
    }

    #[inline]
    fn take_author(&self, engine_key: &[u8]) -> Author {
        let wall_micros = self.engine.wall_micros();
        let now = self.take_timestamp(wall_micros);
        Author { last_dot: self.last_dot(to_partition(engine_key)), now, wall_micros }
    }

    fn describe_issuer(&self, keyspace: KeyspaceId, author: Author) -> (Issuer, Surroundings) {
        let issuer = Issuer {
            last_dot: author.last_dot,
            now: author.now,
            max_value_bytes: self.context.limits().max_value_bytes,
            can_have_imports: self.context.can_have_imports(),
        };
        (issuer, self.describe_surroundings(keyspace, author.wall_micros))
    }
}
