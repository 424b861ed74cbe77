//! Requests that observe or administer a node, instead of reading or writing keys.

use std::time::Duration;

use coronet_model::CoreId;
use coronet_model::topology::TopologyChange;

use super::call::Target;
use super::host::Instant;
use super::{Client, ClientError, RequestOptions};
use crate::codec::{AdminRequest, ClusterRequest, Request, RouteReply, StatsReply};

impl Client {
    /// Reads the counters of the node this client connected to first, summed over its cores.
    pub async fn stats(&self) -> Result<StatsReply, ClientError> {
        self.stats_from(CoreId(0)).await
    }

    /// Like [`stats`](Client::stats), but sends the request to the given data core. Every core
    /// returns the counters of the whole node, so this also shows whether a core responds.
    pub async fn stats_from(&self, core: CoreId) -> Result<StatsReply, ClientError> {
        let options = RequestOptions::default();
        let replies = self.inner.call(Target::Core(core), &Request::Stats, &options).await?;
        Ok(StatsReply::decode(&replies.last.body)?)
    }

    /// Runs an administrative command on the node this client connected to first, and returns the
    /// command's result as counters.
    ///
    /// Use a [pinned](ClientBuilder::pinned) client to choose the node of a cluster. Of the options
    /// only timeout and retries matter.
    pub async fn admin(
        &self,
        command: AdminRequest<'_>,
        options: &RequestOptions,
    ) -> Result<StatsReply, ClientError> {
        let request = Request::Admin(command);
        let replies = self.inner.call(Target::Core(CoreId(0)), &request, options).await?;
        Ok(StatsReply::decode(&replies.last.body)?)
    }

    /// Returns what the node that this client connected to first knows of its cluster: members,
    /// keyspaces and topology, as an encoded snapshot of its gossip.
    pub async fn cluster_view(&self) -> Result<Vec<u8>, ClientError> {
        let options = RequestOptions::default();
        let request = Request::Cluster(ClusterRequest::View);
        let replies = self.inner.call(Target::Core(CoreId(0)), &request, &options).await?;
        Ok(replies.last.body)
    }

    /// Changes the topology of the cluster: begins a change of its placement, or cancels one.
    /// Returns once the change has begun, not when it has finished.
    pub async fn change_topology(&self, change: &impl TopologyChange) -> Result<(), ClientError> {
        let encoded = change.encode_change();
        let request = Request::Cluster(ClusterRequest::Change(&encoded));
        let options = RequestOptions::default();
        self.inner.call(Target::Core(CoreId(0)), &request, &options).await?;
        Ok(())
    }

    /// Sends `payload` to a data core, which returns it unchanged. Returns the round-trip time.
    pub async fn ping(&self, core: CoreId, payload: &[u8]) -> Result<Duration, ClientError> {
        let started = Instant::now();
        let request = Request::Ping(payload);
        let options = RequestOptions::default();
        let replies = self.inner.call(Target::Core(core), &request, &options).await?;
        if replies.last.body != payload {
            let sent = payload.len();
            let text = format!("PING reply differs from the {sent} bytes sent: report this bug");
            return Err(ClientError::Protocol(text));
        }
        Ok(started.elapsed())
    }

    /// Returns the time until any node has responded.
    pub async fn ping_any(&self) -> Result<Duration, ClientError> {
        let started = Instant::now();
        self.inner.call(Target::AnyNode, &Request::Ping(b""), &RequestOptions::default()).await?;
        Ok(started.elapsed())
    }

    /// Returns the partition, node and data core that serve a key, according to the node that
    /// receives the request. For diagnosis: other methods route on their own.
    pub async fn route(&self, key: &[u8]) -> Result<RouteReply, ClientError> {
        self.inner.check_key(key)?;
        let options = RequestOptions::default();
        let request = Request::Route { key };
        let replies = self.inner.call(Target::Key(key), &request, &options).await?;
        Ok(RouteReply::decode(&replies.last.body)?)
    }
}
