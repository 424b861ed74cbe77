//! Encodes the fields of a request that depend on its call.

use std::sync::Arc;

use coronet_ring::bytes::{Reader, read_text, write_text};
use coronet_ring::collection::collected::CollectedDots;
use coronet_ring::gossip::member::MAX_ADDRESS_BYTES;
use coronet_ring::leaves::LeafSet;
use coronet_ring::region::message::RelayRequest;
use coronet_ring::rpc::inventory::{InventoryRequest, TotalsRequest};
use coronet_ring::rpc::listing::{ChunkLimit, KnownKeys};
use coronet_ring::rpc::operation::Operation;
use coronet_ring::rpc::step::{EncodedStep, HandoverRequest, RegisterPage};
use coronet_ring::rpc::sums::SumsRequest;
use coronet_ring::rpc::{Advertisement, Call, Durability, RespAddress};
use coronet_ring::{Actor, Cycle, Dot, NodeId};

use super::fields::{
    DecodeResult, borrow_bytes, read_bool, read_bytes, read_option, read_sized, require_field,
    write_bytes, write_option, write_part, write_sized,
};
use super::message::MessageError;
use super::write::{read_client_write, read_preface, write_client_write, write_preface};
use super::{feed, kinds};

fn write_durability_and_hint(durability: Durability, hint_for: Option<NodeId>, into: &mut Vec<u8>) {
    into.push(durability as u8);
    write_option(hint_for.as_ref(), into, |node, into| {
        into.extend_from_slice(&node.0.to_le_bytes());
    });
}

/// Returns the kind of the message.
pub(super) fn write_call(call: &Call, into: &mut Vec<u8>) -> u8 {
    match call {
        Call::Apply { write, preface, durability, hint_for } => {
            write_client_write(write, into);
            write_preface(preface, into);
            write_durability_and_hint(*durability, *hint_for, into);
            kinds::CALL_APPLY
        }
        Call::Merge { object, durability, hint_for } => {
            write_bytes(object, into);
            write_durability_and_hint(*durability, *hint_for, into);
            kinds::CALL_MERGE
        }
        Call::MergeDelta { delta, durability, hint_for } => {
            write_bytes(delta, into);
            write_durability_and_hint(*durability, *hint_for, into);
            kinds::CALL_MERGE_DELTA
        }
        Call::Read { max_inline_bytes } => {
            into.extend_from_slice(&max_inline_bytes.to_le_bytes());
            kinds::CALL_READ
        }
        Call::MonotonicRead { is_whole } => {
            into.push(u8::from(*is_whole));
            kinds::CALL_MONOTONIC_READ
        }
        Call::ReadPart { selection } => {
            write_bytes(selection, into);
            kinds::CALL_READ_PART
        }
        Call::Fetch => kinds::CALL_FETCH,
        Call::List { prefix, after, limit } => {
            write_bytes(prefix, into);
            write_option(after.as_deref(), into, write_bytes);
            into.extend_from_slice(&limit.keys.to_le_bytes());
            into.extend_from_slice(&limit.lookahead.to_le_bytes());
            kinds::CALL_LIST
        }
        Call::ReadFeed(read) => {
            feed::write_log_read(read, into);
            kinds::CALL_READ_FEED
        }
        Call::SumLeaves { known_total } => {
            write_option(known_total.as_ref(), into, |total, into| {
                into.extend_from_slice(&total.to_le_bytes());
            });
            kinds::CALL_SUM_LEAVES
        }
        Call::ListLeaves { leaves, after, is_transfer, known } => {
            leaves.write(into);
            into.push(u8::from(*is_transfer));
            write_option(after.as_deref(), into, write_bytes);
            write_option(known.as_deref(), into, write_known_keys);
            kinds::CALL_LIST_LEAVES
        }
        Call::ListGarbage { cycle, after } => {
            into.extend_from_slice(&cycle.0.to_le_bytes());
            write_option(after.as_deref(), into, write_bytes);
            kinds::CALL_LIST_GARBAGE
        }
        Call::ListForgotten { after } => {
            write_option(after.as_deref(), into, write_bytes);
            kinds::CALL_LIST_FORGOTTEN
        }
        Call::TakeOver { copy } => {
            write_option(copy.as_deref(), into, write_bytes);
            kinds::CALL_TAKE_OVER
        }
        Call::DropGhosts { dots } => {
            write_dots(dots, into);
            kinds::CALL_DROP_GHOSTS
        }
        Call::Relay(request) => {
            request.write(into);
            kinds::CALL_RELAY
        }
        Call::Sums(request) => write_part(kinds::CALL_SUMS, into, |into| request.write(into)),
        Call::Handover(HandoverRequest::List(leaf)) => {
            into.push(*leaf);
            kinds::CALL_LIST_REGISTERS
        }
        Call::Handover(HandoverRequest::Adopt(page)) => {
            write_part(kinds::CALL_ADOPT_REGISTERS, into, |into| page.write(into))
        }
        Call::ExchangeCollected(bound) => {
            write_part(kinds::CALL_EXCHANGE_COLLECTED, into, |into| bound.write(into))
        }
        Call::Inventory(InventoryRequest::Totals(request)) => {
            request.write(into);
            kinds::CALL_LIST_TOTALS
        }
        Call::Inventory(InventoryRequest::Garbage(cycle)) => {
            into.extend_from_slice(&cycle.0.to_le_bytes());
            kinds::CALL_LIST_GARBAGE_PLACES
        }
        Call::Step(step) => {
            write_bytes(step.as_bytes(), into);
            kinds::CALL_STEP
        }
        Call::Forward(operation) => {
            write_sized(operation.estimate_bytes(), into, |into| operation.encode(into));
            kinds::CALL_FORWARD
        }
        Call::DescribeKeyspace => kinds::CALL_DESCRIBE_KEYSPACE,
        Call::Compact { starts } => {
            into.push(u8::from(*starts));
            kinds::CALL_COMPACT
        }
        Call::Advertise(advertisement) => {
            write_advertisement(advertisement, into);
            kinds::CALL_ADVERTISE
        }
        Call::LoadScripts(texts) => {
            write_bytes(texts, into);
            kinds::CALL_LOAD_SCRIPTS
        }
        Call::Passing(call) => {
            let at = into.len();
            into.push(0);
            into[at] = write_call(call, into);
            kinds::CALL_PASSING
        }
        // The first two stay within a node.
        Call::HintPartition { .. } | Call::Decide(_) | Call::Unknown => kinds::CALL_UNKNOWN,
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

/// `None` for a kind that this release does not know.
pub(super) fn read_call(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<Option<Call>> {
    Ok(Some(match kind {
        kinds::CALL_APPLY => Call::Apply {
            write: read_client_write(reader)?,
            preface: read_preface(reader)?,
            durability: read_durability(reader)?,
            hint_for: read_hint_target(reader)?,
        },
        kinds::CALL_MERGE => Call::Merge {
            object: read_bytes(reader)?,
            durability: read_durability(reader)?,
            hint_for: read_hint_target(reader)?,
        },
        kinds::CALL_MERGE_DELTA => Call::MergeDelta {
            delta: read_bytes(reader)?,
            durability: read_durability(reader)?,
            hint_for: read_hint_target(reader)?,
        },
        kinds::CALL_READ => Call::Read { max_inline_bytes: require_field(reader.u32())? },
        kinds::CALL_MONOTONIC_READ => Call::MonotonicRead { is_whole: read_bool(reader, "whole")? },
        kinds::CALL_READ_PART => Call::ReadPart { selection: read_bytes(reader)? },
        kinds::CALL_RELAY => Call::Relay(require_field(RelayRequest::read(reader))?),
        kinds::CALL_FETCH => Call::Fetch,
        kinds::CALL_READ_FEED => Call::ReadFeed(feed::read_log_read(reader)?),
        kinds::CALL_LIST => Call::List {
            prefix: read_bytes(reader)?,
            after: read_option(reader, "position", read_bytes)?,
            limit: ChunkLimit {
                keys: require_field(reader.u16())?,
                lookahead: require_field(reader.u16())?,
            },
        },
        kinds::CALL_SUM_LEAVES => {
            let known_total = read_option(reader, "total", |reader| require_field(reader.u64()))?;
            Call::SumLeaves { known_total }
        }
        kinds::CALL_TAKE_OVER => Call::TakeOver { copy: read_option(reader, "copy", read_bytes)? },
        kinds::CALL_LIST_FORGOTTEN => {
            Call::ListForgotten { after: read_option(reader, "position", read_bytes)? }
        }
        kinds::CALL_DROP_GHOSTS => Call::DropGhosts { dots: require_field(read_dots(reader))? },
        kinds::CALL_LIST_GARBAGE => Call::ListGarbage {
            cycle: Cycle(require_field(reader.u64())?),
            after: read_option(reader, "position", read_bytes)?,
        },
        kinds::CALL_LIST_LEAVES => Call::ListLeaves {
            leaves: require_field(LeafSet::read(reader))?,
            is_transfer: read_bool(reader, "transfer")?,
            after: read_option(reader, "position", read_bytes)?,
            known: read_option(reader, "known keys", read_known_keys)?.map(Box::new),
        },
        kinds::CALL_SUMS => Call::Sums(read_sized(reader, "request for sums", SumsRequest::read)?),
        kinds::CALL_LIST_REGISTERS => {
            Call::Handover(HandoverRequest::List(require_field(reader.u8())?))
        }
        kinds::CALL_ADOPT_REGISTERS => {
            let page = read_sized(reader, "page of registers", RegisterPage::read)?;
            Call::Handover(HandoverRequest::Adopt(page))
        }
        kinds::CALL_EXCHANGE_COLLECTED => {
            Call::ExchangeCollected(read_sized(reader, "bound", CollectedDots::read)?)
        }
        kinds::CALL_LIST_TOTALS => {
            Call::Inventory(InventoryRequest::Totals(require_field(TotalsRequest::read(reader))?))
        }
        kinds::CALL_LIST_GARBAGE_PLACES => {
            Call::Inventory(InventoryRequest::Garbage(Cycle(require_field(reader.u64())?)))
        }
        kinds::CALL_STEP => decode_step(borrow_bytes(reader)?),
        kinds::CALL_FORWARD => {
            Call::Forward(Arc::new(read_sized(reader, "operation", Operation::read)?))
        }
        kinds::CALL_DESCRIBE_KEYSPACE => Call::DescribeKeyspace,
        kinds::CALL_COMPACT => Call::Compact { starts: read_bool(reader, "start")? },
        kinds::CALL_ADVERTISE => {
            Call::Advertise(Box::new(require_field(read_advertisement(reader))?))
        }
        kinds::CALL_LOAD_SCRIPTS => Call::LoadScripts(borrow_bytes(reader)?.into()),
        kinds::CALL_PASSING => match require_field(reader.u8())? {
            kinds::CALL_PASSING => return Ok(None),
            kind => return Ok(read_call(kind, reader)?.map(|call| Call::Passing(Box::new(call)))),
        },
        _ => return Ok(None),
    }))
}

/// A record passes a step on unread, so the replica refuses a malformed one, and the link stays.
pub(super) fn decode_step(bytes: &[u8]) -> Call {
    EncodedStep::copy_from(bytes).map_or(Call::Unknown, Call::Step)
}

fn write_advertisement(advertisement: &Advertisement, into: &mut Vec<u8>) {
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
