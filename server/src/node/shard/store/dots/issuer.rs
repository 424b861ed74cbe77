//! Applies a write that a coordinator has sent: with the copies of other replicas, as a repetition,
//! or as the second step of a blind write.

use coronet_probe::{Bug, seeded};
use coronet_ring::causality::merge::merge_all;
use coronet_ring::causality::repetition::{
    Repetition, can_spare_twin, find_other_form, guard_refusal,
};
use coronet_ring::causality::replacement::Replacement;
use coronet_ring::causality::second_step::{FirstStep, SecondStep};
use coronet_ring::causality::token_clock::TokenClock;
use coronet_ring::causality::touch;
use coronet_ring::causality::update::{AppliedChange, Change, ChangeError, WriteKind};
use coronet_ring::data_types::{MutationError, can_lack_read_increments};
use coronet_ring::rpc::{
    AppliedWrite, ClientWrite, Note, OwnedNote, Preface, ReplicaError, Reply, WriteResult,
};
use coronet_ring::{CausalContext, ObjectRef, key_hash};

use super::Dots;
use super::wear::{WornKey, is_worn};
use crate::node::NodeEnv;
use crate::node::differences::encode_delta;
use crate::node::shard::engine_key::{StoredEntry, to_partition, to_user_key};
use crate::node::shard::store::key_locks::is_slow_to_update;
use crate::node::shard::store::keyspaces::OpenKeyspace;

/// Why a replica does not apply a client's write.
pub(in crate::node::shard) enum NotApplied {
    NeedsCopies,
    Refused(ReplicaError),
}

impl From<ReplicaError> for NotApplied {
    fn from(error: ReplicaError) -> Self {
        NotApplied::Refused(error)
    }
}

impl From<NotApplied> for Reply {
    fn from(reason: NotApplied) -> Self {
        match reason {
            NotApplied::NeedsCopies => Reply::NeedsCopies,
            NotApplied::Refused(error) => Reply::Refused(error),
        }
    }
}

/// This core as the issuing replica of one key.
pub(in crate::node::shard) struct KeyIssuer<'a, E: NodeEnv> {
    pub dots: &'a Dots<E>,
    pub keyspace: &'a OpenKeyspace<E>,
    pub entry: StoredEntry<'a>,
}

impl<E: NodeEnv> KeyIssuer<'_, E> {
    /// Puts the new object into the empty buffer `object`; the caller stores it.
    pub fn apply_request(
        &self,
        write: &ClientWrite,
        preface: &Preface,
        object: &mut Vec<u8>,
    ) -> Result<AppliedWrite, NotApplied> {
        let secret = self.dots.context.config().context_secret;
        let context = self.decode_context(&write.context)?;
        let merged = self.merge_copies(&preface.copies)?;
        let stored = merged.as_deref().or(self.entry.stored);
        let informed = KeyIssuer { entry: StoredEntry { stored, ..self.entry }, ..*self };
        let (applied, note) = if let Some(first) =
            preface.note.as_deref().map(OwnedNote::first_step)
        {
            let applied =
                informed.take_second_step(first, preface, object).map_err(ReplicaError::from)?;
            (applied, Some(Note::after_second_step(first)))
        } else {
            let change = self.to_change(write, context.as_ref());
            if !preface.is_informed && self.needs_lookup(&change) {
                return Err(NotApplied::NeedsCopies);
            }
            let applied = match informed.apply(&change, preface.repetition, object) {
                // Another replica may have the value.
                Err(ChangeError::Changed) if touch::is_touch(&change) && !write.is_last_resort => {
                    return Err(ReplicaError::Incomplete.into());
                }
                Err(error) if !preface.is_informed && self.dots.can_be_stale(&error) => {
                    return Err(NotApplied::NeedsCopies);
                }
                applied => applied.map_err(ReplicaError::from)?,
            };
            let note = FirstStep::describe(&change, &applied).map(Note::after_first_step);
            (applied, note)
        };
        let result = WriteResult::new(&applied, self.hash_key(), secret);
        Ok(AppliedWrite {
            object: object.clone(),
            delta: build_delta(write.kind, self.entry.stored, object),
            note: note.map(OwnedNote::from),
            result: result.map_err(|_| ReplicaError::TooManySiblings)?,
            hlc: applied.hlc,
            siblings: u16::try_from(applied.siblings).unwrap_or(u16::MAX),
        })
    }

    /// What [`Self::apply_request`] will supersede; the entry may lack its object.
    pub fn describe_replacement(
        &self,
        write: &ClientWrite,
        preface: &Preface,
    ) -> Option<Replacement> {
        if !preface.copies.is_empty() || preface.note.is_some() || preface.repetition.is_some() {
            return None;
        }
        let context = self.decode_context(&write.context).ok()?;
        Replacement::of_change(&self.to_change(write, context.as_ref()))
    }

    fn hash_key(&self) -> u64 {
        self.keyspace.id.bind_hash(key_hash(to_user_key(self.entry.key)))
    }

    fn decode_context(&self, bytes: &[u8]) -> Result<Option<CausalContext>, ReplicaError> {
        let secret = self.dots.context.config().context_secret;
        let context =
            (!bytes.is_empty()).then(|| CausalContext::decode(bytes, self.hash_key(), secret));
        context.transpose().map_err(|_| ReplicaError::BadContext)
    }

    #[inline(always)]
    pub fn apply(
        &self,
        change: &Change<'_>,
        repetition: Option<Repetition>,
        object: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let Some(repetition) = repetition else {
            return self.dots.apply_change(self.keyspace, self.entry, change, object);
        };
        let is_given = repetition == Repetition::GivenToken;
        let other_form = is_given.then(|| find_other_form(self.entry.stored, change)).flatten();
        let change = Change { token: other_form.as_ref().or(change.token), ..*change };
        let change = &repetition.limit_lifetime(&change);
        let now = self.dots.read_token_clock();
        let recalled = self.recall_attempt(change, repetition, now);
        let entry = StoredEntry { stored: recalled.as_deref().or(self.entry.stored), ..self.entry };
        let applied = self.dots.apply_change(self.keyspace, entry, change, object);
        let applied = applied.map_err(|error| guard_refusal(entry.stored, change, error))?;
        repetition.guard_write(entry.stored, (change, &applied), now, object)?;
        Ok(applied)
    }

    /// The stored object with the token of a failover, if it has forgotten the first attempt. Any other
    /// repetition is then refused.
    fn recall_attempt(
        &self,
        change: &Change<'_>,
        repetition: Repetition,
        now: TokenClock,
    ) -> Option<Vec<u8>> {
        let is_failover = repetition == Repetition::Failover && change.kind == WriteKind::Plain;
        let token = change.token.filter(|_| is_failover && !seeded(Bug::FailoverAppliedTwice))?;
        let stored = ObjectRef::decode(self.entry.stored?).ok()?;
        let key_hash = key_hash(to_user_key(self.entry.key));
        let written = self.dots.recent_writes.find_forgotten(key_hash, token, &stored)?;
        let mut recalled = Vec::new();
        repetition.encode_pinned(&stored, (token, written), now, &mut recalled).ok()?;
        Some(recalled)
    }

    /// Whether the write needs the copies of other replicas, which may have extended a value that
    /// has expired here, or have the increments or the retry that it removes.
    pub fn needs_lookup(&self, change: &Change<'_>) -> bool {
        let KeyIssuer { dots, keyspace, entry } = *self;
        let can_expire = keyspace.settings.ttl.is_some() || dots.expiring.contains(keyspace.id);
        let can_remove_read =
            change.context.is_some() && (change.value.is_none() || change.kind.is_mutation());
        let can_spare_twin = change.context.is_some() && can_spare_twin(entry.stored, change);
        if !(can_expire || can_remove_read || can_spare_twin) {
            return false;
        }
        let now = dots.engine.wall_micros();
        let actor = dots.actors.get(to_partition(entry.key));
        can_spare_twin
            || (can_expire && touch::can_cover_extension(entry.stored, change, actor, now))
            || can_lack_read_increments(entry.stored, change, now)
            || entry.stored.is_some_and(|stored| has_passed_read_repair(stored, change))
    }

    fn to_change<'a>(
        &self,
        write: &'a ClientWrite,
        context: Option<&'a CausalContext>,
    ) -> Change<'a> {
        Change {
            kind: write.kind,
            value: write.value.as_deref(),
            context,
            token: write.token.as_ref(),
            attempt: self.dots.build_attempt(write.first_attempt),
            ttl: self.keyspace.settings.ttl,
            rules: write.rules,
        }
    }

    /// `None` without copies.
    fn merge_copies(&self, copies: &[Vec<u8>]) -> Result<Option<Vec<u8>>, ReplicaError> {
        if copies.is_empty() {
            return Ok(None);
        }
        let StoredEntry { key, stored } = self.entry;
        let own = stored.and_then(|it| ObjectRef::skim(it).ok());
        for copy in copies {
            let copy = ObjectRef::decode(copy).map_err(|_| ReplicaError::Invalid)?;
            self.dots.compare_own_dots(self.keyspace, key, own.as_ref(), &copy);
        }
        let all = stored.into_iter().chain(copies.iter().map(Vec::as_slice));
        merge_all(all).map_err(|_| ReplicaError::Corrupt)
    }

    fn take_second_step(
        &self,
        first: FirstStep<'_>,
        preface: &Preface,
        object: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let StoredEntry { key, stored } = self.entry;
        let now = self.dots.engine.wall_micros();
        let copies: Vec<_> = preface.copies.iter().map(Vec::as_slice).collect();
        let step = SecondStep::new(first, &copies, now)?;
        if let Some(change) = step.to_typed_change()? {
            return self.apply(&Change { ttl: self.keyspace.settings.ttl, ..change }, None, object);
        }
        let last_dot = self.dots.last_dot(to_partition(key));
        let mut applied = step.apply(stored.unwrap_or_default(), last_dot, object)?;
        if is_worn(object) {
            WornKey { dots: self.dots, keyspace: self.keyspace.id, key }
                .trim_write(object, &mut applied)?;
        }
        if let Some(repetition) = preface.repetition {
            let change = Change { token: step.token(), ..Change::default() };
            repetition.guard_write(
                stored,
                (&change, &applied),
                self.dots.read_token_clock(),
                object,
            )?;
        }
        Ok(applied)
    }
}

impl<E: NodeEnv> Dots<E> {
    /// Whether the copies of other replicas may show that the value of another type is gone.
    pub fn can_be_stale(&self, error: &ChangeError) -> bool {
        *error == ChangeError::Mutation(MutationError::WrongType)
            && !seeded(Bug::StaleCopyDecidesType)
    }
}

pub(in crate::node::shard) fn build_delta(
    kind: WriteKind,
    stored: Option<&[u8]>,
    object: &[u8],
) -> Option<Vec<u8>> {
    encode_delta(stored.filter(|_| kind.is_mutation())?, object)
}

/// The repair of a large value waits in the queue of its key. A removal that passes it would not
/// count the members that its client has read on other replicas.
fn has_passed_read_repair(stored: &[u8], change: &Change<'_>) -> bool {
    let Some(read) = change.context.filter(|_| change.kind.is_mutation()) else { return false };
    is_slow_to_update(stored)
        && ObjectRef::decode(stored).is_ok_and(|it| !it.vector().covers(read.vector()))
}
