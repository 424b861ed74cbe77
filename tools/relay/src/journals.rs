//! Follows the journals of all data cores of a partner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_probe::{Bug, seeded};
use coronet_ring::region::message::{KeyPage, RelayRequest, WrittenKey};
use coronet_ring::{CoreId, KeyspaceId, NodeId, PartitionId, PartitionMap};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

use super::comparison::PartnerReplica;
use super::inflow::{CopyCause, Inflow, MAX_KEYS_IN_FLIGHT};
use super::view::KeyspacePartition;
use super::{RegionView, RelayEnv, RelayError};

/// Pause after a poll that has reached the end of all journals.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A data core, identified by its partitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PartnerCore {
    node: NodeId,
    first_partition: u16,
    end_partition: u16,
}

/// Each write with the nodes whose journals list it, normally all of its replicas.
type Writes = BTreeMap<WrittenKey, Vec<NodeId>>;

struct JournalFollower<'a, E: RelayEnv> {
    inflow: &'a Inflow<'a, E>,
    /// The keyspaces whose writes before the cursors are copied or recorded as gaps.
    keyspaces: BTreeSet<KeyspaceId>,
    cursors: BTreeMap<PartnerCore, Vec<u8>>,
}

/// Never returns.
pub(super) async fn follow_journals<E: RelayEnv>(inflow: &Inflow<'_, E>) {
    let mut follower =
        JournalFollower { inflow, keyspaces: BTreeSet::new(), cursors: BTreeMap::new() };
    loop {
        let polled = follower.poll_journals().await;
        let has_more = polled.inspect_err(|error| inflow.log_failure(error)).unwrap_or(false);
        if !has_more {
            inflow.env.sleep(POLL_INTERVAL).await;
        }
    }
}

impl<E: RelayEnv> JournalFollower<'_, E> {
    /// Copies one page of each journal. Returns whether a journal has more.
    async fn poll_journals(&mut self) -> Result<bool, RelayError> {
        let inflow = self.inflow;
        let started_at = inflow.env.now();
        let route = inflow.open_route()?;
        let view = &route.partner.view;
        self.drop_obsolete_cursors(view, route.list_shared_keyspaces());
        let cores = list_cores(view)?;
        let requests = cores.iter().map(|core| {
            let cursor = self.cursors.get(core).cloned().unwrap_or_default();
            let request = RelayRequest::ListJournal { cursor };
            route.partner.list_core(core.node, PartitionId(core.first_partition), request)
        });
        let pages = join_all(requests).await;
        let has_more = pages.iter().flatten().any(|page| page.has_more);
        let is_complete = !has_more && pages.iter().all(Result::is_ok);
        let mut writes = Writes::new();
        for (core, page) in cores.into_iter().zip(pages) {
            match page {
                Ok(page) => self.take_page(view, core, page, &mut writes),
                Err(error) => inflow.log_failure(&error),
            }
        }
        self.copy_writes(view, &writes).await;
        let has_overlap = self.keyspaces.iter().all(|keyspace| view.can_read_majorities(*keyspace));
        let has_keyspaces = inflow.declined.list_missing(&route).is_empty();
        if is_complete && has_overlap && has_keyspaces && !inflow.gaps.has_reachable_gap(view) {
            inflow.caught_up_at.set(Some(started_at));
        }
        Ok(has_more)
    }

    /// A new keyspace has writes before the cursors, so all journals then begin with a gap.
    fn drop_obsolete_cursors(&mut self, view: &RegionView, keyspaces: BTreeSet<KeyspaceId>) {
        if !keyspaces.is_subset(&self.keyspaces) {
            self.cursors.clear();
        }
        self.keyspaces = keyspaces;
        self.cursors.retain(|core, _| !view.topology.is_removed(core.node));
    }

    fn take_page(
        &mut self,
        view: &RegionView,
        core: PartnerCore,
        page: KeyPage,
        into: &mut Writes,
    ) {
        self.inflow.gaps.record_expiring(&page.expiring);
        if page.has_gap && !seeded(Bug::JournalGapIgnored) {
            self.record_gaps(view, core);
        }
        // The last write of a key includes the earlier ones.
        let mut seen = BTreeSet::new();
        for written in page.entries.into_iter().rev() {
            if self.keyspaces.contains(&written.keyspace)
                && seen.insert((written.keyspace, written.key.clone()))
            {
                into.entry(written).or_default().push(core.node);
            }
        }
        self.cursors.insert(core, page.cursor);
    }

    fn record_gaps(&self, view: &RegionView, core: PartnerCore) {
        for &keyspace in &self.keyspaces {
            for partition in (core.first_partition..core.end_partition).map(PartitionId) {
                let all =
                    KeyspacePartition::whole(keyspace, partition).split_to(view.topology.splits());
                for at in all.filter(|at| view.list_serving(*at).contains(&core.node)) {
                    self.inflow.gaps.record_gap(PartnerReplica { node: core.node, at });
                }
            }
        }
    }

    /// A key that fails becomes a gap, so that it delays no other key.
    async fn copy_writes(&self, view: &RegionView, writes: &Writes) {
        let inflow = self.inflow;
        let copies = stream::iter(writes).map(|(written, sources)| async move {
            if let Err(error) = inflow.copy_key(sources, written, CopyCause::Written).await {
                inflow.log_failure(&error);
                let mut at = view.locate_key(written.keyspace, &written.key);
                at.subpartition = at.subpartition.align_to(view.topology.splits());
                for &node in sources {
                    inflow.gaps.record_gap(PartnerReplica { node, at });
                }
            }
        });
        copies.buffer_unordered(MAX_KEYS_IN_FLIGHT).collect().await
    }
}

fn list_cores(view: &RegionView) -> Result<Vec<PartnerCore>, RelayError> {
    let mut cores = Vec::new();
    for (&node, &count) in &view.state.nodes {
        let map = PartitionMap::new(view.partitions(), count).map_err(|_| RelayError::Malformed)?;
        for range in (0..count).map(|core| map.range_of(CoreId(core))) {
            cores.push(PartnerCore {
                node,
                first_partition: range.start,
                end_partition: range.end,
            });
        }
    }
    Ok(cores)
}
