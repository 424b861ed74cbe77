//! Event loop of a core; see [`super`] for one turn of it.
//!
//! Between turns the driver blocks in `io_uring_enter` if no task is runnable, parks if tasks are
//! runnable and the last turn found nothing, and otherwise yields to the other tasks once.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use io_uring::{opcode, types};

use super::core::{Core, Envelope};
use super::ring::{Completion, OpKind, encode_tag};
use super::socket::Sockets;
use super::sync_priority::SLICE;

/// Longest wait while messages wait for room in another core's queue.
const MESH_RETRY_INTERVAL: Duration = Duration::from_micros(20);
/// Interval of timeouts and other periodic work; also the longest wait.
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// From a data core to the control core on its executor, and back. Longer chains wait for the next turn.
const MAX_OWN_HOPS: usize = 2;

pub(super) struct Driver {
    core: Rc<Core>,
    completions: Vec<Completion>,
    /// Input that short turns have left. The receive buffers and the connections bound it.
    receives: VecDeque<Completion>,
    /// How many of `receives` come before the next exchange with other cores. Short turns thus
    /// leave the batches between cores as large as one whole turn makes them.
    receives_before_mesh: usize,
    /// How many of those are at the front, because they are from peers.
    peer_receives: usize,
    inbox: Vec<Envelope>,
    next_tick: Nanos,
}

impl Driver {
    pub(super) fn new(core: Rc<Core>) -> Self {
        let next_tick = core.now().after(TICK_INTERVAL);
        let driver = Self {
            core,
            completions: Vec::new(),
            receives: VecDeque::new(),
            receives_before_mesh: 0,
            peer_receives: 0,
            inbox: Vec::new(),
            next_tick,
        };
        arm_doorbell(&driver.core);
        driver
    }

    /// Returns when the core ends, or with an error if the ring is broken.
    pub(super) async fn run(mut self) -> io::Result<()> {
        loop {
            let is_idle = !self.run_turn();
            if self.core.main_done.get() && self.is_drained() {
                self.core.sockets.borrow_mut().release(&self.core.ring);
                return Ok(());
            }
            if !self.core.runnable.has_tasks() && !self.core.watchdog.has_pending_wake() {
                if self.receives.is_empty() {
                    self.wait_for_events()?;
                } else {
                    self.submit()?;
                }
                continue;
            }
            self.submit()?;
            if is_idle {
                self.core.ring.clear_stale_flag();
            }
            self.core.park_timer.renew(self.core.now());
            if is_idle && !self.has_work() {
                self.park().await;
            } else {
                glommio::executor().yield_task_queue_now().await;
            }
        }
    }

    /// Returns whether there was work.
    fn run_turn(&mut self) -> bool {
        let core = &*self.core;
        core.watchdog.record_turn();
        let mut worked = core.driver_waker.take_notification();
        core.ring.reap(&mut self.completions);
        worked |= !self.completions.is_empty() || !self.receives.is_empty();
        let mut has_synced = false;
        let mut sockets = core.sockets.borrow_mut();
        for completion in self.completions.drain(..) {
            match completion.kind() {
                kind @ (OpKind::Op | OpKind::Sync) => {
                    has_synced |= kind == OpKind::Sync;
                    let waker = {
                        let mut ops = core.ring.ops.borrow_mut();
                        ops.complete(completion.id(), completion.result)
                    };
                    if let Some(waker) = waker {
                        waker.wake();
                    }
                }
                OpKind::Receive => self.receives.push_back(completion),
                OpKind::Send => sockets.on_send(core, completion),
                OpKind::Accept => sockets.on_accept(core, completion),
                OpKind::Doorbell => {
                    reset_doorbell(core);
                    core.mailbox.try_iter().for_each(|envelope| core.send(core.id, envelope));
                }
                OpKind::Ignore => {}
            }
        }
        if self.receives_before_mesh == 0 {
            self.receives_before_mesh = self.receives.len();
            self.peer_receives = self.receives.iter().filter(|it| sockets.is_of_peer(it)).count();
            if self.peer_receives > 0 {
                self.receives.make_contiguous().sort_by_key(|it| !sockets.is_of_peer(it));
            }
        }
        // After a sync, the task that commits runs before further input.
        let input_time = if has_synced { Duration::ZERO } else { SLICE };
        let deadline = core.ring.syncs.has_short_turns().then(|| core.now().after(input_time));
        while self.receives_before_mesh > 0
            && deadline.is_none_or(|deadline| core.now() < deadline)
            && let Some(completion) = self.receives.pop_front()
        {
            self.receives_before_mesh -= 1;
            core.run_batch(|| sockets.on_receive(core, completion));
            if self.peer_receives == 1 && self.receives_before_mesh > 0 {
                deliver_own_messages(core, &mut sockets, &mut self.inbox);
            }
            self.peer_receives = self.peer_receives.saturating_sub(1);
        }
        let is_mesh_due = self.receives_before_mesh == 0;
        if is_mesh_due
            && sockets.can_accept_messages()
            && core.mesh.borrow_mut().receive(&mut self.inbox) > 0
        {
            worked = true;
            core.run_batch(|| {
                self.inbox.drain(..).for_each(|message| sockets.deliver(core, message))
            });
        }
        if is_mesh_due && sockets.can_accept_messages() {
            for _ in 0..MAX_OWN_HOPS {
                sockets.flush_own_messages();
                worked |= deliver_own_messages(core, &mut sockets, &mut self.inbox);
            }
        }
        let now = core.now();
        core.ring.syncs.review_if_due(now, &core.process.syncs_until);
        core.timers.wake_expired(now);
        sockets.end_rests(core, now);
        if now >= self.next_tick {
            self.next_tick = now.after(TICK_INTERVAL);
            sockets.tick(core);
        }
        if core.process.is_stopping() {
            sockets.stop(core);
        }
        if is_mesh_due {
            sockets.restart_starved(core);
        }
        sockets.flush(core);
        drop(sockets);
        if is_mesh_due {
            core.mesh.borrow_mut().flush();
        }
        worked
    }

    /// Whether another turn would find work.
    fn has_work(&self) -> bool {
        let core = &self.core;
        core.driver_waker.is_notified()
            || core.ring.has_events()
            || core.mesh.borrow().has_outbound()
            || (core.mesh.borrow().has_inbound() && core.sockets.borrow().can_accept_messages())
    }

    fn submit(&self) -> io::Result<()> {
        if self.core.ring.has_pending_work() { self.core.ring.submit() } else { Ok(()) }
    }

    /// Blocks the core in its ring.
    fn wait_for_events(&self) -> io::Result<()> {
        let core = &self.core;
        let mesh = core.mesh.borrow();
        let is_single_core = mesh.cores() == 1;
        if !is_single_core {
            mesh.doorbell().set_sleeping();
        }
        let inbound = mesh.has_inbound() && core.sockets.borrow().can_accept_messages();
        let result = if core.driver_waker.is_notified() || inbound {
            core.ring.submit()
        } else if mesh.has_outbound() {
            core.ring.submit_and_wait(MESH_RETRY_INTERVAL)
        } else {
            let deadline =
                core.timers.next_deadline().map_or(self.next_tick, |next| next.min(self.next_tick));
            core.ring.submit_and_wait(deadline.since(core.now()))
        };
        if !is_single_core {
            mesh.doorbell().clear_sleeping();
        }
        result
    }

    /// Lets other tasks run until something wakes the driver.
    async fn park(&mut self) {
        let mut parked = false;
        poll_fn(|cx| {
            if parked && !self.core.driver_waker.is_parked() {
                return Poll::Ready(());
            }
            parked = true;
            self.core.driver_waker.park(cx.waker());
            Poll::Pending
        })
        .await;
    }

    /// Whether the kernel has completed all operations of this core.
    fn is_drained(&self) -> bool {
        let core = &self.core;
        !core.ring.has_ops_in_flight() && core.sockets.borrow().is_empty()
    }
}

/// Returns whether the core had sent itself any.
fn deliver_own_messages(core: &Core, sockets: &mut Sockets, inbox: &mut Vec<Envelope>) -> bool {
    core.mesh.borrow_mut().receive_own(inbox);
    let has_messages = !inbox.is_empty();
    if has_messages {
        core.run_batch(|| inbox.drain(..).for_each(|message| sockets.deliver(core, message)));
    }
    has_messages
}

/// Polls the doorbell's eventfd, so that ringing it wakes this core.
#[allow(unsafe_code)]
fn arm_doorbell(core: &Core) {
    let doorbell = core.mesh.borrow().doorbell().as_raw_fd();
    let entry = opcode::PollAdd::new(types::Fd(doorbell), libc::POLLIN as u32).build();
    // SAFETY: the operation has no pointers.
    unsafe { core.ring.push(entry.user_data(encode_tag(OpKind::Doorbell, 0))) };
}

#[allow(unsafe_code)]
fn reset_doorbell(core: &Core) {
    let doorbell = core.mesh.borrow().doorbell().as_raw_fd();
    let mut count = [0u8; 8];
    // SAFETY: eight writable bytes. The poll reported a non-zero counter and only this core reads
    // it, so this does not block.
    unsafe { libc::read(doorbell, count.as_mut_ptr().cast(), count.len()) };
    arm_doorbell(core);
}
