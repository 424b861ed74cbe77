//! The file beside an SSTable that has its summaries: a sequence of u64, padded to whole pages.
//!
//! It holds [`MAGIC`], the uid of the SSTable, the number of slots, the slots, and the XXH3 of all
//! that. It is optional and never synced, so a file that is torn or of another table counts as missing.

use crate::TableUid;
use crate::cache::TableSummaries;
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use coronet_probe::{Bug, seeded};
use std::io;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

/// The last byte is the version.
const MAGIC: u64 = u64::from_le_bytes(*b"CORSUMS\x01");
const WORD_BYTES: usize = size_of::<u64>();
const HEADER_WORDS: usize = 3;
const IO_BYTES: usize = 128 << 10;

pub(crate) enum SummaryFile {
    Loaded(TableSummaries),
    /// Only its header was checked.
    TooLarge,
    Missing,
}

pub(crate) fn to_summary_path(table: &Path) -> PathBuf {
    table.with_extension("sum")
}

/// The path of the SSTable, if this is one of its summaries.
pub(crate) fn to_summarized_path(path: &Path) -> Option<PathBuf> {
    (path.extension()? == "sum").then(|| path.with_extension("sst"))
}

/// Returns the size of the file. After an error there is none, and the size is 0.
pub(crate) async fn write_summaries<E: Env>(
    env: &E,
    table: &Path,
    uid: TableUid,
    summaries: &TableSummaries,
) -> u64 {
    let path = to_summary_path(table);
    let written = write_file(env, &path, uid, summaries.fingerprints()).await;
    if written.is_err() {
        let _ = env.remove(&path).await;
    }
    written.unwrap_or(0)
}

async fn write_file<E: Env>(env: &E, path: &Path, uid: TableUid, slots: &[u64]) -> io::Result<u64> {
    let file = env.open(path, OpenMode::CreateNew).await?;
    let header: [u64; HEADER_WORDS] = [MAGIC, uid.0, slots.len() as u64];
    let mut words = header.iter().chain(slots).peekable();
    let mut checksum = Box::new(Xxh3::new());
    let mut offset = 0;
    while words.peek().is_some() {
        let mut buffer = AlignedBuf::with_capacity(IO_BYTES);
        for word in words.by_ref().take(IO_BYTES / WORD_BYTES) {
            buffer.extend_from_slice(&word.to_le_bytes());
        }
        checksum.update(&buffer);
        if words.peek().is_none() {
            buffer.extend_from_slice(&checksum.digest().to_le_bytes());
            buffer.pad_to_page();
        }
        let bytes = buffer.len() as u64;
        file.write_at(offset, buffer).await.0?;
        offset += bytes;
    }
    Ok(offset)
}

/// `max_bytes` bounds the memory of the summaries.
pub(crate) async fn read_summaries<E: Env>(
    env: &E,
    table: &Path,
    uid: TableUid,
    max_bytes: usize,
) -> SummaryFile {
    read_file(env, &to_summary_path(table), uid, max_bytes).await.unwrap_or(SummaryFile::Missing)
}

async fn read_file<E: Env>(
    env: &E,
    path: &Path,
    uid: TableUid,
    max_bytes: usize,
) -> Option<SummaryFile> {
    let file = env.open(path, OpenMode::Read).await.ok()?;
    let mut buffer = file.read_at(0, PAGE_BYTES).await.ok()?;
    let mut header = split_words(&buffer);
    let (magic, owner, slots) = (header.next()?, header.next()?, header.next()?);
    drop(header);
    let is_own = owner == uid.0 || seeded(Bug::SummariesOfOtherTable);
    if magic != MAGIC || !is_own || slots > file.len().await.ok()? / WORD_BYTES as u64 {
        return None;
    }
    let slots = slots as usize;
    if slots * WORD_BYTES > max_bytes {
        return Some(SummaryFile::TooLarge);
    }
    let end = HEADER_WORDS + slots;
    let mut words = Vec::with_capacity(end);
    let mut checksum = Box::new(Xxh3::new());
    let stored_checksum = loop {
        let wanted = (end - words.len()) * WORD_BYTES;
        let (covered, rest) = buffer.split_at(wanted.min(buffer.len()));
        checksum.update(covered);
        words.extend(split_words(covered));
        if let Some(word) = split_words(rest).next() {
            break word;
        }
        if buffer.is_empty() || !buffer.len().is_multiple_of(PAGE_BYTES) {
            return None;
        }
        buffer = file.read_at((words.len() * WORD_BYTES) as u64, IO_BYTES).await.ok()?;
    };
    words.drain(..HEADER_WORDS);
    (stored_checksum == checksum.digest() && words.contains(&0))
        .then(|| SummaryFile::Loaded(TableSummaries::new(words.into())))
}

fn split_words(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word))
}
