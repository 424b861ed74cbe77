//! Frame headers, in memory and on the wire.

use coronet_model::{CoreId, Epoch, Expiry, KeyspaceId, PartitionId};
use zerocopy::byteorder::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::flags::{Consistency, DIRECTION_REPLY, Quorum, ReplyFlags, RequestFlags};
use crate::VERSION;
use crate::error::Status;
use crate::op::Op;

/// Length of a request or reply header, length field included.
pub const HEADER_BYTES: usize = 40;

/// The checksum covers the frame from this offset: everything after length and checksum.
pub(crate) const CHECKSUM_START_OFFSET: usize = 8;

/// Start of every header, the same in both directions. No version may change it.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(crate) struct WirePrefix {
    /// Length of the frame after this field.
    pub len: U32,
    /// CRC-32C of the frame after this field.
    pub crc: U32,
    pub version: u8,
    pub op: u8,
    pub flags: U16,
    pub request_id: U64,
}

#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(crate) struct WireRequest {
    pub prefix: WirePrefix,
    pub deadline_us: U32,
    pub partition: U16,
    pub r: u8,
    pub w: u8,
    pub consistency: U16,
    pub reserved: U16,
    pub epoch: U64,
}

#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(crate) struct WireReply {
    pub prefix: WirePrefix,
    pub server_us: U32,
    pub partition: U16,
    pub acks: u8,
    pub racks: u8,
    pub status: U16,
    pub owner: U16,
    pub epoch: U64,
}

const _: () = assert!(size_of::<WireRequest>() == HEADER_BYTES);
const _: () = assert!(size_of::<WireReply>() == HEADER_BYTES);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestHeader {
    pub op: Op,
    pub flags: RequestFlags,
    /// Chosen by the client and repeated in the reply. Reusable after the last reply frame.
    pub request_id: u64,
    /// Time left until the client's deadline, in microseconds; 0 for the node's default.
    pub deadline_us: u32,
    /// The key's partition according to the client, or [`PartitionId::NONE`].
    pub partition: PartitionId,
    /// Read quorum.
    pub r: Quorum,
    /// Write quorum.
    pub w: Quorum,
    pub consistency: Consistency,
    /// Epoch of the placement table the client uses; 0 if it has none.
    pub epoch: Epoch,
    /// Sent in front of the body unless it is the default keyspace.
    pub keyspace: KeyspaceId,
    /// When the client first sent this write: microseconds since the Unix epoch, by the servers'
    /// clocks. Sent in front of the body if known.
    pub first_attempt: Option<u64>,
    /// Expiry of the written value. Sent in front of the body unless the keyspace's TTL applies.
    /// A duration with [`RequestFlags::LIFETIME`]: see [`Self::resolve_expiry`].
    pub expiry: Option<Expiry>,
}

impl RequestHeader {
    /// When the written value expires. Reads the clock only for a lifetime.
    #[inline]
    pub fn resolve_expiry(&self, wall_micros: impl FnOnce() -> u64) -> Option<Expiry> {
        let Expiry(millis) = self.expiry?;
        let start =
            if self.flags.contains(RequestFlags::LIFETIME) { wall_micros() / 1000 } else { 0 };
        Some(Expiry(start.saturating_add(millis)))
    }

    pub fn new(op: Op, request_id: u64) -> Self {
        Self {
            op,
            flags: RequestFlags::NONE,
            request_id,
            deadline_us: 0,
            partition: PartitionId::NONE,
            r: Quorum::DEFAULT,
            w: Quorum::DEFAULT,
            consistency: Consistency::default(),
            epoch: Epoch(0),
            keyspace: KeyspaceId::DEFAULT,
            first_attempt: None,
            expiry: None,
        }
    }

    /// The keyspace the request uses: the default one for operations that ignore the field.
    pub fn effective_keyspace(&self) -> KeyspaceId {
        if self.op.has_keyspace() { self.keyspace } else { KeyspaceId::DEFAULT }
    }

    #[inline]
    pub(crate) fn to_wire(self) -> WireRequest {
        WireRequest {
            prefix: new_prefix(self.op.to_u8(), self.flags.0, self.request_id),
            deadline_us: self.deadline_us.into(),
            partition: self.partition.0.into(),
            r: self.r.0,
            w: self.w.0,
            consistency: self.consistency.to_u16().into(),
            reserved: 0.into(),
            epoch: self.epoch.0.into(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyHeader {
    /// Number of the request's operation, which the node may not know.
    pub op: u8,
    pub flags: ReplyFlags,
    pub request_id: u64,
    /// Time between arrival and reply inside the node, in microseconds.
    pub server_us: u32,
    /// The key's partition, or the one where a listing continues, or [`PartitionId::NONE`].
    pub partition: PartitionId,
    /// Replicas that had responded when the reply was sent.
    pub acks: u8,
    /// Distinct racks of the responding replicas.
    pub racks: u8,
    pub status: Status,
    /// The core that owns the key, or [`CoreId::ANY`].
    pub owner: CoreId,
    /// Epoch of the placement table the node uses.
    pub epoch: Epoch,
}

impl ReplyHeader {
    pub fn new(op: u8, request_id: u64, status: Status) -> Self {
        Self {
            op,
            flags: ReplyFlags::NONE,
            request_id,
            server_us: 0,
            partition: PartitionId::NONE,
            acks: 0,
            racks: 0,
            status,
            owner: CoreId::ANY,
            epoch: Epoch(0),
        }
    }

    pub fn is_explanation(&self) -> bool {
        self.flags.contains(ReplyFlags::EXPLANATION)
    }

    /// Whether more frames follow for the same request.
    pub fn has_more(&self) -> bool {
        self.flags.contains(ReplyFlags::MORE)
    }

    #[inline]
    pub(crate) fn to_wire(self) -> WireReply {
        WireReply {
            prefix: new_prefix(self.op, self.flags.0 | DIRECTION_REPLY, self.request_id),
            server_us: self.server_us.into(),
            partition: self.partition.0.into(),
            acks: self.acks,
            racks: self.racks,
            status: self.status.to_u16().into(),
            owner: self.owner.0.into(),
            epoch: self.epoch.0.into(),
        }
    }

    #[inline]
    pub(crate) fn from_wire(wire: &WireReply) -> Self {
        Self {
            op: wire.prefix.op,
            flags: ReplyFlags(wire.prefix.flags.get() & !DIRECTION_REPLY),
            request_id: wire.prefix.request_id.get(),
            server_us: wire.server_us.get(),
            partition: PartitionId(wire.partition.get()),
            acks: wire.acks,
            racks: wire.racks,
            status: Status::from_u16(wire.status.get()),
            owner: CoreId(wire.owner.get()),
            epoch: Epoch(wire.epoch.get()),
        }
    }
}

/// Leaves length and checksum zero until [`FrameWriter::finish`](super::FrameWriter::finish).
fn new_prefix(op: u8, flags: u16, request_id: u64) -> WirePrefix {
    WirePrefix {
        len: 0.into(),
        crc: 0.into(),
        version: VERSION,
        op,
        flags: flags.into(),
        request_id: request_id.into(),
    }
}
