//! Decides when this region may collect its garbage (decision 0063).
//!
//! An export leaves the tombstones on all replicas of a partner, in some cycle of that partner. Once
//! the partner alone could collect that cycle, none of its fallbacks or messages has a ghost either.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use coronet_net::codec::ClusterRequest;
use coronet_ring::region::partners::RegionCommand;
use coronet_ring::topology::Command;
use coronet_ring::{Cycle, KeyspaceId};

use super::error::FailureLog;
use super::export::export_garbage;
use super::inflow::Inflow;
use super::route::Route;
use super::{RegionView, Relay, RelayEnv, RelayError};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a failure, because an export starts again from its beginning.
const EXPORT_BACKOFF: Duration = Duration::from_secs(3);
/// The 2 cycles before the current one may still get candidates, or have ghosts on replicas.
const OPEN_CYCLES: u64 = 2;
/// One export covers up to 16 cycles, or more after cycles without garbage; a failure repeats it.
const MIN_EXPORTED_CYCLES: u64 = 16;
/// With 64 exports waiting, a new one replaces the newest, whose cycles it includes.
const MAX_WAITING_EXPORTS: usize = 64;

/// What an export to one partner relies on. After a change all uncleared garbage is exported again.
#[derive(PartialEq, Eq)]
struct ExportScope {
    home_version: u64,
    partner_version: u64,
    keyspaces: BTreeSet<KeyspaceId>,
}

struct FinishedExport {
    /// The export has covered the earlier cycles of this region.
    before: Cycle,
    /// For each partner, the latest cycle in which a replica may have stored the garbage.
    stored_in: Vec<Cycle>,
}

#[derive(Default)]
struct Clearance {
    scopes: Vec<ExportScope>,
    waiting: VecDeque<FinishedExport>,
    /// The cycles of the last export if it found no garbage; the next one covers twice as many.
    empty_cycles: u64,
}

/// Never returns.
pub(super) async fn clear_garbage<E: RelayEnv>(relay: &Relay<'_, E>, inflows: &[Inflow<'_, E>]) {
    let failures = FailureLog::new("cannot export tombstones, so they are retained".to_owned());
    let mut clearance = Clearance::default();
    loop {
        relay.env.sleep(CHECK_INTERVAL).await;
        if let Err(error) = clearance.take_step(relay, inflows).await {
            failures.record_failure(relay.env, &error);
            clearance.empty_cycles = 0;
            relay.env.sleep(EXPORT_BACKOFF).await;
        }
    }
}

impl Clearance {
    async fn take_step<E: RelayEnv>(
        &mut self,
        relay: &Relay<'_, E>,
        inflows: &[Inflow<'_, E>],
    ) -> Result<(), RelayError> {
        let routes: Vec<_> = inflows.iter().map(Inflow::open_route).collect::<Result<_, _>>()?;
        let Some(home) = routes.first().map(|route| &route.home.view) else { return Ok(()) };
        let scopes: Vec<_> = routes.iter().map(build_scope).collect::<Result<_, _>>()?;
        if scopes != self.scopes {
            *self = Clearance { scopes, ..Clearance::default() };
            relay.exported_before.set(home.regions().cleared_before);
        }
        self.waiting.retain(|export| export.before > home.regions().cleared_before);
        let partners: Vec<_> = routes.iter().map(|route| &*route.partner.view).collect();
        if let Some(index) = self.waiting.iter().rposition(|export| export.is_stable(&partners)) {
            let floors = partners.iter().map(|partner| (partner.id(), partner.floor())).collect();
            let command = RegionCommand::Clear { before: self.waiting[index].before, floors };
            let mut encoded = Vec::new();
            Command::Region(command).encode(&mut encoded);
            relay.home.call(ClusterRequest::Change(&encoded)).await?;
            self.waiting.drain(..=index);
        }
        let first = relay.exported_before.get();
        let limit =
            first.0.saturating_add(self.empty_cycles.saturating_mul(2).max(MIN_EXPORTED_CYCLES));
        let before = Cycle(home.state.cycle.0.saturating_sub(OPEN_CYCLES).min(limit));
        if before > first {
            self.export_cycles(inflows, first, before).await?;
            relay.exported_before.set(before);
        }
        Ok(())
    }

    /// Cycles without garbage need no clearance, so an idle region does not change its topology.
    async fn export_cycles<E: RelayEnv>(
        &mut self,
        inflows: &[Inflow<'_, E>],
        first: Cycle,
        before: Cycle,
    ) -> Result<(), RelayError> {
        let mut has_garbage = false;
        for inflow in inflows {
            has_garbage |= export_garbage(inflow, &(first.0..before.0)).await?;
        }
        self.empty_cycles = if has_garbage { 0 } else { before.0 - first.0 };
        if has_garbage {
            // A replica accepts the requests of the previous cycle.
            let cycles = inflows.iter().map(|inflow| inflow.partner.highest_cycle());
            let stored_in = cycles.map(|cycle| Cycle(cycle.0.saturating_add(1))).collect();
            self.waiting.truncate(MAX_WAITING_EXPORTS - 1);
            self.waiting.push_back(FinishedExport { before, stored_in });
        }
        Ok(())
    }
}

impl FinishedExport {
    /// Also waits for the partners' own exports, which would bring collected tombstones back.
    fn is_stable(&self, partners: &[&RegionView]) -> bool {
        partners.iter().zip(&self.stored_in).all(|(partner, cycle)| {
            partner.state.collectable_before > *cycle
                && partner.state.report.exported_before > *cycle
        })
    }
}

fn build_scope<E: RelayEnv>(route: &Route<'_, E>) -> Result<ExportScope, RelayError> {
    let home = &route.home.view;
    let partner = &route.partner.view;
    // A region that only the partner knows could be added here later, with its ghosts.
    if !partner.regions().partners.keys().all(|id| home.is_self_or_partner(id)) {
        return Err(RelayError::NotPaired);
    }
    Ok(ExportScope {
        home_version: require_settled_version(home)?,
        partner_version: require_settled_version(partner)?,
        keyspaces: route.list_shared_keyspaces(),
    })
}

/// Fails while an export could not reach all replicas.
fn require_settled_version(view: &RegionView) -> Result<u64, RelayError> {
    if view.topology.change().is_some() {
        return Err(RelayError::Moving);
    }
    if !view.topology.present_nodes().into_iter().all(|node| view.is_reachable(node)) {
        return Err(RelayError::TooFewNodes);
    }
    Ok(view.topology.collection_version())
}
