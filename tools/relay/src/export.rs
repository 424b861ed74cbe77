//! Merges the garbage of this region into every replica of a partner.

use std::collections::BTreeSet;
use std::ops::Range;

use coronet_ring::causality::garbage::has_garbage;
use coronet_ring::region::message::{KeyPage, RelayRequest, WrittenKey};
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{NodeId, ObjectRef, PartitionId, merge_all};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::inflow::Inflow;
use super::route::{RouteEnd, retry_step};
use super::{RelayEnv, RelayError};

const MAX_EXPORTS_IN_FLIGHT: usize = 256;
/// Larger objects are exported one at a time.
const MAX_SMALL_OBJECT_BYTES: u32 = 8 << 10;
/// All replicas list the same keys; duplicates are detected for only the first 64 MiB of keys.
const MAX_REMEMBERED_BYTES: usize = 64 << 20;

#[derive(Default)]
struct ExportedKeys {
    keys: BTreeSet<WrittenKey>,
    bytes: usize,
}

impl ExportedKeys {
    /// Returns whether the key is new.
    fn insert(&mut self, written: &WrittenKey) -> bool {
        let is_new = !self.keys.contains(written);
        if is_new && self.bytes < MAX_REMEMBERED_BYTES {
            self.bytes += size_of::<WrittenKey>() + written.key.len();
            self.keys.insert(written.clone());
        }
        is_new
    }
}

/// Exports the candidates that any node has recorded in `cycles`. Returns whether there were any.
pub(super) async fn export_garbage<E: RelayEnv>(
    inflow: &Inflow<'_, E>,
    cycles: &Range<u64>,
) -> Result<bool, RelayError> {
    let mut exported = ExportedKeys::default();
    for node in inflow.open_route()?.home.view.topology.present_nodes() {
        let mut page = KeyPage { has_more: true, ..KeyPage::default() };
        while page.has_more {
            let cursor = page.cursor;
            page =
                retry_step(inflow.env, || list_candidates(inflow, node, cycles, &cursor)).await?;
            page.entries.retain(|written| exported.insert(written));
            let exports = stream::iter(&page.entries).map(|written| async move {
                let result = retry_step(inflow.env, || export_key(inflow, written)).await;
                result.map_err(|error| error.with_key(&written.key))
            });
            exports.buffer_unordered(MAX_EXPORTS_IN_FLIGHT).try_collect::<()>().await?;
        }
    }
    Ok(!exported.keys.is_empty())
}

async fn list_candidates<E: RelayEnv>(
    inflow: &Inflow<'_, E>,
    node: NodeId,
    cycles: &Range<u64>,
    cursor: &[u8],
) -> Result<KeyPage, RelayError> {
    let partition = PartitionId(cursor.first_chunk().copied().map_or(0, u16::from_be_bytes));
    let request = RelayRequest::ListCandidates { cycles: cycles.clone(), cursor: cursor.to_vec() };
    inflow.open_route()?.home.list_core(node, partition, request).await
}

/// A replica without the key gets the tombstone, too: a fallback or a stale node may have a ghost.
async fn export_key<E: RelayEnv>(
    inflow: &Inflow<'_, E>,
    written: &WrittenKey,
) -> Result<(), RelayError> {
    let route = inflow.open_route()?;
    if !route.is_shared(written.keyspace) {
        return Ok(());
    }
    let at = route.home.view.locate_key(written.keyspace, &written.key);
    let sources = route.home.view.list_present(at);
    let targets = route.partner.view.list_present(at);
    if targets.is_empty() {
        return Err(RelayError::TooFewNodes);
    }
    let _guard;
    let copies = match read_small_copies(&route.home, &sources, written).await? {
        Some(copies) => copies,
        None => {
            _guard = inflow.large_export.lock().await;
            try_join_all(sources.iter().map(|node| route.home.read_copy(*node, written))).await?
        }
    };
    let copies = copies.iter().flatten().map(Vec::as_slice);
    // The candidate of a key that was written again collects nothing.
    if copies.clone().all(|copy| ObjectRef::decode(copy).is_ok_and(|object| !has_garbage(&object)))
    {
        return Ok(());
    }
    let merged = merge_all(copies)?;
    let Some(object) = merged else { return Ok(()) };
    let import = |node: &NodeId| route.partner.import_object(*node, written, &object, None);
    try_join_all(targets.iter().map(import)).await.map(drop)
}

/// `None` if a copy exceeds 8 KiB.
async fn read_small_copies<E: RelayEnv>(
    home: &RouteEnd<'_, E>,
    sources: &[NodeId],
    written: &WrittenKey,
) -> Result<Option<Vec<Option<Vec<u8>>>>, RelayError> {
    let at = home.view.locate_key(written.keyspace, &written.key);
    let read = Call::Read { max_inline_bytes: MAX_SMALL_OBJECT_BYTES };
    let reads = sources.iter().map(|node| home.call_replica(*node, at, &written.key, read.clone()));
    let copies = try_join_all(reads).await?.into_iter().map(|response| match response {
        Reply::Copy(copy) => Some(copy),
        _ => None,
    });
    Ok(copies.collect())
}
