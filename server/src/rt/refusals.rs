//! Tells the clients above the connection limit why they are turned away.
//!
//! The reply follows the client's first bytes, because clients expect none earlier. The socket then
//! stays open for a moment: closing it with unread input sends a reset, which can discard the reply.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::codec::ErrorReply;
use coronet_net::{ErrorCode, FrameWriter, Op, ReplyHeader};

use super::log::log_line;
use crate::node::ConnKind;

/// Refused connections that one port keeps open.
pub(super) const MAX_REFUSALS: usize = 32;
pub(super) const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) fn describe_limit(limit: usize) -> String {
    format!("too many connections, the limit is {limit}; raise limits.connections")
}

pub(super) fn encode_refusal(kind: ConnKind, limit: usize) -> Vec<u8> {
    let text = describe_limit(limit);
    if let ConnKind::FrontEnd(protocol) = kind {
        return protocol.encode_refusal(&text);
    }
    let mut frame = Vec::new();
    let header = ReplyHeader::new(Op::Hello.to_u8(), 0, ErrorCode::Busy.into());
    let mut writer = FrameWriter::reply(&mut frame, &header);
    ErrorReply { retry_after_ms: 0, text: &text }.write(writer.body());
    writer.finish();
    frame
}

/// The refused connections of one port without TLS, oldest first.
pub(super) struct Refusals {
    limit: usize,
    reply: Vec<u8>,
    clients: VecDeque<RefusedClient>,
    next_log: Nanos,
}

impl Refusals {
    pub(super) fn new(kind: ConnKind, limit: usize) -> Self {
        let reply = encode_refusal(kind, limit);
        Refusals { limit, reply, clients: VecDeque::new(), next_log: Nanos(0) }
    }

    pub(super) fn push(&mut self, stream: TcpStream, now: Nanos) {
        if now >= self.next_log {
            self.next_log = now.after(LOG_INTERVAL);
            log_line(format!("coronetd: refusing clients: {}", describe_limit(self.limit)));
        }
        if self.clients.len() == MAX_REFUSALS
            && let Some(mut oldest) = self.clients.pop_front()
        {
            oldest.poll(&self.reply);
        }
        if stream.set_nonblocking(true).is_ok() {
            let deadline = now.after(REFUSAL_TIMEOUT);
            self.clients.push_back(RefusedClient { stream, deadline, is_told: false });
        }
    }

    pub(super) fn tick(&mut self, now: Nanos) {
        self.clients.retain_mut(|client| client.poll(&self.reply) && now < client.deadline);
    }
}

struct RefusedClient {
    stream: TcpStream,
    deadline: Nanos,
    is_told: bool,
}

impl RefusedClient {
    /// Discards input and answers the first. Returns whether the connection is still open.
    fn poll(&mut self, reply: &[u8]) -> bool {
        match self.stream.read(&mut [0; 16 << 10]) {
            Ok(0) => false,
            Ok(_) if self.is_told => true,
            Ok(_) => {
                self.is_told = true;
                self.stream.write_all(reply).and(self.stream.shutdown(Shutdown::Write)).is_ok()
            }
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        }
    }
}
