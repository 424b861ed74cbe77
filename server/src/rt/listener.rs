//! A listening socket: multishot accept, the connection limit and the choice of core.

use std::io;
use std::net::TcpListener;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::atomic::Ordering;

use io_uring::{opcode, types};

use super::core::{Core, Envelope};
use super::refusals::Refusals;
use super::ring::{Completion, OpKind, encode_tag};
use super::serve::NetStats;
use super::stall::is_given_up;
use crate::node::ConnKind;

/// A client whose machine vanished is disconnected after 90 s without traffic: the kernel probes it
/// after 60 s, then every 10 s, and gives up after 3 probes.
const KEEPALIVE_IDLE_SECONDS: libc::c_int = 60;
const KEEPALIVE_INTERVAL_SECONDS: libc::c_int = 10;
const KEEPALIVE_PROBES: libc::c_int = 3;
/// A client that reads nothing for 90 s is disconnected, because its replies fill memory. This
/// timeout also ends keepalive probing, so it must not be shorter than that.
const UNREAD_TIMEOUT_MILLIS: libc::c_int = 90_000;
/// Connections that the kernel completes before they are accepted, up to `net.core.somaxconn`.
const LISTEN_BACKLOG: i32 = 65_535;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Accepting,
    /// The process is out of descriptors or memory; the next tick retries.
    BackingOff,
    Closing,
}

pub(super) struct Listener {
    socket: TcpListener,
    armed: bool,
    phase: Phase,
    next_core: usize,
    data_cores: usize,
    limit: usize,
    refusals: Refusals,
    kind: ConnKind,
    /// Identifies the listener in the tags of its operations. Unique per core.
    pub(super) index: u64,
}

impl Listener {
    /// Distributes clients over the data cores.
    pub(super) fn clients(
        socket: TcpListener,
        kind: ConnKind,
        data_cores: u16,
        limit: usize,
    ) -> Self {
        Self::new(socket, usize::from(data_cores.max(1)), limit, kind)
    }

    /// Serves every connection on this core. The limit does not apply, so that clients cannot cut
    /// the node off from its cluster.
    pub(super) fn peers(socket: TcpListener) -> Self {
        Self::new(socket, 1, usize::MAX, ConnKind::Peer)
    }

    fn new(socket: TcpListener, data_cores: usize, limit: usize, kind: ConnKind) -> Self {
        raise_backlog(&socket);
        // On a non-blocking socket the ring's accept would fail instead of wait. If this call
        // fails, accepts fail and are counted.
        let _ = socket.set_nonblocking(false);
        Self {
            socket,
            armed: false,
            phase: Phase::Accepting,
            next_core: 0,
            data_cores,
            limit,
            refusals: Refusals::new(kind, limit),
            index: 0,
            kind,
        }
    }

    /// Submits a multishot accept, unless one is in flight or the listener backs off or closes.
    #[allow(unsafe_code)]
    pub(super) fn arm(&mut self, core: &Core) {
        if self.armed || self.phase != Phase::Accepting {
            return;
        }
        self.armed = true;
        let entry = opcode::AcceptMulti::new(types::Fd(self.socket.as_raw_fd()))
            .flags(libc::SOCK_CLOEXEC)
            .build()
            .user_data(encode_tag(OpKind::Accept, self.index));
        // SAFETY: the operation has no pointers.
        unsafe { core.ring.push(entry) };
    }

    pub(super) fn tick(&mut self, core: &Core) {
        self.refusals.tick(core.now());
        if self.phase == Phase::BackingOff {
            self.phase = Phase::Accepting;
        }
        self.arm(core);
    }

    /// Stops accepting. Drop the listener only once [`Listener::is_idle`].
    #[allow(unsafe_code)]
    pub(super) fn close(&mut self, core: &Core) {
        if self.phase != Phase::Closing && self.armed {
            let entry = opcode::AsyncCancel::new(encode_tag(OpKind::Accept, self.index)).build();
            // SAFETY: the operation has no pointers.
            unsafe { core.ring.push(entry.user_data(encode_tag(OpKind::Ignore, 0))) };
        }
        self.phase = Phase::Closing;
    }

    /// Whether no accept is in flight.
    pub(super) fn is_idle(&self) -> bool {
        !self.armed
    }

    /// Handles the result of an accept and returns the connection if this core serves it.
    pub(super) fn on_accept(
        &mut self,
        core: &Core,
        completion: Completion,
        stats: &mut NetStats,
    ) -> Option<(OwnedFd, ConnKind)> {
        self.armed = completion.has_more();
        let mut local = None;
        if completion.result >= 0 {
            let socket = own_fd(completion.result);
            if !(self.kind.is_client() && is_given_up(socket.as_raw_fd())) {
                local = self.assign_core(core, socket, stats);
            }
        } else if is_shortage(completion.result) {
            stats.accept_failures += 1;
            if self.phase == Phase::Accepting {
                self.phase = Phase::BackingOff;
            }
        }
        self.arm(core);
        local.map(|socket| (socket, self.kind))
    }

    /// Applies the limit and chooses the connection's core.
    fn assign_core(
        &mut self,
        core: &Core,
        socket: OwnedFd,
        stats: &mut NetStats,
    ) -> Option<OwnedFd> {
        if self.phase == Phase::Closing
            || core.process.connections.load(Ordering::Relaxed) >= self.limit
        {
            stats.refused += 1;
            if self.phase != Phase::Closing {
                self.refusals.push(socket.into(), core.now());
            }
            return None;
        }
        core.process.connections.fetch_add(1, Ordering::Relaxed);
        stats.accepted += 1;
        configure_accepted(&socket, self.kind);
        if self.kind == ConnKind::Peer {
            return Some(socket);
        }
        let to = self.next_core;
        self.next_core = (to + 1) % self.data_cores;
        if to == core.id.index() {
            return Some(socket);
        }
        let envelope = Envelope::Socket { socket, kind: self.kind, unread: Vec::new(), tls: None };
        core.mesh.borrow_mut().send(to, envelope);
        None
    }
}

#[allow(unsafe_code)]
pub(super) fn raise_backlog(socket: &TcpListener) {
    // SAFETY: `listen` on a listening socket changes only its backlog.
    unsafe { libc::listen(socket.as_raw_fd(), LISTEN_BACKLOG) };
}

pub(super) fn configure_accepted(socket: &impl AsRawFd, kind: ConnKind) {
    // The replies of a turn leave in one send, so Nagle's algorithm would only add delay.
    let _ = set_nodelay(socket);
    let _ = set_keepalive(socket);
    // Peer links have their own timeouts.
    if kind.is_client() {
        let _ = set_unread_timeout(socket, UNREAD_TIMEOUT_MILLIS);
    }
}

#[allow(unsafe_code)]
fn own_fd(fd: i32) -> OwnedFd {
    // SAFETY: a new descriptor that nothing else owns.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// Whether the accept failed for lack of a resource that becomes available again.
fn is_shortage(result: i32) -> bool {
    matches!(-result, libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM | libc::EAGAIN)
}

pub(super) fn set_nodelay(socket: &impl AsRawFd) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_NODELAY, 1)
}

fn set_keepalive(socket: &impl AsRawFd) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, KEEPALIVE_IDLE_SECONDS)?;
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, KEEPALIVE_INTERVAL_SECONDS)?;
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_KEEPCNT, KEEPALIVE_PROBES)?;
    set_option(socket, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1)
}

/// Bounds how long sent data stays unacknowledged or the peer's receive window closed. Then the
/// kernel ends the connection, and a send in flight fails.
fn set_unread_timeout(socket: &impl AsRawFd, millis: libc::c_int) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, millis)
}

#[allow(unsafe_code)]
fn set_option(
    socket: &impl AsRawFd,
    level: libc::c_int,
    option: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    // SAFETY: one readable int.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            level,
            option,
            (&raw const value).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn client_that_never_reads_is_disconnected() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = OwnedFd::from(listener.accept().unwrap().0);
        set_unread_timeout(&accepted, 100).unwrap();
        let mut accepted = TcpStream::from(accepted);
        let error = std::iter::repeat_with(|| accepted.write_all(&[0; 1 << 16]));
        let error = error.take(10_000).find_map(Result::err).unwrap();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn idle_connections_are_probed_after_a_minute() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = OwnedFd::from(listener.accept().unwrap().0);
        set_keepalive(&accepted).unwrap();
        let port = |address: std::net::SocketAddr| format!(":{:04X}", address.port());
        let from = port(listener.local_addr().unwrap());
        let to = port(client.local_addr().unwrap());
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        // Number, local and remote address, state, queues, timer.
        let timer = table.lines().find_map(|line| {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            (fields[1].ends_with(&from) && fields[2].ends_with(&to)).then(|| fields[5].to_owned())
        });
        // Kind 2 is keepalive; the time left is in hundredths of a second.
        let timer = timer.unwrap();
        let left = timer.strip_prefix("02:").map(|left| u32::from_str_radix(left, 16).unwrap());
        assert!(left.is_some_and(|left| (5_000..=6_100).contains(&left)), "{timer}");
    }
}
