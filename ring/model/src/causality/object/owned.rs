//! Objects and siblings that own their bytes.

use super::{ObjectError, ObjectRef, SiblingRef, Token, encode};
use crate::causality::context::CausalContext;
use crate::causality::dot::Dot;
use crate::causality::expiry::Expiry;
use crate::causality::hlc::Hlc;
use crate::causality::superseded::SupersededWrites;

/// An owned [`SiblingRef`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    pub dot: Dot,
    pub hlc: Hlc,
    pub tombstone: bool,
    pub repeated: bool,
    pub typed: bool,
    pub token: Option<Token>,
    pub expiry: Expiry,
    /// Empty for a tombstone, unless it is typed.
    pub value: Vec<u8>,
}

impl Sibling {
    pub fn borrow(&self) -> SiblingRef<'_> {
        SiblingRef {
            dot: self.dot,
            hlc: self.hlc,
            tombstone: self.tombstone,
            repeated: self.repeated,
            typed: self.typed,
            token: self.token.as_ref(),
            expiry: self.expiry,
            value: &self.value,
        }
    }
}

/// An owned [`ObjectRef`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Object {
    /// All writes that the object has seen, including those of its siblings.
    pub context: CausalContext,
    /// Writes that no other write has superseded, ascending by dot.
    pub siblings: Vec<Sibling>,
    pub superseded: SupersededWrites,
}

impl Object {
    pub fn encode(&self, into: &mut Vec<u8>) -> Result<(), ObjectError> {
        let siblings: Vec<_> = self.siblings.iter().map(Sibling::borrow).collect();
        encode(&self.context, &siblings, &self.superseded, into)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, ObjectError> {
        ObjectRef::decode(bytes).map(|object| object.to_owned())
    }
}
