//! Encodes the fields of a response that depend on its reply.

use coronet_ring::bytes::{Reader, read_text, write_text};
use coronet_ring::collection::collected::CollectedDots;
use coronet_ring::leaves::LEAVES;
use coronet_ring::quorum::AckSummary;
use coronet_ring::region::message::KeyPage;
use coronet_ring::rpc::Reply;
use coronet_ring::rpc::inventory::{GarbagePlaces, Totals};
use coronet_ring::rpc::listing::{
    Chunk, KeyDigest, KeyObject, KeySummary, LeafKeysPage, PartitionKeys, Section,
};
use coronet_ring::rpc::step::{Promise, RegisterPage};
use coronet_ring::rpc::sums::{LogPage, SumsSnapshot};

use super::fields::{
    DecodeResult, borrow_bytes, read_bool, read_bytes, read_option, read_sized, require_field,
    write_bytes, write_option, write_part, write_sized,
};
use super::message::MessageError;
use super::refusal::{read_refusal, write_refusal};
use super::write::{read_applied, write_applied};
use super::{feed, kinds};

const MAX_COUNTER_NAME_BYTES: usize = 255;

/// Returns the kind of the message.
pub(super) fn write_reply(reply: &Reply, into: &mut Vec<u8>) -> u8 {
    match reply {
        Reply::Applied { write, is_stored } => {
            write_applied(write, into);
            into.push(u8::from(*is_stored));
            kinds::REPLY_APPLIED
        }
        Reply::NeedsCopies => kinds::REPLY_NEEDS_COPIES,
        Reply::Report(object) => {
            write_bytes(object, into);
            kinds::REPLY_REPORT
        }
        Reply::Stored => kinds::REPLY_STORED,
        Reply::Copy(copy) => {
            write_option(copy.as_deref(), into, write_bytes);
            kinds::REPLY_COPY
        }
        Reply::Digest(digest) => {
            into.extend_from_slice(&digest.to_le_bytes());
            kinds::REPLY_DIGEST
        }
        Reply::Excerpt { head, excerpt } => {
            into.extend_from_slice(&head.to_le_bytes());
            write_bytes(excerpt, into);
            kinds::REPLY_EXCERPT
        }
        Reply::Keys(chunk) => {
            write_chunk(chunk, into);
            kinds::REPLY_KEYS
        }
        Reply::FeedChunk(chunk) => {
            feed::write_chunk(chunk, into);
            kinds::REPLY_FEED_CHUNK
        }
        Reply::LeafSums(sums) => {
            write_option(sums.as_deref(), into, |sums, into| {
                sums.iter().for_each(|sum| into.extend_from_slice(&sum.to_le_bytes()));
            });
            kinds::REPLY_LEAF_SUMS
        }
        Reply::Page(page) => {
            write_leaf_keys(page, into);
            kinds::REPLY_PAGE
        }
        Reply::KeyPage(page) => {
            page.write(into);
            kinds::REPLY_KEY_PAGE
        }
        Reply::Refused(error) => write_refusal(*error, into),
        Reply::Snapshot(snapshot) => {
            snapshot.write(into);
            kinds::REPLY_SNAPSHOT
        }
        Reply::LogPage(page) => {
            page.write(into);
            kinds::REPLY_LOG_PAGE
        }
        Reply::Registers(page) => write_part(kinds::REPLY_REGISTERS, into, |into| page.write(into)),
        Reply::Collected(bound) => {
            write_part(kinds::REPLY_COLLECTED, into, |into| bound.write(into))
        }
        Reply::Totals(totals) => write_part(kinds::REPLY_TOTALS, into, |into| totals.write(into)),
        Reply::GarbagePlaces(places) => {
            write_part(kinds::REPLY_GARBAGE_PLACES, into, |into| places.write(into))
        }
        Reply::Promise(promise) => {
            write_sized(promise.estimate_bytes(), into, |into| promise.write(into));
            kinds::REPLY_PROMISE
        }
        Reply::Outbid(highest) => {
            into.extend_from_slice(&highest.to_le_bytes());
            kinds::REPLY_OUTBID
        }
        Reply::Verdict { verdict, acks } => {
            write_bytes(verdict, into);
            into.extend([acks.acknowledgments, acks.racks]);
            kinds::REPLY_VERDICT
        }
        Reply::Waiting => kinds::REPLY_WAITING,
        Reply::InDoubt => kinds::REPLY_IN_DOUBT,
        Reply::Counters(counters) => {
            write_part(kinds::REPLY_COUNTERS, into, |into| write_counters(counters, into))
        }
        // The first stays within a node.
        Reply::Results { .. } | Reply::Unknown => kinds::REPLY_UNKNOWN,
    }
}

/// `None` for a kind that this release does not know.
pub(super) fn read_reply(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<Option<Reply>> {
    Ok(Some(match kind {
        kinds::REPLY_APPLIED => {
            Reply::Applied { write: read_applied(reader)?, is_stored: read_bool(reader, "stored")? }
        }
        kinds::REPLY_NEEDS_COPIES => Reply::NeedsCopies,
        kinds::REPLY_REPORT => Reply::Report(read_bytes(reader)?),
        kinds::REPLY_STORED => Reply::Stored,
        kinds::REPLY_COPY => Reply::Copy(read_option(reader, "copy", read_bytes)?),
        kinds::REPLY_DIGEST => Reply::Digest(require_field(reader.u64())?),
        kinds::REPLY_EXCERPT => {
            Reply::Excerpt { head: require_field(reader.u64())?, excerpt: read_bytes(reader)? }
        }
        kinds::REPLY_KEYS => Reply::Keys(read_chunk(reader)?),
        kinds::REPLY_FEED_CHUNK => Reply::FeedChunk(Box::new(feed::read_chunk(reader)?)),
        kinds::REPLY_LEAF_SUMS => Reply::LeafSums(read_option(reader, "sums", |reader| {
            let mut sums = Box::new([0; LEAVES]);
            for sum in sums.iter_mut() {
                *sum = require_field(reader.u64())?;
            }
            Ok(sums)
        })?),
        kinds::REPLY_PAGE => Reply::Page(read_leaf_keys(reader)?),
        kinds::REPLY_KEY_PAGE => Reply::KeyPage(Box::new(require_field(KeyPage::read(reader))?)),
        kinds::REPLY_REFUSED => Reply::Refused(read_refusal(reader)?),
        kinds::REPLY_SNAPSHOT => Reply::Snapshot(require_field(SumsSnapshot::read(reader))?),
        kinds::REPLY_LOG_PAGE => Reply::LogPage(require_field(LogPage::read(reader))?),
        kinds::REPLY_REGISTERS => {
            Reply::Registers(read_sized(reader, "page of registers", RegisterPage::read)?)
        }
        kinds::REPLY_COLLECTED => {
            Reply::Collected(read_sized(reader, "bound", CollectedDots::read)?)
        }
        kinds::REPLY_TOTALS => Reply::Totals(read_sized(reader, "list of totals", Totals::read)?),
        kinds::REPLY_GARBAGE_PLACES => {
            Reply::GarbagePlaces(read_sized(reader, "list of places", GarbagePlaces::read)?)
        }
        kinds::REPLY_PROMISE => decode_promise(borrow_bytes(reader)?),
        kinds::REPLY_OUTBID => Reply::Outbid(require_field(reader.u64())?),
        kinds::REPLY_VERDICT => {
            let verdict = read_bytes(reader)?;
            let [acknowledgments, racks] = require_field(reader.array())?;
            let acks = AckSummary { acknowledgments, racks, ..AckSummary::default() };
            Reply::Verdict { verdict, acks }
        }
        kinds::REPLY_WAITING => Reply::Waiting,
        kinds::REPLY_IN_DOUBT => Reply::InDoubt,
        kinds::REPLY_COUNTERS => {
            Reply::Counters(read_sized(reader, "list of counters", read_counters)?)
        }
        _ => return Ok(None),
    }))
}

/// An answer passes a promise on unread, so the proposer rejects a malformed one, and the link stays.
pub(super) fn decode_promise(bytes: &[u8]) -> Reply {
    Promise::decode(bytes).map_or(Reply::Unknown, Reply::Promise)
}

fn write_counters(counters: &[(String, u64)], into: &mut Vec<u8>) {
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

fn write_chunk(chunk: &Chunk, into: &mut Vec<u8>) {
    write_partition_keys(&chunk.requested, into);
    into.extend_from_slice(&(chunk.ahead.len() as u16).to_le_bytes()); // at most one per partition
    for Section { partitions, keys } in &chunk.ahead {
        into.extend_from_slice(&partitions.start().to_le_bytes());
        into.extend_from_slice(&partitions.end().to_le_bytes());
        write_partition_keys(keys, into);
    }
}

fn read_chunk(reader: &mut Reader<'_>) -> DecodeResult<Chunk> {
    let mut chunk = Chunk { requested: read_partition_keys(reader)?, ahead: Vec::new() };
    for _ in 0..require_field(reader.u16())? {
        let partitions = require_field(reader.u16())?..=require_field(reader.u16())?;
        chunk.ahead.push(Section { partitions, keys: read_partition_keys(reader)? });
    }
    Ok(chunk)
}

fn write_partition_keys(keys: &PartitionKeys, into: &mut Vec<u8>) {
    into.extend_from_slice(&(keys.entries.len() as u32).to_le_bytes());
    for entry in &keys.entries {
        write_bytes(&entry.key, into);
        write_bytes(&entry.object, into);
    }
    into.push(keys.is_complete.into());
}

fn read_partition_keys(reader: &mut Reader<'_>) -> DecodeResult<PartitionKeys> {
    let mut entries = Vec::new();
    for _ in 0..require_field(reader.u32())? {
        entries.push(KeySummary { key: read_bytes(reader)?, object: read_bytes(reader)? });
    }
    let is_complete = read_bool(reader, "complete")?;
    // Without a key to continue from, the coordinator would repeat the request forever.
    if !is_complete && entries.is_empty() {
        return Err(MessageError::Malformed("listing"));
    }
    Ok(PartitionKeys { entries, is_complete })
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
