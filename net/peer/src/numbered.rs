//! The calls and replies that share one kind of message: a number u16, then their body as a byte
//! string. Calls and replies are numbered separately.

use std::sync::Arc;

use coronet_ring::NodeId;
use coronet_ring::bytes::{Reader, read_string, read_text, write_text};
use coronet_ring::gossip::member::MAX_ADDRESS_BYTES;
use coronet_ring::rpc::operation::{Operation, Terms};
use coronet_ring::rpc::{Advertisement, Call, Reply, RespAddress};

use super::fields::write_sized;
use super::kinds;

pub(super) const CALL_COMPACT: u16 = 1;
/// The terms of a write, then the operation.
pub(super) const CALL_FORWARD: u16 = 2;
pub(super) const CALL_DESCRIBE_KEYSPACE: u16 = 4;
pub(super) const CALL_ADVERTISE: u16 = 5;
pub(super) const CALL_LOAD_SCRIPTS: u16 = 7;

pub(super) const REPLY_COUNTERS: u16 = 1;
pub(super) const REPLY_WAITING: u16 = 3;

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
        _ => return None,
    })
}

pub(super) fn read_reply(number: u16, reader: &mut Reader<'_>) -> Option<Reply> {
    Some(match number {
        REPLY_COUNTERS => Reply::Counters(read_counters(reader)?),
        REPLY_WAITING => Reply::Waiting,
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
