//! `coronet wal`.

use coronet_lsm::EntryKind;
use coronet_lsm::inspect::{
    BlobHandle, WalContent, WalItem, build_blob_path, check_segment_contents,
};
use coronet_text::format_count;
use serde::Serialize;

use super::sst::describe_kind;
use super::{DumpCommand, check_files};
use crate::common::exit::{CliError, Exit};
use crate::common::json_bytes::JsonBytes;

#[derive(Serialize)]
#[serde(untagged)]
enum Item {
    Batch {
        batch: u64,
        first: u64,
        records: u32,
        synced_to: u64,
    },
    Record {
        keyspace: u32,
        seq: u64,
        kind: &'static str,
        key: JsonBytes,
        value: Option<JsonBytes>,
    },
    Addition {
        keyspace: u32,
        seq: u64,
        kind: &'static str,
        group: u16,
        slot: u8,
        delta: u64,
    },
    Segment {
        file: String,
        free: bool,
        generation: u64,
        batches: u64,
        records: u64,
        last: u64,
        end: u64,
        torn_tail: bool,
    },
}

pub fn run(DumpCommand::Dump(args): &DumpCommand) -> Result<Exit, CliError> {
    check_files(args, |file, bytes, out| {
        let report = check_segment_contents(bytes, |item| match item {
            WalContent::Item(WalItem::Batch { offset, first, count, synced_to }) => {
                let item = Item::Batch { batch: offset, first: first.0, records: count, synced_to };
                out.print(&item, || {
                    format!(
                        "batch at {offset}: {} from {}, synced to {synced_to}",
                        format_count(count, "record"),
                        first.0
                    )
                });
            }
            WalContent::Item(WalItem::Record { keyspace, seq, kind, key, value }) => {
                let item = Item::Record {
                    keyspace: keyspace.0,
                    seq: seq.0,
                    kind: describe_kind(kind),
                    key: JsonBytes::of(key),
                    value: (kind != EntryKind::Delete).then(|| JsonBytes::of(value)),
                };
                out.print(&item, || {
                    format!(
                        "{}\t{}\t{}\t{}",
                        key.escape_ascii(),
                        seq.0,
                        describe_kind(kind),
                        value.escape_ascii()
                    )
                });
            }
            WalContent::Patch { keyspace, seq, key, patch } => {
                let (keyspace, seq, kind) = (keyspace.0, seq.0, "patch");
                let value = Some(JsonBytes::of(patch));
                let item = Item::Record { keyspace, seq, kind, key: JsonBytes::of(key), value };
                out.print(&item, || {
                    let anchor = BlobHandle::of_patch(patch).map_or_else(String::new, |blob| {
                        let file = build_blob_path("".as_ref(), blob.uid);
                        format!("of {} at offset {}: ", file.display(), blob.offset)
                    });
                    format!(
                        "{}\t{seq}\t{kind}\t{anchor}{}",
                        key.escape_ascii(),
                        patch.escape_ascii()
                    )
                });
            }
            WalContent::Item(WalItem::Addition { keyspace, seq, group, slot, delta }) => {
                let keyspace = keyspace.0;
                let seq = seq.0;
                let kind = "add";
                let item = Item::Addition { keyspace, seq, kind, group, slot, delta };
                out.print(&item, || format!("sum {group}/{slot}\t{seq}\t{kind}\t{delta}"));
            }
        });
        let item = Item::Segment {
            file: file.display().to_string(),
            free: report.uid.is_none(),
            generation: report.generation,
            batches: report.batches,
            records: report.records,
            last: report.last.0,
            end: report.end,
            torn_tail: report.has_torn_tail,
        };
        out.print(&item, || match report.uid {
            None => format!("{}: free", file.display()),
            Some(_) => format!(
                "{}: generation {}, {} in {}, last {}, ends at {}{}",
                file.display(),
                report.generation,
                format_count(report.records, "record"),
                format_count(report.batches, "batch"),
                report.last.0,
                report.end,
                if report.has_torn_tail { ", with a torn tail" } else { "" }
            ),
        });
        report.findings
    })
}
