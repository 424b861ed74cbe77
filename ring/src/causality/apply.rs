//! Applies any client write to an object, for an issuing replica and for a proposer alike.
//!
//! Their differences lie before and after it. A proposer has seen the whole object, and so gives the
//! write that context. Only an issuing replica detects lost writes and trims actors.

use super::dot::Dot;
use super::hlc::Hlc;
use super::update::{self, AppliedChange, Change, ChangeError, WriteKind, WriteTime};
use super::{restore, touch};
use crate::data_types::{self, Issuer, Surroundings};

/// Which rules a write follows on one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteClass {
    Plain,
    /// A mutation, or the deletion of a typed value.
    Typed,
    Touch,
    Restore,
}

/// The replica or proposer that gives a write its dot, at the time of the write.
#[derive(Debug, Clone, Copy)]
pub struct Author {
    /// Its actor, and the highest counter that it may have issued for any key.
    pub last_dot: Dot,
    pub now: Hlc,
    pub wall_micros: u64,
}

impl WriteClass {
    #[inline]
    pub fn of(stored: Option<&[u8]>, change: &Change<'_>) -> Self {
        if change.kind == WriteKind::Restore {
            WriteClass::Restore
        } else if !data_types::is_typed_write(stored, change) {
            WriteClass::Plain
        } else if touch::is_touch(change) {
            WriteClass::Touch
        } else {
            WriteClass::Typed
        }
    }

    /// Appends the new object to `into`. Calls `describe` only for a typed write.
    ///
    /// # Panics
    /// If a plain write would get a dot that its author may have issued before.
    #[inline]
    pub fn apply(
        self,
        (stored, change): (Option<&[u8]>, &Change<'_>),
        author: Author,
        describe: impl FnOnce() -> (Issuer, Surroundings),
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let Author { last_dot, now, wall_micros } = author;
        match self {
            WriteClass::Plain => {
                let time = WriteTime::new(now, wall_micros);
                let applied = update::apply_at(stored, change, last_dot, time, into)?;
                let is_new =
                    |dot: Dot| dot.actor == last_dot.actor && dot.counter > last_dot.counter;
                assert!(
                    applied.is_retry || applied.dot.is_some_and(is_new),
                    "a dot is issued twice"
                );
                Ok(applied)
            }
            WriteClass::Typed => {
                let (issuer, surroundings) = describe();
                data_types::apply_in(stored, change, issuer, surroundings, into)
            }
            WriteClass::Touch => touch::apply(stored, change, last_dot, wall_micros, into),
            WriteClass::Restore => restore::apply(stored, change, into),
        }
    }
}
