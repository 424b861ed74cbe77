//! Sends the inventories that rounds and collection plan, and passes the responses back.

use coronet_ring::coordinate::message::ReplicaResponse;
use coronet_ring::{KeyspaceId, NodeId};

use super::session::PlannedInventory;
use super::{Repair, RepairContext};
use crate::node::cluster::coordination::{
    BACKGROUND_RPC_TIMEOUT, InventoryRpc, OutgoingRequest, RpcPurpose,
};
use crate::node::cluster::membership::Members;
use crate::node::{NodeEnv, to_micros};

impl<E: NodeEnv> Repair<E> {
    pub(super) fn request_inventories(
        &mut self,
        planned: Vec<PlannedInventory>,
        context: &mut RepairContext<'_, E>,
    ) {
        for PlannedInventory { to, rpc, first, request } in planned {
            let request = OutgoingRequest {
                keyspace: KeyspaceId::DEFAULT,
                partition: first,
                key: Vec::new(),
                deadline: Some(self.env.now().after(BACKGROUND_RPC_TIMEOUT)),
                cycle: self.collection.cycle(),
                request: request.to_request(),
            };
            if context.coordination.send_request(to, request, RpcPurpose::Inventory(rpc)).is_err() {
                self.on_inventory(rpc, None, context.membership.members());
            }
        }
    }

    /// `response` is `None` if the request will get none.
    pub fn on_inventory(
        &mut self,
        rpc: InventoryRpc,
        response: Option<&ReplicaResponse>,
        members: &Members,
    ) {
        let now = self.env.now();
        match rpc {
            InventoryRpc::Totals(id) => {
                self.rounds.walks_mut().on_inventory(id, response, to_micros(now), members)
            }
            InventoryRpc::Garbage(id) => {
                self.collection.sources_mut().on_inventory(id, response, now)
            }
        }
    }

    pub fn abort_inventories_of(&mut self, node: NodeId) {
        let now = self.env.now();
        self.rounds.walks_mut().abort_inventories_of(node, to_micros(now));
        self.collection.sources_mut().abort_inventory_of(node);
    }
}
