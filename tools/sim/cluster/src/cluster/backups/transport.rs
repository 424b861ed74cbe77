//! The transport of backups and restores to a simulated cluster.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::client::{ClientError, RawReply};
use coronet_net::codec::Request;
use coronet_net::{Limits, Quorum, RequestHeader, Status};
use coronet_ring::KeyspaceId;
use coronet_sim::SimEnv;

use crate::NodeTransport;
use crate::cluster::clients::Directory;
use crate::cluster::requests::{RESPONSE_TIMEOUT, build_strict_consistency, connect, with_timeout};
use coronet_backup::{Destination, Transport};

/// Two siblings together exceed this limit, so they are restored in parts.
const MAX_VALUE_BYTES: usize = 2 * super::round::VALUE_BYTES;

pub(super) struct SimTransport {
    pub env: SimEnv,
    pub directory: Directory,
}

impl SimTransport {
    fn choose_node(&self, to: Destination<'_>) -> Option<Rc<NodeTransport>> {
        let nodes = self.directory.borrow();
        let mut running = nodes.iter().flatten();
        let node = match to {
            Destination::Node(member) => {
                running.find(|node| node.node_id().is_some_and(|id| id.to_string() == member.node))
            }
            Destination::Contact | Destination::Keyspace(_) => {
                running.cycle().nth(self.env.random() as usize % nodes.len())
            }
        };
        node.cloned()
    }

    /// Makes one attempt, on a connection of its own.
    pub async fn send_with_header(
        &self,
        to: Destination<'_>,
        request: &Request<'_>,
        mut header: RequestHeader,
    ) -> Result<RawReply, ClientError> {
        if let Destination::Keyspace(name) = to {
            header.keyspace = KeyspaceId::of(name);
        }
        let call = async {
            connect(&self.env, &self.choose_node(to)?).await?.call(request, &header, None).await
        };
        let reply = with_timeout(&self.env, RESPONSE_TIMEOUT, call).await.flatten();
        let reply = reply.ok_or(ClientError::Timeout { possibly_applied: true })?;
        if let Status::Error(code) = reply.header.status {
            let possibly_applied = code.possibly_applied();
            return Err(ClientError::Server { code, text: String::new(), possibly_applied });
        }
        Ok(RawReply { flags: reply.header.flags, body: reply.body })
    }
}

impl Transport for SimTransport {
    async fn send_request(
        &self,
        to: Destination<'_>,
        request: &Request<'_>,
    ) -> Result<RawReply, ClientError> {
        let header = RequestHeader {
            r: Quorum::ALL,
            w: Quorum::ALL,
            consistency: build_strict_consistency(),
            ..RequestHeader::new(request.op(), 0)
        };
        self.send_with_header(to, request, header).await
    }

    fn limits(&self) -> Limits {
        Limits { max_value: MAX_VALUE_BYTES as u32, ..Limits::default() }
    }

    fn now(&self) -> Duration {
        Duration::from_nanos(self.env.now().0)
    }

    fn wall_micros(&self) -> u64 {
        self.env.wall_micros()
    }

    async fn sleep(&self, duration: Duration) {
        self.env.sleep(duration).await;
    }
}
