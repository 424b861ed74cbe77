//! The arguments of `import` and `export`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use coronet_net::client::RequestOptions;
use coronet_net::{Quorum, QuorumMode};
use encoding_rs::Encoding;

use super::foreign::Description;
use crate::common::args::{DurabilityArg, parse_quorum};
use crate::common::exit::CliError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    #[value(alias = "ndjson", alias = "json")]
    Jsonl,
    Csv,
    Tsv,
}

#[derive(Clone, Debug, Args)]
pub struct SharedArgs {
    /// Use this format, whatever the name of the file is.
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<Format>,
    /// Separate the cells of CSV with this character, or `tab`.
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    pub delimiter: Option<u8>,
    /// Wait up to this many milliseconds for a connection, or for a server that pauses.
    #[arg(long, value_name = "MS", default_value_t = 30_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub deadline_ms: u32,
    /// Show no progress.
    #[arg(long, short)]
    pub quiet: bool,
}

impl SharedArgs {
    pub fn find_format(&self, path: &Path) -> Option<Format> {
        let by_name = || Format::from_str(path.extension()?.to_str()?, true).ok();
        self.format.or(self.delimiter.map(|_| Format::Csv)).or_else(by_name)
    }

    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.deadline_ms.into())
    }

    /// Strict, because a fallback replica knows neither what to export nor what to replace.
    pub fn to_options(&self) -> RequestOptions {
        RequestOptions::new().timeout(self.timeout()).quorum_mode(QuorumMode::Strict)
    }

    /// Also waits until the deadline for replicas that are down.
    pub fn to_patient_options(&self) -> RequestOptions {
        self.to_options().max_retries(u32::MAX)
    }
}

#[derive(Clone, Debug, Args)]
pub struct ImportArgs {
    /// A file, `-` for standard input, or redis://USER:PASSWORD@HOST:PORT/DB (rediss:// for TLS).
    /// The password can also be in REDISCLI_AUTH.
    #[arg(default_value = "-")]
    pub source: PathBuf,
    /// Read a table that cqlsh, dsbulk or dynamodb has exported. List the columns that the file
    /// leaves unclear, as in 'dsbulk(owner key, id key, data base64)'. A column can be the key,
    /// value, expiry or ttl, and be written as text, hex or base64.
    #[arg(long, value_name = "PROGRAM(COLUMN,..)")]
    pub from: Option<Description>,
    /// Read a file without a byte order mark in this encoding, such as windows-1252.
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    pub encoding: Option<&'static Encoding>,
    /// Name the columns of CSV that has no header, as in key,value,ttl.
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    pub columns: Vec<String>,
    /// Take the keys from this column or JSON member, not from `key`.
    #[arg(long, value_name = "NAME")]
    pub key_column: Option<String>,
    /// Take the values from this column or JSON member, not from `value`.
    #[arg(long, value_name = "NAME")]
    pub value_column: Option<String>,
    /// Take the time at which each key expires from this column or JSON member.
    #[arg(long, value_name = "NAME")]
    pub expiry_column: Option<String>,
    /// Read keys, values or both as hexadecimal digits, with or without 0x, as Cassandra writes a blob.
    #[arg(long, value_name = "key,value", value_delimiter = ',', value_parser = ["key", "value"])]
    pub hex: Vec<String>,
    /// Read keys, values or both as text, even where they look like a title, a sum or Cassandra's notation.
    #[arg(long, value_name = "key,value", value_delimiter = ',', value_parser = ["key", "value"])]
    pub text: Vec<String>,
    /// Import only this database from a JSON dump of Redis.
    #[arg(long, value_name = "N")]
    pub db: Option<u32>,
    /// Leave out these columns or JSON members.
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    pub ignore_columns: Vec<String>,
    /// Import only the keys of Redis that match this pattern, as in 'session:*'.
    #[arg(long = "match", value_name = "PATTERN")]
    pub pattern: Option<String>,
    /// Accept a node of a Redis cluster, which has only a part of the keys.
    #[arg(long)]
    pub one_shard: bool,
    /// Trust this authority for rediss://, instead of those of the system.
    #[arg(long, value_name = "FILE")]
    pub redis_ca: Option<PathBuf>,
    /// Log in to rediss:// with this certificate.
    #[arg(long, value_name = "FILE")]
    pub redis_cert: Option<PathBuf>,
    /// Read the key of --redis-cert from this file, not from the one with the extension .key.
    #[arg(long, value_name = "FILE", requires = "redis_cert")]
    pub redis_cert_key: Option<PathBuf>,
    /// Leave keys that have a value as they are.
    #[arg(long)]
    pub keep_existing: bool,
    /// Confirm that records replace other values, types or lifetimes of their keys.
    #[arg(long)]
    pub yes: bool,
    /// Accept a source without records, or with only expired ones.
    #[arg(long)]
    pub allow_empty: bool,
    /// Accept a file that has different records for one key. The last one stays.
    #[arg(long)]
    pub allow_repeats: bool,
    /// Store only the last of the siblings of a key.
    #[arg(long)]
    pub lww: bool,
    /// Check the whole source and write nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Write nothing, and name each record whose key differs in the cluster. Exits with code 8 if
    /// one does.
    #[arg(long, conflicts_with_all = ["dry_run", "keep_existing"])]
    pub compare: bool,
    /// Set how many replicas must store a write. Defaults to quorum.
    #[arg(long, value_name = "N|quorum|all", value_parser = parse_quorum)]
    pub w: Option<Quorum>,
    /// Choose when replicas acknowledge a write.
    #[arg(long, value_enum, default_value_t = DurabilityArg::Durable)]
    pub durability: DurabilityArg,
    /// Write up to this many keys at the same time. Of conditional writes, as for typed values, at
    /// most 64 or a sixteenth of it.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..))]
    pub concurrency: u16,
    /// Print the summary as JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub shared: SharedArgs,
}

impl ImportArgs {
    /// On a slow cluster, as many conditional writes as plain ones would outlast their attempts and
    /// start again.
    pub fn max_conditional_writes(&self) -> usize {
        usize::from(self.concurrency / 16).max(64)
    }

    pub fn key_name(&self) -> &str {
        self.key_column.as_deref().unwrap_or("key")
    }

    pub fn value_name(&self) -> &str {
        self.value_column.as_deref().unwrap_or("value")
    }

    /// The encoding that an option gives to the `part`, which is `key` or `value`.
    pub fn find_encoding(&self, part: &str) -> Option<&'static str> {
        let options = [(&self.hex, "hex"), (&self.text, "utf-8")];
        options.into_iter().find(|(parts, _)| parts.iter().any(|it| it == part)).map(|it| it.1)
    }

    /// What `--from` says for a table.
    fn list_column_options(&self) -> [(&'static str, bool); 6] {
        [
            ("--columns", !self.columns.is_empty()),
            ("--key-column", self.key_column.is_some()),
            ("--value-column", self.value_column.is_some()),
            ("--expiry-column", self.expiry_column.is_some()),
            ("--hex", !self.hex.is_empty()),
            ("--text", !self.text.is_empty()),
        ]
    }

    pub fn find_column_option(&self) -> Option<&'static str> {
        self.list_column_options().into_iter().find(|(_, is_given)| *is_given).map(|it| it.0)
    }

    pub fn refuse_db(&self) -> Result<(), CliError> {
        refuse_options(&[("--db", self.db.is_some())], "a file that names no databases")
    }

    pub fn is_read_only(&self) -> bool {
        self.dry_run || self.compare
    }

    pub fn redis_url(&self) -> Option<&str> {
        self.source.to_str().filter(|source| source.contains("://"))
    }

    /// False for a pipe. /dev/stdin and /dev/fd can share their position with an earlier reader.
    pub fn can_read_twice(&self) -> bool {
        let is_stream = self.source.as_os_str() == "-" || self.source.starts_with("/dev");
        self.redis_url().is_some() || (!is_stream && self.source.is_file())
    }

    /// Refuses the options that concern another kind of source.
    pub fn check_options(&self) -> Result<(), CliError> {
        if self.hex.iter().any(|part| self.text.contains(part)) {
            return Err(CliError::usage("--hex and --text contradict: omit one"));
        }
        let of_csv = [
            ("--delimiter", self.shared.delimiter.is_some()),
            ("--columns", !self.columns.is_empty()),
        ];
        let of_files = [
            ("--format", self.shared.format.is_some()),
            ("--encoding", self.encoding.is_some()),
            ("--from", self.from.is_some()),
            ("--db", self.db.is_some()),
            ("--allow-repeats", self.allow_repeats),
            ("--ignore-columns", !self.ignore_columns.is_empty()),
        ];
        let of_redis = [
            ("--match", self.pattern.is_some()),
            ("--one-shard", self.one_shard),
            ("--redis-ca", self.redis_ca.is_some()),
            ("--redis-cert", self.redis_cert.is_some()),
        ];
        if self.redis_url().is_some() {
            let options = [&of_csv[..], &of_files, &self.list_column_options()].concat();
            return refuse_options(&options, "Redis");
        }
        refuse_options(&of_redis, "a file")?;
        if self.shared.find_format(&self.source) == Some(Format::Jsonl) {
            refuse_options(&of_csv, "JSON Lines")?;
        }
        Ok(())
    }
}

fn refuse_options(options: &[(&str, bool)], what: &str) -> Result<(), CliError> {
    match options.iter().find(|(_, is_given)| *is_given) {
        Some((name, _)) => {
            Err(CliError::usage(format!("{name} does not apply to {what}: omit it")))
        }
        None => Ok(()),
    }
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// A file, which is replaced once the export is complete, or `-` for standard output.
    #[arg(default_value = "-")]
    pub file: PathBuf,
    /// Export only keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: OsString,
    /// Read %XX in the prefix as a byte.
    #[arg(long, short)]
    pub escaped: bool,
    /// Write the export even if it has no keys.
    #[arg(long)]
    pub allow_empty: bool,
    /// Write CSV for programs: without a byte order mark, and without protecting text from
    /// spreadsheets.
    #[arg(long)]
    pub plain: bool,
    /// Set how many replicas must respond to a read.
    #[arg(long, value_name = "N|quorum|all", default_value = "quorum", value_parser = parse_quorum)]
    pub r: Quorum,
    #[command(flatten)]
    pub shared: SharedArgs,
}

impl ExportArgs {
    /// Refuses the options that concern another format.
    pub fn check_options(&self) -> Result<(), CliError> {
        if matches!(self.shared.find_format(&self.file), Some(Format::Csv | Format::Tsv)) {
            return Ok(());
        }
        let of_csv = [("--delimiter", self.shared.delimiter.is_some()), ("--plain", self.plain)];
        refuse_options(&of_csv, "JSON Lines")
    }
}

fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        &[byte] if !b"\"\r\n".contains(&byte) => Ok(byte),
        _ => Err("use one ASCII character other than a quote, or `tab`"),
    }
}

fn parse_encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    let find = |name: &str| Encoding::for_label_no_replacement(name.as_bytes());
    let found = find(name).or_else(|| find(&name.replace('-', "")));
    found.ok_or("use a name such as utf-8, utf-16le, windows-1252, macintosh or shift_jis")
}
