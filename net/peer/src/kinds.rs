//! The first byte of each message between nodes. A number is never used for another message.
//!
//! Relays are clients and may run another release. So the calls that they send, and the replies to
//! those, never change their bytes; they are marked "relay".

pub(super) const CALL_APPLY: u8 = 1;
pub(super) const CALL_MERGE: u8 = 2;
pub(super) const CALL_READ: u8 = 3; // relay
pub(super) const CALL_LIST: u8 = 4;
pub(super) const CALL_SUM_LEAVES: u8 = 5; // relay
pub(super) const CALL_LIST_LEAVES: u8 = 6; // relay
pub(super) const CALL_FETCH: u8 = 8;
pub(super) const CALL_LIST_GARBAGE: u8 = 9;
pub(super) const CALL_TAKE_OVER: u8 = 10;
pub(super) const CALL_LIST_FORGOTTEN: u8 = 11;
pub(super) const CALL_DROP_GHOSTS: u8 = 12;
pub(super) const CALL_READ_FEED: u8 = 13;
pub(super) const CALL_MERGE_DELTA: u8 = 15;
pub(super) const CALL_RELAY: u8 = 48; // relay
pub(super) const CALL_MONOTONIC_READ: u8 = 64;
pub(super) const CALL_STEP: u8 = 65;
pub(super) const CALL_FORWARD: u8 = 66;
pub(super) const CALL_SUMS: u8 = 67;
pub(super) const CALL_LIST_REGISTERS: u8 = 68;
pub(super) const CALL_ADOPT_REGISTERS: u8 = 69;
pub(super) const CALL_EXCHANGE_COLLECTED: u8 = 70;
pub(super) const CALL_LIST_TOTALS: u8 = 71;
pub(super) const CALL_LIST_GARBAGE_PLACES: u8 = 72;
pub(super) const CALL_DESCRIBE_KEYSPACE: u8 = 73;
pub(super) const CALL_COMPACT: u8 = 74;
pub(super) const CALL_ADVERTISE: u8 = 75;
pub(super) const CALL_LOAD_SCRIPTS: u8 = 76;
pub(super) const CALL_PASSING: u8 = 77;
pub(super) const CALL_READ_PART: u8 = 78;
/// No release knows this call.
pub(super) const CALL_UNKNOWN: u8 = 127;

pub(super) const REPLY_APPLIED: u8 = 16;
pub(super) const REPLY_STORED: u8 = 17; // relay
pub(super) const REPLY_COPY: u8 = 18; // relay
pub(super) const REPLY_DIGEST: u8 = 19;
pub(super) const REPLY_KEYS: u8 = 20;
pub(super) const REPLY_REFUSED: u8 = 21; // relay
pub(super) const REPLY_LEAF_SUMS: u8 = 22; // relay
pub(super) const REPLY_PAGE: u8 = 23; // relay
pub(super) const REPLY_FEED_CHUNK: u8 = 24;
pub(super) const REPLY_KEY_PAGE: u8 = 49; // relay
pub(super) const REPLY_NEEDS_COPIES: u8 = 128;
pub(super) const REPLY_REPORT: u8 = 129;
pub(super) const REPLY_PROMISE: u8 = 130;
pub(super) const REPLY_OUTBID: u8 = 131;
pub(super) const REPLY_VERDICT: u8 = 132;
pub(super) const REPLY_WAITING: u8 = 133;
pub(super) const REPLY_IN_DOUBT: u8 = 134;
pub(super) const REPLY_SNAPSHOT: u8 = 135;
pub(super) const REPLY_LOG_PAGE: u8 = 136;
pub(super) const REPLY_REGISTERS: u8 = 137;
pub(super) const REPLY_COLLECTED: u8 = 138;
pub(super) const REPLY_TOTALS: u8 = 139;
pub(super) const REPLY_GARBAGE_PLACES: u8 = 140;
pub(super) const REPLY_COUNTERS: u8 = 141;
pub(super) const REPLY_EXCERPT: u8 = 142;
/// No release knows this reply.
pub(super) const REPLY_UNKNOWN: u8 = 255;

pub(super) const NOTICE_GOSSIP: u8 = 32;
pub(super) const NOTICE_TOPOLOGY_LOG: u8 = 33;
pub(super) const NOTICE_PROGRESS: u8 = 34;
pub(super) const NOTICE_RELAY_REPORT: u8 = 35;
pub(super) const NOTICE_ANNOUNCEMENT: u8 = 36;
pub(super) const NOTICE_CLOCK: u8 = 37;
pub(super) const NOTICE_MASK_SECRET: u8 = 38;

/// Also true for the calls of later releases.
pub(super) fn is_call(kind: u8) -> bool {
    matches!(kind, 1..=15 | CALL_RELAY | 64..=127)
}

/// Also true for the replies of later releases.
#[inline]
pub(super) fn is_reply(kind: u8) -> bool {
    matches!(kind, 16..=31 | REPLY_KEY_PAGE | 128..)
}
