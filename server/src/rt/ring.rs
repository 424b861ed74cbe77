//! The core's `io_uring`: queues operations, submits them and reaps completions.
//!
//! Completions carry the tag that the caller gave the operation; see [`super::op`] for operations
//! that own memory.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

use io_uring::{IoUring, cqueue, opcode, squeue, types};

use super::driver_waker::DriverWaker;
use super::op::OpSlab;
use super::sync_priority::SyncPriority;

/// Submission queue entries. Operations beyond them wait in `backlog`.
const SQ_ENTRIES: u32 = 512;
/// Completion queue entries: more than submissions, as one multishot receive posts many
/// completions.
const CQ_ENTRIES: u32 = SQ_ENTRIES * 8;
/// File operations that are submitted at once instead of at the end of the turn, so that the device
/// has work while the core processes completions. With fewer, system calls cost more than the
/// device gains (`docs/decisions/0001-own-ring-beside-glommio.md`).
const EARLY_SUBMIT_THRESHOLD: u32 = 8;
/// `IORING_ENTER_GETEVENTS`: runs deferred task work, which posts completions.
const ENTER_GETEVENTS: u32 = 1;
/// Kernel threads, bounded and unbounded, for blocking operations (`fdatasync`, `rename`): enough
/// to overlap a WAL sync with a flush, few enough not to crowd the core.
const MAX_WORKERS: [u32; 2] = [8, 2];

/// What a completion belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum OpKind {
    /// Completion of a cancel request, or of the timer that clears a stale flag.
    Ignore = 0,
    /// The id is a slot of [`OpSlab`].
    Op = 1,
    /// The id is a [`crate::node::ConnId`].
    Receive = 2,
    /// The id is a [`crate::node::ConnId`].
    Send = 3,
    /// The id is the listener's index.
    Accept = 4,
    Doorbell = 5,
    /// An [`Self::Op`] that makes data durable.
    Sync = 6,
}

/// The id takes the low 60 bits of a tag, the kind the high 4.
const ID_BITS: u32 = 60;
pub(super) const ID_MASK: u64 = (1 << ID_BITS) - 1;

/// User data of an operation: kind and id.
pub(super) fn encode_tag(kind: OpKind, id: u64) -> u64 {
    debug_assert!(id <= ID_MASK);
    (kind as u64) << ID_BITS | (id & ID_MASK)
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Completion {
    tag: u64,
    /// Byte count, file descriptor or negative errno, depending on the operation.
    pub(super) result: i32,
    flags: u32,
}

impl Completion {
    pub(super) fn kind(self) -> OpKind {
        match self.tag >> ID_BITS {
            1 => OpKind::Op,
            2 => OpKind::Receive,
            3 => OpKind::Send,
            4 => OpKind::Accept,
            5 => OpKind::Doorbell,
            6 => OpKind::Sync,
            _ => OpKind::Ignore,
        }
    }

    pub(super) fn id(self) -> u64 {
        self.tag & ID_MASK
    }

    /// Whether a multishot operation stays active.
    pub(super) fn has_more(self) -> bool {
        cqueue::more(self.flags)
    }

    /// The receive buffer that the kernel filled.
    pub(super) fn buffer_id(self) -> Option<u16> {
        cqueue::buffer_select(self.flags)
    }
}

/// Used only by its core's thread.
pub(super) struct Ring {
    uring: RefCell<IoUring>,
    backlog: RefCell<VecDeque<squeue::Entry>>,
    pub(super) ops: RefCell<OpSlab>,
    pub(super) syncs: SyncPriority,
    driver_waker: Rc<DriverWaker>,
}

impl Ring {
    /// Must run on the thread that uses the ring, pinned to `cpu`.
    pub(super) fn new(cpu: usize, driver_waker: Rc<DriverWaker>) -> io::Result<Self> {
        let uring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_coop_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_cqsize(CQ_ENTRIES)
            .build(SQ_ENTRIES)?;
        let mut workers = MAX_WORKERS;
        uring.submitter().register_iowq_max_workers(&mut workers)?;
        // Pins the workers to this core's CPU. Some containers refuse this; the scheduler then
        // places the workers.
        let _ = uring.submitter().register_iowq_aff(&build_cpu_set(cpu));
        Ok(Self {
            uring: RefCell::new(uring),
            backlog: RefCell::new(VecDeque::new()),
            ops: RefCell::new(OpSlab::default()),
            syncs: SyncPriority::default(),
            driver_waker,
        })
    }

    pub(super) fn with_submitter<R>(&self, f: impl FnOnce(&io_uring::Submitter<'_>) -> R) -> R {
        f(&self.uring.borrow().submitter())
    }

    /// Queues an operation for the next `io_uring_enter`. If the submission queue is full, it waits
    /// in the backlog.
    ///
    /// # Safety
    /// Every pointer in `entry` must stay valid, and its memory unchanged, until the last
    /// completion of the operation is reaped.
    #[allow(unsafe_code)]
    pub(super) unsafe fn push(&self, entry: squeue::Entry) {
        let mut backlog = self.backlog.borrow_mut();
        let full = !backlog.is_empty() || {
            let mut uring = self.uring.borrow_mut();
            // SAFETY: the caller guarantees that the pointers stay valid.
            unsafe { uring.submission().push(&entry) }.is_err()
        };
        if full {
            backlog.push_back(entry);
        }
        // If the driver is running it submits at the end of its turn.
        if self.driver_waker.is_parked() {
            self.driver_waker.notify();
        }
    }

    /// Submits if at least [`EARLY_SUBMIT_THRESHOLD`] operations are queued, or if the last one, of
    /// this kind, must not wait for another turn.
    #[allow(unsafe_code)]
    pub(super) fn submit_early(&self, kind: OpKind) {
        let mut uring = self.uring.borrow_mut();
        let queued = uring.submission().len() as u32;
        let is_urgent = kind == OpKind::Sync && self.syncs.has_short_turns();
        if queued >= EARLY_SUBMIT_THRESHOLD || is_urgent {
            // SAFETY: no argument is passed; the flags are valid for any ring. The submit at the
            // end of the turn reports a persistent error.
            let _ = unsafe { uring.submitter().enter::<libc::sigset_t>(queued, 0, 0, None) };
        }
    }

    pub(super) fn has_ops_in_flight(&self) -> bool {
        self.ops.borrow().in_flight() > 0
    }

    /// Whether operations are queued or the kernel has deferred work.
    pub(super) fn has_pending_work(&self) -> bool {
        let mut uring = self.uring.borrow_mut();
        let queue = uring.submission();
        !queue.is_empty() || queue.taskrun() || queue.cq_overflow()
    }

    /// Whether completions wait in the queue or in the kernel.
    pub(super) fn has_events(&self) -> bool {
        let mut uring = self.uring.borrow_mut();
        if !uring.completion().is_empty() {
            return true;
        }
        let queue = uring.submission();
        queue.taskrun() || queue.cq_overflow()
    }

    /// Call after [`Self::submit`] if the last turn found nothing.
    ///
    /// The kernel clears its flag for deferred work only when it runs some, and another CPU may set
    /// the flag after the work that it added has run (seen on Linux 7.3). The driver would then spin
    /// until the next event, and leave background tasks 5 % of the core. An expired timer is an event.
    #[allow(unsafe_code)]
    pub(super) fn clear_stale_flag(&self) {
        static AT_ONCE: types::Timespec = types::Timespec::new();
        let mut uring = self.uring.borrow_mut();
        if uring.completion().is_empty() && uring.submission().taskrun() {
            drop(uring);
            let entry = opcode::Timeout::new(&raw const AT_ONCE).build();
            // SAFETY: the only pointer is to an immutable static.
            unsafe { self.push(entry.user_data(encode_tag(OpKind::Ignore, 0))) };
        }
    }

    /// Submits queued operations and lets the kernel post completions, without waiting.
    #[allow(unsafe_code)]
    pub(super) fn submit(&self) -> io::Result<()> {
        self.flush_backlog();
        let mut uring = self.uring.borrow_mut();
        let queued = uring.submission().len() as u32;
        // SAFETY: no argument is passed; the flags are valid for any ring.
        let entered =
            unsafe { uring.submitter().enter::<libc::sigset_t>(queued, 0, ENTER_GETEVENTS, None) };
        ignore_transient(entered)
    }

    /// Submits queued operations and waits for a completion, at most `at_most`.
    pub(super) fn submit_and_wait(&self, at_most: Duration) -> io::Result<()> {
        self.flush_backlog();
        let timeout = types::Timespec::from(at_most);
        let args = types::SubmitArgs::new().timespec(&timeout);
        let uring = self.uring.borrow();
        ignore_transient(uring.submitter().submit_with_args(1, &args))
    }

    pub(super) fn reap(&self, into: &mut Vec<Completion>) {
        let mut uring = self.uring.borrow_mut();
        into.extend(uring.completion().map(|entry| Completion {
            tag: entry.user_data(),
            result: entry.result(),
            flags: entry.flags(),
        }));
    }

    /// Moves as many backlog entries as fit into the submission queue.
    #[allow(unsafe_code)]
    fn flush_backlog(&self) {
        let mut backlog = self.backlog.borrow_mut();
        if backlog.is_empty() {
            return;
        }
        let mut uring = self.uring.borrow_mut();
        while let Some(entry) = backlog.front() {
            if uring.submission().is_full() {
                // The next submit reports a persistent error.
                if uring.submit().is_err() || uring.submission().is_full() {
                    return;
                }
            }
            // SAFETY: the caller of `push` guaranteed that the pointers stay valid.
            if unsafe { uring.submission().push(entry) }.is_err() {
                return;
            }
            backlog.pop_front();
        }
    }
}

/// Ignores results of `io_uring_enter` that the next turn handles: interrupted by a signal, timed
/// out, completion queue full, out of memory.
fn ignore_transient(entered: io::Result<usize>) -> io::Result<()> {
    match entered {
        Ok(_) => Ok(()),
        Err(error) => match error.raw_os_error() {
            Some(libc::EINTR | libc::ETIME | libc::EBUSY | libc::EAGAIN) => Ok(()),
            _ => Err(error),
        },
    }
}

#[allow(unsafe_code)]
fn build_cpu_set(cpu: usize) -> libc::cpu_set_t {
    // SAFETY: an all-zero cpu_set_t is the empty set; CPU_SET checks the index against its size.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(cpu, &mut set);
        set
    }
}

/// Creates a blocking eventfd, because `io_uring` fails reads of non-blocking ones instead of
/// waiting.
#[allow(unsafe_code)]
pub(super) fn create_eventfd() -> io::Result<OwnedFd> {
    use std::os::fd::FromRawFd;
    // SAFETY: no memory is passed; a non-negative result is a new descriptor that nothing else
    // owns.
    unsafe {
        let fd = libc::eventfd(0, libc::EFD_CLOEXEC);
        if fd < 0 { Err(io::Error::last_os_error()) } else { Ok(OwnedFd::from_raw_fd(fd)) }
    }
}

/// Wakes the reader of the eventfd.
#[allow(unsafe_code)]
pub(super) fn write_eventfd(fd: RawFd) {
    let one = 1u64.to_ne_bytes();
    // SAFETY: eight readable bytes. The write fails only if the counter is at its maximum, and then
    // the reader is awake.
    unsafe {
        libc::write(fd, one.as_ptr().cast(), one.len());
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    /// Index of `sq_off.flags` among the words of `io_uring_params`.
    const FLAGS_OFFSET_WORD: usize = 14;
    const SQ_TASKRUN: u32 = 4;

    /// The kernel's race takes thousands of wake-ups from another CPU.
    #[allow(unsafe_code)]
    fn set_stale_flag(ring: &Ring) {
        let uring = ring.uring.borrow();
        // SAFETY: the parameters are the kernel's plain structure of 30 words. The flags are an
        // aligned word in the first page of the ring, which all parties access atomically.
        unsafe {
            let parameters: [u32; 30] = std::mem::transmute_copy(uring.params());
            let access = libc::PROT_READ | libc::PROT_WRITE;
            let fd = uring.as_raw_fd();
            let page = libc::mmap(std::ptr::null_mut(), 4096, access, libc::MAP_SHARED, fd, 0);
            assert_ne!(page, libc::MAP_FAILED);
            let flags = page.byte_add(parameters[FLAGS_OFFSET_WORD] as usize);
            AtomicU32::from_ptr(flags.cast()).fetch_or(SQ_TASKRUN, Ordering::SeqCst);
            libc::munmap(page, 4096);
        }
    }

    #[test]
    fn stale_flag_is_cleared() {
        let ring = Ring::new(0, Rc::default()).unwrap();
        set_stale_flag(&ring);
        assert!(ring.has_events());
        let is_quiet = (0..1000).any(|_| {
            ring.submit().unwrap();
            ring.clear_stale_flag();
            ring.reap(&mut Vec::new());
            std::thread::sleep(Duration::from_millis(1));
            !ring.has_pending_work()
        });
        assert!(is_quiet);
    }
}
