//! What a connection has received and not executed yet: the bytes, their age, and the progress of an
//! upload.

use std::time::Duration;

use coronet_lsm::env::Nanos;

use super::connection::{MAX_IDLE_BUFFER_BYTES, MIN_LARGE_BYTES};

/// A client has stalled if, for this long, it has neither read all its output nor sent 32 KiB of its
/// upload.
const STALL_TIME: Duration = Duration::from_secs(1);

/// Each 32 KiB received extends the timeout of an incomplete frame by 1 s.
const MIN_BYTES_PER_SECOND: usize = 32 << 10;

#[derive(Debug, Default)]
pub(in crate::node::shard) struct Input {
    /// An incomplete frame, or everything received while paused.
    bytes: Vec<u8>,
    /// The admitted length of the incomplete request at the start of `bytes`; 0 for a small one.
    upload_bytes: usize,
    progressed_at: Nanos,
    /// The upload has lost its reservation, and other clients may take the room of the buffers.
    is_stalled: bool,
    /// Arrival of the oldest input that is not executed yet.
    arrived: Nanos,
    has_ever_received: bool,
    /// When the incomplete frame at the start of `bytes` began to arrive.
    partial_since: Option<Nanos>,
}

impl Input {
    pub(super) fn new(now: Nanos) -> Self {
        Input { progressed_at: now, arrived: now, ..Input::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Includes the missing part of an admitted upload.
    pub(super) fn measure_reserved(&self) -> usize {
        self.bytes.len().max(if self.is_stalled { 0 } else { self.upload_bytes })
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        if self.upload_bytes > self.bytes.capacity() && !self.is_stalled {
            // The last piece of an upload can come with the start of the next request.
            self.bytes.reserve(self.upload_bytes + MIN_LARGE_BYTES - self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// `Connection::return_input` returns the rest.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    pub(super) fn put_back(&mut self, mut bytes: Vec<u8>, used: usize, now: Nanos) {
        if used >= bytes.len() {
            bytes.clear();
            if bytes.capacity() > MAX_IDLE_BUFFER_BYTES {
                bytes = Vec::new();
            }
        } else if used > 0 {
            bytes.drain(..used);
            // A few bytes of the next request must not retain the buffer of a large one.
            bytes.shrink_to(2 * bytes.len().max(2 * MAX_IDLE_BUFFER_BYTES));
            // The remaining input counts from now. Otherwise the arrival time of a connection whose
            // input is never empty would never advance.
            self.arrived = now;
        }
        self.bytes = bytes;
    }

    /// Deadlines count from `now`, or from the arrival of older input that still waits.
    pub fn record_arrival(&mut self, now: Nanos) {
        self.has_ever_received = true;
        if self.bytes.is_empty() {
            self.arrived = now;
        }
    }

    pub fn restart_deadlines(&mut self, now: Nanos) {
        self.arrived = now;
    }

    pub(super) fn has_ever_received(&self) -> bool {
        self.has_ever_received
    }

    pub fn arrived(&self) -> Nanos {
        self.arrived
    }

    /// `is_partial`: the input starts with an incomplete frame. `is_new`: that frame has begun
    /// since the last call.
    pub fn record_partial_frame(&mut self, is_partial: bool, is_new: bool, now: Nanos) {
        self.partial_since = match (is_partial, self.partial_since) {
            (false, _) => None,
            (true, Some(since)) if !is_new => Some(since),
            (true, _) => Some(now),
        };
    }

    pub fn has_partial_request(&self) -> bool {
        self.partial_since.is_some()
    }

    pub(super) fn is_frame_overdue(&self, timeout: Duration, now: Nanos) -> bool {
        let extra = Duration::from_secs((self.bytes.len() / MIN_BYTES_PER_SECOND) as u64);
        self.partial_since.is_some_and(|since| now.since(since) >= timeout + extra)
    }

    pub fn upload_bytes(&self) -> usize {
        self.upload_bytes
    }

    pub(super) fn is_only_upload(&self) -> bool {
        self.has_partial_request() && (1..=self.upload_bytes).contains(&self.bytes.len())
    }

    pub fn reserve_upload(&mut self, bytes: usize, now: Nanos) {
        self.upload_bytes = bytes;
        self.record_progress(now);
    }

    pub fn finish_upload(&mut self) {
        self.upload_bytes = 0;
    }

    /// Call before the bytes are buffered.
    pub fn record_upload_progress(&mut self, bytes: usize, now: Nanos) {
        if self.bytes.len() % MIN_LARGE_BYTES + bytes >= MIN_LARGE_BYTES {
            self.record_progress(now);
        }
    }

    pub fn record_progress(&mut self, now: Nanos) {
        self.progressed_at = now;
        if std::mem::take(&mut self.is_stalled) {
            // The upload has to be admitted again.
            self.upload_bytes = self.upload_bytes.min(self.bytes.len());
        }
    }

    pub(super) fn check_stall(&mut self, now: Nanos) {
        if now.since(self.progressed_at) >= STALL_TIME {
            self.is_stalled = true;
            self.bytes.shrink_to(2 * self.bytes.len());
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}
