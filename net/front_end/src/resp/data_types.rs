//! Commands for counters, sets and hashes. A hash is a map of registers and counters.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use coronet_ring::consensus::{Action, Condition};
use coronet_ring::data_types::{DataType, Selection};
use coronet_wire::codec::{GetReply, ReplySibling};
use coronet_wire::{Mutation, TypedValue};

use super::arguments::Arguments;
use super::atomic::WriteReply;
use super::command::Command;
use super::decode::{build_conditional, decode_scan_options};
use super::glob;
use super::mutate::MutateTask;
use super::reply::Encoder;
use super::sample::Sample;
use super::task::{MAX_COLLECTED_BYTES, find_newest_sibling};

/// The exact text of Redis, because clients may match on it.
pub(super) const WRONG_TYPE_ERROR: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";
pub(super) const OVERFLOW_ERROR: &str = "ERR increment or decrement would overflow";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum TypedCommand {
    Query(Query),
    Mutate(MutateTask),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Query {
    Set(SetQuery),
    Hash(HashQuery),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SetQuery {
    Members,
    /// The difference between a set and itself.
    NoMembers,
    Count,
    Contains(Vec<u8>),
    ContainsEach(Vec<Vec<u8>>),
    Scan {
        pattern: Vec<u8>,
    },
    /// SRANDMEMBER.
    Sample(Sample),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum HashQuery {
    Fields,
    Names,
    Values,
    Count,
    Contains(Vec<u8>),
    Field(Vec<u8>),
    Length(Vec<u8>),
    EachField(Vec<Vec<u8>>),
    Scan { pattern: Vec<u8>, has_values: bool },
}

/// `None` if `name` is not a data type command. The caller has checked the number of arguments.
pub(super) fn decode_typed<'a>(
    name: &str,
    args: Arguments<'a>,
) -> Result<Option<Command<'a>>, String> {
    let key = args.get(1);
    let reply = if name == "HMSET" { WriteReply::Ok } else { WriteReply::Number };
    let mutate = |mutation| TypedCommand::Mutate(MutateTask::new(key, &mutation, reply));
    let read_set = |query| TypedCommand::Query(Query::Set(query));
    let read_hash = |query| TypedCommand::Query(Query::Hash(query));
    let collect_names = || args.iter_from(2).map(<[u8]>::to_vec).collect();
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
        "SMEMBERS" => read_set(SetQuery::Members),
        "SCARD" => read_set(SetQuery::Count),
        "SISMEMBER" => read_set(SetQuery::Contains(args.get(2).to_vec())),
        "SMISMEMBER" => read_set(SetQuery::ContainsEach(collect_names())),
        "SRANDMEMBER" => read_set(SetQuery::Sample(Sample::decode(args)?)),
        "SSCAN" => read_set(SetQuery::Scan { pattern: decode_scan_options(args, 2)?.pattern }),
        "HSETNX" => {
            let mutation = Mutation::assign_fields([(args.get(2), args.get(3))]).encode();
            let condition = Condition::FieldAbsent(args.get(2));
            return Ok(Some(build_conditional(args, condition, Action::Mutate(&mutation), reply)));
        }
        "HSET" | "HMSET" => {
            mutate(Mutation::assign_fields(args.iter_from(2).zip(args.iter_from(3)).step_by(2)))
        }
        "HINCRBY" => mutate(Mutation::increment(args.decode_number(3)?).at([args.get(2)])),
        "HDEL" => mutate(Mutation::remove_fields(args.iter_from(2))),
        "HGETALL" => read_hash(HashQuery::Fields),
        "HLEN" => read_hash(HashQuery::Count),
        "HEXISTS" => read_hash(HashQuery::Contains(args.get(2).to_vec())),
        "HGET" => read_hash(HashQuery::Field(args.get(2).to_vec())),
        "HSTRLEN" => read_hash(HashQuery::Length(args.get(2).to_vec())),
        "HMGET" => read_hash(HashQuery::EachField(collect_names())),
        "HKEYS" => read_hash(HashQuery::Names),
        "HVALS" => read_hash(HashQuery::Values),
        "HSCAN" => {
            let options = decode_scan_options(args, 2)?;
            read_hash(HashQuery::Scan { pattern: options.pattern, has_values: options.has_values })
        }
        _ => return Ok(None),
    };
    Ok(Some(Command::Typed { key, command: Box::new(command) }))
}

impl Command<'_> {
    /// Lets a command that chooses at random choose by this number.
    pub(super) fn set_seed(&mut self, draw_seed: impl FnOnce() -> u64) {
        if let Command::Typed { command, .. } = self
            && let TypedCommand::Query(Query::Set(SetQuery::Sample(sample))) = &mut **command
        {
            sample.seed = draw_seed();
        }
    }
}

impl Query {
    /// Empty if the reply depends on the whole value.
    pub(super) fn encode_selection(&self) -> Vec<u8> {
        match self {
            Self::Set(SetQuery::Contains(name)) => Selection::encode(DataType::Set, [name]),
            Self::Set(SetQuery::ContainsEach(names)) => Selection::encode(DataType::Set, names),
            Self::Hash(
                HashQuery::Contains(name) | HashQuery::Field(name) | HashQuery::Length(name),
            ) => Selection::encode(DataType::Map, [name]),
            Self::Hash(HashQuery::EachField(names)) => Selection::encode(DataType::Map, names),
            Self::Set(_) | Self::Hash(_) => Vec::new(),
        }
    }

    pub(super) fn write_found(&self, found: &GetReply<'_>, encoder: &mut Encoder<'_>) {
        match find_newest_sibling(found).map(|newest| newest.decode_typed_value()) {
            Some(None) => encoder.write_error(WRONG_TYPE_ERROR),
            value => self.write_reply(value.flatten().as_ref(), encoder),
        }
    }

    pub(super) fn write_reply(&self, value: Option<&TypedValue>, encoder: &mut Encoder<'_>) {
        let start = encoder.out.len();
        let mut result = Ok(());
        match (self, value) {
            (Self::Set(query), None) => query.write_reply(&BTreeSet::new(), encoder),
            (Self::Set(query), Some(TypedValue::Set(members))) => {
                query.write_reply(members, encoder)
            }
            (Self::Hash(query), None) => result = query.write_reply(&BTreeMap::new(), encoder),
            (Self::Hash(query), Some(TypedValue::Map(fields))) => {
                result = query.write_reply(fields, encoder);
            }
            _ => result = Err(WRONG_TYPE_ERROR.to_owned()),
        }
        if let Err(error) = result {
            encoder.out.truncate(start);
            encoder.write_error(&error);
        }
    }
}

/// The whole value was read, so one reply has all of it, as for a small value in Redis.
fn start_scan_reply(len: usize, encoder: &mut Encoder<'_>) {
    encoder.write_array(2);
    encoder.write_bulk(b"0");
    encoder.write_array(len);
}

impl SetQuery {
    fn write_reply(&self, members: &BTreeSet<Vec<u8>>, encoder: &mut Encoder<'_>) {
        match self {
            SetQuery::Members => {
                encoder.write_set(members.len());
                members.iter().for_each(|member| encoder.write_bulk(member));
            }
            SetQuery::NoMembers => encoder.write_set(0),
            SetQuery::Count => encoder.write_integer(members.len() as i64),
            SetQuery::Contains(member) => encoder.write_integer(members.contains(member).into()),
            SetQuery::ContainsEach(names) => {
                encoder.write_array(names.len());
                names.iter().for_each(|name| encoder.write_integer(members.contains(name).into()));
            }
            SetQuery::Sample(sample) => sample.write_reply(members, encoder),
            SetQuery::Scan { pattern } => {
                let found = Vec::from_iter(members.iter().filter(|it| glob::is_match(pattern, it)));
                start_scan_reply(found.len(), encoder);
                found.iter().for_each(|member| encoder.write_bulk(member));
            }
        }
    }
}

impl HashQuery {
    /// After an error the caller discards what was written.
    fn write_reply(
        &self,
        fields: &BTreeMap<Vec<u8>, TypedValue>,
        encoder: &mut Encoder<'_>,
    ) -> Result<(), String> {
        let find_field = |name: &[u8]| fields.get(name).map(read_field).transpose();
        match self {
            HashQuery::Fields => {
                encoder.write_map(fields.len());
                for (name, value) in fields {
                    encoder.write_bulk(name);
                    encoder.write_bulk(&read_field(value)?);
                }
            }
            HashQuery::Names => {
                encoder.write_array(fields.len());
                fields.keys().for_each(|name| encoder.write_bulk(name));
            }
            HashQuery::Values => {
                encoder.write_array(fields.len());
                for value in fields.values() {
                    encoder.write_bulk(&read_field(value)?);
                }
            }
            HashQuery::Count => encoder.write_integer(fields.len() as i64),
            HashQuery::Contains(name) => encoder.write_integer(fields.contains_key(name).into()),
            HashQuery::Field(name) => encoder.write_optional(find_field(name)?.as_deref()),
            HashQuery::Length(name) => {
                encoder.write_integer(find_field(name)?.map_or(0, |value| value.len() as i64));
            }
            HashQuery::EachField(names) => {
                let values: Vec<_> =
                    names.iter().map(|name| find_field(name)).collect::<Result<_, _>>()?;
                if values.iter().flatten().map(|it| it.len()).sum::<usize>() > MAX_COLLECTED_BYTES {
                    return Err(format!(
                        "UNSUPPORTED ERR the values exceed {MAX_COLLECTED_BYTES} bytes: request fewer fields"
                    ));
                }
                encoder.write_array(values.len());
                values.iter().for_each(|value| encoder.write_optional(value.as_deref()));
            }
            HashQuery::Scan { pattern, has_values } => {
                let found =
                    Vec::from_iter(fields.iter().filter(|it| glob::is_match(pattern, it.0)));
                start_scan_reply(found.len() * (1 + usize::from(*has_values)), encoder);
                for (name, value) in found {
                    encoder.write_bulk(name);
                    if *has_values {
                        encoder.write_bulk(&read_field(value)?);
                    }
                }
            }
        }
        Ok(())
    }
}

fn read_field(value: &TypedValue) -> Result<Cow<'_, [u8]>, &'static str> {
    value.to_bytes().ok_or(WRONG_TYPE_ERROR)
}

/// What GET returns; `None` for a set or a map.
pub(super) fn read_string<'a>(sibling: &ReplySibling<'a>) -> Option<Cow<'a, [u8]>> {
    match sibling.decode_typed_value() {
        Some(typed) => typed.to_bytes().map(|bytes| bytes.into_owned().into()),
        None => Some(Cow::Borrowed(sibling.value)),
    }
}

/// What MEMORY USAGE counts of a value.
pub(super) fn measure_value(value: &TypedValue) -> usize {
    match value {
        TypedValue::Set(members) => members.iter().map(Vec::len).sum(),
        TypedValue::Map(fields) => {
            fields.iter().map(|(name, it)| name.len() + measure_value(it)).sum()
        }
        TypedValue::Counter(count) => count.to_string().len(),
        TypedValue::Register(bytes) => bytes.len(),
    }
}

pub(super) fn describe_type(sibling: &ReplySibling<'_>) -> &'static str {
    sibling.decode_typed_value().as_ref().map_or("string", name_type)
}

pub(super) fn name_type(value: &TypedValue) -> &'static str {
    match value {
        TypedValue::Set(_) => "set",
        TypedValue::Map(_) => "hash",
        TypedValue::Counter(_) | TypedValue::Register(_) => "string",
    }
}
