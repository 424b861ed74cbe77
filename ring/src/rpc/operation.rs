//! What a proposer is asked to do, and its answer.

use std::sync::Arc;
use std::time::Duration;

use super::ReplicaError;
use super::register::Ballot;
use crate::bytes::{
    Reader, read_object, read_optional, read_string, write_object, write_optional, write_string,
    write_u64,
};
use crate::causality::repetition::Repetition;
use crate::causality::rules::WriteRules;
use crate::data_types::Surroundings;
use crate::{Actor, CausalContext, Conflicts, Expiry, Hlc, Token};

/// Beside the purpose in the same byte.
const HAS_SELECTION: u8 = 0x80;

/// Without a write, a linearizable read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Operation {
    /// N of the keyspace.
    pub n: u8,
    pub purpose: Purpose,
    pub write: Option<Write>,
    /// The encoded [selection](crate::data_types::Selection) of a read, whose verdict then has the excerpt
    /// of a large object. Empty for the whole value.
    pub selection: Vec<u8>,
}

/// What an operation needs of the proposals that earlier rounds have left.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    /// Each has taken effect before the operation, or never will.
    #[default]
    Decision = 0,
    /// The sender has an open proposal, which the round must finish or bury.
    Sweep = 1,
    /// A read that a write in doubt may still follow. Equal copies of a majority answer it.
    Look = 2,
}

/// A client's write, with the settings of its keyspace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Write {
    /// An encoded [`ConditionalWrite`](crate::consensus::ConditionalWrite).
    pub body: Vec<u8>,
    pub context: CausalContext,
    pub token: Token,
    pub repetition: Option<Repetition>,
    /// Microseconds since the Unix epoch.
    pub first_attempt: u64,
    /// A round has seen the whole object, so `conflicts` takes the place of `replace`. Only a plain
    /// write has `if_unchanged`.
    pub rules: WriteRules,
    pub ttl: Option<Duration>,
    pub conflicts: Conflicts,
    pub max_value_bytes: usize,
    pub can_have_imports: bool,
    /// The time in it is ignored.
    pub surroundings: Surroundings,
    /// The client has sent a write without a condition.
    pub is_plain: bool,
    pub terms: Terms,
}

/// What a write asks of its rounds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Terms {
    /// Milliseconds from the round that decides. Takes the place of the expiry.
    pub lifetime: Option<u64>,
    /// All writes of the key are rounds.
    pub is_linearizable: bool,
    /// The write supersedes only what its context covers.
    pub spares_unseen: bool,
    /// Like a plain write, it is refused if it is late and the key has been written meanwhile.
    pub is_dated: bool,
    /// The value is a [part of a backup](crate::causality::restore).
    pub is_restore: bool,
    /// The write may share a round, whose replicas store only the object of its last write.
    pub can_share: bool,
    /// The reply waits for so many commits. 0 if a majority is enough.
    pub min_acks: u8,
    /// The same for their racks.
    pub min_racks: u8,
}

/// Operations for the only replica of their key, which takes all steps of the round at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoneRound {
    pub actor: Actor,
    pub ballot: Ballot,
    pub operations: Vec<Arc<Operation>>,
}

/// One for each of the first operations of a round. The others have to wait for the next one.
pub type Results = Vec<Result<Verdict, ReplicaError>>;

/// Between nodes, a context is bound to no key and no secret.
fn write_context(context: &CausalContext, into: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    // Cannot fail: contexts of clients and of applied writes are within the limits.
    let _ = context.encode(0, 0, &mut bytes);
    write_string(&bytes, into);
}

fn read_context(reader: &mut Reader<'_>) -> Option<CausalContext> {
    CausalContext::decode(read_string(reader)?, 0, 0).ok()
}

impl Operation {
    pub fn estimate_bytes(&self) -> usize {
        self.write.as_ref().map_or(self.selection.len(), |write| write.body.len() + 192)
    }

    pub fn encode(&self, into: &mut Vec<u8>) {
        if self.selection.is_empty() {
            into.extend([self.n, self.purpose as u8]);
        } else {
            into.extend([self.n, self.purpose as u8 | HAS_SELECTION]);
            write_string(&self.selection, into);
        }
        self.write.iter().for_each(|write| write.encode(into));
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let [n, flags] = reader.array()?;
        let purposes = [Purpose::Decision, Purpose::Sweep, Purpose::Look];
        let purpose = *purposes.get(usize::from(flags & !HAS_SELECTION))?;
        if flags & HAS_SELECTION != 0 {
            let selection = read_string(reader).filter(|it| !it.is_empty())?.to_vec();
            return Some(Operation { n, purpose, write: None, selection });
        }
        let write = if reader.is_empty() { None } else { Some(Write::read(reader)?) };
        Some(Operation { n, purpose, write, selection: Vec::new() })
    }

    pub fn is_sweep(&self) -> bool {
        self.purpose == Purpose::Sweep
    }

    pub(crate) fn terms(&self) -> Terms {
        self.write.as_ref().map(|write| write.terms).unwrap_or_default()
    }

    pub(crate) fn can_share(&self) -> bool {
        !self.is_sweep() && (self.write.is_none() || self.terms().can_share)
    }
}

impl Terms {
    /// Whether the reply needs more than the commits of a majority.
    pub fn needs_spread(self) -> bool {
        self.min_acks > 0 || self.min_racks > 0
    }

    fn write(self, into: &mut Vec<u8>) {
        let Terms { is_linearizable, spares_unseen, is_dated, is_restore, .. } = self;
        into.extend([is_linearizable, spares_unseen, is_dated, is_restore].map(u8::from));
        into.extend([self.can_share.into(), self.min_acks, self.min_racks]);
        write_optional(self.lifetime, into);
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let [is_linearizable, spares_unseen, is_dated, is_restore] =
            reader.array()?.map(|flag| flag != 0);
        Some(Terms {
            is_linearizable,
            spares_unseen,
            is_dated,
            is_restore,
            can_share: reader.u8()? != 0,
            min_acks: reader.u8()?,
            min_racks: reader.u8()?,
            lifetime: read_optional(reader)?,
        })
    }
}

impl Write {
    fn encode(&self, into: &mut Vec<u8>) {
        let Surroundings { has_peers, has_partners, has_stale_nodes, .. } = self.surroundings;
        let WriteRules { replace: _, if_unchanged, expiry } = self.rules;
        let is_lww = self.conflicts == Conflicts::LastWriteWins;
        let flags = [is_lww, self.can_have_imports, has_peers, has_partners, has_stale_nodes];
        into.extend(flags.map(u8::from));
        write_string(&self.body, into);
        write_context(&self.context, into);
        into.extend(self.token);
        into.push(self.repetition.map_or(0, |repetition| repetition as u8));
        write_u64(self.first_attempt, into);
        write_optional(expiry.map(|expiry| expiry.0), into);
        write_optional(self.ttl.map(|ttl| ttl.as_millis().try_into().unwrap_or(u64::MAX)), into);
        write_u64(self.max_value_bytes as u64, into);
        self.terms.write(into);
        into.extend(self.is_plain.then_some(u8::from(if_unchanged)));
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let [is_lww, can_have_imports, has_peers, has_partners, has_stale_nodes] =
            reader.array()?.map(|flag| flag != 0);
        let surroundings =
            Surroundings { has_peers, has_partners, has_stale_nodes, ..Surroundings::default() };
        let write = Write {
            body: read_string(reader)?.to_vec(),
            context: read_context(reader)?,
            token: reader.array()?,
            repetition: match reader.u8()? {
                0 => None,
                2 => Some(Repetition::Retry),
                3 => Some(Repetition::GivenToken),
                _ => return None,
            },
            first_attempt: reader.u64()?,
            rules: WriteRules {
                expiry: read_optional(reader)?.map(Expiry),
                ..WriteRules::default()
            },
            ttl: read_optional(reader)?.map(Duration::from_millis),
            max_value_bytes: reader.u64()?.try_into().ok()?,
            terms: Terms::read(reader)?,
            is_plain: !reader.is_empty(),
            conflicts: if is_lww { Conflicts::LastWriteWins } else { Conflicts::Siblings },
            can_have_imports,
            surroundings,
        };
        let if_unchanged = reader.u8().is_some_and(|flag| flag != 0);
        Some(Write { rules: WriteRules { if_unchanged, ..write.rules }, ..write })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    pub hlc: Hlc,
    pub context: CausalContext,
    /// The number that a mutation returns.
    pub result: Option<i64>,
    /// Concurrent writes remain beside this one.
    pub has_siblings: bool,
    /// An earlier attempt had applied the write.
    pub is_retry: bool,
    /// What a script returns, encoded for its client. Empty for other writes.
    pub script_reply: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Verdict {
    /// `None` for a read, and if the condition has failed.
    pub written: Option<Written>,
    /// The object before the operation, unless a write has replaced it and not asked for it.
    pub found: Option<Vec<u8>>,
    /// Milliseconds since the Unix epoch. The client sees the values that were live then.
    pub tested_at: u64,
}

impl Verdict {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.found.as_ref().map_or(0, Vec::len) + 128);
        write_object(self.found.as_deref(), &mut bytes);
        write_u64(self.tested_at, &mut bytes);
        if let Some(written) = &self.written {
            write_u64(written.hlc.0, &mut bytes);
            write_context(&written.context, &mut bytes);
            write_optional(written.result.map(i64::cast_unsigned), &mut bytes);
            bytes.extend([written.has_siblings, written.is_retry].map(u8::from));
            bytes.extend_from_slice(&written.script_reply);
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let reader = &mut Reader::new(bytes);
        let found = read_object(reader)?;
        let tested_at = reader.u64()?;
        if reader.is_empty() {
            return Some(Verdict { written: None, found, tested_at });
        }
        let written = Written {
            hlc: Hlc(reader.u64()?),
            context: read_context(reader)?,
            result: read_optional(reader)?.map(u64::cast_signed),
            has_siblings: reader.u8()? != 0,
            is_retry: reader.u8()? != 0,
            script_reply: reader.rest().to_vec(),
        };
        Some(Verdict { written: Some(written), found, tested_at })
    }
}
