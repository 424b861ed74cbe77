//! Encodes the fields of a response that depend on its kind.

use coronet_ring::Hlc;
use coronet_ring::anti_entropy::leaves::LEAVES;
use coronet_ring::bytes::Reader;
use coronet_ring::coordinate::message::{
    KeyDigest, KeyObject, KeySummary, LeafKeysPage, ReplicaError, ReplicaResponse,
};
use coronet_ring::region::message::KeyPage;
use coronet_ring::rpc::Envelope;

use super::fields::{
    DecodeResult, read_bool, read_bytes, read_envelope, read_option, require_field, write_bytes,
    write_envelope, write_option,
};
use super::message::MessageError;
use super::{feed, kinds};

/// Bits of the flags byte of `Applied`. The delta, if any, follows that byte.
const APPLIED_STORED: u8 = 1;
const APPLIED_HAS_DELTA: u8 = 2;

pub(super) fn write_response(response: &ReplicaResponse, into: &mut Vec<u8>) {
    if let Some(envelope) = Envelope::find_in_response(response) {
        return write_envelope(envelope, into);
    }
    match response {
        ReplicaResponse::Applied { object, delta, context, hlc, siblings, stored } => {
            write_bytes(object, into);
            write_bytes(context, into);
            into.extend_from_slice(&hlc.0.to_le_bytes());
            into.extend_from_slice(&siblings.to_le_bytes());
            let flags = if *stored { APPLIED_STORED } else { 0 };
            into.push(flags | if delta.is_some() { APPLIED_HAS_DELTA } else { 0 });
            delta.iter().for_each(|delta| write_bytes(delta, into));
        }
        ReplicaResponse::Stored => {}
        ReplicaResponse::FeedChunk(chunk) => feed::write_chunk(chunk, into),
        ReplicaResponse::Copy(copy) => write_option(copy.as_deref(), into, write_bytes),
        ReplicaResponse::KeyPage(page) => page.write(into),
        ReplicaResponse::Digest(digest) => into.extend_from_slice(&digest.to_le_bytes()),
        ReplicaResponse::Keys { entries, complete } => {
            into.extend_from_slice(&(entries.len() as u32).to_le_bytes());
            for entry in entries {
                write_bytes(&entry.key, into);
                write_bytes(&entry.object, into);
            }
            into.push(u8::from(*complete));
        }
        ReplicaResponse::LeafSums(sums) => write_option(sums.as_deref(), into, |sums, into| {
            sums.iter().for_each(|sum| into.extend_from_slice(&sum.to_le_bytes()));
        }),
        ReplicaResponse::LeafKeys(page) => {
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
        ReplicaResponse::Refused(error) => error.write(into),
    }
}

pub(super) fn read_response(kind: u8, reader: &mut Reader<'_>) -> DecodeResult<ReplicaResponse> {
    Ok(match kind {
        kinds::RESPONSE_APPLIED => read_applied(reader)?,
        kinds::RESPONSE_STORED => ReplicaResponse::Stored,
        kinds::RESPONSE_COPY => ReplicaResponse::Copy(read_option(reader, "copy", read_bytes)?),
        kinds::RESPONSE_KEY_PAGE => {
            ReplicaResponse::KeyPage(Box::new(require_field(KeyPage::read(reader))?))
        }
        kinds::RESPONSE_DIGEST => ReplicaResponse::Digest(require_field(reader.u64())?),
        kinds::RESPONSE_KEYS => {
            let count = require_field(reader.u32())?;
            // An entry has at least two lengths of 4 bytes: a forged count cannot reserve more
            // memory.
            let max_entries = reader.len() / 8;
            let mut entries = Vec::with_capacity(max_entries.min(count as usize));
            for _ in 0..count {
                let key = read_bytes(reader)?;
                let object = read_bytes(reader)?;
                entries.push(KeySummary { key, object });
            }
            ReplicaResponse::Keys { entries, complete: read_bool(reader, "complete")? }
        }
        kinds::RESPONSE_LEAF_SUMS => {
            ReplicaResponse::LeafSums(read_option(reader, "sums", |reader| {
                let mut sums = Box::new([0; LEAVES]);
                for sum in sums.iter_mut() {
                    *sum = require_field(reader.u64())?;
                }
                Ok(sums)
            })?)
        }
        kinds::RESPONSE_NUMBERED => Envelope::build_response(read_envelope(reader)?),
        kinds::RESPONSE_LEAF_KEYS => ReplicaResponse::LeafKeys(read_leaf_keys(reader)?),
        kinds::RESPONSE_FEED_CHUNK => {
            ReplicaResponse::FeedChunk(Box::new(feed::read_chunk(reader)?))
        }
        _ => {
            let value = require_field(reader.u8())?;
            let error = require_field(ReplicaError::read(value, reader))?;
            ReplicaResponse::Refused(
                error.ok_or(MessageError::Unknown { what: "replica error", value })?,
            )
        }
    })
}

fn read_applied(reader: &mut Reader<'_>) -> DecodeResult<ReplicaResponse> {
    let object = read_bytes(reader)?;
    let context = read_bytes(reader)?;
    let hlc = Hlc(require_field(reader.u64())?);
    let siblings = require_field(reader.u16())?;
    let flags = require_field(reader.u8())?;
    if flags & !(APPLIED_STORED | APPLIED_HAS_DELTA) != 0 {
        return Err(MessageError::Unknown { what: "flags", value: flags });
    }
    let stored = flags & APPLIED_STORED != 0;
    let delta = (flags & APPLIED_HAS_DELTA != 0).then(|| read_bytes(reader)).transpose()?;
    Ok(ReplicaResponse::Applied { object, delta, context, hlc, siblings, stored })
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
