//! Checks an SSTable, block by block.

use super::Finding;
use crate::block::{BlockCursor, BlockMemory, Codec};
use crate::env::AlignedBuf;
use crate::table::raw::{TableMetadata, decode_metadata};
use crate::table::{BlockPosition, Index, TableInfo};
use crate::types::hash_prefix;
use crate::{EntryKind, EntryRef, Seq, key_hash};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockReport {
    pub offset: u64,
    pub disk_bytes: usize,
    /// Bytes of the payload after decompression.
    pub raw_bytes: usize,
    pub codec: Codec,
    pub entries: u64,
}

#[derive(Debug, Clone, Default)]
pub struct TableReport {
    /// `None` if footer or top-level index cannot be read.
    pub info: Option<TableInfo>,
    pub version: u32,
    pub index_bytes: u64,
    pub filter_bytes: u64,
    pub leaf_map_bytes: u64,
    /// The intact blocks.
    pub blocks: Vec<BlockReport>,
    pub findings: Vec<Finding>,
}

/// Totals of all entries, to compare with the footer.
#[derive(Default)]
struct Totals {
    entries: u64,
    deletes: u64,
    /// Distinct prefixes that the filter must contain.
    prefixes: u64,
    last: Option<(Vec<u8>, Seq)>,
}

impl Totals {
    fn check_footer(&self, info: &TableInfo) -> Result<(), String> {
        if self.entries != info.entries || self.deletes != info.deletes {
            return Err(format!(
                "footer counts {} entries and {} tombstones, the blocks hold {} and {}",
                info.entries, info.deletes, self.entries, self.deletes
            ));
        }
        if self.prefixes != info.filter_prefixes {
            return Err(format!(
                "footer counts {} prefixes of keys, the blocks hold {}",
                info.filter_prefixes, self.prefixes
            ));
        }
        Ok(())
    }
}

/// Checks a whole SSTable. `visit` receives every readable entry with the offset of its block.
pub fn check_table(bytes: &[u8], mut visit: impl FnMut(u64, EntryRef<'_>)) -> TableReport {
    let mut report = TableReport::default();
    let meta = match decode_metadata(bytes) {
        Ok(meta) => meta,
        Err((offset, what)) => {
            report.findings.push(Finding::new(offset, what));
            return report;
        }
    };
    report.info = Some(meta.info.clone());
    report.version = meta.version;
    report.index_bytes = meta.index_bytes;
    report.filter_bytes = meta.filter_bytes;
    report.leaf_map_bytes = meta.leaf_map_bytes;
    let mut totals = Totals::default();
    report.findings.extend(meta.damage.iter().map(|(offset, what)| Finding::damage(*offset, what)));
    for position in meta.indexes.iter().flat_map(list_blocks) {
        let offset = position.offset();
        match check_block(bytes, &meta, position, &mut totals, &mut |entry| visit(offset, entry)) {
            Ok(block) => report.blocks.push(block),
            Err(what) => report.findings.push(Finding::damage(offset, &what)),
        }
    }
    if report.findings.is_empty()
        && let Err(what) = totals.check_footer(&meta.info)
    {
        report.findings.push(Finding::damage(meta.info.file_bytes, &what));
    }
    report
}

fn list_blocks(index: &Index) -> impl Iterator<Item = BlockPosition<'_>> {
    (0..index.len()).map(move |i| BlockPosition { index, i })
}

fn check_block(
    bytes: &[u8],
    meta: &TableMetadata,
    position: BlockPosition<'_>,
    totals: &mut Totals,
    visit: &mut impl FnMut(EntryRef<'_>),
) -> Result<BlockReport, String> {
    let handle = position.index.handle(position.i);
    let start = handle.offset as usize;
    let frame = bytes.get(start..start + handle.len).ok_or_else(|| {
        format!("the file has {} bytes, the block ends at {}", bytes.len(), handle.end())
    })?;
    let mut buf = AlignedBuf::default();
    buf.extend_from_slice(frame);
    let (block, codec) = meta.open_block(BlockMemory::share(buf), handle)?;
    let raw_bytes = block.payload_len();
    let mut cursor = BlockCursor::default();
    let mut entries = 0;
    let bounds = position.index.lower_bound(position.i)..=position.index.separator(position.i);
    let mut has_entry = cursor.seek_to_first(block)?;
    while has_entry {
        if let Some(entry) = cursor.entry() {
            check_entry(meta, position, &bounds, &entry, totals)?;
            visit(entry);
            entries += 1;
        }
        has_entry = cursor.advance()?;
    }
    Ok(BlockReport { offset: handle.offset, disk_bytes: handle.len, raw_bytes, codec, entries })
}

fn check_entry(
    meta: &TableMetadata,
    position: BlockPosition<'_>,
    bounds: &std::ops::RangeInclusive<Vec<u8>>,
    entry: &EntryRef<'_>,
    totals: &mut Totals,
) -> Result<(), String> {
    let key = entry.key.escape_ascii();
    if let Some((last, seq)) = &totals.last
        && (last.as_slice(), std::cmp::Reverse(*seq)) >= (entry.key, std::cmp::Reverse(entry.seq))
    {
        return Err(format!("key {key} is out of order after {}", last.escape_ascii()));
    }
    let (lower, upper) = (bounds.start().as_slice(), bounds.end().as_slice());
    if entry.key < lower || entry.key > upper {
        return Err(format!(
            "key {key} is outside the range of its block, {} to {}",
            lower.escape_ascii(),
            upper.escape_ascii()
        ));
    }
    if !meta.may_contain(key_hash(entry.key)) {
        return Err(format!("the filter excludes key {key}"));
    }
    if meta.leaf_masks.get(&position.offset()).is_some_and(|mask| !mask.contains_key(entry.key)) {
        return Err(format!("the leaf map excludes key {key}"));
    }
    let prefix = meta.prefix_of(entry.key);
    if prefix.is_some_and(|prefix| !meta.may_contain(hash_prefix(prefix))) {
        return Err(format!("the filter excludes the prefix of key {key}"));
    }
    let info = &meta.info;
    if entry.seq < info.min_seq || entry.seq > info.max_seq {
        return Err(format!(
            "key {key} has sequence number {}, the footer allows {} to {}",
            entry.seq.0, info.min_seq.0, info.max_seq.0
        ));
    }
    let last_prefix = totals.last.as_ref().and_then(|(last, _)| meta.prefix_of(last));
    totals.prefixes += u64::from(prefix.is_some() && prefix != last_prefix);
    totals.entries += 1;
    totals.deletes += u64::from(entry.kind == EntryKind::Delete);
    totals.last = Some((entry.key.to_vec(), entry.seq));
    Ok(())
}
