//! What a replica stores for the rounds of one leaf.

use crate::Cycle;
use crate::bytes::{Reader, read_string, write_string, write_u64};

const VERSION: u8 = 1;
const REFUSAL_BYTES: usize = 16;

/// A replica promises a ballot once, so only one proposer gets a majority for it.
pub type Ballot = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Content<O = Vec<u8>> {
    /// This replica or a majority has merged the object of the round.
    #[default]
    Committed,
    /// Committed on the source of a transfer or rebuild. The object may not have arrived yet.
    Inherited,
    Proposed {
        object: O,
        /// When the oldest part of the object was read. Two cycles later it may be a ghost.
        cycle: Cycle,
    },
    /// Proposed by a direct round, whose client may have its reply already.
    Held { object: O, cycle: Cycle },
    /// Only in a *note*, which is stored beside the register of its leaf: this replica's copy of the
    /// key may lack the object of the ballot.
    Noted,
}

/// A repeated write whose condition has failed. Its other attempts must not be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub token_hash: u64,
    /// Microseconds since the Unix epoch.
    pub at: u64,
}

/// Stored and sent as: version u8 (1), ballot u64, key string, count u16 and that many refusals
/// (token hash u64, time u64), content u8 (0 committed, 1 inherited, 2 proposed, 3 held, 4 noted). Cycle u64 and
/// object string follow 2 and 3.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Register {
    /// 0 before the first round.
    pub ballot: Ballot,
    pub key: Vec<u8>,
    pub content: Content,
    pub(crate) refusals: Vec<Refusal>,
}

/// An encoded [`Register`], which a replica stores as it has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegisterRef<'a> {
    pub ballot: Ballot,
    pub key: &'a [u8],
    content: Content<&'a [u8]>,
    refusals: &'a [u8],
    bytes: &'a [u8],
}

impl<'a> RegisterRef<'a> {
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        Self::read(&mut reader).filter(|_| reader.is_empty())
    }

    pub(crate) fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let all = reader.rest();
        reader.u8().filter(|version| *version == VERSION)?;
        let (ballot, key) = (reader.u64()?, read_string(reader)?);
        let count = usize::from(reader.u16()?);
        let refusals = reader.take(count * REFUSAL_BYTES)?;
        let content = match reader.u8()? {
            0 => Content::Committed,
            1 => Content::Inherited,
            2 => Content::Proposed { cycle: Cycle(reader.u64()?), object: read_string(reader)? },
            3 => Content::Held { cycle: Cycle(reader.u64()?), object: read_string(reader)? },
            4 => Content::Noted,
            _ => return None,
        };
        let bytes = &all[..all.len() - reader.len()];
        Some(RegisterRef { ballot, key, content, refusals, bytes })
    }

    pub fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    pub fn find_proposal(self) -> Option<&'a [u8]> {
        match self.content {
            Content::Proposed { object, .. } | Content::Held { object, .. } => Some(object),
            Content::Committed | Content::Inherited | Content::Noted => None,
        }
    }

    pub fn content(self) -> Content<&'a [u8]> {
        self.content
    }

    /// Whether the register is committed, and remembers no refusal.
    pub fn is_bare(self) -> bool {
        self.content == Content::Committed && self.refusals.is_empty()
    }

    pub fn is_held(self) -> bool {
        matches!(self.content, Content::Held { .. })
    }

    /// Appends the register as it is once its proposal is committed.
    pub(super) fn write_committed(self, into: &mut Vec<u8>) {
        let proposal = self.find_proposal().map_or(0, |object| 8 + 4 + object.len());
        into.extend_from_slice(&self.bytes[..self.bytes.len() - proposal - 1]);
        into.push(0);
    }

    pub fn to_register(self) -> Register {
        let content = match self.content {
            Content::Committed => Content::Committed,
            Content::Inherited => Content::Inherited,
            Content::Held { object, cycle } => Content::Held { object: object.into(), cycle },
            Content::Noted => Content::Noted,
            Content::Proposed { object, cycle } => {
                Content::Proposed { object: object.into(), cycle }
            }
        };
        let mut reader = Reader::new(self.refusals);
        let read_refusal = || Some(Refusal { token_hash: reader.u64()?, at: reader.u64()? });
        let refusals = std::iter::from_fn(read_refusal).collect();
        Register { ballot: self.ballot, key: self.key.to_vec(), content, refusals }
    }
}

/// The bytes of a valid [`Register`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedRegister(Vec<u8>);

impl EncodedRegister {
    pub fn decode(&self) -> RegisterRef<'_> {
        RegisterRef::decode(&self.0).unwrap_or_else(|| unreachable!("only a register is encoded"))
    }
}

impl From<RegisterRef<'_>> for EncodedRegister {
    fn from(register: RegisterRef<'_>) -> Self {
        EncodedRegister(register.bytes.to_vec())
    }
}

impl Register {
    /// A [bare](RegisterRef::is_bare) one without its key.
    pub fn new_bare(ballot: Ballot) -> Self {
        Register { ballot, ..Register::default() }
    }

    pub fn new_note(ballot: Ballot, key: &[u8]) -> Self {
        Register { ballot, key: key.to_vec(), content: Content::Noted, refusals: Vec::new() }
    }

    pub fn find_proposal(&self) -> Option<(&[u8], Cycle)> {
        match &self.content {
            Content::Proposed { object, cycle } | Content::Held { object, cycle } => {
                Some((object, *cycle))
            }
            Content::Committed | Content::Inherited | Content::Noted => None,
        }
    }

    /// This register with another object in its proposal.
    pub fn with_proposal(&self, object: Vec<u8>) -> Self {
        let content = match self.content {
            Content::Proposed { cycle, .. } => Content::Proposed { object, cycle },
            Content::Held { cycle, .. } => Content::Held { object, cycle },
            ref other => other.clone(),
        };
        Register { content, key: self.key.clone(), refusals: self.refusals.clone(), ..*self }
    }

    /// At least the length of the encoding.
    pub fn estimate_bytes(&self) -> usize {
        let object = self.find_proposal().map_or(0, |(object, _)| object.len());
        32 + self.key.len() + REFUSAL_BYTES * self.refusals.len() + object
    }

    pub fn encode(&self) -> EncodedRegister {
        let mut bytes = Vec::with_capacity(self.estimate_bytes());
        self.write(&mut bytes);
        EncodedRegister(bytes)
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        RegisterRef::decode(bytes).map(RegisterRef::to_register)
    }

    pub(crate) fn write(&self, into: &mut Vec<u8>) {
        into.push(VERSION);
        write_u64(self.ballot, into);
        write_string(&self.key, into);
        into.extend_from_slice(&(self.refusals.len() as u16).to_le_bytes()); // at most 1024
        for refusal in &self.refusals {
            write_u64(refusal.token_hash, into);
            write_u64(refusal.at, into);
        }
        match &self.content {
            Content::Committed => into.push(0),
            Content::Inherited => into.push(1),
            Content::Noted => into.push(4),
            Content::Proposed { object, cycle } | Content::Held { object, cycle } => {
                into.push(2 + u8::from(matches!(self.content, Content::Held { .. })));
                write_u64(cycle.0, into);
                write_string(object, into);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        RegisterRef::read(reader).map(RegisterRef::to_register)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn register_has_fixed_bytes() {
        let content = Content::Proposed { object: b"o".to_vec(), cycle: Cycle(5) };
        let refusals = vec![Refusal { token_hash: 3, at: 4 }];
        let register = Register { ballot: 2, key: b"k".to_vec(), content, refusals };
        let bytes = pin_bytes("register.value", register.encode().decode().as_bytes());
        assert_eq!(Register::decode(&bytes), Some(register));
        assert!((0..bytes.len()).all(|len| Register::decode(&bytes[..len]).is_none()));
    }
}
