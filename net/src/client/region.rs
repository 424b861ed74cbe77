//! The requests of a relay between regions.

use coronet_model::CoreId;

use super::call::Target;
use super::{Client, ClientError, RequestOptions};
use crate::codec::{ClusterRequest, Request};

impl Client {
    /// Sends a CLUSTER request to the node that this client connected to first, without retries.
    /// Returns the body of the reply. For tools; applications do not need it.
    pub async fn call_cluster(&self, request: ClusterRequest<'_>) -> Result<Vec<u8>, ClientError> {
        let options = RequestOptions::new().max_retries(0);
        let request = Request::Cluster(request);
        Ok(self.inner.call(Target::Core(CoreId(0)), &request, &options).await?.last.body)
    }
}
