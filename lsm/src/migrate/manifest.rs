//! Manifest version 7. It has today's framing and items, except for those about damage.

use super::table::OldBlock;
use super::{check_version, read_file};
use crate::block::read_u32;
use crate::env::{Env, PAGE_BYTES};
use crate::version::edit::{Reader, TAG_ACCEPT_DAMAGE, VersionEdit};
use crate::version::manifest::{
    self, RECORD_HEADER_BYTES, decode_header, parse_manifest_number, read_record,
};
use crate::version::manifest_state::ManifestState;
use crate::version::quarantine::{DamagedRange, NO_TABLE, key_after};
use crate::{Error, KeyspaceId, Result, TableUid};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;

pub(super) const VERSION: u32 = 7;

#[derive(Default)]
pub(super) struct OldManifest {
    /// Without damage: version 7 names a damaged table by its uid.
    pub state: ManifestState,
    /// The ranges are in today's form and belong to no table.
    quarantined: Vec<(TableUid, DamagedRange)>,
    /// Offsets of damaged blocks whose loss was accepted.
    accepted_losses: BTreeSet<(TableUid, u64)>,
}

impl OldManifest {
    /// Loads the manifest with the highest number whose first record is intact.
    pub async fn load<E: Env>(env: &E, dir: &Path, files: &[PathBuf]) -> Result<Self> {
        let numbered = files.iter().filter_map(|path| Some((parse_manifest_number(path)?, path)));
        for (number, path) in numbered.collect::<BTreeSet<_>>().into_iter().rev() {
            if let Some(loaded) = Self::decode(&mut read_file(env, path).await?, path, number)? {
                return Ok(loaded);
            }
        }
        Err(Error::corruption(dir, 0, "no manifest in this directory is readable"))
    }

    /// `None` if the header or the first record is incomplete.
    fn decode(bytes: &mut [u8], path: &Path, number: u64) -> Result<Option<Self>> {
        let Some(version) = read_u32(bytes, 8) else { return Ok(None) };
        // The checksum of the header does not cover the version.
        bytes[8..12].copy_from_slice(&manifest::VERSION.to_le_bytes());
        let Some(uid) = decode_header(bytes, path, Some(number))? else { return Ok(None) };
        check_version(path, version, VERSION)?;
        let mut loaded = OldManifest::default();
        let mut at = PAGE_BYTES;
        let mut index = 0;
        while let Some(payload) = read_record(bytes, at, uid, Some(index)) {
            loaded.apply_edit(payload).map_err(|what| Error::corruption(path, at as u64, what))?;
            at += (RECORD_HEADER_BYTES + payload.len()).next_multiple_of(PAGE_BYTES);
            index += 1;
        }
        let mut later = (at..bytes.len()).step_by(PAGE_BYTES);
        if let Some(later) = later.find(|later| read_record(bytes, *later, uid, None).is_some()) {
            let what = format!("manifest record is damaged, an intact one follows at {later}");
            return Err(Error::corruption(path, at as u64, what));
        }
        Ok((index > 0).then_some(loaded))
    }

    fn apply_edit(&mut self, payload: &[u8]) -> std::result::Result<(), String> {
        let (mut edit, accepted) = decode_edit(payload).ok_or("manifest edit cannot be decoded")?;
        let damaged = std::mem::take(&mut edit.damaged);
        let losses = std::mem::take(&mut edit.accepted_losses);
        self.state.apply(&edit)?;
        self.quarantined.retain(|(_, range)| !edit.dropped.contains(&range.keyspace));
        let ended =
            self.quarantined.extract_if(.., |(_, range)| accepted.contains(&range.keyspace));
        self.accepted_losses.extend(ended.map(|(uid, range)| (uid, range.offset)));
        self.accepted_losses
            .extend(losses.iter().map(|loss| (TableUid(loss.table.0), loss.offset)));
        self.quarantined.extend(damaged.into_iter().map(|range| {
            // Version 7 stores the last key, not the one after it.
            let end = key_after(&range.end);
            (TableUid(range.table.0), DamagedRange { table: NO_TABLE, end, ..range })
        }));
        Ok(())
    }

    /// No SSTable or run has had this number or a higher one.
    pub fn find_unused_table_number(&self) -> u64 {
        let used = self.state.tables.iter().map(|meta| meta.id.0.max(meta.run) + 1);
        used.fold(self.state.counters.next_table.max(1), u64::max)
    }

    pub fn quarantined_ranges(&self) -> impl Iterator<Item = &DamagedRange> {
        self.quarantined.iter().map(|(_, range)| range)
    }

    /// Names of the SSTables whose keys are in quarantine.
    pub fn list_damaged_files(&self) -> BTreeSet<Rc<str>> {
        self.quarantined_ranges().map(|range| range.file.clone()).collect()
    }

    /// Whether the block is in quarantine, or its loss was accepted.
    pub fn is_damaged(&self, table: TableUid, offset: u64) -> bool {
        self.accepted_losses.contains(&(table, offset))
            || self.find_ranges(table, offset).next().is_some()
    }

    /// The keys of a quarantined block, unless a range covers them. Two changes of cores can bring
    /// several parts of one file into an engine, and a range has only the keys of the part in which
    /// the damage was found.
    pub fn find_unmarked_keys(&self, table: TableUid, block: &OldBlock) -> Option<DamagedRange> {
        let end = key_after(&block.last);
        let ranges = || self.find_ranges(table, block.offset);
        if ranges().any(|range| range.start <= block.first && end <= range.end) {
            return None;
        }
        Some(DamagedRange { start: block.first.clone(), end, ..ranges().next()?.clone() })
    }

    fn find_ranges(&self, table: TableUid, offset: u64) -> impl Iterator<Item = &DamagedRange> {
        let of_table = self.quarantined.iter().filter(move |(uid, _)| *uid == table);
        of_table.map(|(_, range)| range).filter(move |range| range.offset == offset)
    }
}

/// Also returns the keyspaces whose loss the edit accepts: that item has no fields in version 7.
fn decode_edit(bytes: &[u8]) -> Option<(VersionEdit, Vec<KeyspaceId>)> {
    let mut edit = VersionEdit::default();
    let mut accepted = Vec::new();
    let mut reader = Reader { bytes, at: 0, keyspace: KeyspaceId::DEFAULT };
    loop {
        if bytes.get(reader.at) == Some(&TAG_ACCEPT_DAMAGE) {
            reader.at += 1;
            accepted.push(reader.keyspace);
        } else if reader.read_item(&mut edit)? {
            return (reader.at == bytes.len()).then_some((edit, accepted));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Seq, TableId};

    #[test]
    fn other_part_of_a_quarantined_block_is_quarantined_too() {
        let to_key = |key: &str| Rc::<[u8]>::from(key.as_bytes());
        let stored = DamagedRange {
            keyspace: KeyspaceId::DEFAULT,
            table: TableId(77),
            offset: 500,
            through: Seq(9),
            file: "000001.sst".into(),
            start: to_key("b"),
            end: to_key("d"),
        };
        let edit = VersionEdit { damaged: vec![stored.clone()], ..VersionEdit::default() };
        let mut manifest = OldManifest::default();
        manifest.apply_edit(&edit.encode()).unwrap();
        let find = |first, last| {
            let block = OldBlock { offset: 500, len: 0, first: to_key(first), last: to_key(last) };
            manifest.find_unmarked_keys(TableUid(77), &block)
        };
        assert_eq!(find("b", "d"), None);
        let other =
            DamagedRange { table: NO_TABLE, start: to_key("e"), end: to_key("g\0"), ..stored };
        assert_eq!(find("e", "g"), Some(other));
    }
}
