//! Recording of the requests that a node receives.

use coronet_model::CoreId;

use super::call::Target;
use super::{Client, ClientError, RequestOptions};
use crate::codec::{Request, TraceBatch, TraceRequest};

impl Client {
    /// Starts, reads or stops a recording of the requests for this client's keyspace that one data
    /// core receives. The core ends a recording that is not read for 10 s.
    ///
    /// Use a [pinned](super::ClientBuilder::pinned) client to choose the node of a cluster. The
    /// request is never retried, because the records of a lost reply would be silently lost.
    ///
    /// ```no_run
    /// use coronet_net::codec::{TraceAction, TraceRequest};
    /// use coronet_model::CoreId;
    ///
    /// # async fn example(client: coronet_net::client::Client, session: u64)
    /// # -> Result<(), coronet_net::client::ClientError> {
    /// client.trace(CoreId(0), TraceRequest { action: TraceAction::Start, session }).await?;
    /// let stop = TraceRequest { action: TraceAction::Stop, session };
    /// println!("{} requests", client.trace(CoreId(0), stop).await?.records.len());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn trace(
        &self,
        core: CoreId,
        request: TraceRequest,
    ) -> Result<TraceBatch, ClientError> {
        let options = RequestOptions::new().max_retries(0);
        let request = Request::Trace(request);
        let replies = self.inner.call(Target::Core(core), &request, &options).await?;
        Ok(TraceBatch::decode(&replies.last.body)?)
    }
}
