//! Encodes the fields of a request that depend on its call.

use coronet_ring::bytes::Reader;
use coronet_ring::leaves::LeafSet;
use coronet_ring::region::message::RelayRequest;
use coronet_ring::rpc::inventory::InventoryRequest;
use coronet_ring::rpc::listing::{ChunkLimit, KnownKeys};
use coronet_ring::rpc::step::HandoverRequest;
use coronet_ring::rpc::{Call, ClientWrite, Durability, MAX_MONOTONIC_INLINE_BYTES};
use coronet_ring::{Actor, Cycle, Dot, NodeId};

use super::disguise::{self, write_as_cursor, write_as_delta};
use super::fields::{
    DecodeResult, borrow_bytes, read_bool, read_bytes, read_option, require_field, write_bytes,
    write_option, write_sized,
};
use super::message::MessageError;
use super::preface::{split_preface, write_preface};
use super::{feed, kinds, numbered};

fn write_durability_and_hint(durability: Durability, hint_for: Option<NodeId>, into: &mut Vec<u8>) {
    into.push(durability as u8);
    write_option(hint_for.as_ref(), into, |node, into| {
        into.extend_from_slice(&node.0.to_le_bytes());
    });
}

fn write_read(max_inline_bytes: u32, into: &mut Vec<u8>) -> u8 {
    into.extend_from_slice(&max_inline_bytes.to_le_bytes());
    kinds::REQUEST_READ
}

/// Returns the kind of the message.
pub(super) fn write_call(call: &Call, into: &mut Vec<u8>) -> u8 {
    match call {
        Call::Apply { write, preface, durability, hint_for } => {
            write_option(write.value.as_deref(), into, write_bytes);
            write_sized(preface.count_copy_bytes(), into, |into| {
                write_preface(preface, into);
                into.extend_from_slice(&write.context);
            });
            into.push(u8::from(write.replace));
            write_option(write.token.as_ref(), into, |token, into| into.extend_from_slice(token));
            write_durability_and_hint(*durability, *hint_for, into);
            kinds::REQUEST_APPLY
        }
        Call::Merge { object, durability, hint_for } => {
            write_bytes(object, into);
            write_durability_and_hint(*durability, *hint_for, into);
            kinds::REQUEST_MERGE
        }
        Call::MergeDelta { delta, durability, hint_for } => {
            write_bytes(delta, into);
            write_durability_and_hint(*durability, *hint_for, into);
            kinds::REQUEST_MERGE_DELTA
        }
        Call::Read { max_inline_bytes } => write_read(*max_inline_bytes, into),
        Call::MonotonicRead { is_whole: false } => write_read(MAX_MONOTONIC_INLINE_BYTES, into),
        Call::MonotonicRead { is_whole: true } => write_read(disguise::MONOTONIC_WHOLE_BYTES, into),
        Call::Fetch => kinds::REQUEST_FETCH,
        Call::List { prefix, after, limit } => {
            write_bytes(prefix, into);
            write_option(after.as_deref(), into, write_bytes);
            into.extend_from_slice(&limit.keys.to_le_bytes());
            into.extend_from_slice(&limit.lookahead.to_le_bytes());
            kinds::REQUEST_LIST
        }
        Call::ReadFeed(read) => {
            feed::write_log_read(read, into);
            kinds::REQUEST_READ_FEED
        }
        Call::SumLeaves { known_total } => {
            write_option(known_total.as_ref(), into, |total, into| {
                into.extend_from_slice(&total.to_le_bytes());
            });
            kinds::REQUEST_SUM_LEAVES
        }
        Call::ListLeaves { leaves, after, is_transfer, known } => {
            leaves.write(into);
            into.push(u8::from(*is_transfer));
            write_option(after.as_deref(), into, write_bytes);
            write_option(known.as_deref(), into, write_known_keys);
            kinds::REQUEST_LIST_LEAVES
        }
        Call::ListGarbage { cycle, after } => {
            into.extend_from_slice(&cycle.0.to_le_bytes());
            write_option(after.as_deref(), into, write_bytes);
            kinds::REQUEST_LIST_GARBAGE
        }
        Call::ListForgotten { after } => {
            write_option(after.as_deref(), into, write_bytes);
            kinds::REQUEST_LIST_FORGOTTEN
        }
        Call::TakeOver { copy } => {
            write_option(copy.as_deref(), into, write_bytes);
            kinds::REQUEST_TAKE_OVER
        }
        Call::DropGhosts { dots } => {
            write_dots(dots, into);
            kinds::REQUEST_DROP_GHOSTS
        }
        Call::Relay(request) => {
            request.write(into);
            kinds::REQUEST_RELAY
        }
        Call::Sums(request) => write_as_cursor(disguise::SUMS, into, |into| request.write(into)),
        Call::Handover(HandoverRequest::List(leaf)) => {
            write_as_cursor(disguise::LIST_REGISTERS, into, |into| into.push(*leaf))
        }
        Call::Handover(HandoverRequest::Adopt(page)) => {
            write_as_cursor(disguise::ADOPT_REGISTERS, into, |into| page.write(into))
        }
        Call::ExchangeCollected(bound) => {
            write_as_cursor(disguise::COLLECTED, into, |into| bound.write(into))
        }
        Call::Inventory(InventoryRequest::Totals(request)) => {
            write_as_cursor(disguise::TOTALS, into, |into| request.write(into))
        }
        Call::Inventory(InventoryRequest::Garbage(cycle)) => {
            write_as_cursor(disguise::GARBAGE, into, |into| into.extend(cycle.0.to_le_bytes()))
        }
        Call::Step(step) => disguise::write_step(step.as_bytes(), into),
        Call::Forward(operation) => {
            let bytes = operation.estimate_bytes();
            let Some(write) = &operation.write else {
                return write_as_delta(bytes, into, |into| {
                    into.push(disguise::TAG_FORWARD);
                    operation.encode(into)
                });
            };
            numbered::write_call(numbered::CALL_FORWARD, bytes, into, |into| {
                write.terms.write(into);
                operation.encode(into);
            })
        }
        Call::DescribeKeyspace => {
            numbered::write_call(numbered::CALL_DESCRIBE_KEYSPACE, 0, into, |_| {})
        }
        Call::Compact { starts } => numbered::write_call(numbered::CALL_COMPACT, 0, into, |into| {
            into.push((*starts).into())
        }),
        Call::Advertise(it) => numbered::write_call(numbered::CALL_ADVERTISE, 0, into, |into| {
            numbered::write_advertisement(it, into)
        }),
        Call::LoadScripts(texts) => {
            numbered::write_call(numbered::CALL_LOAD_SCRIPTS, texts.len(), into, |into| {
                coronet_ring::bytes::write_string(texts, into)
            })
        }
        // The first two stay within a node.
        Call::HintPartition { .. } | Call::Decide(_) | Call::Unknown => {
            numbered::write_call(numbered::UNKNOWN, 0, into, |_| {})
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

pub(super) fn read_call(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<Call> {
    Ok(match kind {
        kinds::REQUEST_APPLY => {
            let value = read_option(reader, "value", read_bytes)?;
            let context = borrow_bytes(reader)?;
            let replace = read_bool(reader, "replace")?;
            let token = read_option(reader, "token", |reader| require_field(reader.array::<16>()))?;
            let (durability, hint_for) = (read_durability(reader)?, read_hint_target(reader)?);
            let Some((preface, context)) = split_preface(context) else { return Ok(Call::Unknown) };
            let context = context.to_vec();
            let write = ClientWrite { value, context, replace, token, ..ClientWrite::default() };
            Call::Apply { write, preface, durability, hint_for }
        }
        kinds::REQUEST_MERGE => Call::Merge {
            object: read_bytes(reader)?,
            durability: read_durability(reader)?,
            hint_for: read_hint_target(reader)?,
        },
        kinds::REQUEST_MERGE_DELTA => {
            let delta = borrow_bytes(reader)?;
            let (durability, hint_for) = (read_durability(reader)?, read_hint_target(reader)?);
            disguise::find_in_delta(delta).unwrap_or_else(|| Call::MergeDelta {
                delta: delta.to_vec(),
                durability,
                hint_for,
            })
        }
        kinds::REQUEST_READ => disguise::identify_read(require_field(reader.u32())?),
        kinds::REQUEST_RELAY => Call::Relay(require_field(RelayRequest::read(reader))?),
        kinds::REQUEST_NUMBERED => {
            let number = require_field(reader.u16())?;
            numbered::read_call(number, &mut Reader::new(borrow_bytes(reader)?))
                .unwrap_or(Call::Unknown)
        }
        kinds::REQUEST_FETCH => Call::Fetch,
        kinds::REQUEST_READ_FEED => Call::ReadFeed(feed::read_log_read(reader)?),
        kinds::REQUEST_LIST => Call::List {
            prefix: read_bytes(reader)?,
            after: read_option(reader, "position", read_bytes)?,
            limit: ChunkLimit {
                keys: require_field(reader.u16())?,
                lookahead: require_field(reader.u16())?,
            },
        },
        kinds::REQUEST_SUM_LEAVES => {
            let known_total = read_option(reader, "total", |reader| require_field(reader.u64()))?;
            Call::SumLeaves { known_total }
        }
        kinds::REQUEST_UNUSED => Call::Unknown,
        kinds::REQUEST_TAKE_OVER => {
            Call::TakeOver { copy: read_option(reader, "copy", read_bytes)? }
        }
        kinds::REQUEST_LIST_FORGOTTEN => {
            let after = read_option(reader, "position", read_bytes)?;
            after
                .as_deref()
                .and_then(disguise::find_in_cursor)
                .unwrap_or(Call::ListForgotten { after })
        }
        kinds::REQUEST_DROP_GHOSTS => Call::DropGhosts { dots: require_field(read_dots(reader))? },
        kinds::REQUEST_LIST_GARBAGE => Call::ListGarbage {
            cycle: Cycle(require_field(reader.u64())?),
            after: read_option(reader, "position", read_bytes)?,
        },
        _ => Call::ListLeaves {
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
