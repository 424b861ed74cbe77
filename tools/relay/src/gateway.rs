//! The connection to one node of a region, which is replaced if it fails or is cut off.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use coronet_net::codec::{
    ClusterRequest, KeyspaceAction, KeyspaceInfo, KeyspaceReply, KeyspaceRequest, Settings,
};
use coronet_ring::Cycle;
use coronet_ring::region::RegionId;

use super::error::FailureLog;
use super::{RegionView, RelayEnv, RelayError};

/// Far below a cycle, because replicas refuse requests whose view is two cycles old.
pub(super) const VIEW_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct GatewayClient<'a, E: RelayEnv> {
    pub env: &'a E,
    /// Names the region in the log.
    pub label: String,
    addresses: String,
    /// `None` accepts the region of the first node that responds.
    region: Cell<Option<RegionId>>,
    connection: RefCell<Option<Rc<E::Connection>>>,
    view: RefCell<Option<Rc<RegionView>>>,
    highest_cycle: Cell<Cycle>,
}

impl<'a, E: RelayEnv> GatewayClient<'a, E> {
    pub(super) fn new(
        env: &'a E,
        label: String,
        addresses: &str,
        region: Option<RegionId>,
    ) -> Self {
        GatewayClient {
            env,
            label,
            addresses: addresses.to_owned(),
            region: Cell::new(region),
            connection: RefCell::default(),
            view: RefCell::default(),
            highest_cycle: Cell::default(),
        }
    }

    pub(super) fn view(&self) -> Result<Rc<RegionView>, RelayError> {
        self.view.borrow().clone().ok_or(RelayError::Disconnected)
    }

    /// No request so far has carried a later cycle.
    pub(super) fn highest_cycle(&self) -> Cycle {
        self.highest_cycle.get()
    }

    pub(super) async fn call(&self, request: ClusterRequest<'_>) -> Result<Vec<u8>, RelayError> {
        let connection = self.connection.borrow().clone().ok_or(RelayError::Disconnected)?;
        self.env.call(&connection, request).await
    }

    pub(super) async fn call_keyspaces(
        &self,
        action: KeyspaceAction,
        name: &str,
        settings: &[(&str, &str)],
    ) -> Result<Vec<KeyspaceInfo>, RelayError> {
        let connection = self.connection.borrow().clone().ok_or(RelayError::Disconnected)?;
        let mut buffer = Vec::new();
        let settings = Settings::encode(settings.iter().copied(), &mut buffer);
        let request = KeyspaceRequest { action, name, settings };
        let reply = self.env.call_keyspaces(&connection, request).await?;
        Ok(KeyspaceReply::decode(&reply).map_err(|_| RelayError::Malformed)?.keyspaces)
    }

    /// Maintains connection and view; never returns.
    pub(super) async fn follow_view(&self) {
        let failures = FailureLog::new(format!("cannot use a node of {}", self.label));
        for address in self.addresses.split(',').cycle() {
            let Err(error) = self.follow_node(address.trim()).await;
            self.connection.take();
            self.view.take();
            failures.record_failure(self.env, &error);
            self.env.sleep(VIEW_INTERVAL).await;
        }
    }

    async fn follow_node(&self, address: &str) -> Result<Infallible, RelayError> {
        let connection = Rc::new(self.env.connect(address).await?);
        self.refresh_view(&connection).await?;
        self.connection.replace(Some(Rc::clone(&connection)));
        self.env.log(&format!("connected to {} at {address}", self.label));
        loop {
            self.env.sleep(VIEW_INTERVAL).await;
            self.refresh_view(&connection).await?;
        }
    }

    async fn refresh_view(&self, connection: &E::Connection) -> Result<(), RelayError> {
        let previous = self.view().ok();
        let known_version = previous.as_ref().map_or(0, |view| view.topology.version());
        let reply =
            self.env.call(connection, ClusterRequest::RegionState { known_version }).await?;
        let view = RegionView::decode(&reply, previous.as_deref())?;
        if self.region.get().is_some_and(|region| region != view.id()) {
            return Err(RelayError::OtherCluster);
        }
        if view.is_cut_off() {
            return Err(RelayError::TooFewNodes);
        }
        if view.state.cycle.is_outdated_in(self.highest_cycle()) {
            return Err(RelayError::BelowFloor);
        }
        self.region.set(Some(view.id()));
        self.highest_cycle.set(self.highest_cycle().max(view.state.cycle));
        self.view.replace(Some(Rc::new(view)));
        Ok(())
    }
}
