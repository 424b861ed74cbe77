//! A minimal TCP event loop on `io_uring`: one thread, one ring, no executor.
//!
//! The baseline for the node's runtime in `perf/seam`, and the base of the load generator.
//! Multishot accept and receive, provided buffers, one send per connection and one `io_uring_enter`
//! per iteration. Handles only the errors that occur in a benchmark.

use std::io;
use std::net::TcpListener;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use coronet_lsm::env::AlignedBuf;
use io_uring::types::BufRingEntry;
use io_uring::{IoUring, cqueue, opcode, squeue, types};

const BUFFER_COUNT: u16 = 256;
const BUFFER_BYTES: usize = 16 * 1024;
const BUFFER_GROUP: u16 = 0;
const TAG_ACCEPT: u64 = 0;
const TAG_RECEIVE: u64 = 1;
const TAG_SEND: u64 = 2;
const TAG_FILE: u64 = 3;

struct Connection {
    socket: OwnedFd,
    /// Output that is not submitted yet.
    output: Vec<u8>,
    /// Output in flight, from `sent` on.
    sending: Vec<u8>,
    sent: usize,
    is_queued: bool,
    is_open: bool,
}

pub struct BareRing {
    uring: IoUring,
    entries: AlignedBuf,
    data: AlignedBuf,
    tail: u16,
    connections: Vec<Connection>,
    dirty: Vec<usize>,
    listener: Option<TcpListener>,
    /// Completions of one turn.
    batch: Vec<(u64, i32, u32)>,
    file_result: Option<i32>,
}

impl BareRing {
    pub fn new(listener: Option<TcpListener>) -> io::Result<Self> {
        let uring: IoUring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_coop_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_cqsize(4096)
            .build(512)?;
        let mut entries = AlignedBuf::zeroed(usize::from(BUFFER_COUNT) * size_of::<BufRingEntry>());
        // SAFETY: the ring and the memory live until the process ends.
        unsafe {
            uring.submitter().register_buf_ring_with_flags(
                entries.as_mut_ptr() as u64,
                BUFFER_COUNT,
                BUFFER_GROUP,
                0,
            )?;
        }
        let data = AlignedBuf::zeroed(usize::from(BUFFER_COUNT) * BUFFER_BYTES);
        let mut ring = Self {
            uring,
            entries,
            data,
            tail: 0,
            connections: Vec::new(),
            dirty: Vec::new(),
            listener,
            batch: Vec::new(),
            file_result: None,
        };
        for id in 0..BUFFER_COUNT {
            ring.recycle_buffer(id);
        }
        if ring.listener.is_some() {
            ring.submit_accept();
        }
        Ok(ring)
    }

    /// Adds a connected socket and sends `output`.
    pub fn add_connection(&mut self, socket: OwnedFd, output: Vec<u8>) {
        let index = self.connections.len();
        self.connections.push(Connection {
            socket,
            output,
            sending: Vec::new(),
            sent: 0,
            is_queued: true,
            is_open: true,
        });
        self.dirty.push(index);
        self.submit_receive(index);
    }

    /// Runs until `until`. `on_bytes` receives a connection's input and appends its output.
    pub fn run(
        &mut self,
        until: Option<Instant>,
        mut on_bytes: impl FnMut(usize, &[u8], &mut Vec<u8>),
    ) -> io::Result<()> {
        while until.is_none_or(|until| Instant::now() < until) {
            self.run_turn(until.is_some(), &mut on_bytes)?;
        }
        Ok(())
    }

    /// Sends all output, waits for completions (up to 100 ms if `has_timeout`) and handles them.
    pub fn run_turn(
        &mut self,
        has_timeout: bool,
        on_bytes: &mut impl FnMut(usize, &[u8], &mut Vec<u8>),
    ) -> io::Result<()> {
        self.flush_output();
        let timeout = types::Timespec::from(Duration::from_millis(100));
        let args = types::SubmitArgs::new().timespec(&timeout);
        let entered = match has_timeout {
            false => self.uring.submit_and_wait(1),
            true => self.uring.submitter().submit_with_args(1, &args),
        };
        match entered.map_err(|error| error.raw_os_error()) {
            Ok(_) | Err(Some(libc::EINTR | libc::ETIME | libc::EBUSY)) => {}
            Err(code) => return Err(io::Error::from_raw_os_error(code.unwrap_or(libc::EIO))),
        }
        let mut batch = std::mem::take(&mut self.batch);
        let completions = self.uring.completion();
        batch.extend(completions.map(|cqe| (cqe.user_data(), cqe.result(), cqe.flags())));
        for (tag, result, flags) in batch.drain(..) {
            let index = (tag >> 8) as usize;
            match tag & 0xff {
                TAG_ACCEPT => self.on_accepted(result, flags),
                TAG_RECEIVE => self.on_received(index, result, flags, on_bytes),
                TAG_SEND => self.on_sent(index, result),
                _ => self.file_result = Some(result),
            }
        }
        self.batch = batch;
        Ok(())
    }

    fn on_accepted(&mut self, result: i32, flags: u32) {
        if result >= 0 {
            // SAFETY: a new descriptor that nothing else owns.
            let socket = unsafe { OwnedFd::from_raw_fd(result) };
            let stream = std::net::TcpStream::from(socket);
            let _ = stream.set_nodelay(true);
            self.add_connection(OwnedFd::from(stream), Vec::new());
        }
        if !cqueue::more(flags) {
            self.submit_accept();
        }
    }

    fn on_received(
        &mut self,
        index: usize,
        result: i32,
        flags: u32,
        on_bytes: &mut impl FnMut(usize, &[u8], &mut Vec<u8>),
    ) {
        if let Some(id) = cqueue::buffer_select(flags) {
            let start = usize::from(id) * BUFFER_BYTES;
            let bytes = &self.data[start..start + usize::try_from(result).unwrap_or(0)];
            let connection = &mut self.connections[index];
            on_bytes(index, bytes, &mut connection.output);
            if !connection.is_queued && !connection.output.is_empty() {
                connection.is_queued = true;
                self.dirty.push(index);
            }
            self.recycle_buffer(id);
        }
        if !cqueue::more(flags) {
            if result > 0 || result == -libc::ENOBUFS {
                self.submit_receive(index);
            } else {
                self.connections[index].is_open = false;
            }
        }
    }

    fn on_sent(&mut self, index: usize, result: i32) {
        let connection = &mut self.connections[index];
        let Ok(count) = usize::try_from(result) else {
            connection.is_open = false;
            return;
        };
        connection.sent += count;
        if connection.sent < connection.sending.len() {
            return self.submit_send(index);
        }
        connection.sending.clear();
        if !connection.output.is_empty() && !connection.is_queued {
            connection.is_queued = true;
            self.dirty.push(index);
        }
    }

    fn flush_output(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for index in dirty.drain(..) {
            let connection = &mut self.connections[index];
            connection.is_queued = false;
            if connection.sending.is_empty() && !connection.output.is_empty() && connection.is_open
            {
                std::mem::swap(&mut connection.sending, &mut connection.output);
                connection.sent = 0;
                self.submit_send(index);
            }
        }
        self.dirty = dirty;
    }

    fn submit_send(&mut self, index: usize) {
        let connection = &self.connections[index];
        let rest = &connection.sending[connection.sent..];
        let fd = types::Fd(connection.socket.as_raw_fd());
        let entry = opcode::Send::new(fd, rest.as_ptr(), rest.len() as u32)
            .flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL)
            .build();
        self.push_entry(entry.user_data((index as u64) << 8 | TAG_SEND));
    }

    fn submit_receive(&mut self, index: usize) {
        let fd = types::Fd(self.connections[index].socket.as_raw_fd());
        let entry = opcode::RecvMulti::new(fd, BUFFER_GROUP).build();
        self.push_entry(entry.user_data((index as u64) << 8 | TAG_RECEIVE));
    }

    fn submit_accept(&mut self) {
        let Some(listener) = &self.listener else { return };
        let fd = types::Fd(listener.as_raw_fd());
        let entry = opcode::AcceptMulti::new(fd).flags(libc::SOCK_CLOEXEC).build();
        self.push_entry(entry.user_data(TAG_ACCEPT));
    }

    fn push_entry(&mut self, entry: squeue::Entry) {
        // SAFETY: entries point to buffers of connections, which are neither dropped nor changed
        // while a send is in flight, or to what the caller of `submit_file_operation` keeps valid.
        while unsafe { self.uring.submission().push(&entry) }.is_err() {
            if self.uring.submit().is_err() {
                return;
            }
        }
    }

    fn recycle_buffer(&mut self, id: u16) {
        let at = usize::from(self.tail & (BUFFER_COUNT - 1));
        let start = usize::from(id) * BUFFER_BYTES;
        let address = self.data.spare_mut()[start..].as_mut_ptr() as u64;
        let base = self.entries.spare_mut().as_mut_ptr().cast::<BufRingEntry>();
        self.tail = self.tail.wrapping_add(1);
        // SAFETY: `at` is within the entries; only this thread writes the tail.
        unsafe {
            let entry = &mut *base.add(at);
            entry.set_addr(address);
            entry.set_len(BUFFER_BYTES as u32);
            entry.set_bid(id);
            let tail = BufRingEntry::tail(base).cast_mut();
            AtomicU16::from_ptr(tail).store(self.tail, Ordering::Release);
        }
    }
}

/// For servers that reply in a later turn than that of the request.
#[allow(dead_code)]
impl BareRing {
    /// Appends to the output of a connection; the next turn sends it.
    pub fn send(&mut self, index: usize, bytes: &[u8]) {
        let connection = &mut self.connections[index];
        connection.output.extend_from_slice(bytes);
        if !connection.is_queued {
            connection.is_queued = true;
            self.dirty.push(index);
        }
    }

    /// Starts a file operation; only one may be in flight.
    ///
    /// # Safety
    /// The file and the buffer of `entry` must stay valid and unchanged until
    /// [`Self::take_file_result`] has returned its result.
    pub unsafe fn submit_file_operation(&mut self, entry: squeue::Entry) {
        self.push_entry(entry.user_data(TAG_FILE));
    }

    pub fn take_file_result(&mut self) -> Option<i32> {
        self.file_result.take()
    }
}
