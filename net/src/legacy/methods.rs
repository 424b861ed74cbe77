//! Methods and variants under their names in release 57a38a05.
#![allow(non_upper_case_globals)]

use crate::client::{
    Client, ClientBuilder, ClientError, Layout, ListOptions, Position, RequestOptions, Topology,
};
use crate::codec::{GetReplyWriter, MultiGetWriter, StatsReply};
use crate::peer::{FrameKind, HandshakeError, PeerHandshake};
use crate::{ErrorCode, FrameError, FrameWriter, ReplyHeader, RequestHeader};
use coronet_ring::{CoreId, KeyspaceId, PartitionId};
use std::time::Duration;

impl ErrorCode {
    #[deprecated(note = "use `is_retryable`")]
    pub fn retryable(self) -> bool {
        self.is_retryable()
    }
}

impl FrameError {
    #[deprecated(note = "use `is_fatal`")]
    pub fn fatal(&self) -> bool {
        self.is_fatal()
    }
}

impl FrameWriter<'_> {
    #[deprecated(note = "use `set_reply_header`")]
    pub fn set_reply(&mut self, header: &ReplyHeader) {
        self.set_reply_header(header);
    }
}

impl ReplyHeader {
    #[deprecated(note = "use `has_more`")]
    pub fn more(&self) -> bool {
        self.has_more()
    }
}

impl RequestHeader {
    #[deprecated(note = "use `effective_keyspace`")]
    pub fn space(&self) -> KeyspaceId {
        self.effective_keyspace()
    }
}

impl ClientBuilder {
    #[deprecated(note = "use `request_timeout`")]
    pub fn timeout(self, timeout: Duration) -> Self {
        self.request_timeout(timeout)
    }

    #[deprecated(note = "use `stall_timeout`")]
    pub fn silence(self, timeout: Duration) -> Self {
        self.stall_timeout(timeout)
    }

    #[deprecated(note = "use `max_retries`")]
    pub fn retries(self, retries: u32) -> Self {
        self.max_retries(retries)
    }

    #[deprecated(note = "use `max_in_flight`")]
    pub fn in_flight(self, requests: u32) -> Self {
        self.max_in_flight(requests)
    }

    #[deprecated(note = "use `attempt_timeout`")]
    pub fn patience(self, timeout: Duration) -> Self {
        self.attempt_timeout(timeout)
    }

    #[deprecated(note = "use `topology_max_age`")]
    pub fn refresh(self, age: Duration) -> Self {
        self.topology_max_age(age)
    }
}

impl Client {
    #[deprecated(note = "use `cached_topology`")]
    pub fn known_topology(&self) -> Option<Topology> {
        self.cached_topology()
    }

    #[deprecated(note = "use `stats_from`")]
    pub async fn stats_of(&self, core: CoreId) -> Result<StatsReply, ClientError> {
        self.stats_from(core).await
    }
}

impl ClientError {
    #[deprecated(note = "use `is_retryable`")]
    pub fn retryable(&self) -> bool {
        self.is_retryable()
    }
}

impl Layout {
    #[deprecated(note = "use `locate`")]
    pub fn place(&self, key: &[u8]) -> (PartitionId, CoreId) {
        self.locate(key)
    }
}

impl ListOptions {
    #[deprecated(note = "use `page_size`")]
    pub fn page(self, keys: u32) -> Self {
        self.page_size(keys)
    }

    #[deprecated(note = "use `pages_per_request`")]
    pub fn pages(self, pages: u16) -> Self {
        self.pages_per_request(pages)
    }

    #[deprecated(note = "use `resume_from`")]
    pub fn start(self, position: Position) -> Self {
        self.resume_from(position)
    }
}

impl RequestOptions {
    #[deprecated(note = "use `min_racks`")]
    pub fn racks(self, racks: u8) -> Self {
        self.min_racks(racks)
    }

    #[deprecated(note = "use `timeout`")]
    pub fn deadline(self, timeout: Duration) -> Self {
        self.timeout(timeout)
    }

    #[deprecated(note = "use `max_retries`")]
    pub fn retries(self, retries: u32) -> Self {
        self.max_retries(retries)
    }
}

impl MultiGetWriter<'_> {
    #[deprecated(note = "use `push_found`")]
    pub fn found(&mut self, index: u16) -> GetReplyWriter<'_> {
        self.push_found(index)
    }

    #[deprecated(note = "use `push_not_found`")]
    pub fn not_found(&mut self, index: u16, context: impl FnOnce(&mut Vec<u8>)) {
        self.push_not_found(index, context);
    }

    #[deprecated(note = "use `push_error`")]
    pub fn failed(&mut self, index: u16, code: ErrorCode) {
        self.push_error(index, code);
    }
}

impl FrameKind {
    #[deprecated(note = "use `Handshake`")]
    pub const Greeting: Self = Self::Handshake;
}

impl PeerHandshake {
    #[deprecated(note = "use `check_peer`")]
    pub fn accepts(&self, other: &PeerHandshake) -> Result<(), HandshakeError> {
        self.check_peer(other)
    }
}

impl HandshakeError {
    #[deprecated(note = "use `VersionMismatch`")]
    pub const Version: Self = Self::VersionMismatch;

    #[deprecated(note = "use `ClusterMismatch`")]
    pub const Cluster: Self = Self::ClusterMismatch;

    #[deprecated(note = "use `SameNode`")]
    pub const Myself: Self = Self::SameNode;

    #[deprecated(note = "use `Malformed`")]
    pub const Unreadable: Self = Self::Malformed;
}
