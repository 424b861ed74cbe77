//! How backups and restores reach a cluster: through the client library, or in the simulator.

use std::error::Error;
use std::time::Duration;

use coronet_net::client::{ClientError, RawReply};
use coronet_net::codec::{
    KeyspaceAction, KeyspaceInfo, KeyspaceReply, KeyspaceRequest, Request, Settings,
};
use coronet_net::report::{MemberStatus, NodeStatus, ReportKind};
use coronet_net::{ErrorCode, Limits};

#[derive(Debug, Clone, Copy)]
pub enum Destination<'a> {
    /// The node that the operator has named.
    Contact,
    Node(&'a MemberStatus),
    /// Any coordinator, with a strict quorum in this keyspace.
    Keyspace(&'a str),
}

#[allow(async_fn_in_trait)] // the futures stay on one thread
pub trait Transport {
    async fn send_request(
        &self,
        to: Destination<'_>,
        request: &Request<'_>,
    ) -> Result<RawReply, ClientError>;

    fn limits(&self) -> Limits;

    /// Monotonic time since an arbitrary origin.
    fn now(&self) -> Duration;

    /// Microseconds since the Unix epoch, in cluster time.
    fn wall_micros(&self) -> u64;

    async fn sleep(&self, duration: Duration);

    /// A request is repeated for this long after its first failure.
    fn retry_timeout(&self) -> Duration {
        RETRY_TIMEOUT
    }

    /// Receives the error of each attempt that is repeated.
    fn report_retry(&self, _error: &dyn Error) {}

    async fn fetch_status(&self, from: Destination<'_>) -> Result<NodeStatus, ClientError> {
        let reply = self.send_request(from, &Request::Report(ReportKind::Status)).await?;
        serde_json::from_slice(&reply.body)
            .map_err(|error| ClientError::Protocol(format!("invalid status report: {error}")))
    }

    async fn list_keyspaces(
        &self,
        from: Destination<'_>,
    ) -> Result<Vec<KeyspaceInfo>, ClientError> {
        let mut buffer = Vec::new();
        let settings = Settings::encode([], &mut buffer);
        let request = KeyspaceRequest { action: KeyspaceAction::List, name: "", settings };
        let reply = self.send_request(from, &Request::Keyspace(request)).await?;
        Ok(KeyspaceReply::decode(&reply.body)?.keyspaces)
    }
}

/// Outlasts the restart of a node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// Repeats an idempotent operation while its errors are temporary.
pub async fn retry_request<T>(
    transport: &impl Transport,
    attempt: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut outage = Outage::default();
    loop {
        match attempt().await {
            Err(error) if is_temporary(&error) && outage.admit_retry(transport, &error) => {
                transport.sleep(RETRY_BACKOFF).await;
            }
            result => return result,
        }
    }
}

/// The failures of one operation.
#[derive(Default)]
pub struct Outage {
    started_at: Option<Duration>,
}

impl Outage {
    /// Records a failure. Returns whether there is time for another attempt.
    pub fn admit_retry(&mut self, transport: &impl Transport, error: &dyn Error) -> bool {
        let now = transport.now();
        let has_time = now - *self.started_at.get_or_insert(now) < transport.retry_timeout();
        if has_time {
            transport.report_retry(error);
        }
        has_time
    }
}

fn is_temporary(error: &ClientError) -> bool {
    error.is_retryable() || error.code() == Some(ErrorCode::TooOld)
}
