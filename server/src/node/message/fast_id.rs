//! The RPC ids of the fast path, which say where the state of their request is.
//!
//! | bits | content |
//! |---|---|
//! | 59 to 62 | the control core, as in every RPC id |
//! | 48 to 58 | the data core of the request plus 1; 2045 for a direct round; 2046 for a step; 2047 for the request of another node |
//! | 47 | 1 |
//! | 4 to 46 | the sequence number, which repeats after 100 days of a million requests per second |
//! | 0 to 3 | the position of the replica in its set; 4 more in a release |
//!
//! A step of a round instead has the low 31 bits of its request's id in bits 16 to 46, and its number below them.

use crate::node::{ControlId, CoreId};

const SOURCE_SHIFT: u32 = 48;
const ROUND: u64 = 2045;
const STEP: u64 = 2046;
const OTHER_NODE: u64 = 2047;
const FAST: u64 = 1 << 47;
const SEQUENCE_SHIFT: u32 = 4;
const REQUEST_SHIFT: u32 = 16;
pub(in crate::node) const REQUEST_MASK: u64 = (1 << 31) - 1;
pub(in crate::node) const SEQUENCE_MASK: u64 = (1 << 43) - 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum FastId {
    /// A request that this node coordinates.
    Own {
        core: CoreId,
        sequence: u64,
        position: usize,
    },
    Inbound {
        sequence: u64,
    },
    /// A direct round of this node has sent it to one replica.
    Round {
        sequence: u64,
        position: usize,
        is_release: bool,
    },
    /// A proposer of this node has sent it to one replica.
    Step {
        request: u64,
        number: u16,
    },
}

impl FastId {
    #[inline]
    pub fn encode(self, control: ControlId) -> u64 {
        let (source, sequence, position) = match self {
            FastId::Own { core, sequence, position } => (u64::from(core.0) + 1, sequence, position),
            FastId::Inbound { sequence } => (OTHER_NODE, sequence, 0),
            FastId::Round { sequence, position, is_release } => {
                (ROUND, sequence, position + 4 * usize::from(is_release))
            }
            FastId::Step { request, number } => {
                let place = (request & REQUEST_MASK) << REQUEST_SHIFT | u64::from(number);
                return control.tag_rpc_id(STEP << SOURCE_SHIFT | FAST | place);
            }
        };
        let sequence = (sequence & SEQUENCE_MASK) << SEQUENCE_SHIFT;
        control.tag_rpc_id(source << SOURCE_SHIFT | FAST | sequence | position as u64)
    }

    /// `None` for an id of the general path.
    #[inline]
    pub fn decode(rpc_id: u64) -> Option<FastId> {
        let sequence = rpc_id >> SEQUENCE_SHIFT & SEQUENCE_MASK;
        let position = (rpc_id % (1 << SEQUENCE_SHIFT)) as usize;
        match rpc_id >> SOURCE_SHIFT & OTHER_NODE {
            source if source == 0 || rpc_id & FAST == 0 => None,
            OTHER_NODE => Some(FastId::Inbound { sequence }),
            ROUND => {
                Some(FastId::Round { sequence, position: position % 4, is_release: position >= 4 })
            }
            STEP => Some(FastId::Step {
                request: rpc_id >> REQUEST_SHIFT & REQUEST_MASK,
                number: rpc_id as u16,
            }),
            source => Some(FastId::Own { core: CoreId(source as u16 - 1), sequence, position }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Operation;

    #[test]
    fn ids_round_trip_and_differ_from_those_of_the_general_path() {
        let control = ControlId(15);
        let own = FastId::Own { core: CoreId(2043), sequence: SEQUENCE_MASK, position: 15 };
        let step = FastId::Step { request: REQUEST_MASK, number: u16::MAX };
        let round = FastId::Round { sequence: SEQUENCE_MASK, position: 2, is_release: true };
        for id in [own, step, round, FastId::Inbound { sequence: 0 }] {
            assert_eq!(FastId::decode(id.encode(control)), Some(id));
            assert_eq!(ControlId::of_rpc(id.encode(control)), control);
        }
        for general in [1, FAST, Operation::first_rpc_id(CoreId(3))] {
            assert_eq!(FastId::decode(control.tag_rpc_id(general)), None);
        }
    }
}
