//! Reads one database of a running Redis or Valkey, with commands that change nothing.

mod link;
mod login;
mod server_info;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use coronet_net::TypedValue;
use coronet_ring::data_types::MAX_TYPED_BYTES;
use coronet_text::format_bytes;
use indicatif::ProgressBar;
use redis::{FromRedisValue, Pipeline, RedisResult, pipe};

use super::args::ImportArgs;
use super::queue::{Item, Sender};
use super::record::{Content, ENTRY_BYTES, Lifetime, NAME_BYTES, Origin, Record, Value, quote};
use crate::common::exit::CliError;
use link::Link;
use server_info::has_all_slots;

const SCAN_COUNT: usize = 1000;
/// Values are fetched together until they have about this size.
const BATCH_BYTES: usize = 4 << 20;
/// A set or hash that takes more memory in Redis cannot fit a typed value, and is not fetched.
const MAX_COLLECTION_BYTES: usize = 16 * MAX_TYPED_BYTES;
const MAX_MEMBERS: usize = MAX_TYPED_BYTES / (ENTRY_BYTES + NAME_BYTES);
/// The memory that a member takes here, beyond its bytes.
const MEMBER_BYTES: usize = 128;
/// The assumed size of a set or hash where MEMORY USAGE is refused.
const UNMEASURED_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    String,
    Set,
    Hash,
}

impl Kind {
    /// The commands that return the length and the value.
    fn commands(self) -> (&'static str, &'static str) {
        match self {
            Kind::String => ("STRLEN", "GET"),
            Kind::Set => ("SCARD", "SMEMBERS"),
            Kind::Hash => ("HLEN", "HGETALL"),
        }
    }
}

pub fn read_records(
    url: &str,
    args: &ImportArgs,
    max_value: usize,
    queue: &Sender,
    bar: &ProgressBar,
) -> Result<(), CliError> {
    let client = login::build_client(url, args)?;
    let db = client.get_connection_info().redis_settings().db();
    let (link, info) = Link::open(client, args.shared.timeout())?;
    let mut source =
        Source { link, max_value, queue, has_field_lifetimes: false, has_memory_usage: false };
    if info.is_in_cluster() && !args.one_shard {
        source.refuse_shard()?;
    }
    source.has_field_lifetimes = source.has_command("HPTTL")?;
    source.has_memory_usage = source.has_command("MEMORY")?;
    info.list_notes(db).into_iter().try_for_each(|note| queue.send_note(note))?;
    let total = info.count_keys().remove(&db).unwrap_or(0);
    bar.set_length(if args.pattern.is_some() { 0 } else { total });
    let mut cursor = 0;
    loop {
        let (next, keys) = source.scan_keys(cursor, args.pattern.as_deref().unwrap_or("*"))?;
        bar.inc(keys.len() as u64);
        let keys = source.select_supported(keys)?;
        let keys = source.measure_lengths(keys)?;
        for batch in source.split_by_size(keys)? {
            let records = source.fetch_records(batch)?;
            source.send_records(records)?;
        }
        if next == 0 {
            return Ok(());
        }
        cursor = next;
    }
}

/// The replies of a pipeline. An error in one concerns only its key.
struct Replies(std::vec::IntoIter<redis::Value>);

impl Replies {
    fn parse_next<T: FromRedisValue>(&mut self) -> RedisResult<T> {
        // The link returns a reply for each command.
        let reply = self.0.next().unwrap_or(redis::Value::Nil);
        Ok(redis::from_redis_value(reply.extract_error()?)?)
    }

    fn take<T: FromRedisValue>(&mut self) -> Result<T, String> {
        self.parse_next().map_err(|error| format!("Redis replies {}", quote(error.to_string())))
    }

    /// `None` if the key is gone.
    fn take_content(&mut self, kind: Kind) -> Result<Option<Content>, String> {
        Ok(match kind {
            Kind::String => self.take::<Option<Vec<u8>>>()?.map(Content::Plain),
            Kind::Set => {
                let members = self.take::<Vec<Vec<u8>>>()?.into_iter();
                (members.len() > 0).then(|| Content::Typed(TypedValue::Set(members.collect())))
            }
            Kind::Hash => {
                let fields = self.take::<BTreeMap<Vec<u8>, Vec<u8>>>()?.into_iter();
                let fields = fields.map(|(name, value)| (name, TypedValue::Register(value)));
                (fields.len() > 0).then(|| Content::Typed(TypedValue::Map(fields.collect())))
            }
        })
    }
}

type Keys = Vec<(Vec<u8>, Kind)>;
/// With the bytes of a string, or the number of members.
type KeysWithLengths = Vec<(Vec<u8>, Kind, usize)>;

struct Source<'a> {
    link: Link,
    max_value: usize,
    queue: &'a Sender,
    has_memory_usage: bool,
    has_field_lifetimes: bool,
}

impl Source<'_> {
    fn query(&mut self, commands: &Pipeline) -> Result<Replies, CliError> {
        Ok(Replies(self.link.query(commands)?.into_iter()))
    }

    fn refuse_shard(&mut self) -> Result<(), CliError> {
        let nodes = self.query(pipe().cmd("CLUSTER").arg("NODES"))?.take::<String>();
        if nodes.is_ok_and(|nodes| has_all_slots(&nodes)) {
            return Ok(());
        }
        Err(CliError::usage(
            "this node of a Redis cluster has only a part of its keys: import each primary of \
             CLUSTER NODES with --one-shard",
        ))
    }

    fn scan_keys(&mut self, cursor: u64, pattern: &str) -> Result<(u64, Vec<Vec<u8>>), CliError> {
        let mut scan = pipe();
        scan.cmd("SCAN").arg(cursor).arg("COUNT").arg(SCAN_COUNT).arg("MATCH").arg(pattern);
        self.query(&scan)?.parse_next().map_err(|error| self.link.describe_error(&error))
    }

    /// Sends no arguments: the refusal would quote them, and binary ones make it unreadable.
    fn has_command(&mut self, name: &str) -> Result<bool, CliError> {
        let reply = self.query(pipe().cmd(name))?.take::<()>();
        Ok(!reply.is_err_and(|cause| cause.contains("unknown command")))
    }

    fn reject(&self, key: Vec<u8>, cause: String) -> Result<(), CliError> {
        self.queue.send(Item::Rejected(Origin::Key(key), cause))
    }

    fn select_supported(&mut self, keys: Vec<Vec<u8>>) -> Result<Keys, CliError> {
        let mut commands = pipe();
        for key in &keys {
            commands.cmd("TYPE").arg(key);
        }
        let mut replies = self.query(&commands)?;
        let mut supported = Vec::new();
        for key in keys {
            match replies.take::<String>().as_deref() {
                Ok("string") => supported.push((key, Kind::String)),
                Ok("set") => supported.push((key, Kind::Set)),
                Ok("hash") => supported.push((key, Kind::Hash)),
                Ok("none") => self.queue.send(Item::Vanished)?,
                Ok(other) => {
                    let advice = "convert it to a string, set or hash, or use --match";
                    self.reject(key, format!("Coronet has no type {}: {advice}", quote(other)))?;
                }
                Err(cause) => self.reject(key, cause.clone())?,
            }
        }
        Ok(supported)
    }

    fn measure_lengths(&mut self, keys: Keys) -> Result<KeysWithLengths, CliError> {
        let mut commands = pipe();
        for (key, kind) in &keys {
            commands.cmd(kind.commands().0).arg(key);
        }
        let mut replies = self.query(&commands)?;
        let mut measured = Vec::new();
        for (key, kind) in keys {
            // The command that fetches the value reports any error.
            let length = replies.take().unwrap_or(0);
            if kind == Kind::String || length <= MAX_MEMBERS {
                measured.push((key, kind, length));
            } else {
                let cause = format!("the value has {length} members, at most {MAX_MEMBERS} fit");
                self.reject(key, format!("{cause}: split it"))?;
            }
        }
        Ok(measured)
    }

    fn split_by_size(&mut self, keys: KeysWithLengths) -> Result<Vec<Keys>, CliError> {
        let mut commands = pipe();
        for (key, kind, _) in &keys {
            if *kind != Kind::String && self.has_memory_usage {
                // Counts all members, because a sample can miss a huge one.
                commands.cmd("MEMORY").arg("USAGE").arg(key).arg("SAMPLES").arg(0);
            }
        }
        let mut replies = self.query(&commands)?;
        let mut batches = Vec::new();
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for (key, kind, length) in keys {
            let (bytes, max_bytes, limit) = match kind {
                Kind::String => (length, self.max_value, self.max_value),
                Kind::Set | Kind::Hash => {
                    let usage = self.has_memory_usage.then(|| replies.take().ok()).flatten();
                    let bytes = usage.unwrap_or(UNMEASURED_BYTES).max(length * MEMBER_BYTES);
                    (bytes, MAX_COLLECTION_BYTES, MAX_TYPED_BYTES)
                }
            };
            if bytes > max_bytes {
                let [size, limit] = [bytes, limit].map(|it| format_bytes(it as u64));
                self.reject(
                    key,
                    format!("the value takes {size}, the limit is {limit}: split it"),
                )?;
                continue;
            }
            batch.push((key, kind));
            batch_bytes += bytes;
            if batch_bytes >= BATCH_BYTES {
                batches.push(std::mem::take(&mut batch));
                batch_bytes = 0;
            }
        }
        batches.push(batch);
        Ok(batches)
    }

    fn fetch_records(&mut self, keys: Keys) -> Result<Vec<Record>, CliError> {
        let mut commands = pipe();
        for (key, kind) in &keys {
            commands.cmd(kind.commands().1).arg(key).cmd("PTTL").arg(key);
        }
        let mut replies = self.query(&commands)?;
        let now = Instant::now();
        let mut records = Vec::new();
        for (key, kind) in keys {
            match (replies.take_content(kind), replies.take::<i64>()) {
                (Err(cause), _) | (_, Err(cause)) => self.reject(key, cause)?,
                (Ok(None), _) | (_, Ok(-2)) => self.queue.send(Item::Vanished)?,
                (Ok(Some(content)), Ok(millis)) => {
                    let lifetime = u64::try_from(millis).map_or(Lifetime::OfKeyspace, |millis| {
                        Lifetime::Remaining(Duration::from_millis(millis), now)
                    });
                    records.push(Record { key, values: vec![Value { content, lifetime }] });
                }
            }
        }
        Ok(records)
    }

    /// Rejects hashes with fields that expire, which would live forever in a map.
    fn send_records(&mut self, records: Vec<Record>) -> Result<(), CliError> {
        let mut commands = pipe();
        let mut hashes = Vec::new();
        for record in records {
            match &record.values[0].content {
                Content::Typed(TypedValue::Map(fields)) if self.has_field_lifetimes => {
                    commands.cmd("HPTTL").arg(&record.key).arg("FIELDS").arg(fields.len());
                    commands.arg(fields.keys().collect::<Vec<_>>());
                    hashes.push(record);
                }
                _ => self.queue.send_record(Origin::Key(record.key.clone()), Ok(record))?,
            }
        }
        let mut replies = self.query(&commands)?;
        for record in hashes {
            let origin = Origin::Key(record.key.clone());
            let checked = match replies.take::<Vec<i64>>() {
                Ok(lifetimes) if lifetimes.iter().any(|millis| *millis >= 0) => {
                    Err("fields of the hash expire, in Coronet only keys do: use HPERSIST".into())
                }
                reply => reply.map(|_| record),
            };
            self.queue.send_record(origin, checked)?;
        }
        Ok(())
    }
}
