//! `coronet ls`: prints keys as they arrive, and a cursor if a limit ends the listing.

use anstream::eprintln;
use coronet_net::client::{Client, ListOptions, ListedKey, Position};
use coronet_net::codec::Cursor;
use coronet_net::text::format_count;
use serde::Serialize;

use super::key::{escape_key, parse_key};
use super::options::LsArgs;
use super::print_json;
use super::render::{JsonBytes, encode_token};
use crate::common::exit::{CliError, Exit};
use crate::legacy;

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
    let prefix = &parse_key(&args.prefix, args.escaped)?[..];
    let mut options = ListOptions::new().request(args.read.to_options());
    if let Some(cursor) = &args.cursor {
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
            print_cursor(client, prefix, last.as_ref(), args)?;
            break;
        }
        left -= 1;
        out.print_key(&key)?;
        last = Some(key);
    }
    out.flush()?;
    if out.omitted > 0 {
        let text = format!(
            "left out {} with control characters: use --escaped",
            format_count(out.omitted, "key")
        );
        return Err(CliError::new(Exit::Data, text));
    }
    Ok(Exit::Ok)
}

/// The node checks what follows the partition; only the cursor of the start ends there.
fn is_complete_cursor(cursor: &[u8]) -> bool {
    cursor.len() > size_of::<u16>() || cursor == Position::default().to_bytes()
}

/// The next listing continues after the last key printed.
fn print_cursor(
    client: &Client,
    prefix: &[u8],
    last: Option<&ListedKey>,
    args: &LsArgs,
) -> Result<(), CliError> {
    let cursor = match last {
        Some(last) => {
            let layout = client.layout();
            let (partition, _) = layout.locate(&last.key);
            let mut bytes = partition.0.to_le_bytes().to_vec();
            let position = Cursor { partition, last_key: &last.key };
            position.encode(client.keyspace_id(), prefix, layout.partitions(), &mut bytes);
            encode_token(&bytes)
        }
        // No key was printed: the next listing starts where this one did.
        None => match &args.cursor {
            Some(cursor) => encode_token(&cursor.0),
            None => encode_token(&Position::default().to_bytes()),
        },
    };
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
            let line = legacy::json::extend_listed_key(line, listed.siblings);
            serde_json::to_writer(&mut self.buffer, &line).map_err(|e| {
                CliError::new(Exit::Failed, format!("cannot encode JSON: {e}; report this bug"))
            })?;
        } else if self.is_escaped {
            escape_key(&listed.key, &mut self.buffer);
        } else if listed.key.iter().any(u8::is_ascii_control) && !legacy::switch::is_on() {
            // Any placeholder for this key could be mistaken for another key.
            self.omitted += 1;
            return Ok(());
        } else {
            self.buffer.extend_from_slice(&listed.key);
        }
        self.buffer.push(b'\n');
        if self.buffer.len() >= OUTPUT_BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), CliError> {
        super::print(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}
