//! Interleaves the chunks of several logs into one page.
//!
//! The page ends at the time up to which all logs were read. So the logs advance together, and the
//! repeats of a change meet in one page or in neighboring ones, however far the consumer is behind.

use super::position::FeedPosition;
use super::repeats::RepeatFilter;
use crate::causality::hlc::Hlc;
use crate::causality::object::ObjectRef;
use crate::rpc::feed_log::{ChunkEnd, LogChunk, LogEntry, LogId};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Interleaved {
    pub changes: Vec<LogEntry>,
    /// All chunks have reached the heads of their logs, and were used up.
    pub is_caught_up: bool,
}

struct TimedEntry {
    /// The newest write of the chunk up to this entry; sorting by it preserves the order of a log.
    time: Hlc,
    log: LogId,
    entry: LogEntry,
}

/// Takes changes up to `max_bytes`, or a single larger one, and advances `position` past them.
pub(crate) fn interleave_chunks(
    chunks: Vec<(LogId, LogChunk)>,
    position: &mut FeedPosition,
    max_bytes: usize,
) -> Interleaved {
    let mut page = Interleaved { changes: Vec::new(), is_caught_up: true };
    let mut read_until = Hlc(u64::MAX);
    let mut entries = Vec::new();
    for (log, chunk) in chunks {
        position.set_offset(log, chunk.next);
        page.is_caught_up &= chunk.end == ChunkEnd::Head;
        if let ChunkEnd::Limit { newest } | ChunkEnd::Large { written: newest, .. } = chunk.end {
            read_until = read_until.min(newest);
        }
        let mut time = Hlc::default();
        for entry in chunk.entries {
            time = time.max(ObjectRef::decode(&entry.object).unwrap_or_default().latest_hlc());
            entries.push(TimedEntry { time, log, entry });
        }
    }
    entries.sort_by_key(|timed| timed.time);
    let mut entries = entries.into_iter().peekable();
    let mut repeats = RepeatFilter::default();
    let mut bytes = 0;
    while let Some(TimedEntry { entry, .. }) = entries.peek().filter(|next| next.time <= read_until)
    {
        if !repeats.admit_change(&entry.key, &entry.object) {
            entries.next();
            continue;
        }
        bytes += entry.bytes();
        if bytes > max_bytes && !page.changes.is_empty() {
            break;
        }
        page.changes.extend(entries.next().map(|timed| timed.entry));
    }
    // In reverse, so that the first entry that is left of each log determines its offset.
    for left in entries.rev() {
        position.set_offset(left.log, left.entry.offset);
        page.is_caught_up = false;
    }
    page
}
