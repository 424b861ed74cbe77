//! Tests a condition on the current object, and builds the object that an action leaves.

use coronet_probe::{Bug, seeded};

use super::operation::Write;
use super::request::{Action, Condition, ConditionalWrite};
use crate::causality::touch;
use crate::causality::update::{self, AppliedChange, Change, ChangeError, WriteKind, WriteTime};
use crate::data_types::{self, Issuer, Mutation, MutationOp, Surroundings, TypedValue};
use crate::{Conflicts, Dot, Expiry, Hlc, ObjectError, ObjectRef, SiblingRef};

/// The proposer as the issuer of a dot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stamp {
    /// The write gets the next dot.
    pub last_dot: Dot,
    pub wall_micros: u64,
    pub stable_point: Hlc,
}

impl Stamp {
    /// Under a slow clock, a rebuild would mistake a write before the stable point for a ghost.
    pub(super) fn to_hlc(self) -> Hlc {
        Hlc::from_micros(self.wall_micros).max(Hlc(self.stable_point.0.saturating_add(1)))
    }
}

/// A key as one write finds it.
pub(super) struct Subject<'a> {
    write: &'a Write,
    stamp: Stamp,
    object: ObjectRef<'a>,
    /// What a read would return.
    values: Vec<(SiblingRef<'a>, Option<TypedValue>)>,
}

impl<'a> Subject<'a> {
    pub(super) fn new(
        write: &'a Write,
        object: ObjectRef<'a>,
        stamp: Stamp,
    ) -> Result<Self, ObjectError> {
        let values = data_types::read_siblings(&object, write.conflicts, stamp.wall_micros / 1000)?;
        Ok(Subject { write, stamp, object, values })
    }

    pub(super) fn is_absent(&self) -> bool {
        self.values.is_empty()
    }

    fn now_millis(&self) -> u64 {
        self.stamp.wall_micros / 1000
    }

    fn stored(&self) -> Option<&'a [u8]> {
        Some(self.object.as_bytes()).filter(|bytes| !bytes.is_empty())
    }

    fn find_typed(&self) -> Option<&TypedValue> {
        self.values.iter().find_map(|(_, typed)| typed.as_ref())
    }

    /// `None` if the key is absent.
    fn find_expiry(&self) -> Option<Expiry> {
        self.find_typed()
            .and_then(|_| data_types::find_concurrent_expiry(&self.object, self.now_millis()))
            .or_else(|| self.values.iter().map(|(sibling, _)| sibling.expiry).max())
    }

    pub(super) fn is_met(&self, request: &ConditionalWrite<'_>) -> bool {
        let typed = self.find_typed();
        if request.needs_string && matches!(typed, Some(TypedValue::Map(_) | TypedValue::Set(_))) {
            return false;
        }
        let Some(expiry) = self.find_expiry() else {
            return match request.condition {
                _ if request.action == Action::Touch => false,
                Condition::Always | Condition::Absent | Condition::FieldAbsent(_) => true,
                Condition::Unchanged => seeded(Bug::CollectedKeyUnchanged) && self.is_covered(),
                _ => false,
            };
        };
        let requested = self.write.expiry.unwrap_or(Expiry::NEVER);
        match request.condition {
            Condition::Always | Condition::Present => true,
            Condition::Absent => false,
            Condition::Unchanged => self.is_covered(),
            Condition::Equal(expected) => self.is_equal(expected),
            Condition::FieldAbsent(name) => {
                !matches!(typed, Some(TypedValue::Map(fields)) if fields.contains_key(name))
            }
            Condition::Lasting => expiry == Expiry::NEVER,
            Condition::Expiring => expiry != Expiry::NEVER,
            Condition::ExpiresEarlier => expiry < requested,
            Condition::LastsLonger => expiry > requested,
            Condition::ExpiresLater => expiry > requested && expiry != Expiry::NEVER,
        }
    }

    fn is_covered(&self) -> bool {
        let mut live = self.object.current().filter(|it| !it.expiry.has_passed(self.now_millis()));
        live.all(|sibling| self.write.context.contains(sibling.dot))
    }

    fn is_equal(&self, expected: &[u8]) -> bool {
        match &self.values[..] {
            [(plain, None)] => plain.value == expected,
            [(_, Some(TypedValue::Register(value)))] => value == expected,
            [(_, Some(TypedValue::Counter(count)))] => count.to_string().as_bytes() == expected,
            _ => false,
        }
    }

    /// Appends the new object to `into`.
    pub(super) fn apply(
        &self,
        request: &ConditionalWrite<'_>,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let expiry = if request.keeps_expiry { self.find_expiry() } else { self.write.expiry };
        let change = Change {
            token: Some(&self.write.token),
            replace: self.write.conflicts == Conflicts::LastWriteWins,
            ttl: self.write.ttl,
            expiry,
            ..Change::default()
        };
        let deletion = Change { expiry: None, ..change };
        let mutation = Change { kind: WriteKind::Mutation, ..change };
        let expiry = expiry.unwrap_or(Expiry::NEVER);
        let touch = Change { expiry: Some(expiry), ..mutation };
        match request.action {
            Action::Put(value) => self.apply_change(Change { value: Some(value), ..change }, into),
            Action::Delete => self.apply_change(deletion, into),
            Action::Mutate(it) => self.apply_change(Change { value: Some(it), ..mutation }, into),
            Action::Touch if expiry.has_passed(self.now_millis()) => {
                self.apply_change(deletion, into)
            }
            Action::Touch if self.find_typed().is_some() => {
                let bytes = Mutation { path: Vec::new(), op: MutationOp::Touch }.encode();
                self.apply_change(Change { value: Some(&bytes), ..touch }, into)
            }
            Action::Touch => self.apply_change(Change { value: Some(&[]), ..touch }, into),
        }
    }

    /// The write has seen all of the object, so timestamps decide nothing.
    fn apply_change(
        &self,
        change: Change<'_>,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let Stamp { last_dot, wall_micros, .. } = self.stamp;
        let now = self.stamp.to_hlc();
        let mut seen = self.object.context();
        if touch::is_touch(&change) {
            let change = Change { context: Some(&seen), ..change };
            return touch::apply(self.stored(), &change, last_dot, wall_micros, into);
        }
        if data_types::is_typed_write(self.stored(), &change) {
            let Write { max_value_bytes, can_have_imports, surroundings, .. } = *self.write;
            let issuer = Issuer { last_dot, now, max_value_bytes, can_have_imports };
            let surroundings = Surroundings {
                wall_micros,
                can_write_notes: true,
                can_have_expired: true,
                ..surroundings
            };
            return data_types::apply_in(self.stored(), &change, issuer, surroundings, into);
        }
        if seeded(Bug::ClockOrdersConditions) && self.object.latest_hlc() > now {
            seen = Default::default();
        } else {
            // The client may have read a plain write that has no majority yet.
            seen.merge(&self.write.context);
        }
        let change = Change { context: Some(&seen), ..change };
        update::apply_at(self.stored(), &change, last_dot, WriteTime::new(now, wall_micros), into)
    }
}
