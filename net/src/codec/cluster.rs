//! CLUSTER: what a node knows of its cluster, and changes of its topology.

use super::DecodeError;

const ACTION_VIEW: u8 = 1;
const ACTION_CHANGE: u8 = 2;

/// The body of a CLUSTER request: action u8, then its argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterRequest<'a> {
    /// Returns everything that the node knows of its cluster, as an encoded
    /// [`snapshot`](coronet_ring::gossip::snapshot). A node that joins begins with it.
    View,
    /// Proposes an encoded [`Command`](coronet_ring::topology::Command) and waits until the node's
    /// topology shows its effect. The reply is empty.
    Change(&'a [u8]),
}

impl<'a> ClusterRequest<'a> {
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        match body.split_first() {
            Some((&ACTION_VIEW, [])) => Ok(ClusterRequest::View),
            Some((&ACTION_VIEW, rest)) => Err(DecodeError::Trailing(rest.len())),
            Some((&ACTION_CHANGE, command)) => Ok(ClusterRequest::Change(command)),
            Some(_) => Err(DecodeError::OutOfBounds("action")),
            None => Err(DecodeError::Truncated("action")),
        }
    }

    pub(crate) fn write(&self, body: &mut Vec<u8>) {
        match self {
            ClusterRequest::View => body.push(ACTION_VIEW),
            ClusterRequest::Change(command) => {
                body.push(ACTION_CHANGE);
                body.extend_from_slice(command);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_round_trip_and_other_bodies_are_refused() {
        for action in [ClusterRequest::View, ClusterRequest::Change(b"command")] {
            let mut body = Vec::new();
            action.write(&mut body);
            assert_eq!(ClusterRequest::decode(&body), Ok(action));
        }
        assert_eq!(ClusterRequest::decode(&[ACTION_VIEW, 0]), Err(DecodeError::Trailing(1)));
        assert!(ClusterRequest::decode(&[]).is_err());
        assert!(ClusterRequest::decode(&[9]).is_err());
    }
}
