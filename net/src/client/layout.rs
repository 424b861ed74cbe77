//! Routes keys to the data cores of one node.

use coronet_model::{CoreId, Epoch, NodeId, PartitionId, PartitionMap};

use crate::VERSION;
use crate::codec::HelloReply;
use crate::limits::Limits;

use super::ClientError;

/// Data cores, partitions and limits of one node, from its HELLO reply.
///
/// ```no_run
/// # async fn example(client: coronet_net::client::Client)
/// # -> Result<(), coronet_net::client::ClientError> {
/// let layout = client.layout();
/// let (partition, core) = layout.locate(b"key");
/// println!("{partition} of {}, {core} of {}", layout.partitions(), layout.cores());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    map: PartitionMap,
    epoch: Epoch,
    node_id: NodeId,
    limits: Limits,
    ports: Vec<u16>,
    features: u64,
}

impl Layout {
    pub(super) fn new(hello: &HelloReply) -> Result<Self, ClientError> {
        if hello.version != VERSION {
            let text = format!(
                "HELLO reply has protocol version {}, this client supports {VERSION}: upgrade the \
                 older side",
                hello.version
            );
            return Err(ClientError::Protocol(text));
        }
        let cores = u16::try_from(hello.ports.len()).unwrap_or(u16::MAX);
        let map = PartitionMap::new(hello.partitions, cores)
            .map_err(|error| ClientError::Protocol(error.to_string()))?;
        Ok(Self {
            map,
            epoch: hello.epoch,
            node_id: hello.node_id,
            limits: hello.limits,
            ports: hello.ports.clone(),
            features: hello.features,
        })
    }

    pub(super) fn map(&self) -> PartitionMap {
        self.map
    }

    /// Number of data cores, at least 1; the client opens one connection to each on demand.
    pub fn cores(&self) -> u16 {
        self.map.cores()
    }

    /// Number of partitions of the hash space; the same on every node of a cluster.
    pub fn partitions(&self) -> u32 {
        self.map.partitions()
    }

    /// Feature bits of the node, as in [`HelloReply::features`].
    pub fn features(&self) -> u64 {
        self.features
    }

    /// Epoch of the node's placement table.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Identifies the node across restarts and changes of address.
    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// Size limits for keys, values and frames.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns the partition of a key and the data core that owns it on this node.
    pub fn locate(&self, key: &[u8]) -> (PartitionId, CoreId) {
        let partition = self.map.partition_of(key);
        (partition, self.map.core_of(partition))
    }

    /// Port of a core. If all cores share one port, returns `dialed`, the port the client used
    /// before, so that port forwarding works.
    pub(super) fn choose_port(&self, core: CoreId, dialed: u16) -> u16 {
        match self.ports.first() {
            Some(first) if self.ports.iter().any(|port| port != first) => {
                self.ports.get(core.index()).copied().unwrap_or(dialed)
            }
            _ => dialed,
        }
    }
}
