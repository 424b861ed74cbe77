//! Puts the first attempt and the lifetime into a write, and reads the node's clock when needed.

use std::time::Duration;

use coronet_model::{CoreId, Expiry};

use super::builder::ClientBuilder;
use super::clock::{ClockReading, NodeClock, ServerClock};
use super::host::{Instant, wall_time};
use super::link::{Link, LinkError, Replies};
use super::lock;
use super::node::build_hello;
use crate::codec::{ConditionalReply, HelloReply, PutReply, Request};
use crate::{ErrorCode, Op, RequestFlags, RequestHeader, Status};

/// A consumer of the feed writes nothing that would reveal a step of the node's clock.
const WATCH_MAX_READING_AGE: Duration = Duration::from_secs(5);

/// The clocks that one attempt uses.
pub(super) struct Stamper<'a> {
    pub link: &'a Link,
    pub servers: &'a ServerClock,
    pub op: Op,
    pub ttl: Option<Duration>,
    pub is_linearizable: bool,
}

impl Stamper<'_> {
    /// Repeats HELLO if the request depends on a reading that may be wrong. Concurrent requests
    /// share one reading.
    pub async fn refresh_reading(&self, settings: &ClientBuilder) -> Result<(), LinkError> {
        let max_age = match self.op {
            Op::Watch => WATCH_MAX_READING_AGE,
            op if !op.is_write() => return Ok(()),
            _ => Duration::MAX,
        };
        let began = Instant::now();
        let is_usable = |now| {
            let clock = lock(&self.link.clock);
            began.saturating_duration_since(clock.reading().at) <= max_age
                && !clock.is_outdated(now, wall_time())
        };
        if is_usable(began) {
            return Ok(());
        }
        let _turn = self.link.reading_clock.lock().await;
        if !is_usable(Instant::now()) {
            let time = self.read_clock(settings).await.ok_or(LinkError { sent: false })?;
            *lock(&self.link.clock) = NodeClock::new(time);
        }
        Ok(())
    }

    async fn read_clock(&self, settings: &ClientBuilder) -> Option<u64> {
        let hello = Request::Hello(build_hello(settings, CoreId::ANY));
        let encode = |id, out: &mut _| {
            hello.encode(&RequestHeader::new(Op::Hello, id), None, out);
        };
        let replies = self.link.call(encode).await.ok();
        let reply = replies.filter(|replies| replies.status() == Status::Ok)?.last;
        Some(HelloReply::decode(&reply.body).ok()?.wall_micros)
    }

    /// Sets `first_attempt` if this attempt is the first of a write.
    pub fn stamp_header(
        &self,
        header: &mut RequestHeader,
        first_attempt: &mut Option<ClockReading>,
    ) {
        let node = lock(&self.link.clock).reading();
        let latest = self.servers.observe_reading(node);
        if !self.op.is_write() {
            return;
        }
        let at = Instant::now();
        let time = latest.estimate_time(at);
        header.first_attempt = Some(match first_attempt {
            // With a time in this node's future, what others wrote since would count as older.
            Some(first) => first.time.min(node.estimate_time(first.at)),
            None => first_attempt.insert(ClockReading { time, at }).time,
        });
        if let Some(ttl) = self.ttl {
            let millis = u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
            header.expiry = Some(Expiry(millis));
            header.flags.set(RequestFlags::LIFETIME, true);
        }
    }

    pub fn observe_reply(&self, replies: &Replies) {
        match replies.status() {
            Status::Error(ErrorCode::TooOld) => lock(&self.link.clock).refute(),
            Status::Ok if matches!(self.op, Op::Put | Op::Delete | Op::Mutate) => {
                let body = &replies.last.body;
                let written = if self.is_linearizable {
                    ConditionalReply::decode(body).ok().and_then(|reply| reply.written)
                } else {
                    PutReply::decode(body).ok()
                };
                let Some(reply) = written else { return };
                let timestamp = ClockReading { time: reply.hlc.micros(), at: Instant::now() };
                if lock(&self.link.clock).check_timestamp(timestamp) {
                    self.servers.observe_reading(timestamp);
                }
            }
            _ => {}
        }
    }
}
