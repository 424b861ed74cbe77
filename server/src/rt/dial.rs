//! Connects to other nodes without blocking the core.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{Either, select};
use io_uring::{opcode, types};

use super::core::{Core, Envelope};
use super::listener::set_nodelay;
use super::op::{Op, OpResources};
use super::timers::Sleep;
use crate::node::{ConnKind, DIAL_TIMEOUT};

const RESOLVER_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A socket address in the kernel's format.
pub(super) struct RawSocketAddr {
    bytes: libc::sockaddr_storage,
    len: libc::socklen_t,
}

impl RawSocketAddr {
    #[allow(unsafe_code)]
    fn new(address: SocketAddr) -> Self {
        // SAFETY: plain data, for which all zeros is valid.
        let mut bytes: libc::sockaddr_storage = unsafe { std::mem::zeroed() };
        let storage = (&raw mut bytes).cast::<u8>();
        let len = match address {
            SocketAddr::V4(v4) => {
                let raw = libc::sockaddr_in {
                    sin_family: libc::AF_INET as libc::sa_family_t,
                    sin_port: v4.port().to_be(),
                    sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(v4.ip().octets()) },
                    sin_zero: [0; 8],
                };
                // SAFETY: the storage is large enough and aligned for every address family.
                unsafe { storage.cast::<libc::sockaddr_in>().write(raw) };
                size_of::<libc::sockaddr_in>()
            }
            SocketAddr::V6(v6) => {
                let raw = libc::sockaddr_in6 {
                    sin6_family: libc::AF_INET6 as libc::sa_family_t,
                    sin6_port: v6.port().to_be(),
                    sin6_flowinfo: v6.flowinfo(),
                    sin6_addr: libc::in6_addr { s6_addr: v6.ip().octets() },
                    sin6_scope_id: v6.scope_id(),
                };
                // SAFETY: the storage is large enough and aligned for every address family.
                unsafe { storage.cast::<libc::sockaddr_in6>().write(raw) };
                size_of::<libc::sockaddr_in6>()
            }
        };
        Self { bytes, len: len as libc::socklen_t }
    }

    fn family(&self) -> libc::c_int {
        libc::c_int::from(self.bytes.ss_family)
    }
}

/// Connects and sends the result to this core.
pub(super) async fn dial(core: Rc<Core>, dial_id: u64, address: String) {
    let envelope = match connect_to_host(&core, address).await {
        Ok(socket) => {
            core.process.connections.fetch_add(1, Ordering::Relaxed);
            Envelope::Socket {
                socket,
                kind: ConnKind::Dialed(dial_id),
                unread: Vec::new(),
                tls: None,
            }
        }
        Err(_) => Envelope::DialFailed { dial_id },
    };
    core.send(core.id, envelope);
}

/// Tries the IP addresses of a host in turn.
async fn connect_to_host(core: &Rc<Core>, address: String) -> io::Result<OwnedFd> {
    let mut result = Err(io::ErrorKind::AddrNotAvailable.into());
    for resolved in resolve_address(core, address).await? {
        result = connect(core, resolved).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

/// The system's resolver blocks, so it gets a thread. A node dials each address only once at a
/// time, which bounds the number of these threads.
async fn resolve_address(core: &Rc<Core>, address: String) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let resolver = std::thread::Builder::new().spawn(move || address.to_socket_addrs())?;
    while !resolver.is_finished() {
        Sleep::new(core, RESOLVER_POLL_INTERVAL).await;
    }
    let resolved = resolver
        .join()
        .map_err(|_| io::Error::other("the resolver has panicked: report this as a bug"))?;
    Ok(resolved?.collect())
}

#[allow(unsafe_code)]
async fn connect(core: &Rc<Core>, address: SocketAddr) -> io::Result<OwnedFd> {
    let address = Box::new(RawSocketAddr::new(address));
    // SAFETY: no memory is passed.
    let fd = unsafe { libc::socket(address.family(), libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: a new descriptor that nothing else owns.
    let socket = Rc::new(unsafe { OwnedFd::from_raw_fd(fd) });
    set_nodelay(&socket)?;
    let pointer = (&raw const address.bytes).cast::<libc::sockaddr>();
    let entry = opcode::Connect::new(types::Fd(socket.as_raw_fd()), pointer, address.len).build();
    let resources = OpResources {
        _address: Some(address),
        _file: Some(Rc::clone(&socket)),
        ..OpResources::default()
    };
    // SAFETY: the pointer is into the boxed address that `resources` owns together with the
    // socket.
    let op = unsafe { Op::submit(&core.ring, entry, resources) };
    match select(pin!(op), pin!(Sleep::new(core, DIAL_TIMEOUT))).await {
        Either::Left(((result, resources), _)) => {
            result?;
            drop(resources);
            Rc::try_unwrap(socket)
                .map_err(|_| io::Error::other("the socket is still in use: report this as a bug"))
        }
        Either::Right(_) => {
            // Completes the operation, whose slot then closes the socket.
            // SAFETY: no memory is passed.
            unsafe { libc::shutdown(socket.as_raw_fd(), libc::SHUT_RDWR) };
            Err(io::ErrorKind::TimedOut.into())
        }
    }
}
