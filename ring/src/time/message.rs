//! The messages by which nodes compare their clocks.

use crate::Micros;
use crate::bytes::Reader;

const TAG_QUERY: u8 = 0;
const TAG_RESPONSE: u8 = 1;

/// Encoded as a tag u8, then the fields in their order, times as u64 and flags as u8.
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
    pub fn write(&self, into: &mut Vec<u8>) {
        match *self {
            ClockMessage::Query { sent_at, is_mutual } => {
                into.push(TAG_QUERY);
                into.extend(sent_at.to_le_bytes());
                into.push(is_mutual.into());
            }
            ClockMessage::Response(ClockResponse { sent_at, clock, time, is_confirmed }) => {
                into.push(TAG_RESPONSE);
                into.extend([sent_at, clock, time].map(u64::to_le_bytes).as_flattened());
                into.push(is_confirmed.into());
            }
        }
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<ClockMessage> {
        match reader.u8()? {
            TAG_QUERY => {
                Some(ClockMessage::Query { sent_at: reader.u64()?, is_mutual: reader.u8()? != 0 })
            }
            TAG_RESPONSE => Some(ClockMessage::Response(ClockResponse {
                sent_at: reader.u64()?,
                clock: reader.u64()?,
                time: reader.u64()?,
                is_confirmed: reader.u8()? != 0,
            })),
            _ => None,
        }
    }
}
