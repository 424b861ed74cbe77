//! Runs a relay on tokio and the client library, with the TLS settings and user of this process.

use std::time::{Duration, Instant, SystemTime};

use anstream::eprintln;
use coronet_net::client::Client;
use coronet_net::codec::ClusterRequest;

use crate::common::login::Login;
use coronet_relay::{RelayEnv, RelayError};

/// Allows for 8 MiB in flight at 3 Mbit/s.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Upper bound of the frame header and the fields before a relayed message.
const MAX_FRAME_OVERHEAD_BYTES: usize = 256;

pub(super) struct TokioRelayEnv {
    started_at: Instant,
}

impl TokioRelayEnv {
    pub(super) fn new() -> Self {
        TokioRelayEnv { started_at: Instant::now() }
    }
}

impl RelayEnv for TokioRelayEnv {
    type Connection = Client;

    async fn connect(&self, address: &str) -> Result<Client, RelayError> {
        let builder = Login::current().client_builder().name("coronet region relay").pinned();
        Ok(builder.request_timeout(CALL_TIMEOUT).connect(address).await?)
    }

    async fn call(
        &self,
        client: &Client,
        request: ClusterRequest<'_>,
    ) -> Result<Vec<u8>, RelayError> {
        // The node would close the connection, and so fail all other requests.
        let max_frame = client.layout().limits().max_frame as usize;
        let limit = max_frame.saturating_sub(MAX_FRAME_OVERHEAD_BYTES);
        if let ClusterRequest::Relay { message, .. } = request
            && message.len() > limit
        {
            return Err(RelayError::TooLarge { bytes: message.len(), limit });
        }
        Ok(client.call_cluster(request).await?)
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn log(&self, line: &str) {
        eprintln!("{} {line}", humantime::format_rfc3339_seconds(SystemTime::now()));
    }
}
