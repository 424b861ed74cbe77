//! Replies to clients: where they go, and their headers.

use crate::node::request::Protocol;
use coronet_lsm::env::Nanos;
use coronet_net::codec::ErrorReply;
use coronet_net::{ErrorCode, FrameWriter, ReplyFlags, ReplyHeader, Status};
use coronet_ring::quorum::AckSummary;
use coronet_ring::{CoreId, Epoch, PartitionId};

use super::{PendingReply, ReplyAddress};
use crate::node::overload::load_shedding::QueuePosition;
use crate::node::{ConnId, CoreMessage, NodeEnv};

impl PendingReply {
    /// `me`: the core that executes the request.
    pub(in crate::node) fn new(
        to: ReplyAddress,
        deadline_us: u32,
        me: CoreId,
        epoch: Epoch,
    ) -> Self {
        let nanos = u64::from(deadline_us).saturating_mul(1000);
        PendingReply {
            to,
            is_forwarded: to.core != me,
            deadline: (nanos > 0).then(|| Nanos(to.arrived.0.saturating_add(nanos))),
            partition: PartitionId::NONE,
            owner: CoreId::ANY,
            epoch,
        }
    }

    pub(in crate::node) fn conn(&self) -> ConnId {
        self.to.conn
    }

    /// Whether a front end reads the reply, which then needs no checksum.
    pub(in crate::node) fn is_translated(&self) -> bool {
        self.to.route.protocol != Protocol::Binary
    }

    pub(in crate::node) fn set_queue_position(&mut self, position: QueuePosition) {
        self.to.tag.position = position;
    }

    pub(in crate::node) fn is_expired(&self, now: Nanos) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// The header of a reply by the replica on this node alone.
    pub(in crate::node) fn build_header(&self, status: Status) -> ReplyHeader {
        ReplyHeader {
            flags: if self.is_forwarded { ReplyFlags::FORWARDED } else { ReplyFlags::NONE },
            partition: self.partition,
            acks: 1,
            racks: 1,
            owner: self.owner,
            epoch: self.epoch,
            ..ReplyHeader::new(self.to.op, self.to.request_id, status)
        }
    }

    /// A header with the time that the server has spent on the request.
    pub(in crate::node) fn build_timed_header(&self, status: Status, now: Nanos) -> ReplyHeader {
        let micros = now.since(self.to.arrived).as_micros();
        ReplyHeader {
            server_us: u32::try_from(micros).unwrap_or(u32::MAX),
            ..self.build_header(status)
        }
    }

    /// The header of a coordinated request.
    pub(in crate::node) fn build_quorum_header(
        &self,
        status: Status,
        acks: &AckSummary,
        now: Nanos,
    ) -> ReplyHeader {
        let mut header = self.build_timed_header(status, now);
        if acks.sloppy {
            header.flags = header.flags | ReplyFlags::SLOPPY;
        }
        if acks.repaired {
            header.flags = header.flags | ReplyFlags::REPAIRED;
        }
        if acks.hedged {
            header.flags = header.flags | ReplyFlags::HEDGED;
        }
        ReplyHeader { acks: acks.acknowledgments, racks: acks.racks, ..header }
    }
}

/// Replies that the control core writes itself: STATS, ADMIN, KEYSPACE, TOPOLOGY.
impl ReplyAddress {
    pub(in crate::node) fn send_ok<E: NodeEnv>(
        &self,
        env: &E,
        write_body: impl FnOnce(&mut Vec<u8>),
    ) {
        env.send(self.core, self.encode_reply(Status::Ok, Epoch(0), write_body));
    }

    /// `epoch` is the version of the placement table in the reply.
    pub(in crate::node) fn send_placement<E: NodeEnv>(
        &self,
        env: &E,
        epoch: Epoch,
        write_body: impl FnOnce(&mut Vec<u8>),
    ) {
        env.send(self.core, self.encode_reply(Status::Ok, epoch, write_body));
    }

    pub(in crate::node) fn send_error<E: NodeEnv>(&self, env: &E, code: ErrorCode, text: &str) {
        env.send(self.core, self.encode_error(code, text));
    }

    pub(in crate::node) fn encode_reply(
        &self,
        status: Status,
        epoch: Epoch,
        write_body: impl FnOnce(&mut Vec<u8>),
    ) -> CoreMessage {
        let mut frame = Vec::new();
        let header = ReplyHeader { epoch, ..ReplyHeader::new(self.op, self.request_id, status) };
        let mut writer = FrameWriter::reply(&mut frame, &header);
        write_body(writer.body());
        writer.finish();
        CoreMessage::Reply { to: *self, frame }
    }

    pub(in crate::node) fn encode_error(&self, code: ErrorCode, text: &str) -> CoreMessage {
        let write = |body: &mut Vec<u8>| ErrorReply { retry_after_ms: 0, text }.write(body);
        self.encode_reply(code.into(), Epoch(0), write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_reports_acks_epoch_and_server_time() {
        let core = CoreId(0);
        let conn = ConnId(1);
        let arrived = Nanos(0);
        let to = ReplyAddress {
            core,
            conn,
            request_id: 7,
            op: 4,
            arrived,
            cost: 0,
            waiter: Default::default(),
            route: Default::default(),
            tag: Default::default(),
        };
        let epoch = Epoch(9);
        let reply = PendingReply::new(to, 0, core, epoch);
        let plain = AckSummary { acknowledgments: 3, racks: 2, ..AckSummary::default() };
        for (acks, flags) in [
            (plain, ReplyFlags::NONE),
            (AckSummary { sloppy: true, ..plain }, ReplyFlags::SLOPPY),
            (AckSummary { repaired: true, ..plain }, ReplyFlags::REPAIRED),
            (AckSummary { hedged: true, ..plain }, ReplyFlags::HEDGED),
        ] {
            let header = reply.build_quorum_header(Status::Ok, &acks, Nanos(5_000));
            assert_eq!((header.acks, header.racks, header.flags), (3, 2, flags));
            assert_eq!((header.server_us, header.epoch, header.request_id), (5, epoch, 7));
        }
    }
}
