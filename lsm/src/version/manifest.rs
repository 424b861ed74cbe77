//! The manifest file: its first record holds the whole state, the others one version edit each.
//!
//! Each record is written and synced on its own. There is no `CURRENT` file: the manifest with the
//! highest number whose first record is intact is the valid one. The others are deleted before the
//! first edit is appended to a new one.
//!
//! The last edit of a killed process may reach the disk after the manifest was loaded. No caller
//! has seen its effect, and both states can be opened: an engine writes its own manifest before it
//! deletes a file that either of them needs.

use super::edit::{EditEncoder, TableMeta, VersionEdit};
use super::manifest_state::ManifestState;
use super::{GROUPS_PER_YIELD, TABLES_PER_YIELD};
use crate::blob::parse_blob_uid;
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use crate::wal::parse_segment_id;
use crate::{Error, Result};
use coronet_probe::{Bug, seeded};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) const VERSION: u32 = 11;
const MAGIC: [u8; 8] = *b"CRNTMAN\0";
const RECORD_MAGIC: u32 = u32::from_le_bytes(*b"CRME");
/// Bytes before the edit in a record: checksum, magic, length, uid, index.
pub(crate) const RECORD_HEADER_BYTES: usize = 32;
/// A manifest is replaced by a new one when it is longer than this and
/// [`MIN_REWRITE_RATIO`] times its first record.
const MIN_REWRITE_BYTES: u64 = 4 << 20;
/// Bounds the share of the first records in all written manifest bytes to 1/4.
const MIN_REWRITE_RATIO: u64 = 4;
const MAX_EDIT_BYTES: u32 = 1 << 30;
/// Bytes of a record copied and checksummed between two yields.
const BYTES_PER_YIELD: usize = 128 << 10;

pub fn build_manifest_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("MANIFEST-{number:06}"))
}

/// The number in the name of a manifest; `None` for other files.
pub fn parse_manifest_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix("MANIFEST-")?.parse().ok()
}

/// The content of the valid manifest.
#[derive(Debug, Default)]
pub struct LoadedManifest {
    pub state: ManifestState,
    /// Number of the manifest; zero if the directory has none.
    pub number: u64,
    /// Highest number of any manifest file, valid or not.
    pub highest: u64,
}

/// Loads the valid manifest of an engine directory; an empty state if nothing was ever written.
pub async fn load_manifest<E: Env>(env: &E, dir: &Path) -> Result<LoadedManifest> {
    let names = env.list(dir).await.map_err(|e| Error::io("list", dir, &e))?;
    let mut numbers: Vec<u64> =
        names.iter().filter_map(|path| parse_manifest_number(path)).collect();
    numbers.sort_unstable();
    let highest = numbers.last().copied().unwrap_or(0);
    for number in numbers.iter().rev().copied() {
        if let Some(state) =
            load_manifest_file(env, &build_manifest_path(dir, number), number).await?
        {
            return Ok(LoadedManifest { state, number, highest });
        }
    }
    // A crash, or a full disk at every attempt so far, may have left only incomplete manifests.
    // That is an empty engine, unless there are other files.
    if names.iter().any(|path| is_data_file(path)) {
        let path = build_manifest_path(dir, highest);
        return Err(Error::corruption(&path, 0, "no manifest in this directory is readable"));
    }
    Ok(LoadedManifest { highest, ..LoadedManifest::default() })
}

fn is_data_file(path: &Path) -> bool {
    super::parse_table_id(path).is_some()
        || parse_blob_uid(path).is_some()
        || parse_segment_id(path).is_some()
}

/// Loads one manifest; `None` if its header or first record is incomplete.
async fn load_manifest_file<E: Env>(
    env: &E,
    path: &Path,
    number: u64,
) -> Result<Option<ManifestState>> {
    let file = env.open(path, OpenMode::Read).await.map_err(|e| Error::io("open", path, &e))?;
    let len = file.len().await.map_err(|e| Error::io("length", path, &e))?;
    let len = usize::try_from(len).unwrap_or(0).next_multiple_of(PAGE_BYTES);
    let bytes = file.read_at(0, len).await.map_err(|e| Error::io("read", path, &e))?;
    let Some(uid) = decode_header(&bytes, path, Some(number))? else { return Ok(None) };
    let mut state = None;
    let mut at = PAGE_BYTES;
    let mut index = 0;
    while let Some(payload) = read_record(&bytes, at, uid, Some(index)) {
        let edit = VersionEdit::decode(payload).map_err(|offset| {
            let offset = (at + RECORD_HEADER_BYTES + offset) as u64;
            Error::corruption(path, offset, format!("manifest edit {index} cannot be decoded"))
        })?;
        (state.get_or_insert_with(ManifestState::default).apply(&edit))
            .map_err(|what| Error::corruption(path, at as u64, what))?;
        at += (RECORD_HEADER_BYTES + payload.len()).next_multiple_of(PAGE_BYTES);
        index += 1;
    }
    // Each record was synced before the next was written, so an intact one after a broken one
    // proves damage. Otherwise the broken one is an edit that never took effect.
    let mut later = at + PAGE_BYTES;
    while later < bytes.len() {
        if read_record(&bytes, later, uid, None).is_some() {
            return Err(Error::corruption(
                path,
                at as u64,
                format!("manifest record is damaged, an intact one follows at {later}"),
            ));
        }
        later += PAGE_BYTES;
    }
    Ok(state)
}

fn encode_header(uid: u64, number: u64) -> AlignedBuf {
    let mut page = AlignedBuf::zeroed(PAGE_BYTES);
    page[..8].copy_from_slice(&MAGIC);
    page[8..12].copy_from_slice(&VERSION.to_le_bytes());
    page[16..24].copy_from_slice(&uid.to_le_bytes());
    page[24..32].copy_from_slice(&number.to_le_bytes());
    let crc = coronet_crc::crc32c(&page[16..]);
    page[12..16].copy_from_slice(&crc.to_le_bytes());
    page
}

/// The uid in a manifest's header page; `None` if the page is incomplete. With `number`, the header
/// must carry that number.
pub(crate) fn decode_header(bytes: &[u8], path: &Path, number: Option<u64>) -> Result<Option<u64>> {
    if bytes.len() < PAGE_BYTES
        || bytes[..8] != MAGIC
        || coronet_crc::crc32c(&bytes[16..PAGE_BYTES]) != read_u32(bytes, 12)
    {
        return Ok(None);
    }
    let found = read_u32(bytes, 8);
    if found != VERSION {
        return Err(Error::UnknownVersion { path: path.to_owned(), found, supported: VERSION });
    }
    let stored = read_u64(bytes, 24);
    if let Some(number) = number
        && stored != number
    {
        let what = format!("manifest number differs from its file name: {stored}, not {number}");
        return Err(Error::corruption(path, 24, what));
    }
    Ok(Some(read_u64(bytes, 16)))
}

/// Appends a record with its header, padded to whole pages. Calls `coop` between pieces, because
/// the sums of 1024 partitions take 2 MiB.
async fn encode_record(
    uid: u64,
    index: u64,
    payload: &[u8],
    into: &mut AlignedBuf,
    coop: impl AsyncFn(),
) {
    let start = into.len();
    into.reserve(RECORD_HEADER_BYTES + payload.len());
    into.extend_from_slice(&[0; 4]);
    into.extend_from_slice(&RECORD_MAGIC.to_le_bytes());
    into.extend_from_slice(&(payload.len() as u64).to_le_bytes());
    into.extend_from_slice(&uid.to_le_bytes());
    into.extend_from_slice(&index.to_le_bytes());
    let mut crc = coronet_crc::crc32c(&into[start + 4..]);
    for (n, piece) in payload.chunks(BYTES_PER_YIELD).enumerate() {
        if n > 0 {
            coop().await;
        }
        into.extend_from_slice(piece);
        crc = coronet_crc::crc32c_append(crc, piece);
    }
    into[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    into.pad_to_page();
}

/// The edit in the record at `at`; `None` if there is no intact record. With `index`, the record
/// must have that index.
pub(crate) fn read_record(bytes: &[u8], at: usize, uid: u64, index: Option<u64>) -> Option<&[u8]> {
    let record = bytes.get(at..)?;
    if record.len() < RECORD_HEADER_BYTES || read_u32(record, 4) != RECORD_MAGIC {
        return None;
    }
    let len = read_u64(record, 8);
    let is_ours = read_u64(record, 16) == uid && index.is_none_or(|i| read_u64(record, 24) == i);
    if !is_ours || len > u64::from(MAX_EDIT_BYTES) {
        return None;
    }
    let whole = record.get(..RECORD_HEADER_BYTES + len as usize)?;
    (coronet_crc::crc32c(&whole[4..]) == read_u32(whole, 0)).then(|| &whole[RECORD_HEADER_BYTES..])
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

/// Encodes an edit that adds `tables`, without blocking other tasks for long.
async fn encode_edit<'a, E: Env>(
    env: &E,
    edit: &VersionEdit,
    tables: impl Iterator<Item = &'a TableMeta>,
) -> Vec<u8> {
    let mut encoder = EditEncoder::new(edit);
    for (n, table) in tables.enumerate() {
        if n % TABLES_PER_YIELD == TABLES_PER_YIELD - 1 {
            env.coop().await;
        }
        encoder.put_table(table);
    }
    for (id, sums) in &edit.sums {
        for (n, (group, sums)) in sums.iter().enumerate() {
            if n % GROUPS_PER_YIELD == GROUPS_PER_YIELD - 1 {
                env.coop().await;
            }
            encoder.put_sums(*id, group, sums);
        }
    }
    encoder.finish(edit)
}

/// The open manifest, to which edits are appended.
pub struct Manifest<E: Env> {
    env: E,
    dir: PathBuf,
    number: u64,
    uid: u64,
    file: E::File,
    offset: u64,
    /// Length of the header and the first record.
    base_bytes: u64,
    index: u64,
    /// Bytes written to this file and its predecessors since the engine opened.
    written_bytes: u64,
    /// A write or sync failed or was canceled, so the content on the device is unknown.
    is_broken: bool,
}

impl<E: Env> Manifest<E> {
    /// Writes manifest `number` with the whole state and syncs it, and only then removes all
    /// others.
    pub async fn create(env: E, dir: &Path, number: u64, state: &ManifestState) -> Result<Self> {
        let path = build_manifest_path(dir, number);
        let file = env
            .open(&path, OpenMode::CreateNew)
            .await
            .map_err(|e| Error::io("create", &path, &e))?;
        let uid = env.random();
        let mut content = encode_header(uid, number);
        let edit = state.as_edit_without_tables();
        let payload = encode_edit(&env, &edit, state.live_tables()).await;
        encode_record(uid, 0, &payload, &mut content, async || env.coop().await).await;
        let offset = content.len() as u64;
        file.write_at(0, content).await.0.map_err(|e| Error::io("write", &path, &e))?;
        file.sync().await.map_err(|e| Error::io("sync", &path, &e))?;
        env.sync_dir(dir).await.map_err(|e| Error::io("sync", dir, &e))?;
        let manifest = Manifest {
            env,
            dir: dir.to_owned(),
            number,
            uid,
            file,
            offset,
            base_bytes: offset,
            index: 1,
            written_bytes: offset,
            is_broken: false,
        };
        manifest.remove_other_manifests().await?;
        Ok(manifest)
    }

    /// Appends an edit as one record and syncs it; a crash leaves all of the edit or nothing. After
    /// an error the edit may or may not be durable, and only [`Manifest::rewrite`] resolves that.
    pub async fn append(&mut self, edit: &VersionEdit) -> Result<()> {
        if seeded(Bug::ManifestInParts) {
            self.append_record(&VersionEdit { added: Vec::new(), ..edit.clone() }).await?;
            self.env.sleep(Duration::from_millis(100)).await;
            let rest = VersionEdit {
                added: edit.added.clone(),
                counters: edit.counters,
                ..VersionEdit::default()
            };
            return self.append_record(&rest).await;
        }
        self.append_record(edit).await
    }

    async fn append_record(&mut self, edit: &VersionEdit) -> Result<()> {
        let path = build_manifest_path(&self.dir, self.number);
        if self.is_broken {
            return Err(Error::corruption(&path, self.offset, "an earlier append failed"));
        }
        let payload = encode_edit(&self.env, edit, edit.added.iter()).await;
        let mut record = AlignedBuf::default();
        let coop = async || self.env.coop().await;
        encode_record(self.uid, self.index, &payload, &mut record, coop).await;
        self.is_broken = true;
        let len = record.len() as u64;
        let (written, _) = self.file.write_at(self.offset, record).await;
        written.map_err(|e| Error::io("write", &path, &e))?;
        self.file.sync().await.map_err(|e| Error::io("sync", &path, &e))?;
        self.is_broken = false;
        self.offset += len;
        self.written_bytes += len;
        self.index += 1;
        Ok(())
    }

    pub fn env(&self) -> &E {
        &self.env
    }

    /// Bytes written to this file and its predecessors since the engine opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Whether the next edit must go to a new manifest.
    pub fn is_rewrite_due(&self) -> bool {
        self.is_broken || self.offset > MIN_REWRITE_BYTES.max(MIN_REWRITE_RATIO * self.base_bytes)
    }

    /// Continues in a new manifest that starts with `state`.
    pub async fn rewrite(&mut self, state: &ManifestState) -> Result<()> {
        let next = self.choose_next_number().await?;
        let written_before = self.written_bytes;
        *self = Manifest::create(self.env.clone(), &self.dir, next, state).await?;
        self.written_bytes += written_before;
        Ok(())
    }

    async fn choose_next_number(&self) -> Result<u64> {
        let names = self.env.list(&self.dir).await.map_err(|e| Error::io("list", &self.dir, &e))?;
        let highest =
            names.iter().filter_map(|path| parse_manifest_number(path)).max().unwrap_or(0);
        Ok(highest.max(self.number) + 1)
    }

    async fn remove_other_manifests(&self) -> Result<()> {
        let names = self.env.list(&self.dir).await.map_err(|e| Error::io("list", &self.dir, &e))?;
        let mut has_removed = false;
        for path in names {
            if parse_manifest_number(&path).is_some_and(|number| number != self.number) {
                self.env.remove(&path).await.map_err(|e| Error::io("remove", &path, &e))?;
                has_removed = true;
            }
        }
        if has_removed {
            self.env.sync_dir(&self.dir).await.map_err(|e| Error::io("sync", &self.dir, &e))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::cell::Cell;

    #[test]
    fn manifest_name_contains_its_number() {
        let path = build_manifest_path(Path::new("/d"), 7);
        assert_eq!(path, Path::new("/d/MANIFEST-000007"));
        assert_eq!(parse_manifest_number(&path), Some(7));
        assert_eq!(parse_manifest_number(Path::new("/d/000007.sst")), None);
    }

    #[test]
    fn header_rejects_unknown_versions_and_wrong_numbers() {
        let path = Path::new("MANIFEST-000003");
        let page = encode_header(11, 3);
        assert_eq!(decode_header(&page, path, Some(3)).unwrap(), Some(11));
        assert!(matches!(decode_header(&page, path, Some(4)), Err(Error::Corruption { .. })));
        for version in [VERSION - 1, VERSION + 1] {
            let mut page = page.clone();
            page[8..12].copy_from_slice(&version.to_le_bytes());
            assert!(matches!(
                decode_header(&page, path, Some(3)),
                Err(Error::UnknownVersion { found, supported: VERSION, .. }) if found == version
            ));
        }
        let mut torn = page;
        torn[20] ^= 1;
        assert_eq!(decode_header(&torn, path, Some(3)).unwrap(), None);
    }

    #[test]
    fn long_record_is_encoded_in_pieces() {
        let payload: Vec<u8> = (0..=u8::MAX).cycle().take(2 * BYTES_PER_YIELD + 1).collect();
        let yields = Cell::new(0);
        let mut bytes = encode_header(5, 1);
        let coop = async || yields.update(|count| count + 1);
        encode_record(5, 0, &payload, &mut bytes, coop).now_or_never().unwrap();
        assert_eq!(yields.get(), 2);
        assert_eq!(read_record(&bytes, PAGE_BYTES, 5, Some(0)), Some(&payload[..]));
    }

    #[test]
    fn record_is_valid_only_intact_and_at_its_index() {
        let mut record = AlignedBuf::default();
        encode_record(5, 2, b"payload", &mut record, async || {}).now_or_never().unwrap();
        assert_eq!(read_record(&record, 0, 5, Some(2)), Some(&b"payload"[..]));
        assert_eq!(read_record(&record, 0, 5, Some(3)), None);
        assert_eq!(read_record(&record, 0, 6, None), None);
        for at in 0..RECORD_HEADER_BYTES + 7 {
            let mut flipped = record.clone();
            flipped[at] ^= 0x10;
            assert_eq!(read_record(&flipped, 0, 5, Some(2)), None, "flip at {at}");
        }
    }
}
