//! The lag behind other regions, for `coronet status` and `coronet region status`.

use std::time::Duration;

use coronet_net::client::Client;
use serde::Serialize;

use super::fetch_view;
use coronet_relay::RegionView;

/// As for the concern `region_lag` of a node.
const MAX_LAG_SECONDS: f64 = 300.0;

#[derive(Serialize)]
pub struct RegionStatus {
    relay_active: bool,
    regions: Vec<PartnerStatus>,
}

#[derive(Serialize)]
struct PartnerStatus {
    name: String,
    addresses: String,
    /// `None` until a relay has caught up.
    lag_seconds: Option<f64>,
}

impl RegionStatus {
    pub(super) fn new(view: &RegionView) -> Self {
        let report = &view.state.report;
        let partners = view.regions().partners.iter().map(|(id, partner)| PartnerStatus {
            name: partner.name.clone(),
            addresses: partner.addresses.clone(),
            lag_seconds: report.lags.get(id).map(Duration::as_secs_f64),
        });
        RegionStatus { relay_active: report.has_active_relay(), regions: partners.collect() }
    }

    /// `None` without other regions, or if the user lacks the right to see them.
    pub async fn fetch(client: &Client) -> Option<Self> {
        let status = RegionStatus::new(&fetch_view(client).await.ok()?);
        (!status.regions.is_empty()).then_some(status)
    }

    pub(super) fn is_relay_missing(&self) -> bool {
        !self.relay_active && !self.regions.is_empty()
    }

    pub(super) fn is_late(&self) -> bool {
        self.regions.iter().any(|region| region.lag_seconds > Some(MAX_LAG_SECONDS))
    }

    pub fn format_text(&self) -> String {
        let mut text: String = self.regions.iter().map(PartnerStatus::format_line).collect();
        if self.is_relay_missing() {
            text.push_str(
                "no relay is active, so no writes of other regions arrive: run `coronet region \
                 relay`\n",
            );
        }
        text
    }
}

impl PartnerStatus {
    fn format_line(&self) -> String {
        let lag = match self.lag_seconds {
            Some(seconds) => format!("its writes until {seconds:.1} s ago have arrived"),
            None => "not caught up yet".to_owned(),
        };
        format!("region {} at {}: {lag}\n", self.name, self.addresses)
    }
}
