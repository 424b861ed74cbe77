//! Which node ids a certificate permits (decision 0049).

use std::net::SocketAddr;

use coronet_ring::NodeId;

use super::{compute_sha256, format_audit_line};
use crate::node::NodeEnv;

/// Bytes of a derived id that the node chooses. The other 12 are a hash, so that a node cannot
/// forge the 64 bits that identify another node in the topology log.
const NONCE_BYTES: usize = 4;

/// The common name of a node's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeName(pub String);

impl NodeName {
    /// `nonce` must be random, so that each data directory of a machine gets its own id.
    pub fn derive_id(&self, nonce: u32) -> NodeId {
        let nonce = nonce.to_be_bytes();
        let hash = compute_sha256(&[&nonce, self.0.as_bytes()]);
        let mut id = [0; 16];
        let (chosen, derived) = id.split_at_mut(NONCE_BYTES);
        chosen.copy_from_slice(&nonce);
        derived.copy_from_slice(&hash[..derived.len()]);
        NodeId(u128::from_be_bytes(id))
    }

    /// Whether the id derives from this name, or is this name.
    pub fn can_act_as(&self, node: NodeId) -> bool {
        let nonce = (node.0 >> (u128::BITS - u32::BITS)) as u32;
        self.derive_id(nonce) == node || self.0 == node.to_string()
    }
}

/// A peer has claimed an id that its certificate does not permit.
#[derive(Debug)]
pub struct Impersonation {
    pub address: Option<SocketAddr>,
    pub name: NodeName,
    pub claimed: NodeId,
}

impl Impersonation {
    pub fn log_refusal(&self, env: &impl NodeEnv) {
        let unix_seconds = env.wall_micros() / 1_000_000;
        let user = format!("node:{}", self.name.0);
        let detail = format!("claims to be node {}; its key may be stolen", self.claimed);
        env.log(&format_audit_line(unix_seconds, "impersonation", self.address, &user, &detail));
    }
}
