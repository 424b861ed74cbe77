//! The change feed on a data core; [`coronet_ring::feed`] has the overview.
//!
//! A keyspace with a feed has a second LSM tree, whose FIFO compaction bounds its size. Each write
//! that changes an object adds an entry to it in the same batch (`logs`), whether it comes from a
//! client, a coordinator, a hint or a repair. Coordinators read the entries in chunks (`read`), for
//! the WATCH requests of clients (`watch`).
//!
//! Consumers never slow down writers, and have no state on a node.
//!
//! Invariants: the indexes of a log have no gaps, so a missing entry is always noticed. A chunk has
//! only synced entries, so a crash invalidates no offset. While a keyspace has a feed, no client
//! write is stored without its entry.

mod logs;
mod read;
mod watch;

pub(super) use logs::{FeedLogs, interrupt_feed, switch_off_feed};
pub(super) use read::send_chunk;
pub(super) use watch::{execute_watch, write_watch_page};

use coronet_lsm::{Error, Result, WriteBatch};
use coronet_probe::{Bug, seeded};
use coronet_ring::Hlc;
use coronet_ring::feed::is_copy_logged;

use super::keyspaces::OpenKeyspace;
use super::{ShardInner, to_user_key};
use crate::node::NodeEnv;

/// About the time that it takes to create the tree of a feed.
const OPENING_RETRY_MS: u32 = 10;

/// Whether a write of an object appears in the feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logging {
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

/// Decides whether a merge that changes this node's copy appears in the feed. `written` is the
/// newest write of the incoming copy.
pub(super) fn choose_logging<E: NodeEnv>(
    shard: &ShardInner<E>,
    keyspace: &OpenKeyspace<E>,
    engine_key: &[u8],
    written: Hlc,
) -> Logging {
    if keyspace.settings.feed_bytes.is_none() || seeded(Bug::FeedOmitsMerges) {
        return Logging::Skipped;
    }
    let leaf = super::to_leaf(engine_key);
    let is_logged = is_copy_logged(written, shard.garbage.horizon().stable_point)
        || shard.is_replica(leaf, keyspace) && !shard.is_incomplete(leaf.partition, keyspace);
    if is_logged { Logging::Logged } else { Logging::Skipped }
}
