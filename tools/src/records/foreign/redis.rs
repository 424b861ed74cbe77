//! The JSON of redis-dump, RIOT, rdb and redis-dump-load.

use crate::common::exit::CliError;
use crate::records::args::ImportArgs;
use crate::records::fields::{Field, Fields};
use crate::records::json;
use crate::records::lines::fail_at;
use crate::records::names::{MissingNames, find_field, is_ignored};
use crate::records::queue::{Item, Sender};
use crate::records::record::{Origin, Record, quote};

const TYPES: [&str; 4] = ["string", "set", "hash", "none"];
const MISSING_TYPES: [&str; 8] =
    ["list", "zset", "stream", "json", "rejson-rl", "timeseries", "tsdb-type", "module"];
const MEMBERS_OF_RIOT: [&str; 5] = ["event", "timestamp", "time", "memoryUsage", "mem"];
/// How Redis has held a key. Here `encoding` has words such as `listpack`.
const MEMBERS_OF_MEMORY: [&str; 6] = ["db", "size", "encoding", "lru", "lfu", "expire"];

pub fn is_missing_type(name: &str) -> bool {
    MISSING_TYPES.iter().any(|missing| name.eq_ignore_ascii_case(missing))
}

pub fn describe_missing_type(name: &str) -> String {
    format!("Coronet has no type {}: convert the key to a string, set or hash", quote(name))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// redis-dump and rdb. A `ttl` is in seconds.
    WithDatabases,
    /// A `ttl` is a time in milliseconds since 1970.
    Riot,
    /// redis-dump-load: one object, whose names are the keys.
    ByKey,
}

pub struct RedisDump<'a> {
    layout: Layout,
    args: &'a ImportArgs,
    queue: &'a Sender,
    missing: MissingNames<'a>,
    /// Of `--db`, or else of the first key.
    db: Option<u32>,
}

/// The `key`, if it stands outside, and the members of one entry.
struct Entry<'a> {
    key: Option<&'a str>,
    object: &'a str,
    members: json::Members<'a>,
}

impl Entry<'_> {
    fn find(&self, name: &str) -> Option<&str> {
        self.members.iter().find(|it| it.0 == name).map(|it| it.1.get().trim_matches('"'))
    }
}

fn list_names_beside_type(object: &str) -> Option<Vec<String>> {
    let entry = Entry { key: None, object, members: json::list_members(object).ok()? };
    let name = entry.find("type")?.to_ascii_lowercase();
    let is_of_redis = TYPES.contains(&&*name) || is_missing_type(&name);
    let has_own_encoding = matches!(entry.find("encoding"), Some("base64" | "hex"));
    (is_of_redis && !has_own_encoding).then(|| entry.members.into_iter().map(|it| it.0).collect())
}

fn find_layout(first: &str, args: &ImportArgs) -> Option<Layout> {
    if let Some(names) = list_names_beside_type(first) {
        let has = |name: &&str| names.iter().any(|it| it == name);
        if has(&"key") && has(&"db") {
            return Some(Layout::WithDatabases);
        }
        let is_riot = has(&"key") && has(&"ttl") && MEMBERS_OF_RIOT.iter().any(has);
        return is_riot.then_some(Layout::Riot);
    }
    let is_by_key = json::visit_members(first, |_, entry| {
        let names = list_names_beside_type(entry.get());
        names.filter(|names| names.iter().any(|it| it == "value")).map(drop).ok_or_else(String::new)
    });
    (is_by_key.is_ok() && first != "{}" && args.key_column.is_none()).then_some(Layout::ByKey)
}

impl<'a> RedisDump<'a> {
    pub fn recognize(first: &str, args: &'a ImportArgs, queue: &'a Sender) -> Option<Self> {
        let layout = find_layout(first, args)?;
        Some(RedisDump { layout, args, queue, missing: MissingNames::new(args), db: args.db })
    }

    pub fn check_names(&self) -> Result<(), String> {
        self.missing.check()
    }

    pub fn send_object(&mut self, line: u64, object: &str) -> Result<(), CliError> {
        if self.layout != Layout::ByKey {
            return self.send_entry(line, None, object);
        }
        let mut sent = Ok(());
        let walked = json::visit_members(object, |key, entry| {
            sent = self.send_entry(line, Some(key), entry.get());
            sent.as_ref().map(drop).map_err(|_| String::new())
        });
        sent.and(walked.map_err(|cause| fail_at(line, cause)))
    }

    fn send_entry(&mut self, line: u64, key: Option<&str>, object: &str) -> Result<(), CliError> {
        let entry = match json::list_members(object) {
            Ok(members) => Entry { key, object, members },
            Err(cause) => return self.queue.send_record(Origin::Line(line), Err(cause)),
        };
        entry.members.iter().for_each(|(name, _)| self.missing.remove(name));
        match entry.find("db").and_then(|db| db.parse().ok()) {
            None => self.args.refuse_db()?,
            Some(db) if *self.db.get_or_insert(db) == db => {}
            Some(_) if self.args.db.is_some() => return Ok(()),
            Some(db) => {
                let cause = format!(
                    "the dump goes on with database {db}: import each into a keyspace of its own, \
                     as with --db {db}"
                );
                return Err(fail_at(line, cause));
            }
        }
        let is_ending = self.layout == Layout::WithDatabases && entry.find("ttl") == Some("0");
        if is_ending || entry.find("ttl") == Some("-2") || entry.find("type") == Some("none") {
            return self.queue.send(Item::Vanished);
        }
        let record = self.parse_entry(&entry).map_err(|cause| match key.or(entry.find("key")) {
            Some(key) => format!("key {}: {cause}", quote(key)),
            None => cause,
        });
        self.queue.send_record(Origin::Line(line), record)
    }

    fn parse_entry(&self, entry: &Entry<'_>) -> Result<Record, String> {
        let type_name = entry.find("type").unwrap_or_default().to_ascii_lowercase();
        if is_missing_type(&type_name) {
            return Err(describe_missing_type(&type_name));
        }
        let field_expiries = entry.find("expire").and_then(|it| json::list_members(it).ok());
        if field_expiries.is_some_and(|times| times.iter().any(|(_, time)| time.get() != "0")) {
            return Err("fields of the hash expire, in Coronet only keys do: use HPERSIST".into());
        }
        let has_replacement = ["\u{fffd}", "\\ufffd"].iter().any(|it| entry.object.contains(it));
        if has_replacement || entry.key.is_some_and(|key| key.contains('\u{fffd}')) {
            return Err("the dump has U+FFFD in place of bytes: import redis://HOST instead".into());
        }
        let mut fields = Fields::from_json(entry.object, |name| match name {
            "type" => Ok(Some(Field::Type)),
            _ if is_ignored(name, self.args) => Ok(None),
            "hash" | "members" => Ok(Some(Field::Value)),
            "expiration" | "expireat" => Ok(Some(Field::ExpiresAt)),
            _ if MEMBERS_OF_RIOT.contains(&name) || MEMBERS_OF_MEMORY.contains(&name) => Ok(None),
            _ => find_field(name, self.args),
        })?;
        if let Some(key) = entry.key {
            fields[Field::Key] = Some(key.into());
        }
        fields[Field::Ttl] = match fields[Field::Ttl].take() {
            // redis-dump-load takes the -1 of a lasting key for milliseconds, and adds it to the time.
            Some(ttl) if ttl == "-0.001" => {
                fields[Field::ExpiresAt] = None;
                Some("never".into())
            }
            _ if fields[Field::ExpiresAt].is_some() => None,
            Some(ttl) if ttl == "0" => None,
            Some(ttl) if self.layout != Layout::Riot && ttl.parse::<u64>().is_ok() => {
                Some(format!("{ttl}s").into())
            }
            ttl => ttl,
        };
        fields.into_record(self.args)
    }
}
