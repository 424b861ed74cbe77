//! Requests to the replicas of two regions, under fixed views of both.

use std::collections::BTreeSet;
use std::rc::Rc;

use coronet_net::codec::ClusterRequest;
use coronet_peer::PeerMessage;
use coronet_ring::region::message::{KeyPage, RelayRequest, WrittenKey};
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{KeyspaceId, NodeId, PartitionId};

use super::gateway::{GatewayClient, VIEW_INTERVAL};
use super::view::KeyspacePartition;
use super::{RegionView, RelayEnv, RelayError};

/// Each clearance outdates the routes in use, so single failures are expected.
const MAX_ATTEMPTS: u32 = 4;

/// The relay's own region and one partner, which accept each other's objects.
pub(super) struct Route<'a, E: RelayEnv> {
    pub home: RouteEnd<'a, E>,
    pub partner: RouteEnd<'a, E>,
}

pub(super) struct RouteEnd<'a, E: RelayEnv> {
    gateway: &'a GatewayClient<'a, E>,
    pub view: Rc<RegionView>,
}

impl<'a, E: RelayEnv> Route<'a, E> {
    pub(super) fn open(
        home: &'a GatewayClient<'a, E>,
        partner: &'a GatewayClient<'a, E>,
    ) -> Result<Self, RelayError> {
        let home = RouteEnd { gateway: home, view: home.view()? };
        let partner = RouteEnd { gateway: partner, view: partner.view()? };
        home.view.check_partner(&partner.view)?;
        partner.view.check_partner(&home.view)?;
        Ok(Route { home, partner })
    }

    /// Whether both regions have the keyspace; otherwise it is not replicated.
    pub(super) fn is_shared(&self, keyspace: KeyspaceId) -> bool {
        [&self.home, &self.partner]
            .iter()
            .all(|end| end.view.state.keyspaces.contains_key(&keyspace))
    }

    /// The keys of a subpartition with this many splits have the same replicas in both regions.
    pub(super) fn splits(&self) -> u8 {
        self.home.view.topology.splits().max(self.partner.view.topology.splits())
    }

    pub(super) fn list_shared_keyspaces(&self) -> BTreeSet<KeyspaceId> {
        self.home.view.state.keyspaces.keys().copied().filter(|id| self.is_shared(*id)).collect()
    }
}

/// Repeats a step that fails, once the views are newer. The step must open its own route.
pub(super) async fn retry_step<T, F: Future<Output = Result<T, RelayError>>>(
    env: &impl RelayEnv,
    step: impl Fn() -> F,
) -> Result<T, RelayError> {
    let mut attempts = 1;
    loop {
        match step().await {
            Err(RelayError::Refused(..) | RelayError::Call(_)) if attempts < MAX_ATTEMPTS => {}
            result => return result,
        }
        env.sleep(VIEW_INTERVAL * attempts).await;
        attempts += 1;
    }
}

impl<E: RelayEnv> RouteEnd<'_, E> {
    /// `key` is empty if the request concerns the partition.
    pub(super) async fn call_replica(
        &self,
        node: NodeId,
        at: KeyspacePartition,
        key: &[u8],
        request: Call,
    ) -> Result<Reply, RelayError> {
        if !self.view.is_reachable(node) {
            return Err(RelayError::TooFewNodes);
        }
        let mut message = Vec::new();
        PeerMessage::Request {
            rpc_id: 0,
            topology: self.view.topology.placed_since(),
            timeout_us: 0,
            cycle: self.view.state.cycle,
            keyspace: at.keyspace.0,
            partition: at.subpartition.partition,
            key: key.to_vec(),
            request,
        }
        .write(&mut message);
        let reply = self.gateway.call(ClusterRequest::Relay { node, message: &message }).await?;
        let Ok(PeerMessage::Response { response, .. }) = PeerMessage::decode(&reply) else {
            return Err(RelayError::Malformed);
        };
        match response {
            Reply::Refused(error) => Err(RelayError::Refused(node, error)),
            response => Ok(response),
        }
    }

    /// Sends a listing to the data core that owns the partition.
    pub(super) async fn list_core(
        &self,
        node: NodeId,
        partition: PartitionId,
        request: RelayRequest,
    ) -> Result<KeyPage, RelayError> {
        let at = KeyspacePartition::whole(KeyspaceId::DEFAULT, partition);
        match self.call_replica(node, at, &[], Call::Relay(request)).await? {
            Reply::KeyPage(page) => Ok(*page),
            _ => Err(RelayError::Malformed),
        }
    }

    pub(super) async fn read_copy(
        &self,
        node: NodeId,
        written: &WrittenKey,
    ) -> Result<Option<Vec<u8>>, RelayError> {
        let at = self.view.locate_key(written.keyspace, &written.key);
        let request = Call::Read { max_inline_bytes: u32::MAX };
        match self.call_replica(node, at, &written.key, request).await? {
            Reply::Copy(copy) => Ok(copy),
            _ => Err(RelayError::Malformed),
        }
    }

    pub(super) async fn import_object(
        &self,
        node: NodeId,
        written: &WrittenKey,
        object: &[u8],
        hint_for: Option<NodeId>,
    ) -> Result<(), RelayError> {
        let at = self.view.locate_key(written.keyspace, &written.key);
        let regions_version = self.view.regions().version;
        let import = RelayRequest::Import { object: object.to_vec(), regions_version, hint_for };
        match self.call_replica(node, at, &written.key, Call::Relay(import)).await? {
            Reply::Stored => Ok(()),
            _ => Err(RelayError::Malformed),
        }
    }
}
