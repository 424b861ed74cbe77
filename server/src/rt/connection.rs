//! A connection's socket and its operations in flight; [`super::socket`] decides what it does next.

use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::time::Instant;

use io_uring::{opcode, squeue, types};

use super::buffers;
use super::core::{Core, Envelope};
use super::ring::{OpKind, encode_tag};
use super::tls::TlsSession;
use crate::node::access::ClientOrigin;
use crate::node::{ConnId, ConnKind, CoreId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReceiveKind {
    Multishot,
    /// For a client that is likely to rest afterwards.
    Single,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReceiveState {
    /// No receive is in flight.
    Off,
    /// A receive is in flight.
    Armed(ReceiveKind),
    /// The receive is canceled, and its last completion is pending.
    Canceling,
    /// No receive is in flight, and none starts before the rest ends.
    Resting,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Open,
    /// Moves to another core once it has no operation in flight.
    Moving(CoreId),
    /// Sends its last output until this deadline, then lingers.
    Closing(Instant),
    /// Sent everything and waits for the peer to close, until this deadline. Closing earlier could
    /// reset the connection and lose output.
    Lingering(Instant),
    /// Removed once it has no operation in flight.
    Dead,
}

/// TLS can end or break a stream while its socket stays open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InputState {
    Open,
    Ended,
    Damaged,
}

pub(super) struct Connection {
    pub(super) id: ConnId,
    pub(super) kind: ConnKind,
    pub(super) stage: Stage,
    pub(super) receive: ReceiveState,
    /// The handler accepts no input for now.
    pub(super) paused: bool,
    /// The handler has output beyond the send in flight.
    pub(super) output_pending: bool,
    /// The handler buffers input until the send in flight completes.
    pub(super) is_reading_ahead: bool,
    /// The connection is in the list of the paused clients.
    pub(super) is_watched: bool,
    /// The peer closed its sending side.
    pub(super) input_ended: bool,
    /// The handler has not seen `disconnect` yet.
    pub(super) is_attached: bool,
    pub(super) tls: Option<Box<TlsSession>>,
    socket: TcpStream,
    sending: Option<SendBuffer>,
    sent: usize,
}

impl Connection {
    pub(super) fn new(
        id: ConnId,
        kind: ConnKind,
        socket: OwnedFd,
        tls: Option<Box<TlsSession>>,
    ) -> Self {
        Self {
            id,
            kind,
            stage: Stage::Open,
            receive: ReceiveState::Off,
            paused: false,
            output_pending: false,
            is_reading_ahead: false,
            is_watched: false,
            input_ended: false,
            is_attached: true,
            tls,
            socket: socket.into(),
            sending: None,
            sent: 0,
        }
    }

    pub(super) fn origin(&self) -> ClientOrigin {
        let principal = self.tls.as_ref().and_then(|tls| tls.principal.clone());
        ClientOrigin { address: self.socket.peer_addr().ok(), principal }
    }

    /// Passes received bytes to `deliver`, decrypted if the connection has TLS.
    #[inline]
    pub(super) fn pass_input(&mut self, bytes: &[u8], deliver: impl Fn(&[u8])) -> InputState {
        let Some(tls) = &mut self.tls else {
            if !bytes.is_empty() {
                deliver(bytes);
            }
            return InputState::Open;
        };
        match tls.decrypt(bytes, deliver) {
            Ok(false) => InputState::Open,
            Ok(true) => InputState::Ended,
            Err(_) => InputState::Damaged,
        }
    }

    pub(super) fn fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    pub(super) fn can_rest(&self) -> bool {
        self.kind.is_client() && self.stage == Stage::Open && !self.is_reading_ahead
    }

    /// Receives into the core's shared buffers.
    #[allow(unsafe_code)]
    pub(super) fn start_receive(&mut self, core: &Core, kind: ReceiveKind) {
        debug_assert_eq!(self.receive, ReceiveState::Off);
        self.receive = ReceiveState::Armed(kind);
        let fd = types::Fd(self.fd());
        let entry = match kind {
            ReceiveKind::Multishot => opcode::RecvMulti::new(fd, buffers::BUFFER_GROUP).build(),
            ReceiveKind::Single => {
                opcode::Recv::new(fd, std::ptr::null_mut(), buffers::BUFFER_BYTES as u32)
                    .buf_group(buffers::BUFFER_GROUP)
                    .build()
                    .flags(squeue::Flags::BUFFER_SELECT)
            }
        };
        let entry = entry.user_data(encode_tag(OpKind::Receive, self.id.0));
        // SAFETY: the operation names no memory, and the buffer group outlives the ring's operations.
        unsafe { core.ring.push(entry) };
    }

    #[allow(unsafe_code)]
    pub(super) fn cancel_receive(&mut self, core: &Core) {
        debug_assert!(matches!(self.receive, ReceiveState::Armed(_)));
        self.receive = ReceiveState::Canceling;
        let entry = opcode::AsyncCancel::new(encode_tag(OpKind::Receive, self.id.0))
            .build()
            .user_data(encode_tag(OpKind::Ignore, 0));
        // SAFETY: the operation has no pointers.
        unsafe { core.ring.push(entry) };
    }

    pub(super) fn is_sending(&self) -> bool {
        self.sending.is_some()
    }

    pub(super) fn has_output(&self) -> bool {
        self.is_sending() || self.output_pending
    }

    /// Whether a closing connection has passed its deadline.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        matches!(self.stage, Stage::Closing(until) | Stage::Lingering(until) if until <= now)
    }

    /// Whether the handler takes input now. A client that does not read its replies may send no
    /// further requests, until it stalls. On a peer link only one side sends messages; the other
    /// reports progress, which must arrive during a long send.
    pub(super) fn can_accept_input(&self) -> bool {
        let has_unread_replies = self.kind.is_client() && self.is_sending() && self.output_pending;
        (!self.paused && !has_unread_replies) || self.is_reading_ahead
    }

    pub(super) fn is_paused_client(&self) -> bool {
        !self.can_accept_input() && self.kind.is_client() && self.stage == Stage::Open
    }

    /// The previous send must have completed.
    pub(super) fn send(&mut self, core: &Core, output: Vec<u8>) {
        debug_assert!(self.sending.is_none());
        self.sending = Some(SendBuffer(output));
        self.sent = 0;
        self.submit_send(core);
    }

    /// Records that `count` bytes were sent. Returns the buffer if that was all, otherwise sends
    /// the rest.
    pub(super) fn complete_send(&mut self, core: &Core, count: usize) -> Option<Vec<u8>> {
        self.sent += count;
        if self.sending.as_ref().is_some_and(|output| self.sent >= output.0.len()) {
            self.is_reading_ahead = false;
            return self.sending.take().map(SendBuffer::finish);
        }
        if self.sending.is_some() {
            self.submit_send(core);
        }
        None
    }

    /// Frees the buffer of a failed send.
    pub(super) fn abandon_send(&mut self) {
        drop(self.sending.take().map(SendBuffer::finish));
    }

    #[allow(unsafe_code)]
    fn submit_send(&mut self, core: &Core) {
        let Some(output) = &self.sending else { return };
        let rest = &output.0[self.sent..];
        let len = u32::try_from(rest.len()).unwrap_or(u32::MAX);
        let entry = opcode::Send::new(types::Fd(self.socket.as_raw_fd()), rest.as_ptr(), len)
            .flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL)
            .build()
            .user_data(encode_tag(OpKind::Send, self.id.0));
        // SAFETY: `sending` stays unchanged until the completion is reaped. If a panic drops the
        // connection earlier, the buffer leaks.
        unsafe { core.ring.push(entry) };
    }

    /// Shutting the socket down also completes its operations in flight.
    #[allow(unsafe_code)]
    pub(super) fn shutdown(&self, how: libc::c_int) {
        // SAFETY: no memory is passed. It fails only if the connection is closed already.
        unsafe { libc::shutdown(self.fd(), how) };
    }

    /// Whether no operation is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.receive == ReceiveState::Off && self.sending.is_none()
    }

    /// Requires [`Connection::is_idle`].
    pub(super) fn into_envelope(self, unread: Vec<u8>) -> Envelope {
        debug_assert!(self.is_idle());
        Envelope::Socket { socket: self.socket.into(), kind: self.kind, unread, tls: self.tls }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Output that the kernel may be reading.
struct SendBuffer(Vec<u8>);

impl SendBuffer {
    /// Call only after the send has completed.
    fn finish(mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }
}

impl Drop for SendBuffer {
    fn drop(&mut self) {
        // Only after a panic: the kernel may still read this memory, so leak it.
        std::mem::forget(std::mem::take(&mut self.0));
    }
}
