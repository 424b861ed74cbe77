//! `coronet manifest`.

use std::path::Path;

use coronet_lsm::TableUid;
use coronet_lsm::inspect::{ManifestItem, check_manifest};
use coronet_text::format_count;
use serde::Serialize;

use super::{DumpCommand, check_files};
use crate::common::exit::{CliError, Exit};
use crate::common::json_bytes::JsonBytes;

#[derive(Serialize)]
#[serde(untagged)]
enum Item {
    Record {
        record: u64,
        last_seq: u64,
        wal_floor: u64,
    },
    Defined {
        keyspace: u32,
    },
    Dropped {
        dropped_keyspace: u32,
    },
    Flushed {
        flushed_keyspace: u32,
        through: u64,
    },
    Added {
        added: u64,
        keyspace: u32,
        level: u8,
        run: u64,
        uid: String,
        first: JsonBytes,
        last: JsonBytes,
    },
    Removed {
        removed: u64,
    },
    Quarantined {
        quarantined_in: String,
        offset: Option<u64>,
        start: JsonBytes,
        end: JsonBytes,
    },
    LossAccepted {
        loss_accepted_in: u32,
        start: JsonBytes,
        /// `None` for all keys from `start` on.
        end: Option<JsonBytes>,
    },
    BlockLossAccepted {
        accepted_loss_of: u64,
        keyspace: u32,
        offset: u64,
    },
    Sums {
        sums_of_partition: u16,
        keyspace: u32,
        /// Number of sums that change.
        slots: usize,
        /// Wrapping total of the changes to all sums.
        delta: u64,
    },
    Policy {
        of_keyspace: u32,
        policy: String,
    },
    Manifest {
        file: String,
        records: u64,
        tables: u64,
        quarantined_ranges: u64,
        end: u64,
        torn_tail: bool,
    },
}

impl Item {
    fn of(item: &ManifestItem<'_>) -> Self {
        match *item {
            ManifestItem::Record { offset, last_seq, wal_floor } => {
                Item::Record { record: offset, last_seq: last_seq.0, wal_floor }
            }
            ManifestItem::Defined { keyspace } => Item::Defined { keyspace: keyspace.0 },
            ManifestItem::Dropped { keyspace } => Item::Dropped { dropped_keyspace: keyspace.0 },
            ManifestItem::Flushed { keyspace, through } => {
                Item::Flushed { flushed_keyspace: keyspace.0, through: through.0 }
            }
            ManifestItem::Added { keyspace, level, run, id, uid, first, last } => Item::Added {
                added: id.0,
                keyspace: keyspace.0,
                level,
                run,
                uid: format_uid(uid),
                first: JsonBytes::of(first),
                last: JsonBytes::of(last),
            },
            ManifestItem::Removed { id } => Item::Removed { removed: id.0 },
            ManifestItem::Quarantined { file, offset, start, end } => Item::Quarantined {
                quarantined_in: file.to_owned(),
                offset,
                start: JsonBytes::of(start),
                end: JsonBytes::of(end),
            },
            ManifestItem::QuarantineLifted { keyspace, range } => Item::LossAccepted {
                loss_accepted_in: keyspace.0,
                start: JsonBytes::of(&range.start),
                end: range.end.as_deref().map(JsonBytes::of),
            },
            ManifestItem::AcceptedLoss { keyspace, table, offset } => {
                Item::BlockLossAccepted { accepted_loss_of: table.0, keyspace: keyspace.0, offset }
            }
            ManifestItem::Sums { keyspace, group, deltas } => Item::Sums {
                sums_of_partition: group,
                keyspace: keyspace.0,
                slots: deltas.iter().filter(|delta| **delta != 0).count(),
                delta: deltas.iter().fold(0, |total, delta| total.wrapping_add(*delta)),
            },
            ManifestItem::Policy { keyspace, text } => {
                Item::Policy { of_keyspace: keyspace.0, policy: text.to_owned() }
            }
        }
    }

    fn format_text(&self) -> String {
        match self {
            Item::Record { record, last_seq, wal_floor } => {
                format!(
                    "record at {record}: last entry {last_seq}, WAL from generation {wal_floor}"
                )
            }
            Item::Defined { keyspace } => format!("  + keyspace {keyspace}"),
            Item::Dropped { dropped_keyspace } => format!("  - keyspace {dropped_keyspace}"),
            Item::Flushed { flushed_keyspace, through } => {
                format!("  keyspace {flushed_keyspace} flushed through {through}")
            }
            Item::Added { added, keyspace, level, run, uid, first, last } => format!(
                "  + SSTable {added} ({uid}) of keyspace {keyspace} on level {level}, run \
                 {run}: {} to {}",
                first.to_escaped(),
                last.to_escaped()
            ),
            Item::Removed { removed } => format!("  - SSTable {removed}"),
            Item::Quarantined { quarantined_in, offset, start, end } => {
                let place = offset.map_or("the whole SSTable".into(), |at| format!("offset {at}"));
                format!(
                    "  ! {quarantined_in}, {place}: keys from {} to before {} quarantined",
                    start.to_escaped(),
                    end.to_escaped()
                )
            }
            Item::Sums { sums_of_partition, keyspace, slots, delta } => format!(
                "  sums of partition {sums_of_partition} of keyspace {keyspace}: {slots} change by \
                 {delta} in total"
            ),
            Item::Policy { of_keyspace, policy } => {
                format!("  policy of keyspace {of_keyspace}: {policy}")
            }
            Item::LossAccepted { loss_accepted_in, start, end } => format!(
                "  ! loss accepted of the quarantined keys of keyspace {loss_accepted_in} from {} to {}",
                start.to_escaped(),
                end.as_ref().map_or("the end".into(), |end| format!("before {}", end.to_escaped()))
            ),
            Item::BlockLossAccepted { accepted_loss_of, keyspace, offset } => format!(
                "  ! block at {offset} of SSTable {accepted_loss_of} of keyspace \
                 {keyspace}: loss accepted"
            ),
            Item::Manifest { file, records, tables, quarantined_ranges, end, torn_tail } => {
                let tail = if *torn_tail { ", with an incomplete record" } else { "" };
                format!(
                    "{file}: {}, {}, {quarantined_ranges} \
                     quarantined ranges, ends at {end}{tail}",
                    format_count(records, "record"),
                    format_count(tables, "SSTable")
                )
            }
        }
    }
}

pub fn run(DumpCommand::Dump(args): &DumpCommand) -> Result<Exit, CliError> {
    check_files(args, |file, bytes, out| {
        let report = check_manifest(bytes, parse_manifest_number(file), |item| {
            let line = Item::of(&item);
            out.print(&line, || line.format_text());
        });
        let item = Item::Manifest {
            file: file.display().to_string(),
            records: report.records,
            tables: report.live.len() as u64,
            quarantined_ranges: report.quarantined_ranges,
            end: report.end,
            torn_tail: report.has_torn_tail,
        };
        out.print(&item, || item.format_text());
        report.findings
    })
}

/// All items show a `TableUid` in this form, so that users can search for it.
fn format_uid(uid: TableUid) -> String {
    format!("{:016x}", uid.0)
}

/// Returns `None` for a manifest that was renamed.
fn parse_manifest_number(file: &Path) -> Option<u64> {
    file.file_name()?.to_str()?.strip_prefix("MANIFEST-")?.parse().ok()
}
