//! The last slow requests of one core.

use std::collections::VecDeque;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::KeyspaceId;
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_text::{KeyMask, format_count};

use super::replies::ReplyGroup;
use crate::node::counters::TimedOp;

pub(super) const MAX_SLOW_REQUESTS: usize = 32;
/// At most one line per second, so that an overloaded core does not flood the log.
const MIN_LINE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(super) struct SlowEntry {
    pub op: TimedOp,
    pub requests: ReplyGroup,
    pub replied_at: Nanos,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SlowLog {
    pub(super) entries: VecDeque<SlowEntry>,
    next_line: Nanos,
    /// Slow requests since the last line.
    unlogged: u64,
}

impl SlowLog {
    /// Returns a line for the log if one is due.
    pub fn record(
        &mut self,
        op: TimedOp,
        requests: &ReplyGroup,
        now: Nanos,
        secret: MaskSecret,
        format_name: impl FnOnce(KeyspaceId) -> String,
    ) -> Option<String> {
        self.entries.truncate(MAX_SLOW_REQUESTS - 1);
        self.entries.push_front(SlowEntry { op, requests: *requests, replied_at: now });
        self.unlogged += u64::from(requests.count);
        if now < self.next_line {
            return None;
        }
        self.next_line = now.after(MIN_LINE_INTERVAL);
        let name = format_name(requests.tag.keyspace);
        let keyspace = match requests.tag.keyspace {
            KeyspaceId::DEFAULT => String::new(),
            _ => format!(" in keyspace {name}"),
        };
        Some(format!(
            "slow request: {} \"{}\"{keyspace} took {} ms, result {}; {} on this \
             core since the last such line; see coronet top, or repeat it with --explain",
            op.name(),
            requests
                .tag
                .key
                .excerpt()
                .format_name(KeyMask { secret: secret.bytes, keyspace: &name }, false),
            now.since(requests.arrived).as_millis(),
            requests.result.name(),
            format_count(std::mem::take(&mut self.unlogged), "slow request")
        ))
    }
}
