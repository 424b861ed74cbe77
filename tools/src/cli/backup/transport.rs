//! The transport of backups and restores to a real cluster.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, Instant};

use anstream::eprintln;
use coronet_net::client::{Client, ClientError, RawReply, RequestOptions};
use coronet_net::codec::Request;
use coronet_net::report::MemberStatus;
use coronet_net::{Durability, Limits, Quorum, QuorumMode};

use super::location::DEFAULT_RETRY_TIMEOUT;
use super::window::TransferWindow;
use super::{read_own_clock, report_retry};
use crate::cli::admin::ADMIN_TIMEOUT;
use crate::cli::client::configure_client;
use coronet_backup::catalog::format_time;
use coronet_backup::{Destination, Transport};

/// A clock counts as wrong beyond 2 s, as that of a node does.
const MAX_CLOCK_OFFSET_MICROS: u64 = 2_000_000;

pub struct ClientTransport {
    pub cluster: Client,
    contact: Client,
    /// Pinned clients by node id.
    nodes: RefCell<BTreeMap<String, Client>>,
    options: RequestOptions,
    window: TransferWindow,
    retry_timeout: Cell<Duration>,
    started_at: Instant,
    /// The cluster time at `started_at`.
    started_micros: u64,
}

impl ClientTransport {
    /// `quorum` applies to reads and writes of keys.
    pub async fn connect(addr: &str, quorum: Quorum) -> Result<Self, ClientError> {
        let contact = configure_client().pinned().connect(addr).await?;
        // The address that a standalone node advertises may not be reachable.
        let nodes = BTreeMap::from([(contact.layout().node_id().to_string(), contact.clone())]);
        let options = RequestOptions::new().r(quorum).w(quorum).quorum_mode(QuorumMode::Strict);
        let cluster = configure_client().connect(addr).await?;
        let started_micros = fetch_cluster_time(&contact).await?;
        Ok(ClientTransport {
            cluster,
            contact,
            nodes: RefCell::new(nodes),
            options: options.durability(Durability::Durable),
            window: TransferWindow::new(),
            retry_timeout: Cell::new(DEFAULT_RETRY_TIMEOUT),
            started_at: Instant::now(),
            started_micros,
        })
    }

    pub fn set_retry_timeout(&self, timeout: Duration) {
        self.retry_timeout.set(timeout);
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

/// Prefers this machine's clock if it is right, because a reply is late by its latency.
async fn fetch_cluster_time(client: &Client) -> Result<u64, ClientError> {
    let reported = client.fetch_server_micros().await?;
    let own = read_own_clock();
    if own.abs_diff(reported) <= MAX_CLOCK_OFFSET_MICROS {
        return Ok(own);
    }
    eprintln!(
        "this machine's clock shows {}; using the cluster time, {}; check the clocks",
        format_time(own),
        format_time(reported),
    );
    Ok(reported)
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
            _ if matches!(request, Request::Checkpoint(_))
                || matches!(to, Destination::Keyspace(_)) =>
            {
                let send = async |timeout| {
                    client.send_raw(request, &self.options.clone().timeout(timeout)).await
                };
                self.window.run(send).await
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
        self.started_micros + self.now().as_micros() as u64
    }

    fn retry_timeout(&self) -> Duration {
        self.retry_timeout.get()
    }

    fn report_retry(&self, error: &dyn Error) {
        report_retry(&error.to_string());
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}
