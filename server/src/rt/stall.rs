//! Detects a client that waits to send requests while the node waits to send replies, and one that
//! has left while the node does not read it.

use std::os::fd::RawFd;
use std::time::Duration;

use crate::node::MAX_UNREAD_TIME;

/// `TCP_ESTABLISHED` of the kernel.
const ESTABLISHED: u8 = 1;
/// After 20 ms without progress the node reads ahead. A client that reads its replies rarely gets
/// there, so its socket continues to slow it down.
pub(super) const READ_AHEAD_DELAY: Duration = Duration::from_millis(20);
/// After 5 s without progress, a pipeline for which the node has no room is refused.
pub(super) const PIPELINE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time since the socket last transmitted data; zero if it has no unread input. A send in
/// flight reports no progress, so only the kernel can tell a slow client from a stalled one.
pub(super) fn measure_stall(socket: RawFd) -> Duration {
    describe_unread(socket).map_or(Duration::ZERO, |info| to_silence(&info))
}

/// Whether the client of a new connection has waited, as for a node that starts, and has closed it.
pub(super) fn is_given_up(socket: RawFd) -> bool {
    describe_unread(socket)
        .is_some_and(|info| info.tcpi_state != ESTABLISHED && to_silence(&info) > MAX_UNREAD_TIME)
}

pub(super) fn has_peer_closed(socket: RawFd) -> bool {
    describe_socket(socket).tcpi_state > ESTABLISHED
}

fn to_silence(info: &libc::tcp_info) -> Duration {
    Duration::from_millis(info.tcpi_last_data_sent.into())
}

/// `None` if the socket has no unread input.
#[allow(unsafe_code)]
fn describe_unread(socket: RawFd) -> Option<libc::tcp_info> {
    let mut unread: libc::c_int = 0;
    // SAFETY: FIONREAD writes one int. After a failure it stays 0.
    unsafe { libc::ioctl(socket, libc::FIONREAD, &raw mut unread) };
    (unread > 0).then(|| describe_socket(socket))
}

#[allow(unsafe_code)]
fn describe_socket(socket: RawFd) -> libc::tcp_info {
    // SAFETY: plain data, for which all zeros is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut len = size_of_val(&info) as libc::socklen_t;
    let into = (&raw mut info).cast();
    // SAFETY: the kernel writes at most `len` bytes. After a failure they stay 0.
    unsafe { libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut len) };
    info
}
