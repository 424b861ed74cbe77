//! The relay of a region: fetches the writes of its partners, and exports its garbage to them.
//!
//! It is a client with one connection per region, to a [`gateway`] node that passes requests on to
//! the replicas. It fetches a value from one replica, and merges it into all of its own region.
//!
//! * [`journals`]: polls the keys that the partner's cores have written, and copies their objects.
//! * [`keyspaces`]: creates the keyspaces that only the partner has.
//! * [`comparison`]: anti-entropy between the regions, after a gap in a journal and in rounds.
//! * [`export`], [`clearance`]: bring each tombstone to every replica of every partner, and then
//!   permit its collection.
//! * [`fill`]: takes the objects that the partner has not changed from a backup instead.
//! * [`inflow`], [`route`]: the state and the requests that these share.
//!
//! A relay stores nothing, and several may run at once without harm. To save traffic, one is active
//! and the others stand by until its reports to the nodes end. It reaches the world only through
//! [`RelayEnv`], so the simulator runs it, too.
//!
//! Invariant: an object is read and imported under one [`route::Route`], whose views of both regions
//! are older than the read. Replicas refuse it once these views are outdated.

mod clearance;
mod comparison;
mod error;
mod export;
mod fill;
mod gateway;
mod inflow;
mod journals;
mod keyspaces;
mod route;
mod view;

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use coronet_net::codec::{ClusterRequest, KeyspaceRequest};
use coronet_ring::Cycle;
use coronet_ring::region::message::RelayReport;
use futures_util::future::{join, join_all, select};

pub use error::RelayError;
pub use fill::{Fill, FillOutcome};
use gateway::GatewayClient;
use inflow::Inflow;
pub use keyspaces::{SCRATCH_PREFIX, is_scratch_keyspace};
pub use view::RegionView;

const REPORT_INTERVAL: Duration = Duration::from_millis(500);

#[allow(async_fn_in_trait)] // the futures stay on one thread
pub trait RelayEnv {
    type Connection;

    async fn connect(&self, address: &str) -> Result<Self::Connection, RelayError>;

    /// Returns the body of the reply. Fails after a timeout.
    async fn call(
        &self,
        connection: &Self::Connection,
        request: ClusterRequest<'_>,
    ) -> Result<Vec<u8>, RelayError>;

    /// Like [`Self::call`]. A refusal has the text of the node.
    async fn call_keyspaces(
        &self,
        connection: &Self::Connection,
        request: KeyspaceRequest<'_>,
    ) -> Result<Vec<u8>, RelayError>;

    /// Monotonic time.
    fn now(&self) -> Duration;

    async fn sleep(&self, time: Duration);

    fn log(&self, line: &str);
}

pub struct Relay<'a, E: RelayEnv> {
    env: &'a E,
    id: u64,
    home: GatewayClient<'a, E>,
    exported_before: Cell<Cycle>,
}

impl<'a, E: RelayEnv> Relay<'a, E> {
    /// `addresses`: nodes of the relay's own region, separated by commas.
    pub fn new(env: &'a E, addresses: &str, random: u64) -> Self {
        let home = GatewayClient::new(env, "this region".to_owned(), addresses, None);
        Relay { env, id: random.max(1), home, exported_before: Cell::default() }
    }

    /// Never returns: every failure is logged and retried.
    pub async fn run(&self) {
        join(self.home.follow_view(), self.serve_or_stand_by()).await;
    }

    async fn serve_or_stand_by(&self) {
        let mut is_standby = false;
        loop {
            self.env.sleep(REPORT_INTERVAL).await;
            let Ok(view) = self.home.view() else { continue };
            let report = &view.state.report;
            if !report.has_active_relay() || report.relay == self.id {
                is_standby = false;
                self.serve_partners(&view).await;
            } else if !is_standby {
                is_standby = true;
                self.env.log("another relay is active; standing by to take over");
            }
        }
    }

    /// Returns when the partners change, or another relay has precedence.
    async fn serve_partners(&self, view: &RegionView) {
        let mut inflows = Vec::new();
        for (id, partner) in &view.regions().partners {
            inflows.push(Inflow::new(self.env, &self.home, *id, partner));
        }
        self.env.log(&format!("this relay is active; other regions: {}", inflows.len()));
        let imports = join_all(inflows.iter().map(Inflow::run));
        let exports = clearance::clear_garbage(self, &inflows);
        let reports = self.send_reports(&inflows, view.regions().paired_since);
        select(pin!(join(imports, exports)), pin!(reports)).await;
    }

    fn is_superseded(&self, view: &RegionView, paired_since: u64) -> bool {
        view.regions().paired_since != paired_since
            || view.state.report.has_precedence_over(self.id)
    }

    async fn send_reports(&self, inflows: &[Inflow<'_, E>], paired_since: u64) {
        while !self.home.view().is_ok_and(|view| self.is_superseded(&view, paired_since)) {
            let lags = inflows.iter().filter_map(|inflow| Some((inflow.id, inflow.lag()?)));
            let exported_before = self.exported_before.get();
            let report = RelayReport { relay: self.id, exported_before, lags: lags.collect() };
            let mut encoded = Vec::new();
            report.write(&mut encoded);
            // The gateway logs a lost connection, and the next report replaces this one.
            let _ = self.home.call(ClusterRequest::RelayReport(&encoded)).await;
            self.env.sleep(REPORT_INTERVAL).await;
        }
    }
}
