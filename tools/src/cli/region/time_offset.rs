//! Compares the cluster times of regions, each of which judges expiry by its own.

use std::time::Duration;

use coronet_net::client::{Client, ClientError};
use coronet_relay::{RegionView, RelayEnv};
use coronet_ring::region::partners::Partner;
use futures_util::future::join_all;

use super::fetch_view;
use crate::cli::client::{configure_client, connect_pinned};

const MAX_OFFSET_MICROS: u64 = 3_000_000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(300);

/// Microseconds since the Unix epoch, in the order of reading, so that latency is no offset.
struct TimeReadings {
    home_before: u64,
    partner: u64,
    home_after: u64,
}

impl TimeReadings {
    async fn fetch(home: &Client, addresses: &str) -> Result<Self, ClientError> {
        let builder = configure_client().pinned().connect_timeout(CONNECT_TIMEOUT);
        let partner = builder.connect(addresses).await?;
        Ok(TimeReadings {
            home_before: home.fetch_server_micros().await?,
            partner: partner.fetch_server_micros().await?,
            home_after: home.fetch_server_micros().await?,
        })
    }

    fn describe_offset(&self, name: &str) -> Option<String> {
        let ahead = self.partner.saturating_sub(self.home_after);
        let behind = self.home_before.saturating_sub(self.partner);
        let direction = if ahead > behind { "ahead of" } else { "behind" };
        let micros = ahead.max(behind);
        let seconds = Duration::from_micros(micros).as_secs_f64();
        (micros > MAX_OFFSET_MICROS).then(|| {
            format!(
                "the time of region {name} is {seconds:.1} s {direction} this region's; values can \
                 expire that much early or late; check NTP in both"
            )
        })
    }
}

/// One line for each partner whose time differs or is unknown.
pub(super) async fn list_warnings(home: &Client, view: &RegionView) -> Vec<String> {
    let checks = view.regions().partners.values().map(|partner| compare_time(home, partner));
    join_all(checks).await.into_iter().flatten().collect()
}

async fn compare_time(home: &Client, partner: &Partner) -> Option<String> {
    let fetching = Box::pin(TimeReadings::fetch(home, &partner.addresses));
    let cause = match tokio::time::timeout(COMPARISON_TIMEOUT, fetching).await {
        Ok(Ok(readings)) => return readings.describe_offset(&partner.name),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no reply in {COMPARISON_TIMEOUT:?}; check the network"),
    };
    Some(format!("cannot compare the time of region {}: {cause}", partner.name))
}

/// Never returns. The relay itself logs why its own region is unreachable.
pub(super) async fn log_warnings(env: &impl RelayEnv, addr: &str) {
    loop {
        if let Ok(home) = connect_pinned(addr).await
            && let Ok(view) = fetch_view(&home).await
        {
            for warning in list_warnings(&home, &view).await {
                env.log(&warning);
            }
        }
        env.sleep(LOG_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_offset_beyond_latency_and_limit_is_reported() {
        let describe = |seconds: u64| {
            let partner = seconds * 1_000_000;
            TimeReadings { home_before: 10_000_000, partner, home_after: 20_000_000 }
                .describe_offset("west")
        };
        assert_eq!([7, 15, 23].map(describe), [None, None, None]);
        assert!(describe(6).unwrap().contains("west is 4.0 s behind"));
        assert!(describe(25).unwrap().contains("west is 5.0 s ahead"));
    }
}
