//! One non-blocking connection: its buffers, and the requests in flight that replies are matched
//! to.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};

use mio::net::TcpStream;

use super::driver::{BenchError, Driver, Op, Outcome, Output, ParsedReply, WireRequest};
use super::stream::Stream;

/// Times are in nanoseconds since the generator started.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub op: Op,
    /// Key number.
    pub key: u64,
    /// Scheduled send time; equals `sent` in a closed loop.
    pub scheduled: u64,
    pub sent: u64,
}

/// Size of one read, and the minimum capacity of `Connection::partial`.
pub const READ_BUFFER_BYTES: usize = 256 * 1024;

/// Beyond it the generator waits for the socket: to encode a whole pipeline of large values would take
/// seconds, in which it sends and reads nothing.
const MAX_UNSENT_BYTES: usize = 1 << 20;

pub struct Connection<D: Driver> {
    /// `None` from a failure until the replacement.
    stream: Option<Stream<TcpStream>>,
    pub can_accept_requests: bool,
    /// Index into [`Driver::nodes`].
    pub node: usize,
    /// Server core whose keys the connection requests.
    pub core: usize,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Incomplete reply at the end of the last read; the first `partial_len` bytes are valid.
    partial: Vec<u8>,
    partial_len: usize,
    /// Encoded requests; the socket has accepted the first `written` bytes.
    output: Output<D::State>,
    written: usize,
    in_flight: InFlight,
}

impl<D: Driver> Connection<D> {
    /// `depth` is the maximum number of requests in flight.
    pub fn new(node: usize, core: usize, depth: usize) -> Self {
        Connection {
            stream: None,
            can_accept_requests: false,
            node,
            core,
            sent_bytes: 0,
            received_bytes: 0,
            partial: Vec::new(),
            partial_len: 0,
            output: Output::default(),
            written: 0,
            in_flight: InFlight::new(depth),
        }
    }

    /// Requires that no request is in flight.
    pub fn attach_stream(&mut self, stream: Stream<TcpStream>, node: usize) {
        self.partial_len = 0;
        self.output = Output::default();
        self.written = 0;
        self.stream = Some(stream);
        self.node = node;
        self.can_accept_requests = true;
    }

    /// Returns the requests that were in flight.
    pub fn close(&mut self) -> Vec<Request> {
        self.stream = None;
        self.can_accept_requests = false;
        self.in_flight.take_all()
    }

    pub fn oldest_request(&self) -> Option<&Request> {
        self.in_flight.oldest_request()
    }

    #[inline]
    pub fn has_room(&self) -> bool {
        self.can_accept_requests && self.in_flight.has_room()
    }

    pub(super) fn is_congested(&self) -> bool {
        self.output.bytes.len() - self.written >= MAX_UNSENT_BYTES
    }

    /// Appends a request to the output buffer; requires fewer than `depth` in flight.
    #[inline]
    pub fn enqueue_request(
        &mut self,
        driver: &mut D,
        request: Request,
        key: &[u8],
        wire: WireRequest<'_>,
    ) {
        let id = self.in_flight.add_request(request, D::HAS_ASCENDING_IDS);
        driver.encode(&mut self.output, id, key, wire);
    }

    /// Writes as much output as the socket accepts; the rest is sent when it is writable again.
    pub fn flush(&mut self, driver: &mut D) -> Result<(), BenchError> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        driver.finish_batch(&mut self.output)?;
        while self.written < self.output.bytes.len() {
            match stream.write(&self.output.bytes[self.written..]) {
                Ok(0) => return Err(build_closed_error()),
                Ok(written) => self.written += written,
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    // Under overload the socket may never take all of the output.
                    if self.written > self.output.bytes.len() / 4 * 3 {
                        self.sent_bytes += self.written as u64;
                        self.output.bytes.drain(..std::mem::take(&mut self.written));
                    }
                    return Ok(());
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(BenchError::io("sending requests", e)),
            }
        }
        if let Err(error) = stream.flush()
            && error.kind() != ErrorKind::WouldBlock
        {
            return Err(BenchError::io("sending requests", error));
        }
        self.sent_bytes += self.output.bytes.len() as u64;
        self.output.bytes.clear();
        self.written = 0;
        Ok(())
    }

    /// Reads until the socket is empty and passes request, outcome and reply to `complete`. All
    /// connections share `scratch`, so that it stays in the CPU cache.
    pub fn receive_replies(
        &mut self,
        driver: &mut D,
        scratch: &mut [u8],
        mut complete: impl FnMut(Request, Outcome<'_>, &[u8]) -> Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        loop {
            let Some(stream) = &mut self.stream else { return Ok(()) };
            let is_encrypted = stream.is_encrypted();
            let use_scratch = self.partial_len == 0;
            let target: &mut [u8] =
                if use_scratch { &mut *scratch } else { &mut self.partial[self.partial_len..] };
            let capacity = target.len();
            let read = match stream.read(target) {
                Ok(0) => return Err(build_closed_error()),
                Ok(read) => read,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                Err(e) => return Err(BenchError::io("reading replies", e)),
            };
            self.received_bytes += read as u64;
            if use_scratch {
                let (used, need) =
                    self.complete_replies(driver, &scratch[..read], &mut complete)?;
                if used < read {
                    self.save_partial(&scratch[used..read], need);
                }
            } else {
                let end = self.partial_len + read;
                let partial = std::mem::take(&mut self.partial);
                let (used, need) = self.complete_replies(driver, &partial[..end], &mut complete)?;
                self.partial = partial;
                self.partial.copy_within(used..end, 0);
                self.partial_len = end - used;
                self.reserve_partial(need);
            }
            // A short read has emptied the socket. Readiness is edge-triggered: new bytes raise a
            // new event. TLS reads only a part of what the socket has.
            if read < capacity && !is_encrypted {
                return Ok(());
            }
        }
    }

    /// Completes the requests of all whole replies in `input`. Returns the bytes consumed and the
    /// total length of the incomplete reply behind them, 0 if there is none.
    fn complete_replies(
        &mut self,
        driver: &mut D,
        input: &[u8],
        complete: &mut impl FnMut(Request, Outcome<'_>, &[u8]) -> Result<(), BenchError>,
    ) -> Result<(usize, usize), BenchError> {
        let mut used = 0;
        while used < input.len() {
            match driver.parse(&mut self.output.state, &input[used..])? {
                ParsedReply::Reply { consumed, id, outcome } => {
                    let request = self.in_flight.take_request(id)?;
                    complete(request, outcome, &input[used..used + consumed])?;
                    used += consumed;
                }
                ParsedReply::Skip(consumed) => used += consumed,
                ParsedReply::Incomplete(need) => return Ok((used, need)),
            }
        }
        Ok((used, 0))
    }

    fn save_partial(&mut self, rest: &[u8], need: usize) {
        self.reserve_partial(need.max(rest.len()));
        self.partial[..rest.len()].copy_from_slice(rest);
        self.partial_len = rest.len();
    }

    /// Makes room in `partial` for a reply of `need` bytes, and for at least a quarter of a read
    /// behind the bytes it holds.
    fn reserve_partial(&mut self, need: usize) {
        let len = need.max(self.partial_len).max(READ_BUFFER_BYTES) + READ_BUFFER_BYTES / 4;
        if self.partial_len > 0 || need > 0 {
            self.partial.resize(len.max(self.partial.len()), 0);
        }
    }
}

struct InFlight {
    slots: Vec<Option<Request>>,
    free_slots: Vec<usize>,
    /// Used slots with their ids on the wire, oldest request first.
    send_order: VecDeque<(usize, u64)>,
    last_id: u64,
}

impl InFlight {
    fn new(depth: usize) -> InFlight {
        InFlight {
            slots: vec![None; depth],
            free_slots: (0..depth).rev().collect(),
            send_order: VecDeque::with_capacity(depth),
            last_id: 1,
        }
    }

    #[inline]
    fn has_room(&self) -> bool {
        !self.free_slots.is_empty()
    }

    fn oldest_request(&self) -> Option<&Request> {
        self.slots[self.send_order.front()?.0].as_ref()
    }

    /// Returns the id on the wire.
    #[inline]
    fn add_request(&mut self, request: Request, is_ascending: bool) -> u64 {
        let Some(slot) = self.free_slots.pop() else { unreachable!("enqueue without room") };
        self.slots[slot] = Some(request);
        self.last_id = if is_ascending { self.last_id + 1 } else { slot as u64 };
        self.send_order.push_back((slot, self.last_id));
        self.last_id
    }

    fn take_request(&mut self, id: Option<u64>) -> Result<Request, BenchError> {
        let slot = match id {
            None => self.send_order.pop_front(),
            Some(id) => {
                let position = self.send_order.iter().position(|&(_, sent)| sent == id);
                position.and_then(|position| self.send_order.remove(position))
            }
        };
        let request = slot.and_then(|(slot, _)| {
            self.free_slots.push(slot);
            self.slots[slot].take()
        });
        request.ok_or_else(|| {
            BenchError::Protocol(match id {
                Some(id) => format!("a reply to request {id}, which is not in flight"),
                None => "a reply while no request is in flight".to_owned(),
            })
        })
    }

    fn take_all(&mut self) -> Vec<Request> {
        self.free_slots.extend(self.send_order.drain(..).map(|(slot, _)| slot));
        self.slots.iter_mut().filter_map(Option::take).collect()
    }
}

fn build_closed_error() -> BenchError {
    BenchError::io(
        "a connection was closed by the server",
        std::io::Error::from(ErrorKind::ConnectionReset),
    )
}
