//! A cache in front of Coronet that the change feed invalidates after writes by any client.
//!
//! ```text
//! coronetd dev --nodes 3
//! cargo run -p coronet-net --example cache_invalidation -- 127.0.0.1:4720
//! ```
#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;

use coronet_net::ErrorCode;
use coronet_net::Hlc;
use coronet_net::client::{Client, ClientError, FeedStart, Watch};

const PREFIX: &[u8] = b"price/";
const KEY: &[u8] = b"price/tea";
/// Each acknowledged write is on 2 nodes, so one may be missing.
const WRITE_QUORUM: u16 = 2;

/// The feed reports a write as soon as one replica has it, so a read that follows at once may still
/// return the old value. Therefore an entry is replaced by the reported value, not just removed.
#[derive(Default)]
struct Entry {
    written: Hlc,
    value: Option<Vec<u8>>,
}

struct Cache {
    client: Client,
    watch: Watch,
    entries: BTreeMap<Vec<u8>, Entry>,
}

impl Cache {
    /// The watch starts before the first read, so that no write falls between the two.
    async fn open(client: Client) -> Result<Self, ClientError> {
        let watch = client.watch(PREFIX, FeedStart::Now).await?;
        Ok(Cache { client, watch, entries: BTreeMap::new() })
    }

    async fn get(&mut self, key: &[u8]) -> Result<String, ClientError> {
        if !self.entries.contains_key(key) {
            let sibling = self.client.get(key).await?.siblings.pop();
            let entry = sibling.map(|found| Entry { written: found.hlc, value: Some(found.value) });
            self.entries.insert(key.to_vec(), entry.unwrap_or_default());
        }
        let value = self.entries[key].value.as_deref().unwrap_or(b"none");
        Ok(String::from_utf8_lossy(value).into_owned())
    }

    /// Applies all changes so far. A real server would do this continuously.
    async fn catch_up(&mut self) -> Result<(), ClientError> {
        loop {
            let batch = match self.watch.next().await {
                Err(error) if error.code() == Some(ErrorCode::PositionTooOld) => {
                    *self = Cache::open(self.client.clone()).await?;
                    return Ok(());
                }
                batch => batch?,
            };
            for mut change in batch.changes {
                let entry = self.entries.entry(change.key).or_default();
                // A change may arrive again, even after a newer one.
                if change.hlc > entry.written {
                    entry.written = change.hlc;
                    entry.value = change.siblings.pop().map(|sibling| sibling.value);
                }
            }
            if batch.is_caught_up && batch.missing_nodes < WRITE_QUORUM {
                return Ok(());
            }
        }
    }
}

/// Returns the cached price: at first, after a write, once the feed has reported that write, and
/// once it has reported a deletion.
pub async fn change_price(addresses: &str) -> Result<Vec<String>, ClientError> {
    let office = Client::connect(addresses).await?;
    office.create_keyspace("prices", &[("feed", "64MiB"), ("conflicts", "lww")]).await?;
    let office = office.keyspace("prices");
    office.put(KEY, b"3.50").await?;

    let mut cache = Cache::open(Client::connect(addresses).await?.keyspace("prices")).await?;
    let mut prices = vec![cache.get(KEY).await?];
    office.put(KEY, b"3.90").await?;
    prices.push(cache.get(KEY).await?);
    cache.catch_up().await?;
    prices.push(cache.get(KEY).await?);
    office.delete(KEY).await?;
    cache.catch_up().await?;
    prices.push(cache.get(KEY).await?);
    Ok(prices)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let addresses = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1".to_owned());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    println!("{}", runtime.block_on(change_price(&addresses))?.join(", "));
    Ok(())
}
