//! Encodes a client's write with its preface, and the result of applying it.

use coronet_ring::bytes::{Reader, read_optional, write_optional};
use coronet_ring::causality::repetition::Repetition;
use coronet_ring::causality::rules::WriteRules;
use coronet_ring::causality::update::WriteKind;
use coronet_ring::rpc::{AppliedWrite, ClientWrite, Note, OwnedNote, Preface, WriteResult};
use coronet_ring::{Expiry, Hlc};

use super::fields::{
    DecodeResult, borrow_bytes, read_bool, read_bytes, read_option, require_field, write_bytes,
    write_option, write_sized,
};
use super::message::MessageError;

pub(super) fn write_client_write(write: &ClientWrite, into: &mut Vec<u8>) {
    let WriteRules { replace, if_unchanged, expiry } = write.rules;
    into.push(match write.kind {
        WriteKind::Plain => 0,
        WriteKind::Mutation => 1,
        WriteKind::RetriedMutation => 2,
        WriteKind::Restore => 3,
    });
    write_option(write.value.as_deref(), into, write_bytes);
    write_bytes(&write.context, into);
    into.push(replace.into());
    write_option(write.token.as_ref(), into, |token, into| into.extend_from_slice(token));
    write_optional(write.first_attempt, into);
    write_optional(expiry.map(|expiry| expiry.0), into);
    into.extend([if_unchanged, write.is_last_resort].map(u8::from));
}

pub(super) fn read_client_write(reader: &mut Reader<'_>) -> DecodeResult<ClientWrite> {
    let kind = match require_field(reader.u8())? {
        0 => WriteKind::Plain,
        1 => WriteKind::Mutation,
        2 => WriteKind::RetriedMutation,
        3 => WriteKind::Restore,
        value => return Err(MessageError::Unknown { what: "kind of write", value }),
    };
    let (value, context) = (read_option(reader, "value", read_bytes)?, read_bytes(reader)?);
    let replace = read_bool(reader, "replace")?;
    let token = read_option(reader, "token", |reader| require_field(reader.array()))?;
    let first_attempt = require_field(read_optional(reader))?;
    let expiry = require_field(read_optional(reader))?.map(Expiry);
    let rules = WriteRules { replace, expiry, if_unchanged: read_bool(reader, "if unchanged")? };
    let is_last_resort = read_bool(reader, "last resort")?;
    Ok(ClientWrite { kind, value, context, token, first_attempt, rules, is_last_resort })
}

pub(super) fn write_preface(preface: &Preface, into: &mut Vec<u8>) {
    into.push(preface.repetition.map_or(0, |repetition| repetition as u8));
    write_option(preface.note.as_deref(), into, write_note);
    let count = u8::try_from(preface.copies.len()).unwrap_or(u8::MAX);
    into.push(count);
    preface.copies.iter().take(count.into()).for_each(|copy| write_bytes(copy, into));
    into.push(preface.is_informed.into());
}

pub(super) fn read_preface(reader: &mut Reader<'_>) -> DecodeResult<Preface> {
    Ok(Preface {
        repetition: match require_field(reader.u8())? {
            0 => None,
            1 => Some(Repetition::Failover),
            2 => Some(Repetition::Retry),
            3 => Some(Repetition::GivenToken),
            value => return Err(MessageError::Unknown { what: "repetition", value }),
        },
        note: read_option(reader, "note", read_note)?.map(Box::new),
        copies: (0..require_field(reader.u8())?)
            .map(|_| read_bytes(reader))
            .collect::<Result<_, _>>()?,
        is_informed: read_bool(reader, "informed")?,
    })
}

pub(super) fn write_applied(write: &AppliedWrite, into: &mut Vec<u8>) {
    write_bytes(&write.object, into);
    write_option(write.delta.as_deref(), into, write_bytes);
    write_option(write.note.as_ref(), into, write_note);
    match &write.result {
        WriteResult::Context(context) => {
            into.push(0);
            write_bytes(context, into);
        }
        WriteResult::Number(number) => {
            into.push(1);
            into.extend_from_slice(&number.to_le_bytes());
        }
        WriteResult::Reservation { is_in_doubt } => into.extend([2, u8::from(*is_in_doubt)]),
    }
    into.extend_from_slice(&write.hlc.0.to_le_bytes());
    into.extend_from_slice(&write.siblings.to_le_bytes());
}

pub(super) fn read_applied(reader: &mut Reader<'_>) -> DecodeResult<AppliedWrite> {
    Ok(AppliedWrite {
        object: read_bytes(reader)?,
        delta: read_option(reader, "delta", read_bytes)?,
        note: read_option(reader, "note", read_note)?,
        result: match require_field(reader.u8())? {
            0 => WriteResult::Context(read_bytes(reader)?),
            1 => WriteResult::Number(require_field(reader.u64())?.cast_signed()),
            2 => WriteResult::Reservation { is_in_doubt: read_bool(reader, "doubt")? },
            value => return Err(MessageError::Unknown { what: "result of a write", value }),
        },
        hlc: Hlc(require_field(reader.u64())?),
        siblings: require_field(reader.u16())?,
    })
}

fn write_note(note: &OwnedNote, into: &mut Vec<u8>) {
    write_sized(0, into, |into| note.as_note().write(into));
}

fn read_note(reader: &mut Reader<'_>) -> DecodeResult<OwnedNote> {
    let note = Note::decode(borrow_bytes(reader)?);
    note.map(OwnedNote::from).ok_or(MessageError::Malformed("note"))
}
