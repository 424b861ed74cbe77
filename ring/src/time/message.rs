//! The messages by which nodes compare their clocks.

use crate::Micros;
use crate::bytes::Reader;
use crate::gossip::codec;

/// A query travels as gossip of kind 7, a response as kind 8.
const QUERY_HEADER: [u8; 2] = [codec::VERSION, 7];
const RESPONSE_HEADER: [u8; 2] = [codec::VERSION, 8];

/// After the header come the fields in their order, times as u64 and flags as u8. Later releases
/// may append fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockMessage {
    Query {
        /// By the sender's monotonic clock.
        sent_at: Micros,
        /// The receiver sends a query in return, because the sender is new to it or has stepped.
        is_mutual: bool,
    },
    Response(ClockResponse),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockResponse {
    /// Repeats that of the query.
    pub(super) sent_at: Micros,
    /// The wall clock of the machine, in microseconds since the Unix epoch.
    pub(super) clock: u64,
    /// The cluster time of the node, in the same unit.
    pub(super) time: u64,
    pub(super) is_confirmed: bool,
}

impl ClockMessage {
    pub fn encode(&self) -> Vec<u8> {
        match *self {
            ClockMessage::Query { sent_at, is_mutual } => {
                [&QUERY_HEADER[..], &sent_at.to_le_bytes(), &[is_mutual.into()]].concat()
            }
            ClockMessage::Response(ClockResponse { sent_at, clock, time, is_confirmed }) => {
                let times = [sent_at, clock, time].map(u64::to_le_bytes);
                [&RESPONSE_HEADER[..], times.as_flattened(), &[is_confirmed.into()]].concat()
            }
        }
    }

    /// `None` for other gossip and for malformed bytes.
    pub fn decode(bytes: &[u8]) -> Option<ClockMessage> {
        let mut reader = Reader::new(bytes);
        match reader.array()? {
            QUERY_HEADER => {
                Some(ClockMessage::Query { sent_at: reader.u64()?, is_mutual: reader.u8()? != 0 })
            }
            RESPONSE_HEADER => Some(ClockMessage::Response(ClockResponse {
                sent_at: reader.u64()?,
                clock: reader.u64()?,
                time: reader.u64()?,
                is_confirmed: reader.u8()? != 0,
            })),
            _ => None,
        }
    }
}
