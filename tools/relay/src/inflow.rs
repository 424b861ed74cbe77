//! Copies objects from one partner into the relay's own region.

use std::cell::Cell;
use std::time::Duration;

use coronet_ring::leaves::compute_digest;
use coronet_ring::region::RegionId;
use coronet_ring::region::message::WrittenKey;
use coronet_ring::region::partners::Partner;
use coronet_ring::rpc::ReplicaError;
use coronet_ring::{NodeId, ObjectRef, key_hash};
use futures_util::future::{join_all, join5};
use tokio::sync::{Mutex, Semaphore};

use super::comparison::{self, Gaps};
use super::error::FailureLog;
use super::gateway::GatewayClient;
use super::keyspaces::{self, DeclinedKeyspaces};
use super::route::{Route, RouteEnd, retry_step};
use super::{RelayEnv, RelayError, journals};

/// Limit for all objects in flight from one partner. A larger object is copied alone.
const MAX_COPY_BYTES: u32 = 8 << 20;
pub(super) const MAX_KEYS_IN_FLIGHT: usize = 512;
const MIN_COPY_BYTES: u32 = MAX_COPY_BYTES / MAX_KEYS_IN_FLIGHT as u32;
/// Each listing holds one page of keys of both regions.
const MAX_CONCURRENT_LISTINGS: usize = 16;

/// Why a key is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyCause {
    /// A journal lists the key. The write may have come from this region.
    Written,
    Different,
    /// This region has no trace of the key. It may have collected a tombstone that the partner
    /// still has, so only values are copied.
    Missing,
}

pub(super) struct Inflow<'a, E: RelayEnv> {
    pub env: &'a E,
    pub id: RegionId,
    pub home: &'a GatewayClient<'a, E>,
    pub partner: GatewayClient<'a, E>,
    pub gaps: Gaps,
    pub declined: DeclinedKeyspaces,
    /// This region has what the partner's reachable replicas had at this time.
    pub caught_up_at: Cell<Option<Duration>>,
    copy_bytes: Semaphore,
    pub listings: Semaphore,
    /// Held while a large object is exported to the partner.
    pub large_export: Mutex<()>,
    failures: FailureLog,
}

impl<'a, E: RelayEnv> Inflow<'a, E> {
    pub(super) fn new(
        env: &'a E,
        home: &'a GatewayClient<'a, E>,
        id: RegionId,
        partner: &Partner,
    ) -> Self {
        let label = format!("region {}", partner.name);
        Inflow {
            env,
            id,
            home,
            failures: FailureLog::new(format!("cannot fetch all writes of {label}")),
            partner: GatewayClient::new(env, label, &partner.addresses, Some(id)),
            gaps: Gaps::default(),
            declined: DeclinedKeyspaces::default(),
            caught_up_at: Cell::default(),
            listings: Semaphore::new(MAX_CONCURRENT_LISTINGS),
            large_export: Mutex::new(()),
            copy_bytes: Semaphore::new(MAX_COPY_BYTES as usize),
        }
    }

    /// Never returns.
    pub(super) async fn run(&self) {
        join5(
            self.partner.follow_view(),
            keyspaces::follow_keyspaces(self),
            journals::follow_journals(self),
            comparison::close_gaps(self),
            comparison::run_rounds(self),
        )
        .await;
    }

    pub(super) fn lag(&self) -> Option<Duration> {
        Some(self.env.now().saturating_sub(self.caught_up_at.get()?))
    }

    pub(super) fn open_route(&self) -> Result<Route<'_, E>, RelayError> {
        Route::open(self.home, &self.partner)
    }

    pub(super) fn log_failure(&self, error: &RelayError) {
        self.failures.record_failure(self.env, error);
    }

    /// Merges the copy of one of the partner's `sources` into all replicas of this region.
    pub(super) async fn copy_key(
        &self,
        sources: &[NodeId],
        written: &WrittenKey,
        cause: CopyCause,
    ) -> Result<(), RelayError> {
        let bytes = written.bytes.clamp(MIN_COPY_BYTES, MAX_COPY_BYTES);
        let _permit = self.copy_bytes.acquire_many(bytes).await;
        // A failed attempt may have reached only some replicas, so one copy proves nothing then.
        let may_be_known = Cell::new(cause == CopyCause::Written);
        let copy = async || {
            let route = self.open_route()?;
            if may_be_known.take() && has_same_siblings(&route.home, written).await {
                return Ok(());
            }
            let Some(object) = read_source(&route.partner, sources, written).await? else {
                return Ok(());
            };
            if cause == CopyCause::Missing && ObjectRef::decode(&object)?.is_deleted() {
                return Ok(());
            }
            store_object(&route.home, written, &object).await
        };
        retry_step(self.env, copy).await.map_err(|error| error.with_key(&written.key))
    }
}

async fn has_same_siblings<E: RelayEnv>(home: &RouteEnd<'_, E>, written: &WrittenKey) -> bool {
    let replicas = home.view.list_readable(home.view.locate_key(written.keyspace, &written.key));
    let Some(node) = replicas.first() else { return false };
    let Ok(Some(copy)) = home.read_copy(*node, written).await else { return false };
    compute_digest(key_hash(&written.key), &copy, 0) == written.digest
}

/// Skips nodes whose copy may be a ghost: incomplete replicas and those that have given the
/// partition up. Their writes appear in the journals of other replicas, too.
async fn read_source<E: RelayEnv>(
    partner: &RouteEnd<'_, E>,
    sources: &[NodeId],
    written: &WrittenKey,
) -> Result<Option<Vec<u8>>, RelayError> {
    let serving =
        partner.view.list_serving(partner.view.locate_key(written.keyspace, &written.key));
    let mut result = Ok(None);
    for node in sources.iter().filter(|node| serving.contains(node)) {
        match partner.read_copy(*node, written).await {
            Ok(Some(copy)) => return Ok(Some(copy)),
            Ok(None) | Err(RelayError::Refused(_, ReplicaError::Incomplete)) => {}
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Succeeds if each replica has the object, or another one has a hint for it.
pub(super) async fn store_object<E: RelayEnv>(
    home: &RouteEnd<'_, E>,
    written: &WrittenKey,
    object: &[u8],
) -> Result<(), RelayError> {
    let at = home.view.locate_key(written.keyspace, &written.key);
    // Comparisons trust the first readable replica, so it gets the object last.
    let trusted = home.view.list_readable(at).first().copied();
    let mut replicas = home.view.list_present(at);
    replicas.sort_by_key(|node| Some(*node) == trusted);
    let (last, others) = replicas.split_last().ok_or(RelayError::TooFewNodes)?;
    let import = |node: &NodeId| home.import_object(*node, written, object, None);
    let mut results = join_all(others.iter().map(import)).await;
    results.push(import(last).await);
    let Some(stored) = results.iter().position(Result::is_ok) else {
        return results.into_iter().next().unwrap_or(Err(RelayError::TooFewNodes));
    };
    for (missed, _) in replicas.iter().zip(&results).filter(|(_, result)| result.is_err()) {
        home.import_object(replicas[stored], written, object, Some(*missed)).await?;
    }
    Ok(())
}
