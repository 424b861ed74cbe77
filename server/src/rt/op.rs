//! Operations that own their memory.
//!
//! Buffer, paths and file descriptor live in a slab slot until the operation completes. If its
//! future is dropped earlier, the completion frees the slot. The kernel therefore never writes to
//! freed memory or uses a reused descriptor.

use std::ffi::CString;
use std::future::Future;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use coronet_lsm::env::AlignedBuf;
use io_uring::squeue;

use super::dial::RawSocketAddr;
use super::ring::{OpKind, Ring, encode_tag};

/// What the kernel may access until the operation completes.
#[derive(Default)]
pub(super) struct OpResources {
    pub(super) buffer: Option<AlignedBuf>,
    pub(super) paths: [Option<CString>; 2],
    pub(super) _address: Option<Box<RawSocketAddr>>,
    /// Prevents reuse of the descriptor while the operation is in flight.
    pub(super) _file: Option<Rc<OwnedFd>>,
    /// The result is a new descriptor: close it if the future was dropped.
    pub(super) returns_fd: bool,
    pub(super) is_sync: bool,
}

impl OpResources {
    /// Frees the resources of an operation whose future was dropped.
    #[allow(unsafe_code)]
    fn discard(self, result: i32) {
        if self.returns_fd && result >= 0 {
            // SAFETY: the kernel created this descriptor for this operation and nothing else owns
            // it.
            drop(unsafe { OwnedFd::from_raw_fd(result) });
        }
    }
}

enum State {
    Free,
    Pending { waker: Option<Waker>, abandoned: bool, resources: OpResources },
    Done { result: i32, resources: OpResources },
}

/// Operations of one ring, by slot.
#[derive(Default)]
pub(super) struct OpSlab {
    slots: Vec<State>,
    free: Vec<u32>,
    in_flight: usize,
}

impl OpSlab {
    fn insert(&mut self, resources: OpResources) -> u32 {
        self.in_flight += 1;
        let state = State::Pending { waker: None, abandoned: false, resources };
        if let Some(slot) = self.free.pop() {
            self.slots[slot as usize] = state;
            return slot;
        }
        self.slots.push(state);
        (self.slots.len() - 1) as u32
    }

    fn take(&mut self, slot: u32) -> State {
        self.free.push(slot);
        std::mem::replace(&mut self.slots[slot as usize], State::Free)
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Records the result and returns the waker of the future, if it still exists.
    pub(super) fn complete(&mut self, slot: u64, result: i32) -> Option<Waker> {
        let slot = slot as u32;
        let state = self.slots.get_mut(slot as usize)?;
        let State::Pending { waker, abandoned, resources } = state else {
            return None;
        };
        self.in_flight -= 1;
        let waker = waker.take();
        let abandoned = *abandoned;
        let resources = std::mem::take(resources);
        if abandoned {
            self.take(slot);
            resources.discard(result);
            return None;
        }
        self.slots[slot as usize] = State::Done { result, resources };
        waker
    }
}

impl Drop for OpSlab {
    fn drop(&mut self) {
        // The driver drains the ring before the core ends. After a panic the kernel may still write
        // to this memory: leak it.
        if self.in_flight > 0 {
            for state in self.slots.drain(..) {
                if let State::Pending { resources, .. } = state {
                    std::mem::forget(resources);
                }
            }
        }
    }
}

pub(super) struct Op {
    ring: Rc<Ring>,
    /// `None` after the result was returned.
    slot: Option<u32>,
}

impl Op {
    /// Queues `entry`.
    ///
    /// # Safety
    /// Every pointer in `entry` must point to heap memory owned by `resources`, and its descriptor
    /// must be `resources._file` or a constant.
    #[allow(unsafe_code)]
    pub(super) unsafe fn submit(
        ring: &Rc<Ring>,
        entry: squeue::Entry,
        resources: OpResources,
    ) -> Self {
        let kind = if resources.is_sync { OpKind::Sync } else { OpKind::Op };
        let slot = ring.ops.borrow_mut().insert(resources);
        // SAFETY: the slab owns `resources` until the completion is reaped.
        unsafe { ring.push(entry.user_data(encode_tag(kind, u64::from(slot)))) };
        ring.submit_early(kind);
        Self { ring: Rc::clone(ring), slot: Some(slot) }
    }
}

impl Future for Op {
    type Output = (io::Result<u32>, OpResources);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(slot) = self.slot else {
            return Poll::Pending; // polled again after completion
        };
        {
            let mut ops = self.ring.ops.borrow_mut();
            if let State::Pending { waker, .. } = &mut ops.slots[slot as usize] {
                match waker {
                    Some(known) => known.clone_from(cx.waker()),
                    None => *waker = Some(cx.waker().clone()),
                }
                return Poll::Pending;
            }
        }
        let done = self.ring.ops.borrow_mut().take(slot);
        self.slot = None;
        match done {
            State::Done { result, resources } => Poll::Ready((to_io_result(result), resources)),
            State::Free | State::Pending { .. } => Poll::Pending,
        }
    }
}

impl Drop for Op {
    fn drop(&mut self) {
        let Some(slot) = self.slot else { return };
        let mut ops = self.ring.ops.borrow_mut();
        match &mut ops.slots[slot as usize] {
            State::Pending { abandoned, waker, .. } => {
                *abandoned = true;
                *waker = None;
            }
            _ => {
                if let State::Done { result, resources } = ops.take(slot) {
                    resources.discard(result);
                }
            }
        }
    }
}

pub(super) fn to_io_result(result: i32) -> io::Result<u32> {
    u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}
