//! Scans of a listing. Each ends with the prefix in one partition, so that filters can exclude
//! SSTables, and no blob or deletion of another key is read.

use coronet_lsm::env::Env;
use coronet_lsm::{Scan, ScanRange};

use crate::node::shard::engine_key::to_partition;

/// The keys of a partition that start with `prefix` and follow `after`, which may be empty.
pub fn build_prefix_range(partition: u16, prefix: &[u8], after: &[u8]) -> ScanRange {
    let partition = partition.to_be_bytes();
    let mut range = ScanRange::prefix(&[&partition, prefix].concat());
    if !after.is_empty() {
        range.start = [&partition, after, &[0]].concat(); // the smallest greater key
    }
    range
}

/// The first partition after that of a finished scan that may have keys; `u16::MAX` if none has.
pub fn find_next_partition<E: Env>(scan: &Scan<E>, scanned: u16) -> u16 {
    scan.bound_later_keys().map_or(u16::MAX, |key| to_partition(key).0.max(scanned + 1))
}
