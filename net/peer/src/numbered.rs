//! The calls and replies that share one kind of message: a number u16, then their body as a byte
//! string. Calls and replies are numbered separately.

use std::sync::Arc;

use coronet_ring::bytes::{
    Reader, read_optional, read_string, read_text, write_optional, write_string, write_text,
};
use coronet_ring::causality::update::WriteKind;
use coronet_ring::gossip::member::MAX_ADDRESS_BYTES;
use coronet_ring::quorum::{AckSummary, QuorumMode, QuorumSize};
use coronet_ring::rpc::operation::{Operation, Terms};
use coronet_ring::rpc::{
    Advertisement, Call, ClientWrite, Coordinated, Durability, PutOptions, PutRequest, Reply,
    RespAddress,
};
use coronet_ring::{Hlc, NodeId, Token};

use super::fields::write_sized;
use super::kinds;

pub(super) const CALL_COMPACT: u16 = 1;
/// The terms of a write, then the operation.
pub(super) const CALL_FORWARD: u16 = 2;
pub(super) const CALL_DESCRIBE_KEYSPACE: u16 = 4;
pub(super) const CALL_ADVERTISE: u16 = 5;
pub(super) const CALL_DELEGATE: u16 = 6;
pub(super) const CALL_LOAD_SCRIPTS: u16 = 7;

pub(super) const REPLY_COUNTERS: u16 = 1;
pub(super) const REPLY_WAITING: u16 = 3;
pub(super) const REPLY_COORDINATED: u16 = 4;

/// No message has this number.
pub(super) const UNKNOWN: u16 = u16::MAX;

const MAX_COUNTER_NAME_BYTES: usize = 255;

pub(super) fn write_call(
    number: u16,
    expected_bytes: usize,
    into: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) -> u8 {
    into.extend_from_slice(&number.to_le_bytes());
    write_sized(expected_bytes, into, write);
    kinds::REQUEST_NUMBERED
}

pub(super) fn write_reply(number: u16, into: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> u8 {
    write_call(number, 0, into, write);
    kinds::RESPONSE_NUMBERED
}

pub(super) fn read_call(number: u16, reader: &mut Reader<'_>) -> Option<Call> {
    Some(match number {
        CALL_COMPACT => Call::Compact { starts: reader.u8()? != 0 },
        CALL_FORWARD => {
            let terms = Terms::read(reader)?;
            let mut operation = Operation::read(reader)?;
            operation.write.as_mut()?.terms = terms;
            Call::Forward(Arc::new(operation))
        }
        CALL_DESCRIBE_KEYSPACE => Call::DescribeKeyspace,
        CALL_ADVERTISE => Call::Advertise(Box::new(read_advertisement(reader)?)),
        CALL_LOAD_SCRIPTS => Call::LoadScripts(read_string(reader)?.into()),
        CALL_DELEGATE => Call::Delegate(Box::new(read_delegation(reader)?)),
        _ => return None,
    })
}

pub(super) fn read_reply(number: u16, reader: &mut Reader<'_>) -> Option<Reply> {
    Some(match number {
        REPLY_COUNTERS => Reply::Counters(read_counters(reader)?),
        REPLY_WAITING => Reply::Waiting,
        REPLY_COORDINATED => Reply::Coordinated(read_coordinated(reader)),
        _ => return None,
    })
}

pub(super) fn write_counters(counters: &[(String, u64)], into: &mut Vec<u8>) {
    for (name, value) in counters {
        write_text(name, into);
        into.extend_from_slice(&value.to_le_bytes());
    }
}

fn read_counters(reader: &mut Reader<'_>) -> Option<Vec<(String, u64)>> {
    let mut counters = Vec::new();
    while !reader.is_empty() {
        counters.push((read_text(reader, MAX_COUNTER_NAME_BYTES)?, reader.u64()?));
    }
    Some(counters)
}

pub(super) fn write_advertisement(advertisement: &Advertisement, into: &mut Vec<u8>) {
    let Advertisement { node, generation, address, is_ready, has_cluster_clients } = advertisement;
    into.extend(node.0.to_le_bytes());
    into.extend(generation.to_le_bytes());
    write_text(&address.host, into);
    into.extend(address.port.to_le_bytes());
    into.extend([*is_ready, *has_cluster_clients].map(u8::from));
}

fn read_advertisement(reader: &mut Reader<'_>) -> Option<Advertisement> {
    Some(Advertisement {
        node: NodeId(reader.u128()?),
        generation: reader.u64()?,
        address: RespAddress { host: read_text(reader, MAX_ADDRESS_BYTES)?, port: reader.u16()? },
        is_ready: reader.u8()? != 0,
        has_cluster_clients: reader.u8()? != 0,
    })
}

pub(super) fn write_coordinated(
    Coordinated { hlc, result, acks }: Coordinated,
    into: &mut Vec<u8>,
) {
    into.extend(hlc.0.to_le_bytes());
    into.extend(result.to_le_bytes());
    into.extend([acks.acknowledgments, acks.racks, acks.sloppy.into()]);
}

fn read_coordinated(reader: &mut Reader<'_>) -> Option<Coordinated> {
    let (hlc, result) = (Hlc(reader.u64()?), reader.u64()?.cast_signed());
    let [acknowledgments, racks, sloppy] = reader.array()?;
    let acks = AckSummary { acknowledgments, racks, sloppy: sloppy != 0, ..Default::default() };
    Some(Coordinated { hlc, result, acks })
}

/// The write is a first attempt without an expiry or a condition. The enclosing message has the deadline.
pub(super) fn write_delegation(request: &PutRequest, into: &mut Vec<u8>) {
    let PutRequest { write, options, .. } = request;
    into.extend(match options.quorum {
        QuorumSize::Quorum => [0, 0],
        QuorumSize::All => [1, 0],
        QuorumSize::Count(count) => [2, count],
        QuorumSize::AtMost(count) => [3, count],
    });
    let is_sloppy = options.mode == QuorumMode::Sloppy;
    let is_buffered = options.durability == Durability::Buffered;
    into.extend([options.min_racks, is_sloppy.into(), is_buffered.into(), write.replace.into()]);
    into.extend(options.apply_timeout.to_le_bytes());
    write_optional(write.first_attempt, into);
    write_string(write.token.as_ref().map_or(&[], |token| token), into);
    write_string(&write.context, into);
    write_string(write.value.as_deref().unwrap_or_default(), into);
}

fn read_delegation(reader: &mut Reader<'_>) -> Option<PutRequest> {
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
    Some(PutRequest { write, repetition: None, options })
}
