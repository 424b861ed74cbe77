//! A conditional write as its client sends it.

use crate::bytes::Reader;

const OPTION_RETURNS_PREVIOUS: u8 = 1;
const OPTION_KEEPS_EXPIRY: u8 = 2;
const OPTION_NEEDS_STRING: u8 = 4;
const OPTION_OMITS_FOUND: u8 = 8;

/// A key that was deleted, has expired or was never written is *absent*. Only `Always`, `Absent`
/// and `FieldAbsent` hold for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition<'a> {
    Always,
    Absent,
    Present,
    /// The context of the request covers all writes of the key.
    Unchanged,
    /// A read returns these bytes and no sibling. A counter equals its decimal digits.
    Equal(&'a [u8]),
    /// The key is no map with this field.
    FieldAbsent(&'a [u8]),
    Lasting,
    Expiring,
    /// The key expires before the expiry of the request.
    ExpiresEarlier,
    /// The key expires after the expiry of the request, or never.
    LastsLonger,
    /// Both `Expiring` and `LastsLonger`.
    ExpiresLater,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action<'a> {
    /// Replaces all values.
    Put(&'a [u8]),
    Delete,
    /// An encoded [`Mutation`](crate::data_types::Mutation).
    Mutate(&'a [u8]),
    /// Gives the value, plain or typed, the expiry of the request. A past one deletes it.
    Touch,
    /// An encoded batch. With it, `Absent` also fails on a deletion that the
    /// context of the request does not cover.
    Batch(&'a [u8]),
    /// Replaces all values by those of an encoded [record](super::RecordValue).
    Import(&'a [u8]),
    /// An encoded call of a script, only from a Redis client.
    Script(&'a [u8]),
}

/// Encoded as condition u8, action u8, options u8, the operand of the condition (u32 length,
/// bytes), and that of the action up to the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConditionalWrite<'a> {
    pub condition: Condition<'a>,
    pub action: Action<'a>,
    /// The reply has the replaced values, too.
    pub returns_previous: bool,
    /// The new value expires when the replaced one would have.
    pub keeps_expiry: bool,
    /// The condition also fails if the key holds a set or a map.
    pub needs_string: bool,
    /// If the condition fails, the reply lacks the values that the key has.
    pub omits_found: bool,
}

impl<'a> ConditionalWrite<'a> {
    pub fn new(condition: Condition<'a>, action: Action<'a>) -> Self {
        let [returns_previous, keeps_expiry, needs_string, omits_found] = [false; 4];
        ConditionalWrite {
            condition,
            action,
            returns_previous,
            keeps_expiry,
            needs_string,
            omits_found,
        }
    }

    /// The operand of the action.
    pub fn value(&self) -> &'a [u8] {
        match self.action {
            Action::Put(value)
            | Action::Mutate(value)
            | Action::Batch(value)
            | Action::Import(value)
            | Action::Script(value) => value,
            Action::Delete | Action::Touch => &[],
        }
    }

    /// Whether the write replaces any value that it finds, and looks at none.
    pub fn is_overwrite(&self) -> bool {
        matches!(self.condition, Condition::Always | Condition::Present)
            && matches!(self.action, Action::Put(_))
            && !self.returns_previous
            && !self.needs_string
    }

    /// Whether the write depends on no byte of a plain value.
    pub fn ignores_values(&self) -> bool {
        matches!(self.condition, Condition::Always | Condition::Present)
            && matches!(self.action, Action::Put(_) | Action::Delete)
            && !self.returns_previous
    }

    /// Whether the write applies to any object, and takes no expiry from it.
    pub fn is_blind(&self) -> bool {
        self.condition == Condition::Always
            && matches!(self.action, Action::Put(_) | Action::Mutate(_))
            && !self.keeps_expiry
            && !self.needs_string
    }

    pub fn encode(&self) -> Vec<u8> {
        let (condition, operand): (u8, &[u8]) = match self.condition {
            Condition::Always => (0, &[]),
            Condition::Absent => (1, &[]),
            Condition::Present => (2, &[]),
            Condition::Unchanged => (3, &[]),
            Condition::Equal(value) => (4, value),
            Condition::FieldAbsent(field) => (5, field),
            Condition::Lasting => (6, &[]),
            Condition::Expiring => (7, &[]),
            Condition::ExpiresEarlier => (8, &[]),
            Condition::LastsLonger => (9, &[]),
            Condition::ExpiresLater => (10, &[]),
        };
        let action = match self.action {
            Action::Put(_) => 1,
            Action::Delete => 2,
            Action::Mutate(_) => 3,
            Action::Touch => 4,
            Action::Batch(_) => 5,
            Action::Import(_) => 6,
            Action::Script(_) => 7,
        };
        let options = (u8::from(self.returns_previous) * OPTION_RETURNS_PREVIOUS)
            | (u8::from(self.keeps_expiry) * OPTION_KEEPS_EXPIRY)
            | (u8::from(self.needs_string) * OPTION_NEEDS_STRING)
            | (u8::from(self.omits_found) * OPTION_OMITS_FOUND);
        let len = (operand.len() as u32).to_le_bytes(); // a frame is below 4 GiB
        [&[condition, action, options][..], &len, operand, self.value()].concat()
    }

    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let [condition, action, options] = reader.array()?;
        let len = reader.u32()?;
        let condition = match (condition, reader.take(len as usize)?) {
            (0, []) => Condition::Always,
            (1, []) => Condition::Absent,
            (2, []) => Condition::Present,
            (3, []) => Condition::Unchanged,
            (4, value) => Condition::Equal(value),
            (5, field) => Condition::FieldAbsent(field),
            (6, []) => Condition::Lasting,
            (7, []) => Condition::Expiring,
            (8, []) => Condition::ExpiresEarlier,
            (9, []) => Condition::LastsLonger,
            (10, []) => Condition::ExpiresLater,
            _ => return None,
        };
        let action = match (action, reader.rest()) {
            (1, value) => Action::Put(value),
            (2, []) => Action::Delete,
            (3, mutation @ [_, ..]) => Action::Mutate(mutation),
            (4, []) => Action::Touch,
            (5, batch) => Action::Batch(batch),
            (6, record) => Action::Import(record),
            (7, call) => Action::Script(call),
            _ => return None,
        };
        let known = OPTION_RETURNS_PREVIOUS
            | OPTION_KEEPS_EXPIRY
            | OPTION_NEEDS_STRING
            | OPTION_OMITS_FOUND;
        (options & !known == 0).then_some(ConditionalWrite {
            condition,
            action,
            returns_previous: options & OPTION_RETURNS_PREVIOUS != 0,
            keeps_expiry: options & OPTION_KEEPS_EXPIRY != 0,
            needs_string: options & OPTION_NEEDS_STRING != 0,
            omits_found: options & OPTION_OMITS_FOUND != 0,
        })
    }
}
