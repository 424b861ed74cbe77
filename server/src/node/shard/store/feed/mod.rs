//! The change feed on a data core; [`coronet_ring::feed`] has the overview.
//!
//! A keyspace with a feed has a second LSM tree, whose FIFO compaction bounds its size. Each write
//! that changes an object adds an entry to it in the same batch (`logs`), whether it comes from a
//! client, a coordinator, a hint or a repair. Coordinators read the entries in chunks
//! (`replica::feed`), for the WATCH requests of clients (`requests::watch`).
//!
//! Consumers never slow down writers, and have no state on a node.
//!
//! Invariants: the indexes of a log have no gaps, so a missing entry is always noticed. A chunk has
//! only synced entries, so a crash invalidates no offset. While a keyspace has a feed, no client
//! write is stored without its entry.

mod logs;
mod running_reads;

pub(in crate::node::shard) use logs::{FeedLogs, decode_entry_key, encode_entry_key};
pub(super) use logs::{interrupt_feed, switch_off_feed};

use coronet_lsm::{Error, Result, WriteBatch};

use super::keyspaces::OpenKeyspace;
use crate::node::NodeEnv;
use crate::node::shard::engine_key::to_user_key;

/// About the time that it takes to create the tree of a feed.
const OPENING_RETRY_MS: u32 = 10;

/// Whether a write of an object appears in the feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node::shard) enum Logging {
    Logged,
    Skipped,
}

/// Adds the entry for a change to its batch, which must be written before the next call.
#[inline]
pub(super) fn stage_change<E: NodeEnv>(
    batch: &mut WriteBatch,
    keyspace: &OpenKeyspace<E>,
    engine_key: &[u8],
    object: &[u8],
) -> Result<()> {
    match &keyspace.feed {
        Some(feed) => feed.stage_entry(batch, to_user_key(engine_key), object),
        // The default keyspace is served while its definition is being applied.
        None if keyspace.settings.feed_bytes.is_some() => {
            return Err(Error::Busy { retry_after_ms: OPENING_RETRY_MS });
        }
        None => {}
    }
    Ok(())
}
