//! A mutation that a replica coordinates for a node without a copy, and its result.

use crate::bytes::Reader;
use crate::causality::update::WriteKind;
use crate::consensus::codec::{read_optional, read_string, write_optional, write_string};
use crate::coordinate::message::put::{PutOptions, PutRequest};
use crate::coordinate::message::{ClientWrite, Durability};
use crate::coordinate::quorum::{AckSummary, QuorumMode, QuorumSize};
use crate::{Hlc, Token};

/// The mutation has the acknowledgments that it has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coordinated {
    pub hlc: Hlc,
    pub result: i64,
    pub acks: AckSummary,
}

impl Coordinated {
    pub(super) fn encode(self) -> Vec<u8> {
        let AckSummary { acknowledgments, racks, sloppy, .. } = self.acks;
        let acks = [acknowledgments, racks, sloppy.into()];
        [&self.hlc.0.to_le_bytes()[..], &self.result.to_le_bytes(), &acks].concat()
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let (hlc, result) = (Hlc(reader.u64()?), reader.u64()?.cast_signed());
        let [acknowledgments, racks, sloppy] = reader.array()?;
        let acks = AckSummary { acknowledgments, racks, sloppy: sloppy != 0, ..Default::default() };
        Some(Coordinated { hlc, result, acks })
    }
}

/// The write is a first attempt without an expiry or a condition. The enclosing message has the deadline.
pub(super) fn encode_delegation(request: &PutRequest) -> Vec<u8> {
    let PutRequest { write, options } = request;
    let mut bytes = match options.quorum {
        QuorumSize::Quorum => vec![0, 0],
        QuorumSize::All => vec![1, 0],
        QuorumSize::Count(count) => vec![2, count],
        QuorumSize::AtMost(count) => vec![3, count],
    };
    let is_sloppy = options.mode == QuorumMode::Sloppy;
    let is_buffered = options.durability == Durability::Buffered;
    bytes.extend([options.min_racks, is_sloppy.into(), is_buffered.into(), write.replace.into()]);
    bytes.extend(options.apply_timeout.to_le_bytes());
    write_optional(write.first_attempt, &mut bytes);
    write_string(write.token.as_ref().map_or(&[], |token| token), &mut bytes);
    write_string(&write.context, &mut bytes);
    write_string(write.value.as_deref().unwrap_or_default(), &mut bytes);
    bytes
}

pub(super) fn read_delegation(reader: &mut Reader<'_>) -> Option<PutRequest> {
    let quorum = match reader.array()? {
        [0, 0] => QuorumSize::Quorum,
        [1, 0] => QuorumSize::All,
        [2, count] => QuorumSize::Count(count),
        [3, count] => QuorumSize::AtMost(count),
        _ => return None,
    };
    let [min_racks, sloppy, buffered, replace] = reader.array()?;
    let options = PutOptions {
        quorum,
        min_racks,
        mode: if sloppy == 0 { QuorumMode::Strict } else { QuorumMode::Sloppy },
        durability: if buffered == 0 { Durability::Durable } else { Durability::Buffered },
        deadline: 0,
        apply_timeout: reader.u64()?,
    };
    let write = ClientWrite {
        kind: WriteKind::Mutation,
        replace: replace != 0,
        first_attempt: read_optional(reader)?,
        token: match read_string(reader)? {
            [] => None,
            bytes => Some(Token::try_from(bytes).ok()?),
        },
        context: read_string(reader)?.to_vec(),
        value: Some(read_string(reader)?.to_vec()),
        ..ClientWrite::default()
    };
    Some(PutRequest { write, options })
}
