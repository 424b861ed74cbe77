//! What the active relay of this region has reported.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::region::RegionId;
use coronet_ring::region::message::RelayReport;

use crate::node::cluster::membership::Members;

/// A standby takes over once the active relay has not reported for 5 s.
const RELAY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct RelayStatus {
    last: RelayReport,
    received_at: Nanos,
}

impl RelayStatus {
    pub(super) fn record_report(&mut self, members: &Members, mut report: RelayReport, now: Nanos) {
        let known = self.build_report(now);
        if known.has_precedence_over(report.relay) {
            return;
        }
        // A new relay knows no lag until it has caught up.
        for (partner, lag) in known.lags {
            report.lags.entry(partner).or_insert(lag);
        }
        report.lags.retain(|partner, _| is_partner(members, *partner));
        self.last = report;
        self.received_at = now;
    }

    /// The lags continue to grow without a relay.
    pub(super) fn build_report(&self, now: Nanos) -> RelayReport {
        let age = now.since(self.received_at);
        let mut report = self.last.clone();
        report.lags.values_mut().for_each(|lag| *lag = lag.saturating_add(age));
        if age >= RELAY_TIMEOUT {
            report.relay = 0;
        }
        report
    }

    /// The lag behind each partner, by name.
    pub(super) fn list_lags(
        &self,
        members: &Members,
        now: Nanos,
    ) -> Vec<(String, Option<Duration>)> {
        let lags = self.build_report(now).lags;
        let partners = members.topology().into_iter().flat_map(|known| &known.regions().partners);
        partners.map(|(id, partner)| (partner.name.clone(), lags.get(id).copied())).collect()
    }
}

fn is_partner(members: &Members, region: RegionId) -> bool {
    members.topology().is_some_and(|known| known.regions().partners.contains_key(&region))
}
