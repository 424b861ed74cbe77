//! `coronet sst`.

use std::path::Path;

use coronet_lsm::inspect::{BlobHandle, TableReport, build_blob_path, check_table};
use coronet_lsm::{Codec, EntryKind};
use coronet_text::format_count;
use serde::Serialize;

use super::{SstCommand, check_files};
use crate::common::exit::{CliError, Exit};
use crate::common::json_bytes::JsonBytes;

pub fn run(command: &SstCommand) -> Result<Exit, CliError> {
    match command {
        SstCommand::Dump(args) => check_files(args, |_, bytes, out| {
            let report = check_table(bytes, |block, entry| {
                let blob = BlobHandle::of(&entry).map(BlobJson::of);
                let has_value = entry.kind != EntryKind::Delete && blob.is_none();
                let item = EntryJson {
                    key: JsonBytes::of(entry.key),
                    seq: entry.seq.0,
                    kind: describe_kind(entry.kind),
                    value: has_value.then(|| JsonBytes::of(entry.value)),
                    blob,
                    block,
                };
                out.print(&item, || {
                    let key = entry.key.escape_ascii();
                    let value = match &item.blob {
                        Some(BlobJson { file, offset, bytes, patch_bytes }) => {
                            let patch = patch_bytes.map_or_else(String::new, |len| {
                                format!(", with a patch of {len} bytes")
                            });
                            format!("{bytes} bytes in {file} at offset {offset}{patch}")
                        }
                        None => entry.value.escape_ascii().to_string(),
                    };
                    format!("{key}\t{}\t{}\t{value}", entry.seq.0, item.kind)
                });
            });
            report.findings
        }),
        SstCommand::Verify(args) => check_files(args, |file, bytes, out| {
            let report = check_table(bytes, |_, _| {});
            let item = VerifyItem::of(file, &report);
            if report.findings.is_empty() {
                out.print(&item, || {
                    format!(
                        "{}: ok, {} in {}",
                        item.file,
                        format_count(item.entries, "entry"),
                        format_count(item.blocks, "block")
                    )
                });
            }
            report.findings
        }),
        SstCommand::Stats(args) => check_files(args, |file, bytes, out| {
            let report = check_table(bytes, |_, _| {});
            if let Some(stats) = Stats::of(file, &report) {
                out.print(&stats, || stats.format_text());
            }
            report.findings
        }),
    }
}

pub fn describe_kind(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Put => "put",
        EntryKind::Delete => "delete",
        EntryKind::PutUntil => "put-until",
        EntryKind::Blob => "blob",
    }
}

#[derive(Serialize)]
struct EntryJson {
    key: JsonBytes,
    seq: u64,
    kind: &'static str,
    value: Option<JsonBytes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    blob: Option<BlobJson>,
    block: u64,
}

#[derive(Serialize)]
struct BlobJson {
    file: String,
    offset: u64,
    bytes: usize,
    /// The entry's value is the blob with a patch of this length.
    #[serde(skip_serializing_if = "Option::is_none")]
    patch_bytes: Option<usize>,
}

impl BlobJson {
    fn of(handle: BlobHandle<'_>) -> Self {
        let file = build_blob_path(Path::new(""), handle.uid).display().to_string();
        BlobJson {
            file,
            offset: handle.offset,
            bytes: handle.value_bytes,
            patch_bytes: handle.patch_bytes(),
        }
    }
}

#[derive(Serialize)]
struct VerifyItem {
    file: String,
    ok: bool,
    entries: u64,
    blocks: usize,
}

impl VerifyItem {
    fn of(file: &Path, report: &TableReport) -> Self {
        VerifyItem {
            file: file.display().to_string(),
            ok: report.findings.is_empty(),
            entries: report.blocks.iter().map(|block| block.entries).sum(),
            blocks: report.blocks.len(),
        }
    }
}

#[derive(Serialize)]
struct Stats {
    file: String,
    version: u32,
    uid: String,
    file_bytes: u64,
    data_bytes: u64,
    raw_bytes: u64,
    index_bytes: u64,
    filter_bytes: u64,
    leaf_map_bytes: u64,
    filter_prefix_bytes: u32,
    filter_prefixes: u64,
    blocks: usize,
    blocks_none: usize,
    blocks_lz4: usize,
    blocks_zstd: usize,
    entries: u64,
    deletes: u64,
    min_seq: u64,
    max_seq: u64,
    smallest: JsonBytes,
    largest: JsonBytes,
}

fn count_blocks(report: &TableReport, codec: Codec) -> usize {
    report.blocks.iter().filter(|block| block.codec == codec).count()
}

impl Stats {
    fn of(file: &Path, report: &TableReport) -> Option<Self> {
        let info = report.info.as_ref()?;
        Some(Stats {
            file: file.display().to_string(),
            version: report.version,
            uid: format!("{:016x}", info.uid.0),
            file_bytes: info.file_bytes,
            data_bytes: info.data_bytes,
            raw_bytes: info.raw_bytes,
            index_bytes: report.index_bytes,
            filter_bytes: report.filter_bytes,
            leaf_map_bytes: report.leaf_map_bytes,
            filter_prefix_bytes: info.filter_prefix_bytes,
            filter_prefixes: info.filter_prefixes,
            blocks: report.blocks.len(),
            blocks_none: count_blocks(report, Codec::None),
            blocks_lz4: count_blocks(report, Codec::Lz4),
            blocks_zstd: count_blocks(report, Codec::Zstd),
            entries: info.entries,
            deletes: info.deletes,
            min_seq: info.min_seq.0,
            max_seq: info.max_seq.0,
            smallest: JsonBytes::of(&info.smallest),
            largest: JsonBytes::of(&info.largest),
        })
    }

    fn format_text(&self) -> String {
        let ratio = |bytes: u64, n: u64| bytes as f64 / n.max(1) as f64;
        format!(
            "{}: format {}, SSTable {}\n\x20 {} bytes: data {}, index {}, filter {}, leaf maps {}\n\
             \x20 {}: {} none, {} lz4, {} zstd; {} bytes uncompressed, ratio {:.2}\n\
             \x20 {}, {} \
             deletes, {:.1} bytes of file each, {:.1} filter bits each\n\x20 {} prefixes of {} \
             bytes in the filter\n\x20 sequence numbers {} to {}\n\x20 keys {} to {}",
            self.file,
            self.version,
            self.uid,
            self.file_bytes,
            self.data_bytes,
            self.index_bytes,
            self.filter_bytes,
            self.leaf_map_bytes,
            format_count(self.blocks, "block"),
            self.blocks_none,
            self.blocks_lz4,
            self.blocks_zstd,
            self.raw_bytes,
            ratio(self.raw_bytes, self.data_bytes),
            format_count(self.entries, "entry"),
            self.deletes,
            ratio(self.file_bytes, self.entries),
            ratio(self.filter_bytes * 8, self.entries),
            self.filter_prefixes,
            self.filter_prefix_bytes,
            self.min_seq,
            self.max_seq,
            self.smallest.to_escaped(),
            self.largest.to_escaped()
        )
    }
}
