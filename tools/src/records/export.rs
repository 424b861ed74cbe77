//! Lists keys, reads them in batches and writes their records.

use std::io;
use std::time::Duration;

use anstream::eprintln;
use coronet_net::Quorum;
use coronet_net::client::{Client, ClientError, ListOptions, Listing, RequestOptions};
use coronet_net::codec::{GetReply, Request};
use coronet_ring::Expiry;
use futures_util::future::try_join_all;

use super::args::{ExportArgs, Format};
use super::csv;
use super::fields::Fields;
use super::keyspace::KeyspaceRules;
use super::output::Output;
use super::progress::{Progress, format_keys};
use super::record::{Content, Lifetime, Record, Value, quote};
use super::spreadsheet::{MAX_CELL_CHARS, has_overlong_cell, protect_fields};
use crate::common::exit::{CliError, Exit};
use crate::common::interrupt;

const BATCH_KEYS: usize = 512;
const BATCH_BYTES: u64 = 8 << 20;
const OTHER_EXTENSIONS: [&str; 7] = ["gz", "zst", "xz", "zip", "xls", "xlsx", "ods"];

pub async fn export_keys(
    client: &Client,
    prefix: &[u8],
    args: &ExportArgs,
) -> Result<(), CliError> {
    if args.r == Quorum::AVAILABLE {
        return Err(CliError::usage("--r available could leave out keys: use --r 1"));
    }
    let mut encoder = Encoder::new(args)?;
    let options = args.shared.to_options().r(args.r);
    let has_ttl = KeyspaceRules::fetch(client, &options).await?.ttl.is_some();
    let options = args.shared.to_patient_options().r(args.r);
    let fail = |error: io::Error| match error.kind() {
        // As for other commands: `coronet export | head`.
        io::ErrorKind::BrokenPipe if args.file.as_os_str() == "-" => std::process::exit(0),
        _ => CliError::local(format!("cannot write to {}", args.file.display()), &error),
    };
    let mut output = Output::open(&args.file).map_err(fail)?;
    let mut progress = Progress::new("exported", args.shared.quiet || output.is_terminal());
    let listing = client.list_with(prefix, ListOptions::new().request(options.clone()));
    let mut reader = Reader { client, options, listing, has_ttl };
    let mut keys = 0;
    output.push(|out| encoder.write_header(out));
    output.flush().map_err(fail)?;
    let incomplete = |e: CliError| CliError::new(e.exit, format!("the export is incomplete: {e}"));
    while let Some(records) = reader.read_batch().await.map_err(incomplete)? {
        keys += records.len() as u64;
        records
            .into_iter()
            .for_each(|record| output.push(|out| encoder.write_record(&record, out)));
        // A slow pipe must not let the next request of the listing time out.
        let flushing = tokio::task::spawn_blocking(move || output.flush().map(|()| output));
        output = flushing.await.map_err(io::Error::from).flatten().map_err(fail)?;
        progress.show(keys);
    }
    if keys == 0 && !args.allow_empty {
        let cause = match prefix {
            [] => "the keyspace has no keys: check --keyspace".to_owned(),
            _ => format!("no key begins with {}: check --prefix and --keyspace", quote(prefix)),
        };
        return Err(CliError::new(Exit::Data, format!("{cause}, or add --allow-empty")));
    }
    output.finish().map_err(fail)?;
    if encoder.overlong_rows > 0 {
        progress.print_note(format_args!(
            "Excel cuts cells at {MAX_CELL_CHARS} characters, which would damage {}: do not save \
             the file with it",
            format_keys(encoder.overlong_rows)
        ));
    }
    let seconds = progress.seconds();
    drop(progress);
    if !args.shared.quiet {
        eprintln!("exported {} in {seconds:.1} s", format_keys(keys));
    }
    Ok(())
}

struct Reader<'a> {
    client: &'a Client,
    options: RequestOptions,
    listing: Listing,
    /// In a keyspace with a time to live, a value without an expiry has to say so.
    has_ttl: bool,
}

impl Reader<'_> {
    /// Leaves out keys that were deleted or have expired since the listing. `None` at its end.
    async fn read_batch(&mut self) -> Result<Option<Vec<Record>>, CliError> {
        if interrupt::is_requested() {
            return Err(CliError::new(Exit::Interrupted, "interrupted"));
        }
        let mut keys = Vec::new();
        let mut bytes = 0;
        while keys.len() < BATCH_KEYS && bytes < BATCH_BYTES {
            let Some(listed) = self.listing.next().await? else { break };
            bytes += listed.bytes + listed.key.len() as u64;
            keys.push(listed.key);
        }
        if keys.is_empty() {
            return Ok(None);
        }
        let reads = keys.into_iter().map(async |key| match self.read_values(&key).await {
            Ok(values) => Ok(Record { key, values }),
            Err(error) => Err(CliError::new(error.exit, format!("key {}: {error}", quote(key)))),
        });
        let mut records = try_join_all(reads).await?;
        records.retain(|record| !record.values.is_empty());
        Ok(Some(records))
    }

    async fn read_values(&self, key: &[u8]) -> Result<Vec<Value>, CliError> {
        // The result of `get` has no expiry.
        let reply = self.client.send_raw(&Request::Get { key }, &self.options).await?;
        let reply = GetReply::decode(&reply.body).map_err(ClientError::from)?;
        let mut siblings: Vec<_> = reply.iter().filter(|sibling| !sibling.tombstone).collect();
        // An import can create a typed value only before its plain siblings.
        siblings.sort_by_key(|sibling| (!sibling.typed, sibling.hlc));
        let values = siblings.iter().map(|sibling| {
            let content = match sibling.decode_typed_value() {
                Some(typed) => Content::Typed(typed),
                None if sibling.typed => {
                    return Err(CliError::new(Exit::Data, "unknown type: use a newer coronet"));
                }
                None => Content::Plain(sibling.value.to_vec()),
            };
            let lifetime = match sibling.expiry {
                Expiry::NEVER if self.has_ttl => Lifetime::Unlimited,
                Expiry::NEVER => Lifetime::OfKeyspace,
                // An import sends a duration, which its latency extends. Rounding undoes that.
                Expiry(ms) => Lifetime::Until(Duration::from_secs(ms.saturating_add(500) / 1000)),
            };
            Ok(Value { content, lifetime })
        });
        values.collect()
    }
}

struct Encoder {
    /// `None` for JSON Lines.
    delimiter: Option<u8>,
    is_plain: bool,
    overlong_rows: u64,
}

impl Encoder {
    fn new(args: &ExportArgs) -> Result<Encoder, CliError> {
        let extension = args.file.extension().unwrap_or_default();
        let delimiter = match args.shared.find_format(&args.file) {
            None if OTHER_EXTENSIONS.iter().any(|other| extension.eq_ignore_ascii_case(other)) => {
                return Err(CliError::usage(format!(
                    "cannot write {extension:?} files: use .jsonl or .csv, or a pipe to compress"
                )));
            }
            None | Some(Format::Jsonl) => None,
            Some(Format::Csv) => args.shared.delimiter.or(Some(b',')),
            Some(Format::Tsv) => args.shared.delimiter.or(Some(b'\t')),
        };
        Ok(Encoder { delimiter, is_plain: args.plain, overlong_rows: 0 })
    }

    fn write_header(&self, out: &mut Vec<u8>) {
        let Some(delimiter) = self.delimiter else { return };
        if !self.is_plain {
            // Excel reads UTF-8 only after a byte order mark.
            out.extend("\u{feff}".as_bytes());
        }
        csv::write_header(delimiter, out);
    }

    fn write_record(&mut self, record: &Record, out: &mut Vec<u8>) {
        let mut fields = Fields::from_record(record);
        let Some(delimiter) = self.delimiter else {
            out.extend(fields.to_json().as_bytes());
            out.push(b'\n');
            return;
        };
        if !self.is_plain {
            protect_fields(&mut fields);
            self.overlong_rows += u64::from(has_overlong_cell(&fields));
        }
        csv::write_row(&fields, delimiter, out);
    }
}
