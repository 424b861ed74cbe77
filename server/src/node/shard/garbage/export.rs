//! Lists the candidates of a core for the relay, which exports their objects to other regions.

use std::ops::Range;

use coronet_lsm::Result;
use coronet_ring::PartitionId;
use coronet_ring::region::message::{KeyPage, WrittenKey};

use super::index::{Candidate, build_cycle_range};
use crate::node::NodeEnv;
use crate::node::shard::ShardInner;

/// A page ends once it has 64 KiB, about 1,500 short keys.
const MAX_PAGE_BYTES: usize = 64 << 10;

/// `cursor` is the lowest index key to list. The cursor of the last page points to the next core.
pub(in crate::node::shard) async fn list_core_candidates<E: NodeEnv>(
    shard: &ShardInner<E>,
    cycles: Range<u64>,
    cursor: Vec<u8>,
) -> Result<KeyPage> {
    let partitions = shard.partition_map.range_of(shard.me);
    let mut page = KeyPage::default();
    for partition in partitions.clone().map(PartitionId) {
        let mut range = build_cycle_range(partition, cycles.clone());
        range.start = range.start.max(cursor.clone());
        while range.end.as_ref().is_some_and(|end| range.start < *end)
            && let Some(candidates) = shard.garbage.read_page(&mut range).await?
        {
            page.entries.extend(candidates.into_iter().map(to_written_key));
            if page.bytes() >= MAX_PAGE_BYTES {
                return Ok(KeyPage { cursor: range.start, has_more: true, ..page });
            }
        }
        shard.env.coop().await;
    }
    page.cursor = partitions.end.to_be_bytes().to_vec();
    page.has_more = u32::from(partitions.end) < shard.partition_map.partitions();
    Ok(page)
}

fn to_written_key(candidate: Candidate) -> WrittenKey {
    WrittenKey { keyspace: candidate.keyspace, key: candidate.key, digest: 0, bytes: 0 }
}
