//! `coronet ls`: prints keys as they arrive or sorted, and a cursor if a limit ends the listing.

use anstream::eprintln;
use coronet_net::client::{Client, ListOptions, ListedKey, Position};
use coronet_net::codec::Cursor;
use coronet_text::{format_count, has_controls};
use serde::Serialize;

use super::key::{escape_key, parse_key};
use super::key_sort::KeySorter;
use super::options::LsArgs;
use super::print_json;
use super::render::{JsonBytes, encode_token};
use crate::common::exit::{CliError, Exit};

/// Further keys are sorted in temporary files.
const SORT_BUFFER_BYTES: usize = 32 << 20;
/// Takes the place of the partition in the cursor of a sorted listing; no partition has this number.
const SORTED_CURSOR_TAG: [u8; 2] = [0xfe, 0xff];

#[derive(Serialize)]
struct KeyJson {
    key: String,
    encoding: &'static str,
    bytes: u64,
    siblings: u16,
    hlc: u64,
}

#[derive(Serialize)]
struct CursorJson {
    cursor: String,
}

pub async fn list_keys(client: &Client, args: &LsArgs) -> Result<Exit, CliError> {
    if args.read.monotonic || args.read.request.sloppy {
        return Err(CliError::usage(
            "a listing asks only replicas, and writes nothing back: omit --sloppy and --monotonic",
        ));
    }
    if args.sorted {
        return list_sorted_keys(client, args).await;
    }
    let prefix = &parse_key(&args.prefix, args.escaped)?[..];
    let mut options = ListOptions::new().request(args.read.to_options());
    if let Some(cursor) = &args.cursor {
        if cursor.0.starts_with(&SORTED_CURSOR_TAG) {
            return Err(CliError::usage("the cursor belongs to a sorted listing: add --sorted"));
        }
        let position = Position::from_bytes(&cursor.0)
            .filter(|_| is_complete_cursor(&cursor.0))
            .ok_or_else(|| {
                let token = encode_token(&cursor.0);
                CliError::usage(format!(
                    "invalid cursor {token}: copy all of what `ls --limit` prints"
                ))
            })?;
        options = options.resume_from(position);
    }
    if let Some(limit) = args.limit {
        // One more key shows whether the listing continues.
        options = options.page_size(u32::try_from(limit).unwrap_or(u32::MAX).saturating_add(1));
    }
    let mut listing = client.list_with(prefix, options);
    let mut out = Output::new(args);
    let mut last: Option<ListedKey> = None;
    let mut left = args.limit.unwrap_or(u64::MAX);
    while let Some(key) = listing.next().await? {
        if left == 0 {
            out.flush()?;
            print_cursor(&build_cursor(client, prefix, last.as_ref(), args), args)?;
            break;
        }
        left -= 1;
        out.print_key(&key)?;
        last = Some(key);
    }
    out.finish()
}

async fn list_sorted_keys(client: &Client, args: &LsArgs) -> Result<Exit, CliError> {
    let prefix = &parse_key(&args.prefix, args.escaped)?[..];
    let mut last_key = match &args.cursor {
        Some(cursor) => decode_sorted_cursor(client, prefix, &cursor.0)?,
        None => Vec::new(),
    };
    let fail = |error| {
        let dir = std::env::temp_dir();
        CliError::local(format!("cannot sort the keys in {} ($TMPDIR)", dir.display()), &error)
    };
    let mut sorter = KeySorter::new(SORT_BUFFER_BYTES);
    let mut listing = client.list_with(prefix, ListOptions::new().request(args.read.to_options()));
    while let Some(listed) = listing.next().await? {
        if listed.key > last_key {
            sorter.push(listed).map_err(fail)?;
        }
    }
    let mut out = Output::new(args);
    for (printed, listed) in (0..).zip(sorter.finish().map_err(fail)?) {
        let listed = listed.map_err(fail)?;
        if args.limit == Some(printed) {
            out.flush()?;
            print_cursor(&encode_cursor(client, prefix, &last_key, Some(SORTED_CURSOR_TAG)), args)?;
            break;
        }
        out.print_key(&listed)?;
        last_key = listed.key;
    }
    out.finish()
}

/// Returns the last key that was printed.
fn decode_sorted_cursor(
    client: &Client,
    prefix: &[u8],
    cursor: &[u8],
) -> Result<Vec<u8>, CliError> {
    let Some(cursor) = cursor.strip_prefix(&SORTED_CURSOR_TAG) else {
        let text = "the cursor belongs to no sorted listing: use one that `ls --sorted` printed";
        return Err(CliError::usage(text));
    };
    Cursor::decode(cursor, client.keyspace_id(), prefix, client.layout().partitions())
        .map(|cursor| cursor.last_key.to_vec())
        .map_err(|error| CliError::usage(error.to_string()))
}

/// The node checks what follows the partition; only the cursor of the start ends there.
fn is_complete_cursor(cursor: &[u8]) -> bool {
    cursor.len() > size_of::<u16>() || cursor == Position::default().to_bytes()
}

/// The next listing continues after the last key printed.
fn build_cursor(
    client: &Client,
    prefix: &[u8],
    last: Option<&ListedKey>,
    args: &LsArgs,
) -> Vec<u8> {
    match (last, &args.cursor) {
        (Some(last), _) => encode_cursor(client, prefix, &last.key, None),
        // No key was printed: the next listing starts where this one did.
        (None, Some(cursor)) => cursor.0.clone(),
        (None, None) => Position::default().to_bytes(),
    }
}

/// Without a tag the result is an encoded [`Position`].
fn encode_cursor(client: &Client, prefix: &[u8], last_key: &[u8], tag: Option<[u8; 2]>) -> Vec<u8> {
    let layout = client.layout();
    let (partition, _) = layout.locate(last_key);
    let mut bytes = tag.unwrap_or(partition.0.to_le_bytes()).to_vec();
    let cursor = Cursor { partition, last_key };
    cursor.encode(client.keyspace_id(), prefix, layout.partitions(), &mut bytes);
    bytes
}

fn print_cursor(cursor: &[u8], args: &LsArgs) -> Result<(), CliError> {
    let cursor = encode_token(cursor);
    if args.json {
        print_json(&CursorJson { cursor })?;
    } else {
        eprintln!("more keys: continue with --cursor {cursor}");
    }
    Ok(())
}

/// Buffered standard output.
struct Output {
    is_json: bool,
    is_escaped: bool,
    omitted: u64,
    buffer: Vec<u8>,
}

const OUTPUT_BUFFER_BYTES: usize = 32 << 10;

impl Output {
    fn new(args: &LsArgs) -> Output {
        Output {
            is_json: args.json,
            is_escaped: args.escaped,
            omitted: 0,
            buffer: Vec::with_capacity(OUTPUT_BUFFER_BYTES + 4096),
        }
    }

    fn print_key(&mut self, listed: &ListedKey) -> Result<(), CliError> {
        if self.is_json {
            let JsonBytes { value: key, encoding } = JsonBytes::of(&listed.key);
            let line = KeyJson {
                key,
                encoding,
                bytes: listed.bytes,
                siblings: listed.siblings,
                hlc: listed.hlc.0,
            };
            serde_json::to_writer(&mut self.buffer, &line).map_err(|e| {
                CliError::new(Exit::Failed, format!("cannot encode JSON: {e}; report this bug"))
            })?;
        } else if self.is_escaped {
            escape_key(&listed.key, &mut self.buffer);
        } else if has_controls(&listed.key) {
            // Any placeholder for this key could be mistaken for another key.
            self.omitted += 1;
            return Ok(());
        } else {
            self.buffer.extend_from_slice(&listed.key);
        }
        self.buffer.push(b'\n');
        if self.buffer.len() >= OUTPUT_BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn finish(mut self) -> Result<Exit, CliError> {
        self.flush()?;
        if self.omitted > 0 {
            let text = format!(
                "left out {} with control characters: use --escaped",
                format_count(self.omitted, "key")
            );
            return Err(CliError::new(Exit::Data, text));
        }
        Ok(Exit::Ok)
    }

    fn flush(&mut self) -> Result<(), CliError> {
        super::print(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}
