//! CLUSTER: what a node knows of its cluster, changes of its topology, and requests of relays.

use coronet_model::NodeId;
use coronet_model::bytes::Reader;

use super::{DecodeError, expect_end};

const ACTION_VIEW: u8 = 1;
const ACTION_CHANGE: u8 = 2;
const ACTION_REGION_STATE: u8 = 8;
const ACTION_RELAY: u8 = 9;
const ACTION_RELAY_REPORT: u8 = 10;
const ACTION_CREATE: u8 = 11;

/// The body of a CLUSTER request: action u8, then its argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterRequest<'a> {
    /// Returns everything that the node knows of its cluster, as an encoded
    /// [`snapshot`](coronet_model::gossip::snapshot). A node that joins begins with it.
    View,
    /// Proposes an encoded [`Command`](coronet_model::topology::TopologyChange) and waits until the node's
    /// topology shows its effect. The reply is empty.
    Change(&'a [u8]),
    /// Returns an encoded [`RegionState`](coronet_model::region::message::RegionState), without the
    /// topology if its version is `known_version` (u64).
    RegionState { known_version: u64 },
    /// Passes an encoded request of the [peer protocol](crate::peer) to `node` (u128), and returns
    /// its response.
    Relay { node: NodeId, message: &'a [u8] },
    /// Passes an encoded [`RelayReport`](coronet_model::region::message::RelayReport) to all nodes.
    /// The reply is empty.
    RelayReport(&'a [u8]),
    /// Founds a cluster of the initial nodes, which all must wait for that. The reply is empty.
    Create,
}

impl<'a> ClusterRequest<'a> {
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        match body.split_first() {
            Some((&ACTION_VIEW, [])) => Ok(ClusterRequest::View),
            Some((&ACTION_CREATE, [])) => Ok(ClusterRequest::Create),
            Some((&(ACTION_VIEW | ACTION_CREATE), rest)) => Err(DecodeError::Trailing(rest.len())),
            Some((&ACTION_CHANGE, command)) => Ok(ClusterRequest::Change(command)),
            Some((&ACTION_REGION_STATE, rest)) => {
                let mut reader = Reader::new(rest);
                let known_version = reader.u64().ok_or(DecodeError::Truncated("version"))?;
                expect_end(&reader).map(|()| ClusterRequest::RegionState { known_version })
            }
            Some((&ACTION_RELAY, rest)) => {
                let mut reader = Reader::new(rest);
                let node = NodeId(reader.u128().ok_or(DecodeError::Truncated("node"))?);
                Ok(ClusterRequest::Relay { node, message: reader.rest() })
            }
            Some((&ACTION_RELAY_REPORT, report)) => Ok(ClusterRequest::RelayReport(report)),
            Some(_) => Err(DecodeError::OutOfBounds("action")),
            None => Err(DecodeError::Truncated("action")),
        }
    }

    pub(crate) fn write(&self, body: &mut Vec<u8>) {
        match self {
            ClusterRequest::View => body.push(ACTION_VIEW),
            ClusterRequest::Create => body.push(ACTION_CREATE),
            ClusterRequest::Change(command) => {
                body.push(ACTION_CHANGE);
                body.extend_from_slice(command);
            }
            ClusterRequest::RegionState { known_version } => {
                body.push(ACTION_REGION_STATE);
                body.extend_from_slice(&known_version.to_le_bytes());
            }
            ClusterRequest::Relay { node, message } => {
                body.push(ACTION_RELAY);
                body.extend_from_slice(&node.0.to_le_bytes());
                body.extend_from_slice(message);
            }
            ClusterRequest::RelayReport(report) => {
                body.push(ACTION_RELAY_REPORT);
                body.extend_from_slice(report);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_round_trip_and_other_bodies_are_refused() {
        for action in [
            ClusterRequest::View,
            ClusterRequest::Create,
            ClusterRequest::Change(b"command"),
            ClusterRequest::RegionState { known_version: 7 },
            ClusterRequest::Relay { node: NodeId(3), message: b"request" },
            ClusterRequest::RelayReport(b"report"),
        ] {
            let mut body = Vec::new();
            action.write(&mut body);
            assert_eq!(ClusterRequest::decode(&body), Ok(action));
        }
        assert_eq!(ClusterRequest::decode(&[ACTION_VIEW, 0]), Err(DecodeError::Trailing(1)));
        assert!(ClusterRequest::decode(&[]).is_err());
        assert!(ClusterRequest::decode(&[99]).is_err());
    }
}
