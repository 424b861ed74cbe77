//! `coronet watch`: prints the change feed, and stores its position in a file.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anstream::eprintln;
use coronet_net::ErrorCode;
use coronet_net::client::{Change, ChangeBatch, Client, FeedStart, Watch};
use coronet_net::text_file::read_text;
use coronet_text::escape_bytes;
use serde::Serialize;

use super::key::{escape_key, parse_key};
use super::render::{JsonBytes, Token, ValueJson, encode_token};
use super::replace_file::{SECRET_MODE, replace_file};
use super::{is_output_terminal, print, print_json};
use crate::common::exit::{CliError, Exit};

const RETRY_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub struct WatchArgs {
    /// Watch only keys with this prefix.
    #[arg(default_value = "")]
    prefix: OsString,
    /// Read %XX in the prefix as a byte.
    #[arg(long, short)]
    escaped: bool,
    /// Start with the oldest changes that the nodes have, not with the next one.
    #[arg(long)]
    oldest: bool,
    /// Resume at the position in this file, if it exists, and update it after printing.
    #[arg(long, value_name = "FILE")]
    position_file: Option<PathBuf>,
    /// Exit when there are no further changes.
    #[arg(long)]
    once: bool,
    /// Print one JSON object per change.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct ChangeJson {
    key: String,
    encoding: &'static str,
    hlc: u64,
    /// Empty after a deletion.
    siblings: Vec<ValueJson>,
}

pub async fn print_changes(client: &Client, args: &WatchArgs) -> Result<Exit, CliError> {
    let stored = args.position_file.as_deref().map(load_position).transpose()?.flatten();
    let origin = if args.oldest { FeedStart::Oldest } else { FeedStart::Now };
    let start = stored.map_or(origin, FeedStart::At);
    let mut watch = client.watch(&parse_key(&args.prefix, args.escaped)?, start).await?;
    store_position(&watch, args)?;
    let mut missing_nodes = 0;
    loop {
        let previous = watch.position().to_vec();
        let batch =
            if args.once { watch.next().await? } else { fetch_batch(client, &mut watch).await? };
        if batch.missing_nodes > missing_nodes {
            eprintln!(
                "nodes that do not respond: {}; changes that only they have are delayed; see \
                 `coronet status`",
                batch.missing_nodes
            );
        }
        missing_nodes = batch.missing_nodes;
        batch.changes.iter().try_for_each(|change| print_change(change, args))?;
        if watch.position() != previous {
            store_position(&watch, args)?;
        }
        if args.once && batch.is_caught_up {
            return Ok(Exit::Ok);
        }
    }
}

/// Retries while the cluster is unavailable.
async fn fetch_batch(client: &Client, watch: &mut Watch) -> Result<ChangeBatch, CliError> {
    loop {
        let error = match watch.next().await {
            Err(error) if error.is_retryable() => error,
            result => return Ok(result?),
        };
        if error.code() == Some(ErrorCode::UnknownKeyspace) && is_keyspace_gone(client).await {
            return Err(error.into());
        }
        eprintln!("{error}; retrying in {RETRY_BACKOFF:?}");
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// A node that is starting lists a keyspace before it serves it.
async fn is_keyspace_gone(client: &Client) -> bool {
    let listed = client.keyspaces().await;
    listed.is_ok_and(|all| all.iter().all(|keyspace| keyspace.id != client.keyspace_id()))
}

fn print_change(change: &Change, args: &WatchArgs) -> Result<(), CliError> {
    let values = change.siblings.iter().map(ValueJson::of);
    if args.json {
        let JsonBytes { value: key, encoding } = JsonBytes::of(&change.key);
        let siblings = values.collect();
        return print_json(&ChangeJson { key, encoding, hlc: change.hlc.0, siblings });
    }
    let mut line = Vec::from(if change.siblings.is_empty() { "delete\t" } else { "put\t" });
    // Scripts get ASCII, and keys as `--escaped` reads them.
    if is_output_terminal() {
        line.extend_from_slice(escape_bytes(&change.key).as_bytes());
    } else {
        escape_key(&change.key, &mut line);
    }
    for (value, sibling) in values.zip(&change.siblings) {
        let text = match value {
            ValueJson::Plain(_) if is_output_terminal() => escape_bytes(&sibling.value),
            _ => value.to_escaped(),
        };
        line.push(b'\t');
        line.extend_from_slice(text.as_bytes());
    }
    line.push(b'\n');
    print(&line)
}

fn load_position(path: &Path) -> Result<Option<Vec<u8>>, CliError> {
    let name = path.display();
    let text = match read_text(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| CliError::local(format!("cannot read {name}"), &error))?,
    };
    match text.trim().parse() {
        Ok(Token(position)) if !position.is_empty() => Ok(Some(position)),
        _ => Err(CliError::usage(format!("{name} has no position: delete it to start again"))),
    }
}

fn store_position(watch: &Watch, args: &WatchArgs) -> Result<(), CliError> {
    let Some(path) = &args.position_file else { return Ok(()) };
    replace_file(path, &format!("{}\n", encode_token(watch.position())), SECRET_MODE)
}
