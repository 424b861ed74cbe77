//! Encodes the fields of a request that depend on its kind.

use coronet_ring::anti_entropy::leaves::LeafSet;
use coronet_ring::bytes::Reader;
use coronet_ring::coordinate::message::{ClientWrite, Durability, KnownKeys, ReplicaRequest};
use coronet_ring::region::message::RelayRequest;
use coronet_ring::rpc::Envelope;
use coronet_ring::{Actor, Cycle, Dot, NodeId};

use super::fields::{
    DecodeResult, read_bool, read_bytes, read_envelope, read_option, require_field, write_bytes,
    write_envelope, write_option,
};
use super::message::MessageError;
use super::{feed, kinds};

fn write_durability_and_hint(durability: Durability, hint_for: Option<NodeId>, into: &mut Vec<u8>) {
    into.push(durability as u8);
    write_option(hint_for.as_ref(), into, |node, into| {
        into.extend_from_slice(&node.0.to_le_bytes());
    });
}

pub(super) fn write_request(request: &ReplicaRequest, into: &mut Vec<u8>) {
    if let Some(envelope) = Envelope::find_in_request(request) {
        return write_envelope(envelope, into);
    }
    match request {
        ReplicaRequest::Apply { write, durability, hint_for } => {
            write_option(write.value.as_deref(), into, write_bytes);
            write_bytes(&write.context, into);
            into.push(u8::from(write.replace));
            write_option(write.token.as_ref(), into, |token, into| into.extend_from_slice(token));
            write_durability_and_hint(*durability, *hint_for, into);
        }
        ReplicaRequest::Merge { object, durability, hint_for }
        | ReplicaRequest::MergeDelta { delta: object, durability, hint_for } => {
            write_bytes(object, into);
            write_durability_and_hint(*durability, *hint_for, into);
        }
        ReplicaRequest::Read { max_inline_bytes } => {
            into.extend_from_slice(&max_inline_bytes.to_le_bytes());
        }
        ReplicaRequest::List { prefix, after, limit } => {
            write_bytes(prefix, into);
            write_option(after.as_deref(), into, write_bytes);
            into.extend_from_slice(&limit.to_le_bytes());
        }
        ReplicaRequest::SumLeaves { known_total } => {
            write_option(known_total.as_ref(), into, |total, into| {
                into.extend_from_slice(&total.to_le_bytes());
            });
        }
        ReplicaRequest::Fetch | ReplicaRequest::RecountLeaves => {}
        ReplicaRequest::Relay(request) => request.write(into),
        ReplicaRequest::TakeOver { copy } => write_option(copy.as_deref(), into, write_bytes),
        ReplicaRequest::ListForgotten { after } => {
            write_option(after.as_deref(), into, write_bytes)
        }
        ReplicaRequest::DropGhosts { dots } => write_dots(dots, into),
        ReplicaRequest::ReadFeed(read) => feed::write_log_read(read, into),
        ReplicaRequest::ListGarbage { cycle, after } => {
            into.extend_from_slice(&cycle.0.to_le_bytes());
            write_option(after.as_deref(), into, write_bytes);
        }
        ReplicaRequest::ListLeaves { leaves, after, is_transfer, known } => {
            leaves.write(into);
            into.push(u8::from(*is_transfer));
            write_option(after.as_deref(), into, write_bytes);
            write_option(known.as_deref(), into, write_known_keys);
        }
    }
}

fn read_durability(reader: &mut Reader<'_>) -> DecodeResult<Durability> {
    match require_field(reader.u8())? {
        0 => Ok(Durability::Durable),
        1 => Ok(Durability::Buffered),
        value => Err(MessageError::Unknown { what: "durability", value }),
    }
}

fn read_hint_target(reader: &mut Reader<'_>) -> DecodeResult<Option<NodeId>> {
    read_option(reader, "hint", |reader| require_field(reader.u128()).map(NodeId))
}

pub(super) fn read_request(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<ReplicaRequest> {
    Ok(match kind {
        kinds::REQUEST_APPLY => {
            let value = read_option(reader, "value", read_bytes)?;
            let context = read_bytes(reader)?;
            let replace = read_bool(reader, "replace")?;
            let token = read_option(reader, "token", |reader| require_field(reader.array::<16>()))?;
            let write = ClientWrite { value, context, replace, token, ..ClientWrite::default() };
            ReplicaRequest::Apply {
                write,
                durability: read_durability(reader)?,
                hint_for: read_hint_target(reader)?,
            }
        }
        kinds::REQUEST_MERGE => ReplicaRequest::Merge {
            object: read_bytes(reader)?,
            durability: read_durability(reader)?,
            hint_for: read_hint_target(reader)?,
        },
        kinds::REQUEST_MERGE_DELTA => ReplicaRequest::MergeDelta {
            delta: read_bytes(reader)?,
            durability: read_durability(reader)?,
            hint_for: read_hint_target(reader)?,
        },
        kinds::REQUEST_READ => {
            ReplicaRequest::Read { max_inline_bytes: require_field(reader.u32())? }
        }
        kinds::REQUEST_RELAY => ReplicaRequest::Relay(require_field(RelayRequest::read(reader))?),
        kinds::REQUEST_NUMBERED => Envelope::build_request(read_envelope(reader)?),
        kinds::REQUEST_FETCH => ReplicaRequest::Fetch,
        kinds::REQUEST_READ_FEED => ReplicaRequest::ReadFeed(feed::read_log_read(reader)?),
        kinds::REQUEST_LIST => ReplicaRequest::List {
            prefix: read_bytes(reader)?,
            after: read_option(reader, "position", read_bytes)?,
            limit: require_field(reader.u32())?,
        },
        kinds::REQUEST_SUM_LEAVES => {
            let known_total = read_option(reader, "total", |reader| require_field(reader.u64()))?;
            ReplicaRequest::SumLeaves { known_total }
        }
        kinds::REQUEST_RECOUNT_LEAVES => ReplicaRequest::RecountLeaves,
        kinds::REQUEST_TAKE_OVER => {
            ReplicaRequest::TakeOver { copy: read_option(reader, "copy", read_bytes)? }
        }
        kinds::REQUEST_LIST_FORGOTTEN => {
            ReplicaRequest::ListForgotten { after: read_option(reader, "position", read_bytes)? }
        }
        kinds::REQUEST_DROP_GHOSTS => {
            ReplicaRequest::DropGhosts { dots: require_field(read_dots(reader))? }
        }
        kinds::REQUEST_LIST_GARBAGE => ReplicaRequest::ListGarbage {
            cycle: Cycle(require_field(reader.u64())?),
            after: read_option(reader, "position", read_bytes)?,
        },
        _ => ReplicaRequest::ListLeaves {
            leaves: require_field(LeafSet::read(reader))?,
            is_transfer: read_bool(reader, "transfer")?,
            after: read_option(reader, "position", read_bytes)?,
            known: read_option(reader, "known keys", read_known_keys)?.map(Box::new),
        },
    })
}

fn write_dots(dots: &[Dot], into: &mut Vec<u8>) {
    into.extend_from_slice(&(dots.len() as u32).to_le_bytes()); // at most the siblings of an object
    for dot in dots {
        into.extend_from_slice(&dot.actor.0.to_le_bytes());
        into.extend_from_slice(&dot.counter.to_le_bytes());
    }
}

fn read_dots(reader: &mut Reader<'_>) -> Option<Vec<Dot>> {
    (0..reader.u32()?).map(|_| Some(Dot::new(Actor(reader.u64()?), reader.u64()?))).collect()
}

fn write_known_keys(known: &KnownKeys, into: &mut Vec<u8>) {
    write_option(known.until.as_deref(), into, write_bytes);
    into.extend_from_slice(&(known.hashes.len() as u32).to_le_bytes()); // the keys of one page
    known.hashes.iter().for_each(|hash| into.extend_from_slice(&hash.to_le_bytes()));
}

fn read_known_keys(reader: &mut Reader<'_>) -> DecodeResult<KnownKeys> {
    let until = read_option(reader, "bound", read_bytes)?;
    let hashes = (0..require_field(reader.u32())?).map(|_| reader.u64()).collect();
    Ok(KnownKeys { until, hashes: require_field(hashes)? })
}
