//! The version of the cluster, and the releases, clocks and concerns of its nodes.

use coronet_model::topology::ClusterVersion;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{Client, ClientError};
use crate::codec::ClusterRequest;
use crate::report::{
    ClockStatus, Concern, KeyspaceStorage, MachineStatus, ReportKind, VersionStatus, VoterStatus,
};

#[derive(Deserialize)]
struct StatusDocument {
    versions: VersionStatus,
    clocks: ClockStatus,
    voters: VoterStatus,
    storage: Option<Vec<KeyspaceStorage>>,
    machine: Option<MachineStatus>,
    concerns: Option<Vec<Concern>>,
}

impl Client {
    /// Reads the version of the cluster and the releases of its nodes, as the node that this client
    /// connected to first knows them.
    pub async fn versions(&self) -> Result<VersionStatus, ClientError> {
        Ok(self.fetch_status_document().await?.versions)
    }

    /// Reads how far the clocks of the nodes are from the cluster time, as the node that this client
    /// connected to first measures it.
    pub async fn clocks(&self) -> Result<ClockStatus, ClientError> {
        Ok(self.fetch_status_document().await?.clocks)
    }

    /// Reads what needs a person on the node that this client connected to first. `None` if the
    /// release of that node does not report it.
    pub async fn concerns(&self) -> Result<Option<Vec<Concern>>, ClientError> {
        Ok(self.fetch_status_document().await?.concerns)
    }

    /// Reads the compaction policy and the amplification of each keyspace, on the node that this
    /// client connected to first. Empty if that node runs a release before 0.2.0.
    pub async fn keyspace_storage(&self) -> Result<Vec<KeyspaceStorage>, ClientError> {
        Ok(self.fetch_status_document().await?.storage.unwrap_or_default())
    }

    /// Reads the hardware of the node that this client connected to first. `None` if the release of
    /// that node does not report it.
    pub async fn machine(&self) -> Result<Option<MachineStatus>, ClientError> {
        Ok(self.fetch_status_document().await?.machine)
    }

    async fn fetch_status_document(&self) -> Result<StatusDocument, ClientError> {
        self.fetch_status_as().await
    }

    /// Reads the members that `T` names from the status of the node this client connected to first.
    pub async fn fetch_status_as<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_str(&self.fetch_report(ReportKind::Status).await?)
            .map_err(|error| ClientError::Protocol(format!("invalid status report: {error}")))
    }

    /// Reads who votes on changes of the cluster and what is pending, as the node that this client
    /// connected to first knows it.
    pub async fn voters(&self) -> Result<VoterStatus, ClientError> {
        Ok(self.fetch_status_document().await?.voters)
    }

    /// Ends a rolling upgrade; afterwards no node can go back. Refused unless all nodes are
    /// reachable and support the version. Can be repeated.
    pub async fn raise_cluster_version(&self, to: ClusterVersion) -> Result<(), ClientError> {
        self.call_cluster(ClusterRequest::Change(&to.encode_request())).await.map(drop)
    }
}
