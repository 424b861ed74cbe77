//! What a write or a stored value is in a trace.

use coronet_net::codec::{Request, TraceRecord, TracedOp};
use coronet_net::{RequestFlags, RequestHeader};
use coronet_ring::consensus::{Action, Batch, Condition, ConditionalWrite};
use coronet_ring::data_types::{Mutation, MutationOp, TypedValue, read_value};
use coronet_ring::{Conflicts, Expiry, ObjectRef, select_visible};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Further fields of a value count as a part of the last one.
const MAX_FIELDS: usize = 256;

/// Collects the records of one key, without time and key.
pub(super) struct Kinds {
    /// Milliseconds since the Unix epoch.
    now: u64,
    seed: u64,
    lifetime_millis: u64,
    pub records: Vec<TraceRecord>,
}

impl Kinds {
    pub fn new(now: u64, seed: u64) -> Self {
        Kinds { now, seed, lifetime_millis: 0, records: Vec::new() }
    }

    /// `default` is the expiry that the keyspace gives a write.
    pub fn add_write(&mut self, header: &RequestHeader, request: &Request<'_>, default: Expiry) {
        let expiry = header.resolve_expiry(|| self.now * 1000).unwrap_or(default);
        let action = match request {
            Request::Put(put) if header.flags.contains(RequestFlags::LINEARIZABLE) => {
                let write = ConditionalWrite::decode(put.value);
                return write.into_iter().for_each(|write| self.add_step(write, expiry, default));
            }
            Request::Put(_) if header.flags.contains(RequestFlags::TOUCH) => Action::Touch,
            Request::Put(put) => Action::Put(put.value),
            Request::Mutate(put) => Action::Mutate(put.value),
            _ => Action::Delete,
        };
        self.add_step(ConditionalWrite::new(Condition::Always, action), expiry, default);
    }

    fn add_step(&mut self, write: ConditionalWrite<'_>, expiry: Expiry, default: Expiry) {
        self.set_expiry(expiry);
        let put = match write.condition {
            Condition::Absent => TracedOp::PutIfAbsent,
            Condition::Present | Condition::Equal(_) => TracedOp::PutIfPresent,
            _ => TracedOp::Put,
        };
        match write.action {
            Action::Batch(batch) => {
                for step in Batch::decode(batch).into_iter().flat_map(|batch| batch.steps) {
                    self.add_step(step.write, step.expiry.unwrap_or(default), default);
                }
            }
            _ if expiry.has_passed(self.now) => self.add(TracedOp::Delete, 0, &[]),
            Action::Delete => self.add(TracedOp::Delete, 0, &[]),
            Action::Put(value) | Action::Import(value) => self.add(put, value.len(), &[]),
            Action::Touch => self.add(TracedOp::Extend, 0, &[]),
            Action::Script(_) => self.add(TracedOp::Script, 0, &[]),
            Action::Mutate(bytes) => {
                Mutation::decode(bytes).into_iter().for_each(|it| self.add_mutation(it))
            }
        }
    }

    /// A change inside a nested value counts as a write of its outermost field.
    fn add_mutation(&mut self, Mutation { path, op }: Mutation) {
        use TracedOp::{Extend, Increment, Put, RemoveField, SetField};
        match (path.first(), op) {
            (_, MutationOp::Touch) => self.add(Extend, 0, &[]),
            (Some(name), MutationOp::Increment(_)) => self.add(SetField, name.len() + 8, name),
            (Some(name), op) => {
                self.add(SetField, name.len() + Mutation::from(op).encode().len(), name)
            }
            (None, MutationOp::Increment(_)) => self.add(Increment, 0, &[]),
            (None, MutationOp::Assign(value)) => self.add(Put, value.len(), &[]),
            (None, MutationOp::Add(names)) => {
                names.iter().for_each(|it| self.add(SetField, it.len(), it))
            }
            (None, MutationOp::AssignFields(fields)) => {
                fields
                    .iter()
                    .for_each(|(name, value)| self.add(SetField, name.len() + value.len(), name));
            }
            (None, MutationOp::Remove(names) | MutationOp::RemoveFields(names)) => {
                names.iter().for_each(|name| self.add(RemoveField, 0, name));
            }
        }
    }

    /// Adds the writes that would store the value of an object; a deletion if it has none.
    pub fn add_stored(&mut self, stored: Option<&[u8]>, conflicts: Conflicts) {
        let object = stored.and_then(|bytes| ObjectRef::decode(bytes).ok()).unwrap_or_default();
        let visible = select_visible(&object, conflicts, self.now).filter(|it| !it.tombstone);
        let values: Vec<_> = visible.map(|it| (it.expiry, it.value.len())).collect();
        let Some((expiry, _)) = values.iter().max() else {
            return self.add(TracedOp::Delete, 0, &[]);
        };
        self.set_expiry(*expiry);
        match read_value(&object, self.now).ok().flatten() {
            None => self.add(TracedOp::Put, values.iter().map(|(_, bytes)| bytes).sum(), &[]),
            Some(TypedValue::Register(value)) => self.add(TracedOp::Put, value.len(), &[]),
            Some(TypedValue::Counter(_)) => self.add(TracedOp::Increment, 0, &[]),
            Some(TypedValue::Set(members)) => self.add_mutation(Mutation::add_members(members)),
            Some(TypedValue::Map(fields)) => {
                for (name, value) in &fields {
                    let bytes =
                        value.to_bytes().map_or_else(|| value.encode().len(), |it| it.len());
                    self.add(TracedOp::SetField, name.len() + bytes, name);
                }
            }
        }
    }

    fn set_expiry(&mut self, expiry: Expiry) {
        self.lifetime_millis =
            if expiry == Expiry::NEVER { 0 } else { expiry.0.saturating_sub(self.now) };
    }

    fn add(&mut self, op: TracedOp, size: usize, field: &[u8]) {
        let size = size as u32; // a frame is shorter than 4 GiB
        if let Some(last) = self.records.get_mut(MAX_FIELDS - 1) {
            last.size = last.size.saturating_add(size);
            return;
        }
        let field_id =
            if field.is_empty() { 0 } else { xxh3_64_with_seed(field, self.seed) as u32 };
        let lifetime_millis = self.lifetime_millis;
        self.records.push(TraceRecord {
            op,
            size,
            lifetime_millis,
            field_id,
            ..TraceRecord::default()
        });
    }
}
