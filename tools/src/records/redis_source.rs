//! Reads one database of a running Redis or Valkey, with commands that change nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use coronet_net::TypedValue;
use coronet_ring::data_types::MAX_TYPED_BYTES;
use indicatif::{HumanBytes, ProgressBar};
use redis::{
    Connection, ConnectionInfo, ErrorKind, FromRedisValue, IntoConnectionInfo, Pipeline,
    RedisError, RedisResult, cmd, pipe,
};

use super::args::ImportArgs;
use super::queue::{Item, Sender};
use super::record::{Content, Lifetime, Origin, Record, Value, quote};
use crate::common::exit::{CliError, Exit};

const SCAN_COUNT: usize = 1000;
/// Values are fetched together until they have about this size.
const BATCH_BYTES: usize = 4 << 20;
/// A set or hash that takes more memory in Redis cannot fit a typed value, and is not fetched.
const MAX_COLLECTION_BYTES: usize = 16 * MAX_TYPED_BYTES;
/// The assumed size of a member where MEMORY USAGE is refused.
const MEMBER_BYTES: usize = 256;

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
    let info = parse_url(url)?;
    let addr = info.addr().to_string();
    let db = info.redis_settings().db();
    let connection = connect(info, args.shared.timeout()).map_err(|e| describe_error(&addr, &e))?;
    let mut source = Source {
        connection,
        addr,
        max_value,
        queue,
        has_field_lifetimes: false,
        has_memory_usage: false,
    };
    source.has_field_lifetimes = source.has_command("HPTTL")?;
    source.has_memory_usage = source.has_command("MEMORY")?;
    let total = source.report_other_keys(db)?;
    bar.set_length(if args.pattern.is_some() { 0 } else { total });
    let mut cursor = 0;
    loop {
        let mut scan = cmd("SCAN");
        scan.arg(cursor).arg("COUNT").arg(SCAN_COUNT);
        scan.arg("MATCH").arg(args.pattern.as_deref().unwrap_or("*"));
        let page = scan.query::<(u64, Vec<Vec<u8>>)>(&mut source.connection);
        let (next, keys) = page.map_err(|e| describe_error(&source.addr, &e))?;
        bar.inc(keys.len() as u64);
        let keys = source.select_supported(keys)?;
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

/// The error leaves out the URL, which may have a password.
fn parse_url(url: &str) -> Result<ConnectionInfo, CliError> {
    let info = url.into_connection_info().map_err(|_| {
        CliError::usage(
            "invalid URL: write redis://HOST, or redis://USER:PASSWORD@HOST:PORT/DB with special \
             characters as %XX",
        )
    })?;
    let settings = info.redis_settings().clone();
    Ok(match std::env::var("REDISCLI_AUTH") {
        Ok(password) if settings.password().is_none() && !password.is_empty() => {
            info.set_redis_settings(settings.set_password(password))
        }
        _ => info,
    })
}

fn connect(info: ConnectionInfo, timeout: Duration) -> RedisResult<Connection> {
    let connection = redis::Client::open(info)?.get_connection_with_timeout(timeout)?;
    connection.set_read_timeout(Some(timeout))?;
    connection.set_write_timeout(Some(timeout))?;
    Ok(connection)
}

fn describe_error(addr: &str, error: &RedisError) -> CliError {
    let is_denied = error.kind() == ErrorKind::AuthenticationFailed
        || matches!(error.code(), Some("NOAUTH" | "NOPERM" | "WRONGPASS"));
    let (exit, advice) = match is_denied {
        true => (Exit::Denied, "check the user, and the password in the URL or REDISCLI_AUTH"),
        false => (Exit::Unavailable, "check the URL and that server"),
    };
    CliError::new(exit, format!("cannot read Redis at {addr}: {error}; {advice}"))
}

/// The replies of a pipeline. An error in one concerns only its key.
struct Replies(std::vec::IntoIter<redis::Value>);

impl Replies {
    fn take<T: FromRedisValue>(&mut self) -> Result<T, String> {
        let reply = self.0.next().ok_or("Redis has sent no reply")?;
        let reply = reply.extract_error().and_then(|it| Ok(redis::from_redis_value(it)?));
        reply.map_err(|error| format!("Redis replies {}", quote(error.to_string())))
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

struct Source<'a> {
    connection: Connection,
    addr: String,
    max_value: usize,
    queue: &'a Sender,
    has_memory_usage: bool,
    has_field_lifetimes: bool,
}

impl Source<'_> {
    fn query(&mut self, commands: &mut Pipeline) -> Result<Replies, CliError> {
        let replies: RedisResult<Vec<redis::Value>> = match commands.is_empty() {
            true => Ok(Vec::new()),
            false => commands.ignore_errors().query(&mut self.connection),
        };
        replies.map(|it| Replies(it.into_iter())).map_err(|e| describe_error(&self.addr, &e))
    }

    /// Sends no arguments: the refusal would quote them, and binary ones make it unreadable.
    fn has_command(&mut self, name: &str) -> Result<bool, CliError> {
        let reply = self.query(pipe().cmd(name))?.take::<()>();
        Ok(!reply.is_err_and(|cause| cause.contains("unknown command")))
    }

    fn reject(&self, key: Vec<u8>, cause: String) -> Result<(), CliError> {
        self.queue.send(Item::Rejected(Origin::Key(key), cause))
    }

    /// Names the keys that SCAN does not see, and returns how many it does.
    fn report_other_keys(&mut self, db: i64) -> Result<u64, CliError> {
        let Ok(info) = self.query(pipe().cmd("INFO"))?.take::<String>() else {
            let note = "Redis refuses INFO: it may have keys in other databases or on other nodes";
            return self.queue.send_note(note.into()).map(|()| 0);
        };
        if info.contains("cluster_enabled:1") {
            let note = "this is one node of a Redis cluster: import each of its primaries";
            self.queue.send_note(note.into())?;
        }
        let databases = info.lines().filter_map(|line| {
            let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((number.parse::<i64>().ok()?, rest.split(',').next()?.parse::<u64>().ok()?))
        });
        let mut databases: BTreeMap<_, _> = databases.collect();
        let total = databases.remove(&db).unwrap_or(0);
        for other in databases.keys() {
            let note =
                format!("database {other} has keys, too: end the URL with /{other} for them");
            self.queue.send_note(note)?;
        }
        Ok(total)
    }

    fn select_supported(&mut self, keys: Vec<Vec<u8>>) -> Result<Keys, CliError> {
        let mut commands = pipe();
        for key in &keys {
            commands.cmd("TYPE").arg(key);
        }
        let mut replies = self.query(&mut commands)?;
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

    fn split_by_size(&mut self, keys: Keys) -> Result<Vec<Keys>, CliError> {
        let mut commands = pipe();
        for (key, kind) in &keys {
            commands.cmd(kind.commands().0).arg(key);
            if *kind != Kind::String && self.has_memory_usage {
                commands.cmd("MEMORY").arg("USAGE").arg(key).arg("SAMPLES").arg(100);
            }
        }
        let mut replies = self.query(&mut commands)?;
        let mut batches = Vec::new();
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for (key, kind) in keys {
            // The command that fetches the value reports any error.
            let length: usize = replies.take().unwrap_or(0);
            let (bytes, max_bytes, limit) = match kind {
                Kind::String => (length, self.max_value, self.max_value),
                Kind::Set | Kind::Hash => {
                    let usage = self.has_memory_usage.then(|| replies.take().ok()).flatten();
                    let bytes = usage.unwrap_or(length.saturating_mul(MEMBER_BYTES));
                    (bytes, MAX_COLLECTION_BYTES, MAX_TYPED_BYTES)
                }
            };
            if bytes > max_bytes {
                let [size, limit] = [bytes, limit].map(|it| HumanBytes(it as u64));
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
        let mut replies = self.query(&mut commands)?;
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
        let mut replies = self.query(&mut commands)?;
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
