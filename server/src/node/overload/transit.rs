//! Bounds the values that reads and forwarded writes have sent to another core, until it takes them.
//!
//! A connection admits reads by the size of its earlier replies. If the values are larger, the
//! cores that read them would fill the queues between the cores faster than those are emptied.

use std::time::Duration;

use coronet_lsm::Keyspace;
use coronet_ring::coordinate::outcome::RequestOutcome;
use futures_util::lock::Mutex;

use crate::node::message::Operation;
use crate::node::{ControlMessage, CoreId, CoreMessage, NodeEnv};

/// Smaller values are not counted: they cost about as much as the state of their request, and the
/// count is shared between threads.
pub(in crate::node) const MIN_COUNTED_BYTES: usize = 2 << 10;
/// Per receiving core; the last value of each sender may exceed the limit.
const MAX_TRANSIT_BYTES: usize = 64 << 20;
/// Per data core, of the large values that wait for the disk. More could not be read in time.
const MAX_QUEUED_BYTES: usize = 256 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl CoreMessage {
    /// What the message adds to [`NodeEnv::transit_bytes`].
    #[inline]
    pub fn count_transit_bytes(&self) -> usize {
        let value = match self {
            CoreMessage::Reply { frame, .. } => frame,
            CoreMessage::Request { request, .. } if request.bytes >= MIN_COUNTED_BYTES => {
                return request.bytes;
            }
            CoreMessage::Outcome { outcome, .. } => return count_value(outcome.find_read_object()),
            CoreMessage::Control(ControlMessage::Response { response, .. }) => {
                return response
                    .measure_copy()
                    .filter(|bytes| *bytes >= MIN_COUNTED_BYTES)
                    .unwrap_or(0);
            }
            CoreMessage::Control(ControlMessage::Coordinate(request)) => match &request.operation {
                Operation::Get { own_copy: Some(Some(value)), .. } => value,
                _ => return 0,
            },
            CoreMessage::Control(ControlMessage::Batch(batch)) => {
                return batch.transit_bytes;
            }
            CoreMessage::Batch(batch) => {
                return batch.transit_bytes;
            }
            _ => return 0,
        };
        count_value(Some(value))
    }
}

#[inline]
pub(in crate::node) fn count_value(value: Option<&[u8]>) -> usize {
    value.map(<[u8]>::len).filter(|bytes| *bytes >= MIN_COUNTED_BYTES).unwrap_or(0)
}

/// Whether a value may be sent now. `to` is called only for large values.
#[inline]
pub(in crate::node) fn has_room(
    env: &impl NodeEnv,
    value: Option<&[u8]>,
    to: impl FnOnce() -> CoreId,
) -> bool {
    value.is_none_or(|value| value.len() < MIN_COUNTED_BYTES)
        || env.transit_bytes(to()) < MAX_TRANSIT_BYTES
}

/// Whether a coordinator may send its outcome. It cannot wait, so it has twice the room.
#[inline]
pub(in crate::node) fn has_room_for_outcome(
    env: &impl NodeEnv,
    outcome: &RequestOutcome,
    to: CoreId,
) -> bool {
    let Some(value) = outcome.find_read_object() else { return true };
    value.len() < MIN_COUNTED_BYTES || env.transit_bytes(to) < 2 * MAX_TRANSIT_BYTES
}

/// The reads of a data core that wait for room, without their values.
pub(in crate::node) struct WaitingReads<E> {
    env: E,
    /// Indexed by the receiving core. Only the holder polls.
    turns: Vec<Mutex<()>>,
}

impl<E: NodeEnv> WaitingReads<E> {
    /// `cores`: data cores and control cores.
    pub(in crate::node) fn new(env: E, cores: usize) -> Self {
        WaitingReads { env, turns: (0..cores).map(|_| Mutex::new(())).collect() }
    }

    /// Returns the value once it may be sent to the core `to`, or "busy" if the disk is far behind.
    pub(in crate::node) async fn read(
        &self,
        tree: &Keyspace<E>,
        key: &[u8],
        to: CoreId,
    ) -> coronet_lsm::Result<Option<Vec<u8>>> {
        let value = tree.get_or_refuse(key, MAX_QUEUED_BYTES).await?;
        if has_room(&self.env, value.as_deref(), || to) {
            return Ok(value);
        }
        drop(value);
        let _turn = self.turns[to.index()].lock().await;
        while self.env.transit_bytes(to) >= MAX_TRANSIT_BYTES {
            self.env.sleep(POLL_INTERVAL).await;
        }
        tree.get_or_refuse(key, MAX_QUEUED_BYTES).await
    }
}
