//! Messages between cores: one single-producer queue per ordered pair, and a doorbell per core.
//!
//! Sending neither blocks nor fails: messages that do not fit wait in an unbounded queue at the
//! sender. A core announces in its [`Doorbell`] that it will sleep; later senders write the
//! eventfd, which the core polls. A running core finds a flag in its doorbell, at the cost of one
//! load.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crossbeam_utils::CachePadded;
use rtrb::{Consumer, Producer, RingBuffer};

use super::ring::{create_eventfd, write_eventfd};

/// A queue holds 1,024 messages; the rest wait at the sender.
const RING_CAPACITY: usize = 1024;
/// Messages received from one core per turn, so that a flood does not starve the sockets.
const MAX_RECEIVED_PER_PEER: usize = 512;

pub struct Doorbell {
    sleeping: CachePadded<AtomicBool>,
    /// A message was sent since the core last received.
    rung: CachePadded<AtomicBool>,
    eventfd: OwnedFd,
}

impl Doorbell {
    pub fn new() -> io::Result<Self> {
        let cleared_flag = || CachePadded::new(AtomicBool::new(false));
        Ok(Self { sleeping: cleared_flag(), rung: cleared_flag(), eventfd: create_eventfd()? })
    }

    /// The core must check its queues between this call and its sleep.
    pub fn set_sleeping(&self) {
        self.sleeping.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    pub fn clear_sleeping(&self) {
        self.sleeping.store(false, Ordering::Relaxed);
    }

    pub fn has_rung(&self) -> bool {
        self.rung.load(Ordering::Relaxed)
    }

    /// Called before the core takes its messages.
    fn clear(&self) {
        if self.has_rung() {
            self.rung.store(false, Ordering::Relaxed);
            fence(Ordering::SeqCst);
        }
    }

    /// Announces a message that is already in the core's queue, and wakes the core if it sleeps.
    pub fn ring(&self) {
        // Orders the message before the flags: either the receiver sees the message, or this thread
        // sees that the receiver sleeps or has cleared `rung`.
        fence(Ordering::SeqCst);
        if !self.has_rung() {
            self.rung.store(true, Ordering::Relaxed);
        }
        if self.sleeping.load(Ordering::Relaxed) && self.sleeping.swap(false, Ordering::AcqRel) {
            self.wake();
        }
    }

    /// Writes the eventfd whether the core sleeps or not.
    pub fn wake(&self) {
        write_eventfd(self.eventfd.as_raw_fd());
    }
}

impl AsRawFd for Doorbell {
    fn as_raw_fd(&self) -> RawFd {
        self.eventfd.as_raw_fd()
    }
}

struct OutboundQueue<M> {
    ring: Producer<M>,
    overflow: VecDeque<M>,
    doorbell: Arc<Doorbell>,
    /// Messages were sent since the doorbell last rang.
    needs_ring: bool,
}

/// One core's access to the mesh.
pub struct MeshPort<M> {
    core: usize,
    /// Indexed by the receiving core; `None` for this core.
    outbound: Vec<Option<OutboundQueue<M>>>,
    inbound: Vec<Consumer<M>>,
    /// Messages to this core itself.
    loopback: VecDeque<M>,
    /// Some outbound queue needs a ring or overflows; a turn without messages checks only this.
    pending: bool,
    doorbell: Arc<Doorbell>,
}

/// Returns one port per core.
pub fn create_mesh<M: Send>(cores: usize) -> io::Result<Vec<MeshPort<M>>> {
    let doorbells =
        (0..cores).map(|_| Doorbell::new().map(Arc::new)).collect::<io::Result<Vec<_>>>()?;
    let mut ports: Vec<MeshPort<M>> = doorbells
        .iter()
        .enumerate()
        .map(|(core, doorbell)| MeshPort {
            core,
            outbound: (0..cores).map(|_| None).collect(),
            inbound: Vec::new(),
            loopback: VecDeque::new(),
            pending: false,
            doorbell: Arc::clone(doorbell),
        })
        .collect();
    for from in 0..cores {
        for to in (0..cores).filter(|to| *to != from) {
            let (ring, consumer) = RingBuffer::new(RING_CAPACITY);
            let doorbell = Arc::clone(&doorbells[to]);
            let outbound =
                OutboundQueue { ring, overflow: VecDeque::new(), doorbell, needs_ring: false };
            ports[from].outbound[to] = Some(outbound);
            ports[to].inbound.push(consumer);
        }
    }
    Ok(ports)
}

impl<M: Send> MeshPort<M> {
    pub fn doorbell(&self) -> &Arc<Doorbell> {
        &self.doorbell
    }

    pub fn cores(&self) -> usize {
        self.outbound.len()
    }

    /// Messages of one pair arrive in order, each once. Addresses beyond the mesh continue at
    /// core 0: they are those of control cores that share the executors of data cores.
    pub fn send(&mut self, to: usize, message: M) {
        let to = to.checked_sub(self.outbound.len()).unwrap_or(to);
        if to == self.core {
            self.loopback.push_back(message);
            return;
        }
        if let Some(Some(outbound)) = self.outbound.get_mut(to) {
            outbound.needs_ring = true;
            self.pending = true;
            if !outbound.overflow.is_empty() {
                outbound.overflow.push_back(message);
            } else if let Err(rtrb::PushError::Full(message)) = outbound.ring.push(message) {
                outbound.overflow.push_back(message);
            }
        }
    }

    /// Sends messages that did not fit earlier and rings the receivers' doorbells; once per turn.
    pub fn flush(&mut self) {
        if !self.pending {
            return;
        }
        self.pending = false;
        for outbound in self.outbound.iter_mut().flatten() {
            while let Some(message) = outbound.overflow.pop_front() {
                outbound.needs_ring = true;
                if let Err(rtrb::PushError::Full(message)) = outbound.ring.push(message) {
                    outbound.overflow.push_front(message);
                    break;
                }
            }
            if outbound.needs_ring {
                outbound.needs_ring = false;
                outbound.doorbell.ring();
            }
            self.pending |= !outbound.overflow.is_empty();
        }
    }

    /// Appends at most [`MAX_RECEIVED_PER_PEER`] messages of each core to `into` and returns their
    /// number.
    pub fn receive(&mut self, into: &mut Vec<M>) -> usize {
        let before = into.len();
        self.doorbell.clear();
        into.extend(self.loopback.drain(..));
        for ring in &mut self.inbound {
            let mut left = MAX_RECEIVED_PER_PEER;
            while left > 0 {
                let Ok(message) = ring.pop() else { break };
                into.push(message);
                left -= 1;
            }
            if left == 0 {
                self.doorbell.rung.store(true, Ordering::Relaxed);
            }
        }
        into.len() - before
    }

    /// [`MeshPort::receive`] for the messages of this core only.
    pub(super) fn receive_own(&mut self, into: &mut Vec<M>) {
        into.extend(self.loopback.drain(..));
    }

    /// Whether other cores sent something since [`MeshPort::receive`], at the cost of one load.
    pub fn has_rung(&self) -> bool {
        self.doorbell.has_rung()
    }

    pub fn has_inbound(&self) -> bool {
        !self.loopback.is_empty() || self.inbound.iter().any(|ring| !ring.is_empty())
    }

    /// Whether messages wait for room or for a ring of the doorbell.
    pub fn has_outbound(&self) -> bool {
        self.pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflowing_messages_arrive_in_order() {
        let mut ports = create_mesh::<usize>(2).unwrap();
        let mut right = ports.pop().unwrap();
        let mut left = ports.pop().unwrap();
        let total = RING_CAPACITY * 3 + 17;
        for message in 0..total {
            left.send(1, message);
        }
        assert!(left.outbound[1].as_ref().unwrap().overflow.len() > RING_CAPACITY);
        let mut got = Vec::new();
        left.flush();
        assert_eq!(right.receive(&mut got), MAX_RECEIVED_PER_PEER);
        assert!(right.has_rung(), "the rest still waits");
        while got.len() < total {
            left.flush();
            right.receive(&mut got);
        }
        assert_eq!(got, (0..total).collect::<Vec<_>>());
        left.flush();
        assert!(!left.has_outbound() && !right.has_inbound());
    }

    #[test]
    fn messages_to_this_core_and_to_shared_control_cores_arrive() {
        let mut ports = create_mesh::<u8>(2).unwrap();
        ports[1].send(1, 7);
        ports[1].send(2, 8);
        ports[1].send(3, 9);
        ports[1].flush();
        let mut got = Vec::new();
        assert_eq!(ports[1].receive(&mut got), 2);
        assert_eq!(ports[0].receive(&mut got), 1);
        assert_eq!(got, [7, 9, 8]);
    }

    #[test]
    fn running_core_sees_that_messages_arrived() {
        let mut ports = create_mesh::<u8>(2).unwrap();
        let mut right = ports.pop().unwrap();
        let mut left = ports.pop().unwrap();
        let mut got = Vec::new();
        for message in 0..3 {
            assert!(!right.has_rung());
            left.send(1, message);
            left.flush();
            assert!(right.has_rung() && !left.has_rung());
            assert_eq!(right.receive(&mut got), 1);
        }
        assert!(!right.has_rung());
    }

    #[test]
    fn eventfd_is_written_only_if_the_core_sleeps() {
        let doorbell = Doorbell::new().unwrap();
        doorbell.ring();
        doorbell.set_sleeping();
        doorbell.ring();
        doorbell.ring(); // already woken
        let mut count = [0u8; 8];
        let mut file = std::fs::File::from(doorbell.eventfd.try_clone().unwrap());
        std::io::Read::read_exact(&mut file, &mut count).unwrap();
        assert_eq!(u64::from_ne_bytes(count), 1);
    }
}
