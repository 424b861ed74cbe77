//! The value of a key between the steps of a [`Batch`](super::Batch).
//!
//! The deciding replica runs the steps to find what it has to write. The client gets the previous
//! value and runs them again, which gives it the result of each step and the values in between.

use std::collections::{BTreeMap, BTreeSet};

use coronet_probe::{Bug, seeded};

use super::batch::BatchStep;
use super::partial::{Loaded, PartialValue};
use super::{Action, Condition};
use crate::data_types::{Mutation, MutationError, MutationOp, TypedValue};
use crate::{Expiry, ObjectError, ObjectRef};

/// The step has changed nothing; the other steps still apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepError {
    ConditionFailed,
    /// Also for mutations of registers and nested values, which a batch does not have.
    WrongType,
    NotInteger,
    Overflow,
    TooLarge,
}

/// What the replica writes for a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DraftWrite<'a> {
    Single(Action<'a>),
    /// For [`apply_parts`](crate::data_types::apply_parts).
    Typed(Vec<Option<Mutation>>),
}

/// How the steps have changed one member or field, or the counter of the key, in this order.
#[derive(Debug, Clone, Copy, Default)]
struct Edit {
    is_removed: bool,
    is_assigned: bool,
    increment: Option<i128>,
}

impl Edit {
    /// False if the sum no longer fits one increment: the number must then be replaced.
    fn add_increment(&mut self, amount: i64) -> bool {
        let sum = self.increment.get_or_insert(0);
        *sum += i128::from(amount);
        i64::try_from(*sum).is_ok()
    }
}

#[derive(Debug, Clone, Default)]
pub struct Draft {
    /// Plain bytes are a register.
    value: Option<TypedValue>,
    /// `None` leaves it to the keyspace.
    expiry: Option<Expiry>,
    /// The stored object has plain bytes, and so takes no mutation.
    has_plain_value: bool,
    /// Nothing of the stored value remains.
    is_replaced: bool,
    is_touched: bool,
    /// The stored number that has become a counter.
    converted: Option<i64>,
    /// The number to which the increments of a replaced value have added.
    start: i64,
    edits: BTreeMap<Vec<u8>, Edit>,
    /// Set while `value` may lack members or fields.
    partial: Option<Box<PartialValue>>,
}

impl Draft {
    /// `value`: that of the newest sibling, with plain bytes as a register. A counter counts as
    /// older than plain bytes.
    /// `has_plain_value`: any sibling has plain bytes.
    pub fn new(value: TypedValue, expiry: Expiry, has_plain_value: bool) -> Self {
        Draft { value: Some(value), expiry: Some(expiry), has_plain_value, ..Draft::default() }
    }

    /// Says that a set or map is only a part of the value of this object at the time `now`.
    pub(super) fn leave_rest_in(&mut self, object: &ObjectRef<'_>, now: u64) {
        self.partial = self.count_elements().map(|_| Box::new(PartialValue::new(object, now)));
    }

    /// Whether a command must [load](Self::load) what it depends on.
    pub fn is_partial(&self) -> bool {
        self.partial.is_some()
    }

    /// Adds the members or fields of an encoded selection to the value; all if it is empty.
    pub fn load(&mut self, selection: &[u8]) -> Result<(), ObjectError> {
        let Some(partial) = &mut self.partial else { return Ok(()) };
        let mut stored = match partial.load(selection)? {
            Loaded::Nothing => return Ok(()),
            Loaded::Part(part) => part,
            Loaded::Whole(whole) => {
                self.partial = None;
                whole
            }
        };
        for name in self.edits.keys() {
            match (&mut stored, &mut self.value) {
                (Some(TypedValue::Map(all)), Some(TypedValue::Map(edited))) => {
                    all.remove(name);
                    all.extend(edited.remove_entry(name));
                }
                (Some(TypedValue::Set(all)), Some(TypedValue::Set(edited))) => {
                    all.remove(name);
                    all.extend(edited.take(name));
                }
                _ => return Err(ObjectError::Malformed),
            }
        }
        self.value = stored;
        Ok(())
    }

    pub fn value(&self) -> Option<&TypedValue> {
        self.value.as_ref()
    }

    /// Disregards the keyspace's time to live for a value that the batch has created.
    pub fn expiry(&self) -> Expiry {
        self.expiry.unwrap_or(Expiry::NEVER)
    }

    /// Returns the result of a mutation, or else 1. `now`: the time of the batch.
    pub fn apply_step(&mut self, step: &BatchStep<'_>, now: u64) -> Result<i64, StepError> {
        if step.write.needs_string && self.count_elements().is_some() {
            return Err(StepError::WrongType);
        }
        if !self.is_condition_met(step) {
            return Err(StepError::ConditionFailed);
        }
        let mut result = 1;
        match step.write.action {
            Action::Put(bytes) => {
                let expiry = self.expiry.filter(|_| step.write.keeps_expiry);
                self.replace_value(Some(TypedValue::Register(bytes.to_vec())), expiry);
            }
            Action::Delete => self.replace_value(None, None),
            Action::Mutate(bytes) => result = self.apply_mutation(bytes)?,
            Action::Touch => {}
            Action::Batch(_) | Action::Import(_) | Action::Script(_) => {
                return Err(StepError::WrongType);
            }
        }
        match step.expiry.filter(|_| self.value.is_some()) {
            Some(expiry) if expiry.has_passed(now) => self.replace_value(None, None),
            Some(expiry) => (self.expiry, self.is_touched) = (Some(expiry), true),
            None => {}
        }
        Ok(result)
    }

    fn is_condition_met(&self, step: &BatchStep<'_>) -> bool {
        let (current, requested) = (self.expiry(), step.expiry.unwrap_or(Expiry::NEVER));
        match (step.write.condition, &self.value) {
            (Condition::Always, _) | (Condition::Absent | Condition::FieldAbsent(_), None) => true,
            (_, None) | (Condition::Absent | Condition::Unchanged, _) => false,
            (Condition::Present, _) => true,
            (Condition::Equal(bytes), Some(value)) => value.to_bytes().as_deref() == Some(bytes),
            (Condition::FieldAbsent(name), Some(value)) => value.get_field(name).is_none(),
            (Condition::Lasting, _) => current == Expiry::NEVER,
            (Condition::Expiring, _) => current != Expiry::NEVER,
            (Condition::ExpiresEarlier, _) => current < requested,
            (Condition::LastsLonger, _) => current > requested,
            (Condition::ExpiresLater, _) => current > requested && current != Expiry::NEVER,
        }
    }

    /// `None` unless the value is a set or a map.
    fn count_elements(&self) -> Option<usize> {
        match self.value.as_ref()? {
            TypedValue::Map(fields) => Some(fields.len()),
            TypedValue::Set(members) => Some(members.len()),
            TypedValue::Counter(_) | TypedValue::Register(_) => None,
        }
    }

    fn replace_value(&mut self, value: Option<TypedValue>, expiry: Option<Expiry>) {
        *self = Draft { value, expiry, is_replaced: true, ..Draft::default() };
    }

    fn apply_mutation(&mut self, bytes: &[u8]) -> Result<i64, StepError> {
        let Mutation { path, op } = Mutation::decode(bytes).map_err(|_| StepError::TooLarge)?;
        if let ([], MutationOp::Increment(amount)) = (&path[..], &op) {
            return self.increment_key(*amount);
        }
        if self.has_plain_value {
            return Err(StepError::WrongType);
        }
        let had_value = self.value.is_some();
        let value = self.value.get_or_insert_with(|| match op {
            MutationOp::Add(_) | MutationOp::Remove(_) => TypedValue::Set(BTreeSet::new()),
            _ => TypedValue::Map(BTreeMap::new()),
        });
        let result = edit_elements(value, Mutation { path, op }, &mut self.edits);
        match self.count_elements() {
            Some(0) if had_value => self.replace_value(None, None),
            Some(0) => self.value = None,
            _ => {}
        }
        result
    }

    /// Digits become a counter, with which the increments of all replicas merge.
    fn increment_key(&mut self, amount: i64) -> Result<i64, StepError> {
        let count = add_amount(self.value.as_ref(), amount)?;
        if self.has_plain_value || matches!(self.value, Some(TypedValue::Register(_))) {
            let start = self.value.as_ref().and_then(TypedValue::to_integer);
            let converted = start.filter(|_| !self.is_replaced);
            let is_touched = self.is_touched;
            self.replace_value(None, self.expiry);
            (self.converted, self.is_touched) = (converted, is_touched);
            self.start = start.unwrap_or(0);
        }
        if !self.edits.entry(Vec::new()).or_default().add_increment(amount) {
            self.is_replaced = true;
        }
        self.value = Some(TypedValue::Counter(count));
        Ok(count)
    }

    /// The write that turns the stored value into this one. It leaves what the steps have not
    /// named, so that concurrent mutations merge with it.
    pub(super) fn build_write(&self) -> Result<Option<DraftWrite<'_>>, MutationError> {
        let action = match &self.value {
            None if self.is_replaced => Action::Delete,
            Some(TypedValue::Register(bytes)) if self.is_replaced => Action::Put(bytes),
            _ if !self.edits.is_empty() => {
                let deletion = self.is_replaced.then_some(None);
                let parts =
                    deletion.into_iter().chain(self.list_mutations()?.into_iter().map(Some));
                return Ok(Some(DraftWrite::Typed(parts.collect())));
            }
            _ if self.is_touched => Action::Touch,
            _ => return Ok(None),
        };
        Ok(Some(DraftWrite::Single(action)))
    }

    /// The expiry of the write. Choosing an unchanged one again would undo a concurrent touch.
    pub(super) fn find_new_expiry(&self) -> Option<Expiry> {
        self.expiry.filter(|_| self.is_touched || self.is_replaced)
    }

    pub(super) fn converted(&self) -> Option<i64> {
        self.converted
    }

    pub(super) fn is_touched(&self) -> bool {
        self.is_touched
    }

    fn list_mutations(&self) -> Result<Vec<Mutation>, MutationError> {
        // The start is a register, so that no concurrent number takes it for a later increment.
        if let (true, Some(TypedValue::Counter(count))) = (self.is_replaced, &self.value) {
            let is_folded = self.converted.is_none() && seeded(Bug::AmountFoldedIntoStart);
            let amount = count.checked_sub(self.start).filter(|_| !is_folded).unwrap_or(0);
            let start = Mutation::assign((count - amount).to_string());
            return Ok(vec![start, Mutation::increment(amount)]);
        }
        let select_names = |is_selected: fn(&Edit) -> bool| {
            let selected = self.edits.iter().filter(|(_, edit)| is_selected(edit));
            let names: Vec<_> = selected.map(|(name, _)| name.as_slice()).collect();
            (!names.is_empty()).then_some(names)
        };
        let removed = select_names(|edit| edit.is_removed).filter(|_| !self.is_replaced);
        let assigned = select_names(|edit| edit.is_assigned);
        let mut mutations = Vec::new();
        if let Some(TypedValue::Map(fields)) = &self.value {
            mutations.extend(removed.map(Mutation::remove_fields));
            mutations.extend(assigned.map(|names| {
                let to_pair = |name: &[u8]| Some((name.to_vec(), fields.get(name)?.to_bytes()?));
                Mutation::assign_fields(names.into_iter().filter_map(to_pair))
            }));
        } else {
            mutations.extend(removed.map(Mutation::remove_members));
            mutations.extend(assigned.map(Mutation::add_members));
        }
        let increments = self.edits.iter().filter_map(|(name, it)| Some((name, it.increment?)));
        for (name, amount) in increments {
            let amount = i64::try_from(amount).map_err(|_| MutationError::Overflow)?;
            let path = self.count_elements().map(|_| name.as_slice());
            mutations.push(Mutation::increment(amount).at(path));
        }
        Ok(mutations)
    }
}

fn add_amount(value: Option<&TypedValue>, amount: i64) -> Result<i64, StepError> {
    let count = match value {
        None => 0,
        Some(TypedValue::Map(_) | TypedValue::Set(_)) => return Err(StepError::WrongType),
        Some(value) => value.to_integer().ok_or(StepError::NotInteger)?,
    };
    count.checked_add(amount).ok_or(StepError::Overflow)
}

fn edit_elements(
    value: &mut TypedValue,
    mutation: Mutation,
    edits: &mut BTreeMap<Vec<u8>, Edit>,
) -> Result<i64, StepError> {
    let removal = Edit { is_removed: true, ..Edit::default() };
    let mut result = 0;
    match (value, &mutation.path[..], mutation.op) {
        (TypedValue::Set(members), [], MutationOp::Add(names)) => {
            for name in names {
                result += i64::from(members.insert(name.clone()));
                edits.entry(name).or_default().is_assigned = true;
            }
        }
        (TypedValue::Set(members), [], MutationOp::Remove(names)) => {
            for name in names.into_iter().filter(|name| members.remove(name)) {
                result += 1;
                edits.insert(name, removal);
            }
        }
        (TypedValue::Map(fields), [], MutationOp::RemoveFields(names)) => {
            for name in names.into_iter().filter(|name| fields.remove(name).is_some()) {
                result += 1;
                edits.insert(name, removal);
            }
        }
        (TypedValue::Map(fields), [], MutationOp::AssignFields(pairs)) => {
            let mut old = pairs.iter().filter_map(|(name, _)| fields.get(name));
            if old.any(|value| value.to_bytes().is_none()) {
                return Err(StepError::WrongType);
            }
            for (name, bytes) in pairs {
                let old = fields.insert(name.clone(), TypedValue::Register(bytes));
                result += i64::from(old.is_none());
                let edit = edits.entry(name).or_default();
                let is_removed = edit.is_removed || matches!(old, Some(TypedValue::Counter(_)));
                *edit = Edit { is_removed, is_assigned: true, increment: None };
            }
        }
        (TypedValue::Map(fields), [name], MutationOp::Increment(amount)) => {
            result = add_amount(fields.get(name), amount)?;
            fields.insert(name.clone(), TypedValue::Counter(result));
            let edit = edits.entry(name.clone()).or_default();
            // An assignment writes the final digits.
            if !edit.is_assigned && !edit.add_increment(amount) {
                *edit = Edit { is_assigned: true, ..removal };
            }
        }
        _ => return Err(StepError::WrongType),
    }
    Ok(result)
}
