//! HELLO: opens a connection.
//!
//! The client sends it in the oldest version it speaks. Later versions may append fields to both
//! bodies; decoders ignore what follows the fields they know.

use coronet_model::bytes::Reader;
use coronet_model::{CoreId, Epoch, Incarnation, NodeId};

use super::{Credentials, DecodeError, read_u16_bytes, write_u16_bytes};
use crate::limits::{Limits, MAX_CLIENT_NAME_BYTES};
use crate::{MIN_VERSION, VERSION};

/// The body of a HELLO request: min_version u8, max_version u8, wanted core u16, features u64, name
/// (u16 length, UTF-8), then [`Credentials`] unless the body ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hello<'a> {
    pub min_version: u8,
    pub max_version: u8,
    /// Core that should serve the connection, or [`CoreId::ANY`].
    pub wanted_core: CoreId,
    /// Feature bits of the client: [`Hello::CURRENT_REPLIES`], [`Hello::DISMISSAL`],
    /// [`Hello::ASCENDING_IDS`].
    pub features: u64,
    /// Name of the client, shown to operators.
    pub name: &'a str,
    pub credentials: Option<Credentials<'a>>,
}

impl<'a> Hello<'a> {
    /// Without this bit, a node of 0.2.0 or earlier may reply in the layout of release 57a38a05.
    pub const CURRENT_REPLIES: u64 = 1;
    /// The client takes "shutting down" with id 0 as the reply to all its requests in flight.
    pub const DISMISSAL: u64 = 2;
    /// Each later request has a higher id than the one before it. A node can then refuse a large one
    /// without reading its body.
    pub const ASCENDING_IDS: u64 = 4;

    pub fn new(wanted_core: CoreId, name: &'a str) -> Self {
        Self {
            min_version: MIN_VERSION,
            max_version: VERSION,
            wanted_core,
            features: Self::CURRENT_REPLIES,
            name,
            credentials: None,
        }
    }

    /// Truncates a name longer than [`MAX_CLIENT_NAME_BYTES`].
    pub fn write(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(&[self.min_version, self.max_version]);
        body.extend_from_slice(&self.wanted_core.0.to_le_bytes());
        body.extend_from_slice(&self.features.to_le_bytes());
        let name = &self.name[..self.name.floor_char_boundary(MAX_CLIENT_NAME_BYTES)];
        write_u16_bytes(body, |body| body.extend_from_slice(name.as_bytes()));
        if let Some(credentials) = &self.credentials {
            credentials.write(body);
        }
    }

    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let truncated = DecodeError::Truncated("HELLO");
        let min_version = reader.u8().ok_or(truncated)?;
        let max_version = reader.u8().ok_or(truncated)?;
        let core = reader.u16().ok_or(truncated)?;
        let features = reader.u64().ok_or(truncated)?;
        let name = read_u16_bytes(&mut reader, "client name")?;
        if name.len() > MAX_CLIENT_NAME_BYTES {
            return Err(DecodeError::OutOfBounds("length of the client name"));
        }
        let name = std::str::from_utf8(name).map_err(|_| DecodeError::Text("client name"))?;
        let credentials =
            (!reader.is_empty()).then(|| Credentials::read(&mut reader)).transpose()?;
        Ok(Self {
            min_version,
            max_version,
            wanted_core: CoreId(core),
            features,
            name,
            credentials,
        })
    }
}

/// The newest version that both this crate and a client with this range speak.
pub fn negotiate_version(min_version: u8, max_version: u8) -> Option<u8> {
    let newest = max_version.min(VERSION);
    (newest >= min_version.max(MIN_VERSION)).then_some(newest)
}

/// The body of a HELLO reply: version u8, reserved u8, core u16, partitions u32, epoch u64, node id
/// 16 bytes, incarnation u64, features u64, max_frame u32, max_reply u32, max_key u32, max_value
/// u32, in_flight u32, cores u16, one port u16 per core, wall clock u64.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloReply {
    /// Version of all later frames on the connection.
    pub version: u8,
    /// Core that serves the connection.
    pub core: CoreId,
    pub partitions: u32,
    /// Epoch of the placement table.
    pub epoch: Epoch,
    pub node_id: NodeId,
    pub incarnation: Incarnation,
    /// Feature bits of the node: [`HelloReply::FEATURES`].
    pub features: u64,
    pub limits: Limits,
    /// Most requests the client may have in flight on the connection.
    pub in_flight: u32,
    /// Port of each data core, indexed by core. All cores may share one.
    pub ports: Vec<u16>,
    /// The node's clock, in microseconds since the Unix epoch.
    pub wall_micros: u64,
}

impl HelloReply {
    /// The node understands the request flags `LIFETIME` (2) and `LINEARIZABLE` (4).
    pub const FEATURES: u64 = 6;

    pub fn write(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(&[self.version, 0]);
        body.extend_from_slice(&self.core.0.to_le_bytes());
        body.extend_from_slice(&self.partitions.to_le_bytes());
        body.extend_from_slice(&self.epoch.0.to_le_bytes());
        body.extend_from_slice(&self.node_id.0.to_le_bytes());
        body.extend_from_slice(&self.incarnation.0.to_le_bytes());
        body.extend_from_slice(&self.features.to_le_bytes());
        body.extend_from_slice(&self.limits.max_frame.to_le_bytes());
        body.extend_from_slice(&self.limits.max_reply.to_le_bytes());
        body.extend_from_slice(&self.limits.max_key.to_le_bytes());
        body.extend_from_slice(&self.limits.max_value.to_le_bytes());
        body.extend_from_slice(&self.in_flight.to_le_bytes());
        let ports = &self.ports[..self.ports.len().min(usize::from(u16::MAX))];
        body.extend_from_slice(&(ports.len() as u16).to_le_bytes()); // at most 65,535
        ports.iter().for_each(|port| body.extend_from_slice(&port.to_le_bytes()));
        body.extend_from_slice(&self.wall_micros.to_le_bytes());
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        Self::read(&mut Reader::new(body)).ok_or(DecodeError::Truncated("HELLO reply"))
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let version = reader.u8()?;
        reader.u8()?;
        let core = CoreId(reader.u16()?);
        let partitions = reader.u32()?;
        let epoch = Epoch(reader.u64()?);
        let node_id = NodeId(reader.u128()?);
        let incarnation = Incarnation(reader.u64()?);
        let features = reader.u64()?;
        let limits = Limits {
            max_frame: reader.u32()?,
            max_reply: reader.u32()?,
            max_key: reader.u32()?,
            max_value: reader.u32()?,
        };
        let in_flight = reader.u32()?;
        let cores = usize::from(reader.u16()?);
        let (ports, _) = reader.take(cores * 2)?.as_chunks();
        let ports = ports.iter().copied().map(u16::from_le_bytes).collect();
        Some(Self {
            version,
            core,
            partitions,
            epoch,
            node_id,
            incarnation,
            features,
            limits,
            in_flight,
            ports,
            wall_micros: reader.u64()?,
        })
    }
}
