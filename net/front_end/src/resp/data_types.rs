//! Commands for counters, sets and hashes. A hash is a map of registers and counters.

use std::borrow::{Borrow, Cow};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use coronet_ring::consensus::{Action, Condition};
use coronet_ring::data_types::{DataType, Elements, Outline, Selection};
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
            Self::Set(SetQuery::Count) | Self::Hash(HashQuery::Count) => {
                Selection::encode_outline(Outline::NO_BYTES).to_vec()
            }
            Self::Set(SetQuery::Sample(sample)) => sample.encode_selection(0),
            Self::Set(_) | Self::Hash(_) => self.encode_names(),
        }
    }

    /// The selection of the members or fields that the query names; empty if it depends on others.
    pub(super) fn encode_names(&self) -> Vec<u8> {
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
        let Some(newest) = find_newest_sibling(found) else {
            return self.write_reply(None, encoder);
        };
        let counted = match self {
            Self::Set(SetQuery::Count) => Some(DataType::Set),
            Self::Hash(HashQuery::Count) => Some(DataType::Map),
            Self::Set(_) | Self::Hash(_) => None,
        };
        if counted.is_some() {
            return match read_outline(&newest, Outline::NO_BYTES)
                .filter(|it| it.data_type == counted)
            {
                Some(outline) => encoder.write_integer(outline.size.cast_signed()),
                None => encoder.write_error(WRONG_TYPE_ERROR),
            };
        }
        match (self, newest.typed.then(|| Elements::decode(newest.value)).flatten()) {
            (Self::Set(query), Some(Elements::Set(members))) => {
                query.write_reply(&members, encoder)
            }
            (Self::Hash(query), Some(Elements::Map(fields))) => {
                query.write_reply(&fields, |bytes| bytes.as_deref().map(Cow::from), encoder)
            }
            _ => encoder.write_error(WRONG_TYPE_ERROR),
        }
    }

    pub(super) fn write_reply(&self, value: Option<&TypedValue>, encoder: &mut Encoder<'_>) {
        match (self, value) {
            (Self::Set(query), None) => query.write_reply(&BTreeSet::<Vec<u8>>::new(), encoder),
            (Self::Set(query), Some(TypedValue::Set(members))) => {
                query.write_reply(members, encoder)
            }
            (Self::Hash(query), None) => {
                query.write_reply(&BTreeMap::<Vec<u8>, _>::new(), TypedValue::to_bytes, encoder)
            }
            (Self::Hash(query), Some(TypedValue::Map(fields))) => {
                query.write_reply(fields, TypedValue::to_bytes, encoder)
            }
            _ => encoder.write_error(WRONG_TYPE_ERROR),
        }
    }
}

/// A member, or the name of a field. A draft owns it, and a reply of the node lends it.
pub(super) trait Name: Borrow<[u8]> + AsRef<[u8]> + Ord {}

impl Name for Vec<u8> {}
impl Name for &[u8] {}

/// Returns the bytes of a field, or `None` for a nested set or map.
type ReadField<V> = for<'a> fn(&'a V) -> Option<Cow<'a, [u8]>>;

/// The whole value was read, so one reply has all of it, as for a small value in Redis.
fn start_scan_reply(len: usize, encoder: &mut Encoder<'_>) {
    encoder.write_array(2);
    encoder.write_bulk(b"0");
    encoder.write_array(len);
}

impl SetQuery {
    fn write_reply(&self, members: &BTreeSet<impl Name>, encoder: &mut Encoder<'_>) {
        match self {
            SetQuery::Members => {
                encoder.write_set(members.len());
                members.iter().for_each(|member| encoder.write_bulk(member.as_ref()));
            }
            SetQuery::NoMembers => encoder.write_set(0),
            SetQuery::Count => encoder.write_integer(members.len() as i64),
            SetQuery::Contains(member) => {
                encoder.write_integer(members.contains(&member[..]).into())
            }
            SetQuery::ContainsEach(names) => {
                encoder.write_array(names.len());
                names
                    .iter()
                    .for_each(|name| encoder.write_integer(members.contains(&name[..]).into()));
            }
            SetQuery::Sample(sample) => sample.write_reply(members, encoder),
            SetQuery::Scan { pattern } => {
                let found = Vec::from_iter(
                    members.iter().filter(|it| glob::is_match(pattern, it.as_ref())),
                );
                start_scan_reply(found.len(), encoder);
                found.iter().for_each(|member| encoder.write_bulk(member.as_ref()));
            }
        }
    }
}

impl HashQuery {
    fn write_reply<V>(
        &self,
        fields: &BTreeMap<impl Name, V>,
        to_bytes: ReadField<V>,
        encoder: &mut Encoder<'_>,
    ) {
        let start = encoder.out.len();
        if let Err(error) = self.try_write_reply(fields, to_bytes, encoder) {
            encoder.out.truncate(start);
            encoder.write_error(&error);
        }
    }

    fn try_write_reply<'a, V>(
        &self,
        fields: &'a BTreeMap<impl Name, V>,
        to_bytes: ReadField<V>,
        encoder: &mut Encoder<'_>,
    ) -> Result<(), String> {
        let read_field = |value: &'a V| to_bytes(value).ok_or(WRONG_TYPE_ERROR);
        let find_field = |name: &[u8]| fields.get(name).map(read_field).transpose();
        match self {
            HashQuery::Fields => {
                encoder.write_map(fields.len());
                for (name, value) in fields {
                    encoder.write_bulk(name.as_ref());
                    encoder.write_bulk(&read_field(value)?);
                }
            }
            HashQuery::Names => {
                encoder.write_array(fields.len());
                fields.keys().for_each(|name| encoder.write_bulk(name.as_ref()));
            }
            HashQuery::Values => {
                encoder.write_array(fields.len());
                for value in fields.values() {
                    encoder.write_bulk(&read_field(value)?);
                }
            }
            HashQuery::Count => encoder.write_integer(fields.len() as i64),
            HashQuery::Contains(name) => {
                encoder.write_integer(fields.contains_key(&name[..]).into())
            }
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
                let found = Vec::from_iter(
                    fields.iter().filter(|it| glob::is_match(pattern, it.0.as_ref())),
                );
                start_scan_reply(found.len() * (1 + usize::from(*has_values)), encoder);
                for (name, value) in found {
                    encoder.write_bulk(name.as_ref());
                    if *has_values {
                        encoder.write_bulk(&read_field(value)?);
                    }
                }
            }
        }
        Ok(())
    }
}

/// The same whether or not the node has cut it. `None` for a data type of a later version.
pub(super) fn read_outline<'a>(
    sibling: &ReplySibling<'a>,
    range: RangeInclusive<i64>,
) -> Option<Outline<'a>> {
    match sibling.typed {
        true => Outline::of_typed(sibling.value, range),
        false => Some(Outline::of_bytes(sibling.value, range)),
    }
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
    read_outline(sibling, Outline::NO_BYTES).and_then(|it| it.data_type).map_or("string", name_type)
}

pub(super) fn name_type(data_type: DataType) -> &'static str {
    match data_type {
        DataType::Set => "set",
        DataType::Map => "hash",
        DataType::Counter | DataType::Register => "string",
    }
}
