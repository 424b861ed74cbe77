//! Reads the clients of a core that is short of time or memory, in batches with *rests* between them.
//!
//! A resting connection has no receive in flight. Plain system calls read it, so the handler sees
//! the head of an upload before the remainder is copied, and the kernel can drop that. What follows a
//! pause stays in the socket.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::{Sockets, find_connection};
use crate::node::ConnId;
use crate::rt::buffers::BUFFER_BYTES;
use crate::rt::connection::{ReceiveKind, ReceiveState};
use crate::rt::core::Core;

/// A turn copies about as much as the receive buffers hold.
const MAX_TURN_BYTES: usize = 4 << 20;
const MAX_BATCH_BYTES: usize = 512 << 10;
/// A read counts as at least so many bytes, and one that drops its bytes as no more.
const MIN_READ_BYTES: usize = 4 << 10;
/// Enough to refuse the upload that follows a refused one.
const HEAD_BYTES: usize = 1 << 10;
const MAX_DROPPED_BYTES: usize = 256 << 10;

/// Stands for the bytes that the kernel has dropped.
static ZEROS: [u8; MAX_DROPPED_BYTES] = [0; _];

#[derive(Default)]
pub(super) struct Rests {
    ends: BinaryHeap<Reverse<(Nanos, u64)>>,
    buffer: Vec<u8>,
    turn_bytes: usize,
    is_short_of_memory: bool,
}

impl Rests {
    /// Takes off up to half at random. In a fixed order, the first client would get all free places.
    pub(super) fn start(&mut self, core: &Core, id: ConnId, rest: Duration) {
        let now = core.now();
        let lot = (now.0 ^ id.0).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()[0];
        let end = now.after(rest - rest * lot.into() / 512);
        self.ends.push(Reverse((end, id.0)));
        core.timers.request_turn(end);
    }
}

enum Batch {
    Empty,
    Complete,
    Unfinished,
}

impl Sockets {
    /// Once memory is short, idle clients rest too: a multishot receive would take a whole pipeline
    /// before the handler could pause it.
    #[inline]
    pub(super) fn watch_memory(&mut self, core: &Core) {
        let is_short = self.handler.as_ref().is_some_and(|it| it.is_short_of_memory());
        let was_short = std::mem::replace(&mut self.rests.is_short_of_memory, is_short);
        if is_short && !was_short {
            let connections = self.connections.iter_mut().flatten();
            connections
                .filter(|it| it.receive == ReceiveState::Armed(ReceiveKind::Multishot))
                .filter(|it| it.can_rest())
                .for_each(|it| it.cancel_receive(core));
        }
    }

    /// `now`: the time up to which the timers have expired.
    #[inline]
    pub(in crate::rt) fn end_rests(&mut self, core: &Core, now: Nanos) {
        self.rests.turn_bytes = 0;
        while let Some(&Reverse((end, id))) = self.rests.ends.peek()
            && end <= now
        {
            if self.rests.turn_bytes >= MAX_TURN_BYTES {
                return core.timers.request_turn(now);
            }
            self.rests.ends.pop();
            core.run_batch(|| self.end_rest(core, ConnId(id)));
        }
    }

    #[inline(never)]
    fn end_rest(&mut self, core: &Core, id: ConnId) {
        let batch = self.read_batch(core, id);
        // `now` stands still during a batch.
        let (time, resting) = (core.read_clock().since(core.now()), self.rests.ends.len() + 1);
        let debt = self.handler.as_ref().map(|handler| handler.charge_batch(id, time, resting));
        let Some(connection) = find_connection(&mut self.connections, id) else { return };
        connection.receive = ReceiveState::Off;
        match batch {
            Batch::Empty => connection.start_receive(core, ReceiveKind::Single),
            Batch::Complete => self.reconcile_connection(core, id),
            Batch::Unfinished => {
                connection.receive = ReceiveState::Resting;
                self.rests.start(core, id, debt.unwrap_or_default());
            }
        }
    }

    fn read_batch(&mut self, core: &Core, id: ConnId) -> Batch {
        let Some(handler) = self.handler.clone() else { return Batch::Complete };
        self.rests.buffer.resize(MAX_DROPPED_BYTES, 0);
        let mut next_bytes = HEAD_BYTES;
        let start = self.rests.turn_bytes;
        while self.rests.turn_bytes < start + MAX_BATCH_BYTES {
            let is_first = self.rests.turn_bytes == start;
            self.rests.turn_bytes += MIN_READ_BYTES;
            let Some(connection) = find_connection(&mut self.connections, id)
                .filter(|it| it.can_rest() && it.can_accept_input() && !it.input_ended)
            else {
                return Batch::Complete;
            };
            // TLS must authenticate all records.
            let ignored =
                if connection.tls.is_some() { 0 } else { handler.count_ignored_bytes(id) };
            let (wanted, flags) = match ignored {
                0 => (next_bytes, RecvFlags::DONTWAIT),
                _ => (ignored.min(MAX_DROPPED_BYTES), RecvFlags::DONTWAIT | RecvFlags::TRUNC),
            };
            let len = match recv(&*connection, &mut self.rests.buffer[..wanted], flags) {
                Ok((len @ 1.., _)) => len,
                // A receive finds the end of the input again.
                Ok(_) => return Batch::Empty,
                Err(Errno::AGAIN | Errno::INTR) if is_first => return Batch::Empty,
                Err(Errno::AGAIN | Errno::INTR) => return Batch::Complete,
                Err(_) => {
                    self.abort_connection(core, id);
                    return Batch::Complete;
                }
            };
            self.stats.received += len as u64;
            let bytes = if ignored > 0 {
                &ZEROS[..len]
            } else {
                self.rests.turn_bytes += len.saturating_sub(MIN_READ_BYTES);
                &self.rests.buffer[..len]
            };
            let input = connection.pass_input(bytes, |plain| handler.receive(id, plain));
            self.apply_input_state(core, id, input);
            if len < wanted || handler.is_paused(id) {
                return Batch::Complete;
            }
            next_bytes = if ignored > 0 { HEAD_BYTES } else { BUFFER_BYTES };
        }
        Batch::Unfinished
    }
}
