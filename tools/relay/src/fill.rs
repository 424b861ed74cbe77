//! Fills a region from a local copy of a partner's objects, such as a backup.
//!
//! An object is imported, with its dots, only if a replica of the partner has the same bytes now.
//! So the import is one that a relay could have made, but only a digest crosses the network.

use std::pin::pin;
use std::time::Duration;

use coronet_ring::region::RegionId;
use coronet_ring::region::message::WrittenKey;
use coronet_ring::region::partners::Partner;
use coronet_ring::rpc::listing::hash_object;
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{KeyspaceId, ObjectRef};
use futures_util::future::{Either, join, select};

use super::error::FailureLog;
use super::gateway::{GatewayClient, VIEW_INTERVAL};
use super::inflow::store_object;
use super::route::{Route, RouteEnd};
use super::{RelayEnv, RelayError};

/// A key is retried for 10 minutes, which outlasts the reboot of a node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FillOutcome {
    Imported,
    /// The partner has written or deleted the key since; the relay brings what it has now.
    Outdated,
    /// The object has no value.
    Deleted,
    TooLarge,
}

pub struct Fill<'a, E: RelayEnv> {
    home: GatewayClient<'a, E>,
    partner: GatewayClient<'a, E>,
    failures: FailureLog,
}

impl<'a, E: RelayEnv> Fill<'a, E> {
    /// `addresses`: nodes of the region to fill, separated by commas.
    pub fn new(env: &'a E, addresses: &str, id: RegionId, partner: &Partner) -> Self {
        let label = format!("region {}", partner.name);
        Fill {
            home: GatewayClient::new(env, "this region".to_owned(), addresses, None),
            partner: GatewayClient::new(env, label, &partner.addresses, Some(id)),
            failures: FailureLog::new("cannot import a key".to_owned()),
        }
    }

    /// Maintains the connections to both regions while `work` offers objects.
    pub async fn stay_connected<T>(&self, work: impl Future<Output = T>) -> T {
        let following = join(self.home.follow_view(), self.partner.follow_view());
        match select(pin!(work), pin!(following)).await {
            Either::Left((result, _)) => result,
            Either::Right((_, work)) => work.await,
        }
    }

    /// Safe to repeat, and while clients and relays run.
    pub async fn offer_object(
        &self,
        keyspace: KeyspaceId,
        key: &[u8],
        object: &[u8],
    ) -> Result<FillOutcome, RelayError> {
        if ObjectRef::decode(object)?.is_deleted() {
            return Ok(FillOutcome::Deleted);
        }
        let env = self.home.env;
        let written = WrittenKey { keyspace, key: key.to_vec(), digest: 0, bytes: 0 };
        let deadline = env.now() + RETRY_TIMEOUT;
        loop {
            match self.import_unchanged(&written, object).await {
                Err(RelayError::TooLarge { .. }) => return Ok(FillOutcome::TooLarge),
                Err(error) if env.now() < deadline => self.failures.record_failure(env, &error),
                result => return result.map_err(|error| error.with_key(key)),
            }
            env.sleep(VIEW_INTERVAL).await;
        }
    }

    async fn import_unchanged(
        &self,
        written: &WrittenKey,
        object: &[u8],
    ) -> Result<FillOutcome, RelayError> {
        let route = Route::open(&self.home, &self.partner)?;
        if !route.is_shared(written.keyspace)
            || fetch_digest(&route.partner, written).await? != Some(hash_object(object))
        {
            return Ok(FillOutcome::Outdated);
        }
        store_object(&route.home, written, object).await?;
        Ok(FillOutcome::Imported)
    }
}

/// From the first replica that responds; `None` if it lacks the key.
async fn fetch_digest<E: RelayEnv>(
    partner: &RouteEnd<'_, E>,
    written: &WrittenKey,
) -> Result<Option<u64>, RelayError> {
    let at = partner.view.locate_key(written.keyspace, &written.key);
    let mut failure = RelayError::TooFewNodes;
    for node in partner.view.list_readable(at) {
        let read = Call::Read { max_inline_bytes: 0 };
        match partner.call_replica(node, at, &written.key, read).await {
            Ok(Reply::Digest(digest)) => return Ok(Some(digest)),
            Ok(Reply::Copy(copy)) => return Ok(copy.as_deref().map(hash_object)),
            Ok(_) => failure = RelayError::Malformed,
            Err(error) => failure = error,
        }
    }
    Err(failure)
}
