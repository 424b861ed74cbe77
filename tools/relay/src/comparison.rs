//! Anti-entropy between regions: compares a replica of a partner with one of this region, by the
//! sums that both have anyway, and copies the keys that differ.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_ring::leaves::{LeafSet, LeafSums, subtract_sums, sum_leaves};
use coronet_ring::region::message::WrittenKey;
use coronet_ring::rpc::listing::{KeyDigest, LeafKeysPage};
use coronet_ring::rpc::{Call, ReplicaError, Reply};
use coronet_ring::{KeyspaceId, NodeId, PartitionId};
use futures_util::future::try_join;
use futures_util::{StreamExt, stream};

use super::inflow::{CopyCause, Inflow, MAX_KEYS_IN_FLIGHT};
use super::route::{Route, RouteEnd, retry_step};
use super::view::KeyspacePartition;
use super::{RegionView, RelayEnv, RelayError};

/// Most comparisons take one round trip between the regions and find equal sums.
const MAX_CONCURRENT_COMPARISONS: usize = 128;
/// The pause between two passes over the gaps doubles while comparisons fail.
const MIN_GAP_BACKOFF: Duration = Duration::from_millis(250);
const MAX_GAP_BACKOFF: Duration = Duration::from_secs(8);
/// Pause before sums that differ are compared again: writes in flight arrive meanwhile.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);
/// One of 8 rounds also lists the leaves that are written all the time.
const ROUNDS_PER_THOROUGH_ROUND: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartnerReplica {
    pub node: NodeId,
    pub at: KeyspacePartition,
}

/// The replicas of a partner with writes that the relay has missed.
#[derive(Default)]
pub(super) struct Gaps {
    /// The number of each replica's latest gap; it changes if a gap opens during the comparison.
    open: RefCell<BTreeMap<PartnerReplica, u64>>,
    last_gap: Cell<u64>,
    /// Keyspaces with values that expire, which no sum covers.
    expiring: RefCell<BTreeSet<KeyspaceId>>,
}

impl Gaps {
    pub(super) fn record_gap(&self, replica: PartnerReplica) {
        self.last_gap.update(|number| number + 1);
        self.open.borrow_mut().insert(replica, self.last_gap.get());
    }

    pub(super) fn record_expiring(&self, keyspaces: &[KeyspaceId]) {
        self.expiring.borrow_mut().extend(keyspaces);
    }

    pub(super) fn has_reachable_gap(&self, partner: &RegionView) -> bool {
        self.open.borrow().keys().any(|replica| partner.is_reachable(replica.node))
    }

    fn remove_gap(&self, replica: PartnerReplica, number: u64) {
        let mut open = self.open.borrow_mut();
        if open.get(&replica) == Some(&number) {
            open.remove(&replica);
        }
    }
}

/// Which leaves a comparison lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// The leaves whose sums differ by the same amount in two readings, 2 s apart.
    Unchanged,
    Differing,
    All,
}

/// Never returns.
pub(super) async fn close_gaps<E: RelayEnv>(inflow: &Inflow<'_, E>) {
    let mut backoff = MIN_GAP_BACKOFF;
    loop {
        inflow.env.sleep(backoff).await;
        let gaps = inflow.gaps.open.borrow().clone();
        let steps = gaps.into_iter().map(|(replica, number)| close_gap(inflow, replica, number));
        backoff = match run_steps(steps, MAX_CONCURRENT_COMPARISONS).await {
            Ok(()) | Err(RelayError::Disconnected) => MIN_GAP_BACKOFF,
            Err(error) => {
                inflow.log_failure(&error);
                MAX_GAP_BACKOFF.min(backoff * 2)
            }
        };
    }
}

async fn close_gap<E: RelayEnv>(
    inflow: &Inflow<'_, E>,
    replica: PartnerReplica,
    number: u64,
) -> Result<(), RelayError> {
    let route = inflow.open_route()?;
    let keyspace = replica.at.keyspace;
    let serving = route.partner.view.list_serving(replica.at);
    if replica.at.subpartition.splits() < route.splits() {
        for at in replica.at.split_to(route.splits()) {
            inflow.gaps.record_gap(PartnerReplica { at, ..replica });
        }
    } else if !serving.contains(&replica.node) {
        // The partition has moved, and with it the writes of the gap.
        serving.iter().for_each(|&node| inflow.gaps.record_gap(PartnerReplica { node, ..replica }));
    } else if !route.partner.view.is_reachable(replica.node) {
        return Ok(());
    } else if route.is_shared(keyspace) {
        let is_expiring = inflow.gaps.expiring.borrow().contains(&keyspace);
        let depth = if is_expiring { Depth::All } else { Depth::Differing };
        compare_replica(inflow, replica, depth).await?;
    }
    inflow.gaps.remove_gap(replica, number);
    Ok(())
}

/// Compares all partitions once per repair interval, which finds what this region has lost. Never
/// returns.
pub(super) async fn run_rounds<E: RelayEnv>(inflow: &Inflow<'_, E>) {
    for round in 1..usize::MAX {
        let Ok(route) = inflow.open_route() else {
            inflow.env.sleep(CONFIRMATION_DELAY).await;
            continue;
        };
        inflow.env.sleep(route.home.view.state.repair_interval).await;
        let Ok(route) = inflow.open_route() else { continue };
        let partner = &route.partner.view;
        let is_thorough = round.is_multiple_of(ROUNDS_PER_THOROUGH_ROUND);
        let depth = if is_thorough { Depth::Differing } else { Depth::Unchanged };
        for keyspace in route.list_shared_keyspaces() {
            let partitions = (0..).map(PartitionId).take(partner.partitions() as usize);
            let whole = partitions.map(|partition| KeyspacePartition::whole(keyspace, partition));
            let steps = whole.flat_map(|at| at.split_to(route.splits())).filter_map(|at| {
                let replica = PartnerReplica { node: *partner.list_readable(at).first()?, at };
                let has_gap = inflow.gaps.open.borrow().contains_key(&replica);
                (!has_gap).then(|| compare_replica(inflow, replica, depth))
            });
            if let Err(error) = run_steps(steps, MAX_CONCURRENT_COMPARISONS).await {
                inflow.log_failure(&error);
            }
        }
    }
}

/// Runs every step, `limit` at a time, and returns the first error.
async fn run_steps(
    steps: impl Iterator<Item = impl Future<Output = Result<(), RelayError>>>,
    limit: usize,
) -> Result<(), RelayError> {
    let results = stream::iter(steps).buffer_unordered(limit);
    results.fold(Ok(()), async |first, next| first.and(next)).await
}

async fn compare_replica<E: RelayEnv>(
    inflow: &Inflow<'_, E>,
    theirs: PartnerReplica,
    depth: Depth,
) -> Result<(), RelayError> {
    let mut result = Err(RelayError::TooFewNodes);
    for ours in inflow.open_route()?.home.view.list_readable(theirs.at) {
        let comparison = Comparison { inflow, ours, theirs };
        match comparison.select_leaves(depth).await {
            Ok(leaves) if leaves.is_empty() => return Ok(()),
            Ok(leaves) => return comparison.copy_leaves(leaves).await,
            // The partner rebuilds that replica from others, whose journals the relay follows.
            Err(RelayError::Refused(node, ReplicaError::Incomplete)) if node != ours => {
                return Ok(());
            }
            Err(error) => result = Err(error),
        }
    }
    result
}

/// `end` is the last key that both pages cover; `None` if both listings are complete.
fn is_covered(entry: &KeyDigest, end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| entry.key.as_slice() <= end)
}

struct Comparison<'a, E: RelayEnv> {
    inflow: &'a Inflow<'a, E>,
    ours: NodeId,
    theirs: PartnerReplica,
}

impl<E: RelayEnv> Comparison<'_, E> {
    /// Fails after a further split: the replicas may then serve only some of the leaves.
    fn open_route(&self) -> Result<Route<'_, E>, RelayError> {
        let route = self.inflow.open_route()?;
        match route.splits() > self.theirs.at.subpartition.splits() {
            true => Err(RelayError::Refused(self.ours, ReplicaError::NotReplica)),
            false => Ok(route),
        }
    }

    async fn select_leaves(&self, depth: Depth) -> Result<LeafSet, RelayError> {
        let first = self.fetch_differences().await?;
        let differing = LeafSet::find_differing(&first);
        match depth {
            Depth::All => Ok(self.theirs.at.subpartition.leaves()),
            Depth::Unchanged if !differing.is_empty() => {
                self.inflow.env.sleep(CONFIRMATION_DELAY).await;
                Ok(LeafSet::find_unchanged(&first, &*self.fetch_differences().await?))
            }
            Depth::Unchanged | Depth::Differing => Ok(differing),
        }
    }

    async fn fetch_differences(&self) -> Result<Box<LeafSums>, RelayError> {
        let route = self.open_route()?;
        let ours = self.fetch_sums(&route.home, self.ours, None).await?;
        let ours = ours.ok_or(RelayError::Malformed)?;
        let total = Some(sum_leaves(&ours));
        let theirs = self.fetch_sums(&route.partner, self.theirs.node, total).await?;
        let mut differences = subtract_sums(&ours, theirs.as_ref().unwrap_or(&ours));
        self.theirs.at.subpartition.leaves().retain(&mut differences);
        Ok(differences)
    }

    async fn fetch_sums(
        &self,
        end: &RouteEnd<'_, E>,
        node: NodeId,
        known_total: Option<u64>,
    ) -> Result<Option<Box<LeafSums>>, RelayError> {
        let request = Call::SumLeaves { known_total };
        match end.call_replica(node, self.theirs.at, &[], request).await? {
            Reply::LeafSums(sums) => Ok(sums),
            _ => Err(RelayError::Malformed),
        }
    }

    /// Continues after a key that fails, and returns the first error at the end.
    async fn copy_leaves(&self, leaves: LeafSet) -> Result<(), RelayError> {
        let _permit = self.inflow.listings.acquire().await;
        let mut result = Ok(());
        let mut after: Option<Vec<u8>> = None;
        loop {
            let request = Call::ListLeaves { leaves, after, is_transfer: false, known: None };
            let (ours, theirs) = retry_step(self.inflow.env, || self.fetch_pages(&request)).await?;
            // Both pages cover the keys up to the earlier end.
            after = ours.next.iter().chain(&theirs.next).min().cloned();
            let entries =
                theirs.entries.into_iter().filter(|entry| is_covered(entry, after.as_deref()));
            let steps = entries.map(|entry| self.copy_entry(entry, &ours.entries));
            result = result.and(run_steps(steps, MAX_KEYS_IN_FLIGHT).await);
            if after.is_none() {
                return result;
            }
        }
    }

    async fn fetch_pages(
        &self,
        request: &Call,
    ) -> Result<(LeafKeysPage, LeafKeysPage), RelayError> {
        let route = self.open_route()?;
        let at = self.theirs.at;
        let ours = route.home.call_replica(self.ours, at, &[], request.clone());
        let theirs = route.partner.call_replica(self.theirs.node, at, &[], request.clone());
        match try_join(ours, theirs).await? {
            (Reply::Page(ours), Reply::Page(theirs)) => Ok((ours, theirs)),
            _ => Err(RelayError::Malformed),
        }
    }

    async fn copy_entry(&self, entry: KeyDigest, ours: &[KeyDigest]) -> Result<(), RelayError> {
        let cause = match ours.binary_search_by(|own| own.key.cmp(&entry.key)) {
            Ok(index) if ours[index].digest == entry.digest => return Ok(()),
            Ok(_) => CopyCause::Different,
            Err(_) => CopyCause::Missing,
        };
        let keyspace = self.theirs.at.keyspace;
        let written =
            WrittenKey { keyspace, key: entry.key, digest: entry.digest, bytes: entry.bytes };
        self.inflow.copy_key(&[self.theirs.node], &written, cause).await
    }
}
