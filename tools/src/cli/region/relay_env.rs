//! Runs a relay on tokio and the client library, with the TLS settings and user of this process.

use std::cell::Cell;
use std::time::{Duration, Instant, SystemTime};

use anstream::eprintln;
use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError, RequestOptions};
use coronet_net::codec::{ClusterRequest, KeyspaceRequest, Request};

use crate::common::login::Login;
use coronet_relay::{RelayEnv, RelayError};

/// Allows for 8 MiB in flight at 3 Mbit/s.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Upper bound of the frame header and the fields before a relayed message.
const MAX_FRAME_OVERHEAD_BYTES: usize = 256;

pub(super) struct TokioRelayEnv {
    started_at: Instant,
    /// Nodes of the relay's own region.
    home: String,
    /// Even the own region refuses the login, as after the expiry of a certificate. The relay then
    /// gives up its open connections, so that a standby takes over.
    is_locked_out: Cell<bool>,
}

impl TokioRelayEnv {
    pub(super) fn new(home: &str) -> Self {
        TokioRelayEnv {
            started_at: Instant::now(),
            home: home.to_owned(),
            is_locked_out: Cell::new(false),
        }
    }
}

/// Whether either side has refused the certificate or password of the other.
fn is_refusal(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { source, .. } => source.kind() == std::io::ErrorKind::InvalidData,
        _ => error.code() == Some(ErrorCode::Unauthenticated),
    }
}

impl RelayEnv for TokioRelayEnv {
    type Connection = Client;

    async fn connect(&self, address: &str) -> Result<Client, RelayError> {
        let builder = Login::current().client_builder().name("coronet region relay").pinned();
        let connected = builder.clone().request_timeout(CALL_TIMEOUT).connect(address).await;
        match &connected {
            Ok(_) => self.is_locked_out.set(false),
            Err(error) if is_refusal(error) && !self.is_locked_out.get() => {
                let at_home = builder.connect(self.home.as_str()).await;
                self.is_locked_out.set(at_home.is_err_and(|error| is_refusal(&error)));
            }
            Err(_) => {}
        }
        Ok(connected?)
    }

    async fn call(
        &self,
        client: &Client,
        request: ClusterRequest<'_>,
    ) -> Result<Vec<u8>, RelayError> {
        if self.is_locked_out.get() {
            return Err(RelayError::Disconnected);
        }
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

    async fn call_keyspaces(
        &self,
        client: &Client,
        request: KeyspaceRequest<'_>,
    ) -> Result<Vec<u8>, RelayError> {
        let reply = client.send_raw(&Request::Keyspace(request), &RequestOptions::new()).await?;
        Ok(reply.body)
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
