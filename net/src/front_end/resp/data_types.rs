//! Commands for counters, sets and hashes. A hash is a map of registers and counters.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::command::{Arguments, Command};
use super::reply::Encoder;
use super::requests::{Requests, WriteOptions};
use super::task::find_newest_sibling;
use crate::codec::{GetReply, MutateReply, PutBody, ReplySibling};
use crate::{ErrorCode, Mutation, Op, Quorum, ReplyFrame, Status, TypedValue};

/// The exact text of Redis, because clients may match on it.
pub(super) const WRONG_TYPE_ERROR: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum TypedCommand {
    ReadSet(SetQuery),
    ReadHash(HashQuery),
    /// An encoded mutation.
    Mutate(Vec<u8>),
    /// Reads first, so that the removal also covers writes that the issuing replica lacks.
    Remove {
        key: Vec<u8>,
        mutation: Vec<u8>,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SetQuery {
    Members,
    Count,
    Contains(Vec<u8>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum HashQuery {
    Fields,
    Count,
    Contains(Vec<u8>),
    Field(Vec<u8>),
}

/// `None` if `name` is not a data type command. The caller has checked the number of arguments.
pub(super) fn decode_typed<'a>(
    name: &str,
    args: Arguments<'a>,
) -> Result<Option<Command<'a>>, String> {
    let key = args.get(1);
    let mutate = |mutation: Mutation| match mutation.is_removal() {
        true => TypedCommand::Remove { key: key.to_vec(), mutation: mutation.encode() },
        false => TypedCommand::Mutate(mutation.encode()),
    };
    let command = match name {
        "INCR" => mutate(Mutation::increment(1)),
        "DECR" => mutate(Mutation::increment(-1)),
        "INCRBY" => mutate(Mutation::increment(args.decode_number(2)?)),
        "DECRBY" => {
            let amount = args.decode_number(2)?.checked_neg();
            mutate(Mutation::increment(amount.ok_or("ERR decrement would overflow")?))
        }
        "SADD" => mutate(Mutation::add_members(args.iter_from(2))),
        "SREM" => mutate(Mutation::remove_members(args.iter_from(2))),
        "SMEMBERS" => TypedCommand::ReadSet(SetQuery::Members),
        "SCARD" => TypedCommand::ReadSet(SetQuery::Count),
        "SISMEMBER" => TypedCommand::ReadSet(SetQuery::Contains(args.get(2).to_vec())),
        "HSET" => {
            mutate(Mutation::assign_fields(args.iter_from(2).zip(args.iter_from(3)).step_by(2)))
        }
        "HINCRBY" => mutate(Mutation::increment(args.decode_number(3)?).at([args.get(2)])),
        "HDEL" => mutate(Mutation::remove_fields(args.iter_from(2))),
        "HGETALL" => TypedCommand::ReadHash(HashQuery::Fields),
        "HLEN" => TypedCommand::ReadHash(HashQuery::Count),
        "HEXISTS" => TypedCommand::ReadHash(HashQuery::Contains(args.get(2).to_vec())),
        "HGET" => TypedCommand::ReadHash(HashQuery::Field(args.get(2).to_vec())),
        _ => return Ok(None),
    };
    Ok(Some(Command::Typed { key, command: Box::new(command) }))
}

impl TypedCommand {
    pub(super) fn mutation(&self) -> Option<&[u8]> {
        match self {
            TypedCommand::Mutate(mutation) | TypedCommand::Remove { mutation, .. } => {
                Some(mutation)
            }
            TypedCommand::ReadSet(_) | TypedCommand::ReadHash(_) => None,
        }
    }

    pub(super) fn send_first_request(&self, id: u64, key: &[u8], requests: &mut Requests<'_>) {
        let TypedCommand::Mutate(value) = self else {
            return requests.send_get(id, key, Quorum::DEFAULT);
        };
        requests.send_mutation(id, PutBody { key, context: &[], value }, WriteOptions::default());
    }

    /// Returns true if the command is complete.
    pub(super) fn on_reply(&mut self, reply: &ReplyFrame<'_>, requests: &mut Requests<'_>) -> bool {
        let TypedCommand::Remove { key, mutation } = self else { return true };
        // The replica cannot separate what was read from later mutations, so those go too.
        if reply.header.status == Status::Error(ErrorCode::Changed) {
            let blind = TypedCommand::Mutate(std::mem::take(mutation));
            blind.send_first_request(reply.header.request_id, key, requests);
            *self = blind;
            return false;
        }
        if reply.header.op == Op::Get.to_u8()
            && reply.header.status == Status::Ok
            && let Ok(found) = GetReply::decode(reply.body)
        {
            let body = PutBody { key, context: found.context(), value: mutation };
            requests.send_mutation(reply.header.request_id, body, WriteOptions::default());
            return false;
        }
        true
    }

    /// `last` is the node's last reply and must not be an error.
    pub(super) fn write_reply(&self, last: &ReplyFrame<'_>, encoder: &mut Encoder<'_>) {
        if self.mutation().is_some() {
            // A removal from a key without a value ends after its read.
            let reply =
                MutateReply::decode(last.body).ok().filter(|_| last.header.status == Status::Ok);
            return encoder.write_integer(reply.map_or(0, |reply| reply.result));
        }
        let newest = GetReply::decode(last.body).ok().as_ref().and_then(find_newest_sibling);
        match (self, newest.as_ref().map(ReplySibling::decode_typed_value)) {
            (Self::ReadSet(query), None) => query.write_reply(&BTreeSet::new(), encoder),
            (Self::ReadHash(query), None) => query.write_reply(&BTreeMap::new(), encoder),
            (Self::ReadSet(query), Some(Some(TypedValue::Set(members)))) => {
                query.write_reply(&members, encoder);
            }
            (Self::ReadHash(query), Some(Some(TypedValue::Map(fields)))) => {
                query.write_reply(&fields, encoder);
            }
            _ => encoder.write_error(WRONG_TYPE_ERROR),
        }
    }
}

impl SetQuery {
    fn write_reply(&self, members: &BTreeSet<Vec<u8>>, encoder: &mut Encoder<'_>) {
        match self {
            SetQuery::Members => {
                encoder.write_set(members.len());
                members.iter().for_each(|member| encoder.write_bulk(member));
            }
            SetQuery::Count => encoder.write_integer(members.len() as i64),
            SetQuery::Contains(member) => encoder.write_integer(members.contains(member).into()),
        }
    }
}

impl HashQuery {
    fn write_reply(&self, fields: &BTreeMap<Vec<u8>, TypedValue>, encoder: &mut Encoder<'_>) {
        match self {
            HashQuery::Fields => {
                let values: Option<Vec<_>> = fields.values().map(format_string).collect();
                let Some(values) = values else { return encoder.write_error(WRONG_TYPE_ERROR) };
                encoder.write_map(fields.len());
                for (name, value) in fields.keys().zip(values) {
                    encoder.write_bulk(name);
                    encoder.write_bulk(&value);
                }
            }
            HashQuery::Count => encoder.write_integer(fields.len() as i64),
            HashQuery::Contains(name) => encoder.write_integer(fields.contains_key(name).into()),
            HashQuery::Field(name) => match fields.get(name).map(format_string) {
                Some(None) => encoder.write_error(WRONG_TYPE_ERROR),
                value => encoder.write_optional(value.flatten().as_deref()),
            },
        }
    }
}

/// What GET returns; `None` for a set or a map.
pub(super) fn read_string<'a>(sibling: &ReplySibling<'a>) -> Option<Cow<'a, [u8]>> {
    match sibling.decode_typed_value() {
        Some(typed) => format_string(&typed).map(Cow::Owned),
        None => Some(Cow::Borrowed(sibling.value)),
    }
}

pub(super) fn describe_type(sibling: &ReplySibling<'_>) -> &'static str {
    match sibling.decode_typed_value() {
        Some(TypedValue::Set(_)) => "set",
        Some(TypedValue::Map(_)) => "hash",
        Some(TypedValue::Counter(_) | TypedValue::Register(_)) | None => "string",
    }
}

fn format_string(value: &TypedValue) -> Option<Vec<u8>> {
    match value {
        TypedValue::Counter(count) => Some(count.to_string().into_bytes()),
        TypedValue::Register(bytes) => Some(bytes.clone()),
        TypedValue::Set(_) | TypedValue::Map(_) => None,
    }
}
