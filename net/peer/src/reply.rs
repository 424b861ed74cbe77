//! Encodes the fields of a response that depend on its reply.

use coronet_ring::Hlc;
use coronet_ring::bytes::Reader;
use coronet_ring::leaves::LEAVES;
use coronet_ring::region::message::KeyPage;
use coronet_ring::rpc::listing::{
    Chunk, KeyDigest, KeyObject, KeySummary, LeafKeysPage, PartitionKeys, Section,
};
use coronet_ring::rpc::{AppliedWrite, ReplicaError, Reply};

use super::disguise::{self, write_as_copy, write_as_page};
use super::fields::{
    DecodeResult, borrow_bytes, read_bool, read_bytes, read_option, require_field, write_bytes,
    write_option, write_sized,
};
use super::message::MessageError;
use super::refusal::{read_refusal, write_refusal};
use super::{feed, kinds, numbered};

/// Bits of the flags byte of `Applied`. The delta, if any, follows that byte.
const APPLIED_STORED: u8 = 1;
const APPLIED_HAS_DELTA: u8 = 2;

/// Returns the kind of the message.
pub(super) fn write_reply(reply: &Reply, into: &mut Vec<u8>) -> u8 {
    match reply {
        Reply::Applied { write, is_stored } => {
            write_bytes(&write.object, into);
            write_sized(0, into, |into| write.write_noted_result(into));
            into.extend_from_slice(&write.hlc.0.to_le_bytes());
            into.extend_from_slice(&write.siblings.to_le_bytes());
            let flags = if *is_stored { APPLIED_STORED } else { 0 };
            into.push(flags | if write.delta.is_some() { APPLIED_HAS_DELTA } else { 0 });
            write.delta.iter().for_each(|delta| write_bytes(delta, into));
            kinds::RESPONSE_APPLIED
        }
        // Like an applied write without context, timestamp, siblings and flags.
        Reply::Report(object) => {
            write_bytes(object, into);
            into.extend_from_slice(&[0; 4 + 8 + 2 + 1]);
            kinds::RESPONSE_APPLIED
        }
        Reply::Stored => kinds::RESPONSE_STORED,
        Reply::Copy(copy) => {
            write_option(copy.as_deref(), into, write_bytes);
            kinds::RESPONSE_COPY
        }
        Reply::Digest(number) | Reply::Outbid(number) => {
            into.extend_from_slice(&number.to_le_bytes());
            kinds::RESPONSE_DIGEST
        }
        Reply::Keys(chunk) => {
            write_chunk(chunk, into);
            kinds::RESPONSE_KEYS
        }
        Reply::FeedChunk(chunk) => {
            feed::write_chunk(chunk, into);
            kinds::RESPONSE_FEED_CHUNK
        }
        Reply::LeafSums(sums) => {
            write_option(sums.as_deref(), into, |sums, into| {
                sums.iter().for_each(|sum| into.extend_from_slice(&sum.to_le_bytes()));
            });
            kinds::RESPONSE_LEAF_SUMS
        }
        Reply::Page(page) => {
            write_leaf_keys(page, into);
            kinds::RESPONSE_LEAF_KEYS
        }
        Reply::KeyPage(page) => {
            page.write(into);
            kinds::RESPONSE_KEY_PAGE
        }
        Reply::Refused(error) => write_refusal(*error, into),
        Reply::NeedsCopies => write_refusal(ReplicaError::MissingBase, into),
        Reply::Snapshot(snapshot) => write_as_page(&[], 0, into, |into| snapshot.write(into)),
        Reply::LogPage(page) => write_as_page(&[], page.read_bytes, into, |into| page.write(into)),
        Reply::Registers(page) => write_as_page(&[], 0, into, |into| page.write(into)),
        Reply::Collected(bound) => write_as_page(&[], 0, into, |into| bound.write(into)),
        Reply::Totals(totals) => {
            write_as_page(disguise::TOTALS, 0, into, |into| totals.write(into))
        }
        Reply::GarbagePlaces(places) => {
            write_as_page(disguise::GARBAGE, 0, into, |into| places.write(into))
        }
        Reply::Promise(promise) => {
            write_as_copy(promise.estimate_bytes(), into, |into| promise.write(into))
        }
        Reply::Verdict { verdict, acks } => write_as_copy(verdict.len(), into, |into| {
            into.extend_from_slice(verdict);
            into.extend([acks.acknowledgments, acks.racks]);
        }),
        Reply::InDoubt => write_reply(&Reply::Copy(None), into),
        Reply::Waiting => numbered::write_reply(numbered::REPLY_WAITING, into, |_| {}),
        Reply::Counters(counters) => {
            numbered::write_reply(numbered::REPLY_COUNTERS, into, |into| {
                numbered::write_counters(counters, into)
            })
        }
        // The first stays within a node.
        Reply::Results { .. } | Reply::Unknown => {
            numbered::write_reply(numbered::UNKNOWN, into, |_| {})
        }
    }
}

/// A [disguised](super::identify_reply) reply decodes as its carrier.
pub(super) fn read_reply(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<Reply> {
    Ok(match kind {
        kinds::RESPONSE_APPLIED => read_applied(reader)?,
        kinds::RESPONSE_STORED => Reply::Stored,
        kinds::RESPONSE_COPY => Reply::Copy(read_option(reader, "copy", read_bytes)?),
        kinds::RESPONSE_KEY_PAGE => Reply::KeyPage(Box::new(require_field(KeyPage::read(reader))?)),
        kinds::RESPONSE_DIGEST => Reply::Digest(require_field(reader.u64())?),
        kinds::RESPONSE_KEYS => read_chunk(reader)?.map_or(Reply::Unknown, Reply::Keys),
        kinds::RESPONSE_LEAF_SUMS => Reply::LeafSums(read_option(reader, "sums", |reader| {
            let mut sums = Box::new([0; LEAVES]);
            for sum in sums.iter_mut() {
                *sum = require_field(reader.u64())?;
            }
            Ok(sums)
        })?),
        kinds::RESPONSE_NUMBERED => {
            let number = require_field(reader.u16())?;
            numbered::read_reply(number, &mut Reader::new(borrow_bytes(reader)?))
                .unwrap_or(Reply::Unknown)
        }
        kinds::RESPONSE_LEAF_KEYS => Reply::Page(read_leaf_keys(reader)?),
        kinds::RESPONSE_FEED_CHUNK => Reply::FeedChunk(Box::new(feed::read_chunk(reader)?)),
        _ => Reply::Refused(read_refusal(reader)?),
    })
}

fn read_applied(reader: &mut Reader<'_>) -> DecodeResult<Reply> {
    let object = read_bytes(reader)?;
    let noted_result = borrow_bytes(reader)?;
    let hlc = Hlc(require_field(reader.u64())?);
    let siblings = require_field(reader.u16())?;
    let flags = require_field(reader.u8())?;
    if flags & !(APPLIED_STORED | APPLIED_HAS_DELTA) != 0 {
        return Err(MessageError::Unknown { what: "flags", value: flags });
    }
    let delta = (flags & APPLIED_HAS_DELTA != 0).then(|| read_bytes(reader)).transpose()?;
    if siblings == 0 && noted_result.is_empty() {
        return Ok(Reply::Report(object));
    }
    let write = AppliedWrite::new(object, delta, noted_result, hlc, siblings);
    Ok(Reply::Applied { write, is_stored: flags & APPLIED_STORED != 0 })
}

/// An entry with an empty key begins a section, and has its first and last partition.
fn write_chunk(chunk: &Chunk, into: &mut Vec<u8>) {
    let write_entries = |keys: &PartitionKeys, into: &mut Vec<u8>| {
        for entry in &keys.entries {
            write_bytes(&entry.key, into);
            write_bytes(&entry.object, into);
        }
    };
    into.extend_from_slice(&((chunk.count_keys() + chunk.ahead.len()) as u32).to_le_bytes());
    write_entries(&chunk.requested, into);
    for Section { partitions, keys } in &chunk.ahead {
        write_bytes(&[], into);
        let bounds = [partitions.start(), partitions.end()].map(|it| it.to_le_bytes());
        write_bytes(bounds.as_flattened(), into);
        write_entries(keys, into);
    }
    into.push(chunk.ahead.last().map_or(&chunk.requested, |last| &last.keys).is_complete.into());
}

/// `None` for an incomplete chunk without a key to continue from: its coordinator would repeat the
/// request forever.
fn read_chunk(reader: &mut Reader<'_>) -> DecodeResult<Option<Chunk>> {
    let mut chunk = Chunk { requested: PartitionKeys::EMPTY, ahead: Vec::new() };
    for _ in 0..require_field(reader.u32())? {
        let key = read_bytes(reader)?;
        if key.is_empty() {
            let mut bounds = Reader::new(borrow_bytes(reader)?);
            let partitions = require_field(bounds.u16())?..=require_field(bounds.u16())?;
            chunk.ahead.push(Section { partitions, keys: PartitionKeys::EMPTY });
        } else {
            chunk.last_keys().entries.push(KeySummary { key, object: read_bytes(reader)? });
        }
    }
    let last = chunk.last_keys();
    last.is_complete = read_bool(reader, "complete")?;
    Ok((last.is_complete || !last.entries.is_empty()).then_some(chunk))
}

fn write_leaf_keys(page: &LeafKeysPage, into: &mut Vec<u8>) {
    into.extend_from_slice(&(page.entries.len() as u32).to_le_bytes());
    for entry in &page.entries {
        write_bytes(&entry.key, into);
        into.extend_from_slice(&entry.digest.to_le_bytes());
        into.extend_from_slice(&entry.bytes.to_le_bytes());
    }
    write_option(page.next.as_deref(), into, write_bytes);
    into.extend_from_slice(&page.read_bytes.to_le_bytes());
    into.extend_from_slice(&(page.objects.len() as u32).to_le_bytes());
    for sent in &page.objects {
        write_bytes(&sent.key, into);
        write_bytes(&sent.object, into);
    }
}

fn read_leaf_keys(reader: &mut Reader<'_>) -> DecodeResult<LeafKeysPage> {
    let count = require_field(reader.u32())?;
    // An entry has at least 16 bytes: a forged count cannot reserve more than 3 times the size of
    // the message.
    let mut entries = Vec::with_capacity((reader.len() / 16).min(count as usize));
    for _ in 0..count {
        let key = read_bytes(reader)?;
        let digest = require_field(reader.u64())?;
        entries.push(KeyDigest { key, digest, bytes: require_field(reader.u32())? });
    }
    let next = read_option(reader, "position", read_bytes)?;
    let disk_bytes = require_field(reader.u64())?;
    let mut objects = Vec::new();
    for _ in 0..require_field(reader.u32())? {
        objects.push(KeyObject { key: read_bytes(reader)?, object: read_bytes(reader)? });
    }
    Ok(LeafKeysPage { entries, objects, next, read_bytes: disk_bytes })
}
