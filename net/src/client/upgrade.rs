//! The version of the cluster, and the releases of its nodes.

use coronet_ring::upgrade::ClusterVersion;
use serde::Deserialize;

use super::{Client, ClientError};
use crate::codec::ClusterRequest;
use crate::report::{ReportKind, VersionStatus};

#[derive(Deserialize)]
struct StatusDocument {
    versions: Option<VersionStatus>,
}

impl Client {
    /// Reads the version of the cluster and the releases of its nodes, as the node that this client
    /// connected to first knows them. `None` if that node runs release 0.1.0.
    pub async fn versions(&self) -> Result<Option<VersionStatus>, ClientError> {
        match serde_json::from_str(&self.fetch_report(ReportKind::Status).await?) {
            Ok(StatusDocument { versions }) => Ok(versions),
            Err(error) => Err(ClientError::Protocol(format!("invalid status report: {error}"))),
        }
    }

    /// Ends a rolling upgrade; afterwards no node can go back. Refused unless all nodes are
    /// reachable and support the version. Can be repeated.
    pub async fn raise_cluster_version(&self, to: ClusterVersion) -> Result<(), ClientError> {
        self.call_cluster(ClusterRequest::Change(&to.encode_request())).await.map(drop)
    }
}
