//! When a connection has waited too long for its client, and what the client is told.

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;

use super::connection::Connection;
use crate::node::shard::config::Limits;
use crate::node::shard::error::RequestError;

/// Why a connection is closed without a protocol error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    Hello,
    PartialFrame,
    Idle,
}

/// The timeout that the client has exceeded. Time that it waits for this node does not count.
pub(super) fn check_timeouts(conn: &Connection, limits: &Limits, now: Nanos) -> Option<Timeout> {
    if conn.is_closing || conn.hand_over.is_some() || !conn.read_ahead.is_off() {
        return None;
    }
    if (!conn.has_greeted || conn.is_anonymous()) && now.since(conn.opened) >= limits.hello_timeout
    {
        return Some(Timeout::Hello);
    }
    if conn.input.is_frame_overdue(limits.frame_timeout, now) {
        return Some(Timeout::PartialFrame);
    }
    let is_idle = conn.in_flight.count() == 0 && !conn.has_output() && conn.input.is_empty();
    let is_due =
        !limits.idle_timeout.is_zero() && now.since(conn.input.arrived()) >= limits.idle_timeout;
    (is_idle && is_due).then_some(Timeout::Idle)
}

impl RequestError {
    pub(super) fn from_timeout(timeout: Timeout, limits: &Limits) -> Self {
        match timeout {
            Timeout::Hello => {
                let limit = limits.hello_timeout;
                let text = format!("no HELLO received within {limit:?}: send it after connecting");
                Self::new(ErrorCode::HelloRequired, text)
            }
            Timeout::PartialFrame => {
                let limit = limits.frame_timeout;
                let text = format!("the frame was incomplete after {limit:?}: check the network");
                Self::new(ErrorCode::BadFrame, text)
            }
            Timeout::Idle => {
                let limit = limits.idle_timeout;
                let text = format!("the connection was idle for {limit:?}: connect again");
                Self::new(ErrorCode::DeadlineExceeded, text)
            }
        }
    }
}
