//! The transport of backups and restores to a real cluster.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use coronet_net::client::{Client, ClientError, RawReply, RequestOptions};
use coronet_net::codec::Request;
use coronet_net::report::MemberStatus;
use coronet_net::{Durability, Limits, Quorum, QuorumMode};

use crate::cli::admin::ADMIN_TIMEOUT;
use crate::cli::client::configure_client;
use coronet_backup::{Destination, Transport};

pub struct ClientTransport {
    pub cluster: Client,
    contact: Client,
    /// Pinned clients by node id.
    nodes: RefCell<BTreeMap<String, Client>>,
    options: RequestOptions,
    started_at: Instant,
}

impl ClientTransport {
    /// `quorum` applies to reads and writes of keys.
    pub async fn connect(addr: &str, quorum: Quorum) -> Result<Self, ClientError> {
        let contact = configure_client().pinned().connect(addr).await?;
        // The address that a standalone node advertises may not be reachable.
        let nodes = BTreeMap::from([(contact.layout().node_id().to_string(), contact.clone())]);
        let options = RequestOptions::new().r(quorum).w(quorum).quorum_mode(QuorumMode::Strict);
        Ok(ClientTransport {
            cluster: configure_client().connect(addr).await?,
            contact,
            nodes: RefCell::new(nodes),
            options: options.durability(Durability::Durable),
            started_at: Instant::now(),
        })
    }

    async fn connect_member(&self, member: &MemberStatus) -> Result<Client, ClientError> {
        if let Some(client) = self.nodes.borrow().get(&member.node) {
            return Ok(client.clone());
        }
        let client = configure_client().pinned().connect(member.address.as_str()).await?;
        self.nodes.borrow_mut().insert(member.node.clone(), client.clone());
        Ok(client)
    }
}

impl Transport for ClientTransport {
    async fn send_request(
        &self,
        to: Destination<'_>,
        request: &Request<'_>,
    ) -> Result<RawReply, ClientError> {
        let client = match to {
            Destination::Contact => self.contact.clone(),
            Destination::Node(member) => self.connect_member(member).await?,
            Destination::Keyspace(name) => self.cluster.keyspace(name),
        };
        match request {
            Request::Admin(_) => {
                client.send_raw(request, &RequestOptions::new().timeout(ADMIN_TIMEOUT)).await
            }
            _ => client.send_raw(request, &self.options).await,
        }
    }

    fn limits(&self) -> Limits {
        self.contact.layout().limits()
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn wall_micros(&self) -> u64 {
        UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}
